//! Creates and rotates a node's private key on the node's own host.
//!
//! ```text
//! node_key      node_key.pub          the node's key
//! node_key.new  node_key.new.pub      the next key, which exists only during a rotation
//! ```
//!
//! A node has two certificates, a host certificate and a peer certificate. For each certificate,
//! the node uses whichever of the two keys matches it. The certificates can therefore be replaced
//! one at a time, and the node can start at any point during a rotation. Once both certificates
//! match the next key, [`settle`] renames `node_key.new` to `node_key`. That step is idempotent and
//! does not change which key is in use.
//!
//! Invariants: a private key never leaves the directory, and is never removed while a certificate
//! in the directory needs it.

use super::certify::{IssueError, new_key, private_text, public_line};
use super::keyfiles::{
    HOST_CERTIFICATE, KeyFolder, NODE_KEY, PEER_CERTIFICATE, TrustError, certificate_in,
    private_key_in,
};
use super::no_follow::Confined;
use russh::keys::{Certificate, PrivateKey, PublicKey};
use std::io;

/// The file that holds the next private key during a rotation.
pub const NEXT_NODE_KEY: &str = "node_key.new";

/// Loads the private key that matches `certificate`, which was read from the file `name`.
///
/// # Errors
/// Fails if neither the current key nor the next key matches, or if a key file is unusable.
pub fn private_for(
    directory: &(impl KeyFolder + ?Sized),
    certificate: &Certificate,
    name: &str,
) -> Result<PrivateKey, TrustError> {
    let key = private_key_in(directory, NODE_KEY)?;
    if certificate.public_key() == key.public_key().key_data() {
        return Ok(key);
    }
    match private_key_in(directory, NEXT_NODE_KEY) {
        Ok(key) if certificate.public_key() == key.public_key().key_data() => return Ok(key),
        Err(error) if !is_missing(&error) => return Err(error),
        _ => {}
    }
    let reason = format!("it does not match the key in {NODE_KEY}");
    Err(TrustError::malformed(&directory.path_of(name), reason))
}

fn is_missing(error: &TrustError) -> bool {
    matches!(error, TrustError::Read { source, .. } if source.kind() == io::ErrorKind::NotFound)
}

/// Returns the contents of the `.pub` file that matches the node's host certificate. If there is no
/// certificate yet, returns the public key of [`NODE_KEY`]. Returns `None` if the node has no key.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn line_in_use(directory: &Confined) -> io::Result<Option<String>> {
    let text = |name: &str| -> io::Result<Option<String>> {
        Ok(directory.read_optional(name)?.and_then(|bytes| String::from_utf8(bytes).ok()))
    };
    // Ignore a public key whose private key is missing, because the node could not use it.
    let public_key_line =
        |name: &str| if directory.has(name)? { text(&format!("{name}.pub")) } else { Ok(None) };
    let current = public_key_line(NODE_KEY)?;
    let next = public_key_line(NEXT_NODE_KEY)?;

    let certificate = text(HOST_CERTIFICATE)?;
    let certificate = certificate.and_then(|text| Certificate::from_openssh(text.trim()).ok());
    let is_certified = |line: &String| {
        let key = PublicKey::from_openssh(line.trim()).ok();
        let certified = certificate.as_ref().map(Certificate::public_key);
        key.is_some_and(|key| Some(key.key_data()) == certified)
    };
    Ok(next.filter(is_certified).or(current))
}

/// Generates the node's key if it does not exist, and returns the public key that is in use. This
/// runs on the node's own host, which the private key never leaves.
///
/// # Errors
/// Fails if an existing key is unusable, or a new key cannot be written.
pub fn ensure(directory: &Confined, comment: &str) -> Result<PublicKey, IssueError> {
    let key = ensure_at(directory, NODE_KEY, comment)?;
    // During a rotation, the key in use may already be the next key.
    let in_use = line_in_use(directory).ok().flatten();
    let in_use = in_use.and_then(|line| PublicKey::from_openssh(line.trim()).ok());
    Ok(in_use.unwrap_or(key))
}

