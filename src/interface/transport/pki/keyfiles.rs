//! Defines the file names in a node's keys directory, and reads the files.
//!
//! A private key that other users can read is rejected. Its mode is not corrected automatically,
//! because the key may already have leaked. As an exception, a read-only file may be readable by
//! the process's own group, because that is how Kubernetes mounts a Secret in a non-root pod.
//!
//! The credentials of other nodes are verified in the `identity` module.

use super::bundle::BundleError;
use super::checks::check_dates;
use super::no_follow::Confined;
use super::node_key;
use super::refusal::Refusal;
use super::trust_bundle::Bundle;
use crate::advice::Advise;
use russh::keys::{Certificate, PrivateKey, PublicKey, ssh_key};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// A node's private key, in its keys directory.
pub const NODE_KEY: &str = "node_key";
/// The host certificate, which identifies the node to the clients and peers that dial it.
pub const HOST_CERTIFICATE: &str = "host-cert.pub";
/// The peer certificate, which identifies the node to the peers that it dials.
pub const PEER_CERTIFICATE: &str = "peer-cert.pub";
/// The trust bundle, which is the signed list of CAs and revocations.
pub const BUNDLE: &str = "bundle";
/// The root public key, which verifies the trust bundle.
pub const ROOT: &str = "root.pub";
/// An optional file of authorized user keys, with `NAME RIGHTS KEY` on each line.
pub const PEOPLE: &str = "people";
/// An optional file with the members' peer certificates, one per line.
pub const MEMBERS: &str = "members.pub";

/// Key files are small; reading stops at this length.
const KEY_FILE_BYTES_MAX: u64 = 16 << 20;

/// Why keys cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// A file is missing or cannot be read.
    #[error("cannot read {path}: {source}; {}", self.hint())]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A private key that others can read.
    #[error("{path} is readable by others (mode {mode:03o}); {}", self.hint())]
    Exposed {
        /// The file's path.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A file with invalid contents.
    #[error("{path} is not usable: {reason}; {}", self.hint())]
    Malformed {
        /// The file's path.
        path: PathBuf,
        /// What is wrong with the contents.
        reason: String,
    },
    /// The bundle is refused.
    #[error("{path}: {source}")]
    Bundle {
        /// The file's path.
        path: PathBuf,
        /// Why the bundle is refused.
        source: BundleError,
    },
}

impl Advise for TrustError {
    fn hint(&self) -> String {
        match self {
            Self::Read { .. } => "deploy again to recreate or deliver the missing files".into(),
            Self::Exposed { path, .. } => format!(
                "run: chmod 600 {} (for a mounted Secret, set defaultMode: 0400 instead, and \
                 fsGroup to the group of the process)",
                path.display()
            ),
            Self::Malformed { .. } => "deploy again to deliver it".into(),
            Self::Bundle { source, .. } => source.hint(),
        }
    }
}

