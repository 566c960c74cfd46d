//! Recognises the keys that an operator has put into the keys directory. No command deletes them,
//! because they may be the only copy of a key that is also used elsewhere.
//!
//! `paxos-ctl` gives every key that it generates a fixed comment. A key with any other comment, or
//! whose comment cannot be read, counts as supplied.

use super::ca_stages::new_ca_file;
use super::files::{list, read_key};
use super::issuer::ca_file;
use super::people::CERTIFICATE;
use crate::host::unless_missing;
use paxos_ssh_interface::files::bounded;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, PrivateKey};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The folder of people's keys.
pub(crate) const PEOPLE: &str = "people";

fn public_file(private: &Path) -> PathBuf {
    private.with_added_extension("pub")
}

/// Returns those of a key's private and public files that exist.
fn files_of(private: &Path) -> Vec<PathBuf> {
    let mut files = vec![private.to_owned(), public_file(private)];
    files.retain(|file| fs::symlink_metadata(file).is_ok());
    files
}

/// Returns whether a file holds a private key in any PEM format.
pub(super) fn has_private_key(path: &Path) -> bool {
    text_of(path).contains("PRIVATE KEY-----")
}

/// Returns the text of a regular file, or an empty text.
fn text_of(path: &Path) -> String {
    if !path.is_file() {
        return String::new();
    }
    let bytes = bounded::read_text(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns whether the operator has supplied the key at `private`, or in its `.pub` file.
/// `generated` is the comment that `paxos-ctl` would have given the key.
pub(super) fn is_supplied(private: &Path, generated: &str) -> bool {
    let text = text_of(private);
    match (PrivateKey::from_openssh(text.trim()), read_key(&public_file(private))) {
        (Ok(key), _) if !key.is_encrypted() => key.comment().as_bytes() != generated.as_bytes(),
        // A passphrase hides the comment, and a key in an ssh-agent has only a `.pub` file.
        (_, Ok(Some(public))) => public.comment().as_bytes() != generated.as_bytes(),
        _ => has_private_key(private),
    }
}

/// Returns the files of the supplied keys for these roles.
fn ca_files(directory: &Path, cluster: &str, roles: &[CaRole]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for role in roles.iter().copied() {
        for private in [ca_file(role), new_ca_file(role)].map(|name| directory.join(name)) {
            if is_supplied(&private, &certify::ca_comment(role, cluster)) {
                files.extend(files_of(&private));
            }
        }
    }
    files
}

/// Returns the files of the supplied keys in [`PEOPLE`]. A `.pub` file alone is not listed if the
/// person has a certificate, because the certificate holds the same public key.
fn people_files(directory: &Path, cluster: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in list(&directory.join(PEOPLE)).unwrap_or_default() {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.ends_with(CERTIFICATE) {
            continue;
        }
        if let Some(person) = name.strip_suffix(".pub") {
            if !path.with_file_name(format!("{person}{CERTIFICATE}")).exists() {
                files.push(path);
            }
        } else if is_supplied(&path, &format!("{name}@{cluster}")) {
            files.extend(files_of(&path));
        }
    }
    files
}

/// Returns the files of all supplied keys in a cluster's keys directory.
pub(crate) fn files(directory: &Path, cluster: &str) -> Vec<PathBuf> {
    [ca_files(directory, cluster, &CaRole::ALL), people_files(directory, cluster)].concat()
}

/// Renames the supplied CA keys, so that a new cluster in this directory does not adopt them. A new
/// cluster starts without revocations, so with the same CAs it would accept the certificates that
/// the old cluster had revoked.
pub(crate) fn retire_cas(directory: &Path, cluster: &str) -> io::Result<()> {
    set_aside(&ca_files(directory, cluster, &[CaRole::Host, CaRole::Peer, CaRole::Operator]))
}

/// Renames the files to `retired-NUMBER-NAME`, a name under which no command uses them.
pub(super) fn set_aside(files: &[PathBuf]) -> io::Result<()> {
    let prefix = format!("retired-{:08x}-", rand::random::<u32>());
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        unless_missing(fs::rename(file, file.with_file_name(format!("{prefix}{name}"))))?;
    }
    Ok(())
}