/// Generates the node's next key if it does not exist, and returns its public key. The node keeps
/// using the key that matches its certificates.
///
/// # Errors
/// See [`ensure`].
pub fn ensure_next(directory: &Confined, comment: &str) -> Result<PublicKey, IssueError> {
    // If the node already uses `node_key.new`, an earlier rotation is unfinished. Finish it first.
    let next = directory.read_optional(&format!("{NEXT_NODE_KEY}.pub"));
    let in_use = line_in_use(directory).ok().flatten();
    if in_use.is_some_and(|line| matches!(next, Ok(Some(next)) if next == line.as_bytes())) {
        settle(directory)?;
    }
    ensure_at(directory, NEXT_NODE_KEY, comment)
}

/// Creates the private key file `name` if it is missing, and writes its `.pub` file.
fn ensure_at(directory: &Confined, name: &str, comment: &str) -> Result<PublicKey, IssueError> {
    let key = match private_key_in(directory, name) {
        Ok(key) => key,
        Err(error) if is_missing(&error) => {
            let key = new_key(comment)?;
            write(directory, name, private_text(&key)?.as_bytes(), 0o600)?;
            key
        }
        Err(error) => return Err(error.into()),
    };
    // An interrupted `settle` may already have written the next public key to `node_key.pub`. Do
    // not overwrite it.
    let is_settling = name == NODE_KEY && is_next(directory, &format!("{NODE_KEY}.pub"));
    if !is_settling {
        let public = public_line(key.public_key());
        write(directory, &format!("{name}.pub"), public.as_bytes(), 0o644)?;
    }
    Ok(key.public_key().clone())
}

fn write(directory: &Confined, name: &str, bytes: &[u8], mode: u32) -> Result<(), IssueError> {
    let path = directory.path_of(name);
    directory.write(name, bytes, mode).map_err(|source| IssueError::Write { path, source })
}

/// Returns whether the file `public` contains the next public key.
fn is_next(directory: &Confined, public: &str) -> bool {
    let read = |name: &str| directory.read_optional(name).ok().flatten();
    let next = read(&format!("{NEXT_NODE_KEY}.pub"));
    next.is_some() && next == read(public)
}

