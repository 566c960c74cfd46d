//! Reads and writes the files in a keys directory.

use super::KeysError;
use crate::host::unless_missing;
use paxos_ssh_interface::files::encoding;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PublicKey};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Returns whether nothing exists at `path`, so that a new key may be written there. A dangling
/// symlink is an error, because it may point to an existing key on an unmounted disk.
pub(super) fn is_vacant(path: &Path) -> Result<bool, KeysError> {
    if exists(path)? {
        return Ok(false);
    }
    if fs::symlink_metadata(path).is_ok() {
        let reason = "it is a broken symbolic link; mount its target, or remove the link";
        return Err(KeysError::malformed(path, reason));
    }
    Ok(true)
}

pub(crate) fn exists(path: &Path) -> Result<bool, KeysError> {
    path.try_exists().map_err(KeysError::file("access", path))
}

pub(super) fn read_optional(path: &Path) -> Result<Option<String>, KeysError> {
    // Users write some of these files by hand, so the text encoding may vary.
    unless_missing(encoding::read_to_string(path)).map_err(KeysError::file("read", path))
}

/// Writes a file that holds no secret.
pub(crate) fn write_text(path: &Path, text: &str) -> Result<(), KeysError> {
    Ok(certify::write_file(path, text.as_bytes(), 0o644)?)
}

/// Appends to a file and syncs it. A new file is readable only by its owner.
pub(super) fn append(path: &Path, text: &str) -> Result<(), KeysError> {
    let written = || {
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_data()
    };
    written().map_err(KeysError::file("write", path))
}

/// Returns the entries of a directory, sorted by name; empty if it does not exist.
pub(crate) fn list(directory: &Path) -> Result<Vec<PathBuf>, KeysError> {
    if !exists(directory)? {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(directory);
    let paths = entries.and_then(|all| all.map(|one| Ok(one?.path())).collect::<io::Result<_>>());
    let mut paths: Vec<PathBuf> = paths.map_err(KeysError::file("list", directory))?;
    paths.sort();
    Ok(paths)
}

pub(super) fn read_public(directory: &Path, name: &str) -> Result<Option<PublicKey>, KeysError> {
    read_key(&directory.join(format!("{name}.pub")))
}

pub fn read_key(path: &Path) -> Result<Option<PublicKey>, KeysError> {
    read_optional(path)?.map(|text| parse_public(path, &text)).transpose()
}

pub fn parse_public(path: &Path, line: &str) -> Result<PublicKey, KeysError> {
    PublicKey::from_openssh(line.trim())
        .map_err(|error| KeysError::malformed(path, format!("invalid public key: {error}")))
}

pub(crate) fn read_certificate(path: &Path) -> Result<Option<Certificate>, KeysError> {
    let parse = |text: String| {
        Certificate::from_openssh(text.trim())
            .map_err(|error| KeysError::malformed(path, format!("invalid certificate: {error}")))
    };
    read_optional(path)?.map(parse).transpose()
}

pub(crate) fn make_directory(path: &Path) -> Result<(), KeysError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(KeysError::file("create the directory", path))
}
