//! Stores the [record](super::record) in the keys directory, as the file `certificates`.
//!
//! The newest certificates in `people/` and `nodes/` count as part of the record too. Another file,
//! `issued`, has a summary line for each certificate that was signed with this directory.

use super::files::{append, list, read_optional, write_text};
use super::issuer::ISSUED;
use super::people::CERTIFICATE;
use super::record::Record;
use super::{ClusterKeys, Issuer, KNOWN_HOSTS, KeysError};
use crate::host::unless_missing;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate};
use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

pub(crate) const ARCHIVE: &str = "certificates";

/// The record, once it has been read. Clones share it, and so see each other's new certificates.
#[derive(Debug, Clone, Default)]
pub(super) struct CachedRecord(Arc<Mutex<Option<Arc<Record>>>>);

impl CachedRecord {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<Record>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClusterKeys {
    pub(crate) fn record(&self) -> Result<Arc<Record>, KeysError> {
        let mut cached = self.record.lock();
        if let Some(record) = &*cached {
            return Ok(Arc::clone(record));
        }
        Ok(Arc::clone(cached.insert(Arc::new(self.read_record()?))))
    }

    /// Skips damaged certificates and unreadable certificate files, so that they cannot prevent the
    /// caller from revoking a key.
    fn read_record(&self) -> Result<Record, KeysError> {
        let mut folders = self.node_directories()?;
        folders.push(self.directory.join("people"));
        let files = (folders.iter())
            .flat_map(|folder| list(folder).unwrap_or_default())
            .filter(|path| path.to_string_lossy().ends_with(CERTIFICATE))
            .filter_map(|path| read_optional(&path).ok().flatten());
        let mut record = Record::default();
        for text in files.chain([self.read_archive()?]) {
            for certificate in text.lines().flat_map(|it| Certificate::from_openssh(it.trim())) {
                record.add(&self.bundle.cluster, certificate);
            }
        }
        Ok(record)
    }

    fn read_archive(&self) -> Result<String, KeysError> {
        let path = self.directory.join(ARCHIVE);
        let bytes = unless_missing(fs::read(&path)).map_err(KeysError::file("read", &path))?;
        Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
    }

    /// Returns these keys with the genuine certificates in `texts` added to the record, and writes
    /// nothing.
    pub(crate) fn with_certificates<'a>(
        &self,
        texts: impl IntoIterator<Item = &'a str>,
    ) -> Result<ClusterKeys, KeysError> {
        let mut record = Arc::unwrap_or_clone(self.record()?);
        texts.into_iter().for_each(|text| record.merge(&self.bundle, text));
        let record = CachedRecord(Arc::new(Mutex::new(Some(Arc::new(record)))));
        Ok(ClusterKeys { record, ..self.clone() })
    }
}

impl Issuer {
    /// Adds a certificate that this directory has just signed to the record.
    pub(super) fn archive(&self, new: &Certificate) -> Result<(), KeysError> {
        let keys = &self.keys;
        // A crash may have left the file's last line incomplete, so start on a new line.
        append(&keys.directory.join(ARCHIVE), &format!("\n{}", certify::certificate_line(new)))?;
        if let Some(record) = &mut *keys.record.lock() {
            Arc::make_mut(record).add(&keys.bundle.cluster, new.clone());
        }
        self.record_issued(new)
    }

    /// Adds the genuine certificates in `texts` to the record, drops those that no longer matter,
    /// and saves the result.
    pub(crate) fn merge_certificates<'a>(
        &self,
        texts: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), KeysError> {
        let keys = &self.keys;
        let mut record = Arc::unwrap_or_clone(keys.with_certificates(texts)?.record()?);
        let dropped = record.prune(&keys.bundle, SystemTime::now());
        // Remove the summaries first. One without its certificate would be kept for ever.
        let summaries = keys.directory.join(ISSUED);
        if !dropped.is_empty()
            && let Some(text) = read_optional(&summaries)?
        {
            let is_kept =
                |line: &&str| line.split(' ').nth(1).is_none_or(|it| !dropped.contains(it));
            write_text(&summaries, &String::from_iter(text.split_inclusive('\n').filter(is_kept)))?;
        }
        let text = String::from_iter(record.all().map(|(_, it)| certify::certificate_line(it)));
        if text != keys.read_archive()? {
            certify::write_file(&keys.directory.join(ARCHIVE), text.as_bytes(), 0o600)?;
        }
        *keys.record.lock() = Some(Arc::new(record));
        self.ensure_file(KNOWN_HOSTS, &keys.known_hosts()?)
    }
}