/// Finishes a rotation by replacing the old key with the next key, if a next key exists.
///
/// # Errors
/// Fails if a certificate still matches the old key, or a file cannot be written.
pub fn settle(directory: &Confined) -> Result<(), IssueError> {
    let path = directory.path_of(NODE_KEY);
    let failed = |source| IssueError::Write { path: path.clone(), source };
    if directory.has(NEXT_NODE_KEY).map_err(failed)? {
        let key = private_key_in(directory, NEXT_NODE_KEY)?;
        for name in [HOST_CERTIFICATE, PEER_CERTIFICATE] {
            let certificate = certificate_in(directory, name)?;
            if certificate.public_key() != key.public_key().key_data() {
                let reason = format!("it does not match the key in {NEXT_NODE_KEY}");
                return Err(TrustError::malformed(&directory.path_of(name), reason).into());
            }
        }
        // Replace the `.pub` file before the private key. A crash between the two steps is
        // harmless, because the node selects its private key by the certificate, and not by the
        // `.pub` file.
        let public = public_line(key.public_key());
        write(directory, &format!("{NODE_KEY}.pub"), public.as_bytes(), 0o644)?;
        directory.rename(NEXT_NODE_KEY, NODE_KEY).map_err(failed)?;
    }
    directory.remove(&format!("{NEXT_NODE_KEY}.pub")).map_err(failed)?;
    directory.sync().map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::super::certify::{
        Validity, certificate_line, host_certificate, peer_certificate, write_file,
    };
    use super::super::keyfiles::NodeKeys;
    use super::*;
    use paxos_ssh_core::paxos::ballot::NodeId;
    use std::fs;
    use std::path::Path;
    use std::time::{Duration, SystemTime};

    fn certify(directory: &Path, signer: &PrivateKey, key: &PublicKey, name: &str) {
        let valid = Validity::starting(SystemTime::now(), Duration::from_secs(60));
        let signed = match name {
            HOST_CERTIFICATE => host_certificate(signer, key, "n", "c", 1, valid),
            _ => peer_certificate(signer, key, NodeId(1), "c", 2, valid),
        };
        let line = certificate_line(&signed.unwrap());
        write_file(&directory.join(name), line.as_bytes(), 0o644).unwrap();
    }

    #[test]
    fn a_node_starts_with_a_known_key_at_each_step_of_a_replacement() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path();
        let confined = &Confined::open(directory).unwrap();
        let signer = new_key("").unwrap();
        assert_eq!(line_in_use(confined).unwrap(), None);
        let old = ensure(confined, "n").unwrap();
        let in_use = || {
            let line = line_in_use(confined).unwrap().unwrap();
            let key = PublicKey::from_openssh(line.trim()).unwrap();
            assert_eq!(ensure(confined, "n").unwrap(), key, "a deployment gets the same key");
            assert_eq!(line_in_use(confined).unwrap().unwrap(), line, "the key is unchanged");
            key
        };
        // Returns the keys that a starting node would use for its two certificates.
        let starts = || {
            let NodeKeys { host_key, peer_key, .. } = NodeKeys::load(directory).unwrap();
            (host_key.public_key().clone(), peer_key.public_key().clone())
        };
        assert_eq!(in_use(), old);
        certify(directory, &signer, &old, HOST_CERTIFICATE);
        certify(directory, &signer, &old, PEER_CERTIFICATE);
        let next = ensure_next(confined, "n").unwrap();
        assert_eq!(ensure_next(confined, "n").unwrap(), next, "once");
        assert_ne!(next, old);
        assert_eq!((in_use(), starts()), (old.clone(), (old.clone(), old.clone())));
        assert!(settle(confined).is_err(), "the new key has no certificate yet");
        certify(directory, &signer, &next, HOST_CERTIFICATE);
        assert_eq!((in_use(), starts()), (next.clone(), (next.clone(), old.clone())));
        assert!(settle(confined).is_err(), "the second certificate is still missing");
        certify(directory, &signer, &next, PEER_CERTIFICATE);
        let both = (next.clone(), next.clone());
        assert_eq!((in_use(), starts()), (next.clone(), both.clone()));
        // Simulate an interruption of `settle` after each of its first two steps.
        let public = |name: &str| directory.join(format!("{name}.pub"));
        fs::copy(public(NEXT_NODE_KEY), public(NODE_KEY)).unwrap();
        assert_eq!((in_use(), starts()), (next.clone(), both.clone()));
        fs::rename(directory.join(NEXT_NODE_KEY), directory.join(NODE_KEY)).unwrap();
        assert_eq!((in_use(), starts()), (next.clone(), both.clone()));
        for _twice in 0..2 {
            settle(confined).unwrap();
            assert_eq!((in_use(), starts()), (next.clone(), both.clone()));
        }
        // Rotate to a third key, and then start another rotation without calling `settle`.
        let third = ensure_next(confined, "n").unwrap();
        assert_ne!(third, next);
        certify(directory, &signer, &third, HOST_CERTIFICATE);
        certify(directory, &signer, &third, PEER_CERTIFICATE);
        assert_ne!(ensure_next(confined, "n").unwrap(), third);
        assert_eq!(in_use(), third);
        fs::remove_file(directory.join(NEXT_NODE_KEY)).unwrap();
        settle(confined).unwrap();
        let left = fs::read_dir(directory).unwrap().count();
        assert_eq!(left, 4, "a key pair and two certificates");
    }
}
