//! Manages the TLS files and passwords for a sidecar's etcd port.
//!
//! The source files are already on the host. This module copies them into the sidecar's directory,
//! where only the sidecar's account can read them.

use super::call::{CopyState, Setup};
use super::paths::{KEY, SidecarPaths};
use crate::host::unless_missing;
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::transport::pki::no_follow::{Account, Confined};
use paxos_ssh_server::etcd::members::USERS_MAX;
use paxos_ssh_server::etcd::replacement::{CertificateFile, checksum};
use paxos_ssh_server::etcd::tls::{self, Pem};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;
use std::{fs, io};

pub(crate) const USERS: &str = "etcd_users.yaml";
pub(crate) const CERT: &str = "etcd_cert.pem";
const CERT_KEY: &str = "etcd_key.pem";
pub(crate) const CLIENT_CA: &str = "etcd_client_ca.pem";
pub(crate) const CLIENT_CRL: &str = "etcd_client_crl.pem";
/// The file that records the source paths used by the last deployment.
const SOURCES: &str = "etcd_sources.json";

/// Maps the name of each copy to its source path on the host.
pub(crate) type Originals = BTreeMap<String, PathBuf>;

/// Maps the name of each copy to the contents of its source, or to the reason why the source is
/// unusable.
pub(super) type Contents = BTreeMap<String, Result<Pem, String>>;

pub(crate) fn password_file(number: usize) -> String {
    format!("etcd_password_{number}")
}

/// Returns the name of every file that this module may write.
pub(super) fn names() -> impl Iterator<Item = String> {
    let fixed = [SOURCES, CERT, CERT_KEY, CLIENT_CA, CLIENT_CRL, USERS].map(str::to_owned);
    fixed.into_iter().chain((0..USERS_MAX).map(password_file))
}

/// Returns the source paths that the last deployment recorded in `SOURCES`.
pub(super) fn recorded(paths: &SidecarPaths) -> io::Result<Originals> {
    let bytes = unless_missing(fs::read(paths.file(SOURCES)))?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
}

/// Returns the Unix time at which a certificate file expires. For a bundle of client CAs this is
/// the latest expiry, because one valid CA is enough.
fn expiry(name: &str, file: &Pem) -> Option<u64> {
    match name {
        CERT => file.expiry_times().first().copied(),
        CLIENT_CA => file.expiry_times().into_iter().max(),
        _ => None,
    }
}

/// Fails if installing `new` would replace a working certificate file with an unusable one. `name`
/// is the name of the installed file in the sidecar's directory.
fn check_replacement(paths: &SidecarPaths, name: &str, new: &Pem) -> Result<(), String> {
    let kind = if name == CERT { CertificateFile::Server } else { CertificateFile::ClientCas };
    Pem::read(&paths.file(name)).map_or(Ok(()), |old| kind.check_replacement(&old, new))
}

/// Reads and validates the source files.
pub(super) fn read(paths: &SidecarPaths, originals: &Originals) -> Contents {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let checked = |name: &str, path: &PathBuf| {
        let file = Pem::read(path)?;
        let path = path.display();
        match name {
            _ if file.bytes().trim_ascii().is_empty() => Err(format!("{path} is empty")),
            _ if expiry(name, &file).is_some_and(|end| end < now) => {
                Err(format!("{path} has expired"))
            }
            CERT | CLIENT_CA => {
                file.certificates()?;
                check_replacement(paths, name, &file).and(Ok(file))
            }
            CLIENT_CRL => file.revocations().and(Ok(file)),
            CERT_KEY => Ok(file),
            _password => match encoding::decode_secret(file.bytes()) {
                Ok(_) => Ok(file),
                Err(error) => Err(format!("cannot use {path}: {error}")),
            },
        }
    };
    let mut contents: Contents =
        originals.iter().map(|(name, path)| (name.clone(), checked(name, path))).collect();
    // The certificate and its key work only as a pair, so an error in either invalidates both.
    if let Some((cert, key)) = contents.get(CERT).zip(contents.get(CERT_KEY))
        && let Err(why) =
            cert.as_ref().map_err(Clone::clone).and_then(|it| tls::identity(it, key.as_ref()?))
    {
        contents.extend([CERT, CERT_KEY].map(|name| (name.to_owned(), Err(why.clone()))));
    }
    contents
}

/// Compares each copy with its source. If `refresh` is true, also updates each outdated copy whose
/// source is valid.
pub(super) fn compare(
    paths: &SidecarPaths,
    originals: &Originals,
    refresh: bool,
) -> io::Result<Vec<CopyState>> {
    let mut states = Vec::new();
    for (name, content) in read(paths, originals) {
        let copy = Pem::read(&paths.file(&name)).ok();
        let source = originals[&name].clone();
        let new = content.as_ref().ok().map(Pem::bytes);
        let new = new.filter(|new| copy.as_ref().is_none_or(|copy| copy.bytes() != *new));
        if refresh && let Some(new) = new {
            write(paths, &name, new)?;
        }
        let differs = new.is_some();
        let expires = copy.and_then(|copy| expiry(&name, &copy));
        states.push(CopyState { name, source, differs, expires, fault: content.err() });
    }
    Ok(states)
}

/// Returns the name and checksum of each installed certificate file and revocation list.
pub(super) fn checksums(paths: &SidecarPaths) -> Vec<(&'static str, i64)> {
    let with_checksum = |name| Some((name, checksum(&Pem::read(&paths.file(name)).ok()?)));
    [CERT, CLIENT_CA, CLIENT_CRL].into_iter().filter_map(with_checksum).collect()
}

/// Writes a private file with the same owner as the sidecar's SSH key.
pub(super) fn write(paths: &SidecarPaths, name: &str, bytes: &[u8]) -> io::Result<()> {
    let key = fs::metadata(paths.file(KEY))?;
    let owner = paths.is_system_wide().then(|| Account { user: key.uid(), group: key.gid() });
    Confined::open_own(&paths.settings_directory())?.owned_by(owner).write(name, bytes, 0o600)
}

/// Replaces all copies and the list of etcd users. The sidecar must be stopped.
pub(super) fn replace(paths: &SidecarPaths, setup: &Setup, contents: &Contents) -> io::Result<()> {
    for name in names() {
        unless_missing(fs::remove_file(paths.file(&name)))?;
    }
    for (name, content) in contents {
        if let Ok(file) = content {
            write(paths, name, file.bytes())?;
        }
    }
    if let Some(users) = &setup.users {
        write(paths, USERS, users.as_bytes())?;
    }
    if setup.copies.is_empty() {
        return Ok(());
    }
    // Unlike the other files, the list of sources must not belong to the sidecar's account. When
    // the copies are refreshed, root copies every listed file into the sidecar's directory. If the
    // sidecar could edit the list, it could obtain any file, such as `/etc/shadow`.
    Confined::open_own(&paths.settings_directory())?.write(
        SOURCES,
        &serde_json::to_vec(&setup.copies)?,
        0o600,
    )
}
