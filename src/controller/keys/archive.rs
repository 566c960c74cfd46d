//! Maintains the *archive*: the file `certificates` in the keys directory, which holds a copy of
//! every signed certificate.
//!
//! Another file, `issued`, has one summary line per certificate, but omits the signing CA and the
//! permissions. These two fields cannot be added to `issued`, because older releases of `paxos-ctl`
//! skip lines with extra fields.
//!
//! Older releases do not write the archive. A certificate signed by an older release is therefore
//! archived later, just before a new certificate overwrites its file.

use super::files::{append, list, read_certificate, read_optional};
use super::people::CERTIFICATE;
use super::{ClusterKeys, Issuer, KeysError};
use paxos_ssh_interface::transport::pki::certify::{self, Certificate};
use std::collections::BTreeMap;
use std::path::Path;

pub(crate) const ARCHIVE: &str = "certificates";

impl ClusterKeys {
    /// Returns the archived and the current certificates, indexed by key ID. Damaged certificates
    /// and unreadable certificate files are skipped, so that they cannot prevent the caller from
    /// revoking a key.
    pub(super) fn certificates(&self) -> Result<BTreeMap<String, Certificate>, KeysError> {
        let mut folders = self.node_directories()?;
        folders.push(self.directory.join("people"));
        let mut texts: Vec<String> = (folders.iter())
            .flat_map(|folder| list(folder).unwrap_or_default())
            .filter(|path| path.to_string_lossy().ends_with(CERTIFICATE))
            .filter_map(|path| read_optional(&path).ok().flatten())
            .collect();
        texts.extend(read_optional(&self.directory.join(ARCHIVE))?);
        let lines = texts.iter().flat_map(|text| text.lines());
        let certificates = lines.filter_map(|line| Certificate::from_openssh(line.trim()).ok());
        Ok(certificates.map(|one| (one.key_id().to_owned(), one)).collect())
    }
}

impl Issuer {
    /// Adds the certificate `new` to the archive. `replaces` is the file that `new` is about to
    /// overwrite. The old certificate in that file is added too, unless it is already archived.
    pub(super) fn archive(&self, new: &Certificate, replaces: &Path) -> Result<(), KeysError> {
        let path = self.keys.directory.join(ARCHIVE);
        let archived = read_optional(&path)?.unwrap_or_default();
        let old = read_certificate(replaces).ok().flatten();
        let lines = old.iter().chain([new]).map(certify::certificate_line);
        let missing: String = lines.filter(|line| !archived.contains(line.as_str())).collect();
        // A crash may have left the file's last line incomplete, so start on a new line.
        append(&path, &format!("\n{missing}"))
    }
}