impl TrustError {
    pub fn malformed(path: &Path, reason: impl ToString) -> TrustError {
        TrustError::Malformed { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Why a private key file cannot be used. Nodes and clients each turn this into their own error
/// message.
pub(crate) enum PrivateKeyFault {
    Unreadable(io::Error),
    Exposed { mode: u32 },
    Malformed(ssh_key::Error),
    Encrypted,
}

/// This node's own keys.
#[derive(Debug, Clone)]
pub struct NodeKeys {
    /// The private key that the host certificate is for.
    pub host_key: Arc<PrivateKey>,
    /// Identifies the node to the clients and peers that dial it.
    pub host_certificate: Certificate,
    /// The private key that the peer certificate is for. It equals `host_key`, except during a key
    /// rotation.
    pub peer_key: Arc<PrivateKey>,
    /// Identifies the node to the peers that it dials.
    pub peer_certificate: Certificate,
}

impl NodeKeys {
    /// Loads [`HOST_CERTIFICATE`], [`PEER_CERTIFICATE`] and their private keys (see [`node_key`])
    /// from a node's keys directory.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, other users can read a private key, or a certificate
    /// has no matching key.
    pub fn load(directory: &Path) -> Result<NodeKeys, TrustError> {
        NodeKeys::load_from(directory)
    }

    /// Like [`NodeKeys::load`], but safe for a caller that is more privileged than the directory's
    /// owner.
    ///
    /// # Errors
    /// Fails like [`NodeKeys::load`], and also if an entry is a symlink or not a regular file.
    pub fn load_confined(directory: &Confined) -> Result<NodeKeys, TrustError> {
        NodeKeys::load_from(directory)
    }

    fn load_from(directory: &(impl KeyFolder + ?Sized)) -> Result<NodeKeys, TrustError> {
        let load = |name: &str| -> Result<_, TrustError> {
            let certificate = certificate_in(directory, name)?;
            let key = node_key::private_for(directory, &certificate, name)?;
            Ok((Arc::new(key), certificate))
        };
        // Report a missing node key first, because the certificates are useless without it.
        private_key_in(directory, NODE_KEY)?;
        let (host_key, host_certificate) = load(HOST_CERTIFICATE)?;
        let (peer_key, peer_certificate) = load(PEER_CERTIFICATE)?;
        Ok(NodeKeys { host_key, host_certificate, peer_key, peer_certificate })
    }

    pub fn has_expired_certificate(&self, now: SystemTime) -> bool {
        self.peer_certificate_expired(now)
            || matches!(check_dates(&self.host_certificate, now), Err(Refusal::Expired { .. }))
    }

    /// Returns whether the peer certificate has expired.
    pub fn peer_certificate_expired(&self, now: SystemTime) -> bool {
        matches!(check_dates(&self.peer_certificate, now), Err(Refusal::Expired { .. }))
    }
}

/// Reads the root's public key from a keys directory.
pub fn load_root(directory: &Path) -> Result<PublicKey, TrustError> {
    let path = directory.join(ROOT);
    PublicKey::from_openssh(read(&path)?.trim())
        .map_err(|error| TrustError::malformed(&path, error))
}

/// Loads a bundle that one of `roots` signed. Returns the bundle and its signed text.
pub fn load_bundle(path: &Path, roots: &[&PublicKey]) -> Result<(Bundle, String), TrustError> {
    let signed = read(path)?;
    let bundle = Bundle::verify_by_any(&signed, roots)
        .map_err(|source| TrustError::Bundle { path: path.to_owned(), source })?;
    Ok((bundle, signed))
}

/// Like [`load_bundle`], but for a bundle that this node has already verified and saved. The
/// signature is now checked only to detect a damaged file. A signature by any root key that the
/// bundle itself lists is therefore accepted.
pub fn load_own_bundle(path: &Path, root: &PublicKey) -> Result<(Bundle, String), TrustError> {
    let signed = read(path)?;
    let bundle = Bundle::verify_own(&signed, root)
        .map_err(|source| TrustError::Bundle { path: path.to_owned(), source })?;
    Ok((bundle, signed))
}

/// A directory from which key files can be read.
pub trait KeyFolder {
    /// Returns a file's text and its permission bits.
    fn text(&self, name: &str) -> io::Result<(String, u32)>;

    /// Returns a file's path, for use in messages.
    fn path_of(&self, name: &str) -> PathBuf;
}

impl KeyFolder for Path {
    fn text(&self, name: &str) -> io::Result<(String, u32)> {
        text_and_mode(&self.join(name))
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.join(name)
    }
}

impl KeyFolder for Confined {
    fn text(&self, name: &str) -> io::Result<(String, u32)> {
        let (bytes, mode) = self.read(name)?;
        let text = String::from_utf8(bytes);
        Ok((text.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?, mode))
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }
}

pub(super) fn private_key_in(
    folder: &(impl KeyFolder + ?Sized),
    name: &str,
) -> Result<PrivateKey, TrustError> {
    let key = folder.text(name).map_err(PrivateKeyFault::Unreadable);
    key.and_then(private_key_of).map_err(|fault| fault.at(&folder.path_of(name)))
}

pub fn certificate_in(
    folder: &(impl KeyFolder + ?Sized),
    name: &str,
) -> Result<Certificate, TrustError> {
    let path = folder.path_of(name);
    let read = |source| TrustError::Read { path: path.clone(), source };
    let (text, _mode) = folder.text(name).map_err(read)?;
    Certificate::from_openssh(text.trim()).map_err(|error| TrustError::malformed(&path, error))
}

/// Loads an unencrypted private key.
///
/// # Errors
/// Fails if the file is missing, encrypted, malformed, or readable by other users.
pub fn load_private_key(path: &Path) -> Result<PrivateKey, TrustError> {
    read_private_key(path).map_err(|fault| fault.at(path))
}

/// Loads a private key that may be encrypted. Its public key is available without the passphrase.
///
/// # Errors
/// Fails if the file is missing, malformed, or readable by other users.
pub fn load_key_file(path: &Path) -> Result<PrivateKey, TrustError> {
    let file = text_and_mode(path).map_err(PrivateKeyFault::Unreadable);
    file.and_then(any_private_key_of).map_err(|fault| fault.at(path))
}

impl PrivateKeyFault {
    fn at(self, path: &Path) -> TrustError {
        match self {
            PrivateKeyFault::Unreadable(source) => {
                TrustError::Read { path: path.to_owned(), source }
            }
            PrivateKeyFault::Exposed { mode } => {
                TrustError::Exposed { path: path.to_owned(), mode }
            }
            PrivateKeyFault::Malformed(error) => {
                TrustError::malformed(path, format!("invalid private key: {error}"))
            }
            PrivateKeyFault::Encrypted => {
                TrustError::malformed(path, "it has a passphrase, and a node cannot prompt for one")
            }
        }
    }
}

pub(crate) fn read_private_key(path: &Path) -> Result<PrivateKey, PrivateKeyFault> {
    private_key_of(text_and_mode(path).map_err(PrivateKeyFault::Unreadable)?)
}

/// Checks a private key file's mode and parses the key. All private keys are loaded through this
/// function.
fn any_private_key_of((text, mode): (String, u32)) -> Result<PrivateKey, PrivateKeyFault> {
    if mode & 0o077 != 0 {
        return Err(PrivateKeyFault::Exposed { mode });
    }
    PrivateKey::from_openssh(text).map_err(PrivateKeyFault::Malformed)
}

/// Like `any_private_key_of`, but rejects an encrypted key.
fn private_key_of(file: (String, u32)) -> Result<PrivateKey, PrivateKeyFault> {
    let key = any_private_key_of(file)?;
    if key.is_encrypted() { Err(PrivateKeyFault::Encrypted) } else { Ok(key) }
}

fn text_and_mode(path: &Path) -> io::Result<(String, u32)> {
    // Read before checking the mode: if the file is unreadable, that is the error to report.
    let text = read_text(path)?;
    let found = std::fs::metadata(path)?;
    Ok((text, counted_mode(found.permissions().mode() & 0o777, found.gid())))
}

/// Returns the permission bits to check for a file owned by `group`. The group-read bit is ignored
/// if the file is read-only and `group` is this process's group.
fn counted_mode(mode: u32, group: u32) -> u32 {
    let is_own = group == rustix::process::getegid().as_raw();
    if is_own && mode & !0o440 == 0 { mode & 0o700 } else { mode }
}

pub(crate) fn read(path: &Path) -> Result<String, TrustError> {
    read_text(path).map_err(|source| TrustError::Read { path: path.to_owned(), source })
}

/// Reads at most [`KEY_FILE_BYTES_MAX`] bytes of a text file.
fn read_text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    std::fs::File::open(path)?.take(KEY_FILE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}

/// Reads a text file. A missing file counts as empty.
pub fn read_optional(path: &Path) -> Result<String, TrustError> {
    match read(path) {
        Err(TrustError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            Ok(String::new())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_secret_of_the_own_group_does_not_count_as_exposed() {
        let own = rustix::process::getegid().as_raw();
        for (mode, group, counted) in [
            (0o440, own, 0o400),
            (0o400, own, 0o400),
            (0o440, own + 1, 0o440),
            (0o444, own, 0o444),
            (0o460, own, 0o460),
            (0o640, own, 0o640),
            (0o660, own, 0o660),
            (0o600, own, 0o600),
        ] {
            assert_eq!(counted_mode(mode, group), counted, "{mode:o} of group {group}");
        }
    }
}
