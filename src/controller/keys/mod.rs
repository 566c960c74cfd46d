//! The directory `keys/CLUSTER/`, which holds the root key, the three CAs and everything they
//! signed.
//!
//! * `root`, `root.pub`: the root key. It signs only trust bundles and may be kept offline.
//! * `host-authority`, `peer-authority`, `operator-authority`: the CA keys, each with a `.pub`
//!   file.
//! * `ROLE-authority.new`, `root.new`: the new key during a rotation. The trust bundle records
//!   whether the old or the new key is currently used for signing.
//! * `paused`: records that a CA rotation has paused, so that users can get new files.
//! * `bundle`: the trust bundle for the nodes, with the cluster ID, trusted CAs and revocations.
//! * `known_hosts`: one `@cert-authority` line per host CA.
//! * `people/NAME`, with `NAME.pub`, `NAME-cert.pub` and `NAME.ssh_config`: a person's key,
//!   certificate and OpenSSH configuration.
//! * `nodes/NAME/`: a node's `node_key.pub`, `host-cert.pub` and `peer-cert.pub`.
//! * `sidecars/NAME.yaml`: where a host's sidecar was installed.
//! * `certificates`: this copy's [`record`] of all certificates.
//! * `issued`, `revoked`: what this copy has signed and revoked, and why.
//! * `serial`: the counter that older releases of `paxos-ctl` use for certificate serial numbers.
//! * `lock`: the lock file, with the holder's pid.
//! * `.gitignore`: keeps the directory out of git.
//!
//! [`ClusterKeys`] gives read-only access, which is enough for planning. An [`Issuer`] holds the
//! lock and can write.
//!
//! Three rules always hold:
//!
//! * A private key is never used if other users can read its file.
//! * A node's private key is never copied to this directory.
//! * The cluster ID in the bundle never changes.
//!
//! [`issuer`] creates the keys and signs bundles. `nodes` and [`people`] sign certificates, and
//! [`signers`] loads the private keys for signing. [`issued`] lists and revokes certificates, and
//! [`ca_stages`] implements the stages of a CA rotation. `openssh` writes the OpenSSH client files,
//! and `archive` stores the [`record`]. `newer` brings the directory up to date with the
//! hosts, using `merge`. `inherited` keeps revocations across a restore. `supplied` recognises the
//! operator's own keys. `files`, `lock`, `ignored` and `error` are helpers. `narrowing` revokes the
//! earlier certificates of a user whose permissions are reduced. `repair` replaces lost CAs.
//!
//! [`rotation`](crate::apply::rotation) changes the keys of a running cluster.

pub(crate) mod archive;
pub mod ca_stages;
mod error;
pub mod files;
pub(super) mod ignored;
pub mod inherited;
pub mod issued;
pub mod issuer;
pub mod location;
mod lock;
pub(crate) mod merge;
pub mod narrowing;
pub mod newer;
pub mod nodes;
mod openssh;
pub(crate) mod own_lines;
pub mod people;
pub(crate) mod record;
pub(crate) mod repair;
pub mod signers;
pub(crate) mod supplied;

use ca_stages::new_ca_file;
use files::{exists, read_optional, read_public};
use issuer::ca_file;
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PublicKey};
use paxos_ssh_interface::transport::pki::checks::check_signature;
use paxos_ssh_interface::transport::pki::identity::{self, TrustError};
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

pub use error::KeysError;
pub use issuer::Issuer;
pub use openssh::{ConfigFiles, SshTarget};

pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);

/// The name in the admin certificate that `deploy` issues. The generated ssh_config logs in with
/// this certificate.
pub const OPERATOR: &str = "operator";

pub(super) const KNOWN_HOSTS: &str = "known_hosts";
pub(super) const SERIAL: &str = "serial";

/// A file for a node's keys directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFile {
    /// The file name.
    pub name: &'static str,
    /// The permission bits.
    pub mode: u32,
    /// The file content.
    pub text: String,
}

/// The keys of one cluster, for reading.
#[derive(Debug, Clone)]
pub struct ClusterKeys {
    pub(super) directory: PathBuf,
    pub(super) bundle: Bundle,
    /// The text of the bundle file, including its signatures.
    signed_bundle: String,
    /// The public half of the root key that currently signs trust bundles.
    root: PublicKey,
    /// Whether `bundle` is a merge that has not been signed yet. It must not be delivered.
    pub needs_merge: bool,
    record: archive::CachedRecord,
}

impl ClusterKeys {
    /// Reads the keys of `cluster`, or returns `None` if they were never created. Fails if they
    /// belong to another cluster, the bundle is missing or does not verify, or other users can read
    /// a root or CA private key.
    pub fn open(directory: &Path, cluster: &str) -> Result<Option<ClusterKeys>, KeysError> {
        let Some(keys) = read_keys(directory)? else { return Ok(None) };
        if keys.bundle.cluster != cluster {
            let directory = keys.directory;
            let wanted = cluster.to_owned();
            let found = keys.bundle.cluster;
            return Err(KeysError::OtherCluster { directory, found, wanted });
        }
        keys.refuse_exposed()?;
        Ok(Some(keys))
    }

    /// Fails if other users can read a root or CA private key. Keys that this command does not need
    /// are checked too, because a stolen copy lets an attacker issue certificates at any time.
    fn refuse_exposed(&self) -> Result<(), KeysError> {
        let names = CaRole::ALL.map(|role| [ca_file(role), new_ca_file(role)]);
        for name in names.iter().flatten() {
            let path = self.directory.join(name);
            let mode = match fs::metadata(&path) {
                Ok(metadata) => metadata.permissions().mode() & 0o777,
                // The key may be kept offline. Any step that needs it will report that it is
                // missing.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(KeysError::file("access", &path)(error)),
            };
            if mode & 0o077 != 0 {
                return Err(TrustError::Exposed { path, mode }.into());
            }
        }
        Ok(())
    }

    /// Like [`ClusterKeys::open`], but fails if there are no keys.
    pub fn open_existing(directory: &Path, cluster: &str) -> Result<ClusterKeys, KeysError> {
        ClusterKeys::open(directory, cluster)?.ok_or_else(|| KeysError::Missing {
            cluster: cluster.to_owned(),
            directory: directory.to_owned(),
        })
    }

    /// Returns the absolute path of the keys directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the cluster ID from the trust bundle.
    pub fn cluster_id(&self) -> ClusterId {
        self.bundle.cluster_id
    }

    /// Returns the current public root key.
    pub fn root(&self) -> &PublicKey {
        &self.root
    }

    /// Returns whether `root` is a current or former root key of the cluster. Every revoked key
    /// counts as a former root key, so never use this function to decide whether to trust a
    /// signature.
    pub fn had_root(&self, root: &PublicKey) -> bool {
        let named = self.bundle.roots(&self.root);
        named.iter().any(|ours| ours.key_data() == root.key_data()) || self.revokes(root)
    }

    /// Returns whether this key is revoked.
    pub(crate) fn revokes(&self, key: &PublicKey) -> bool {
        self.bundle.revokes_key(&certify::print(key)).is_some()
    }

    /// Returns the directory's current trust bundle.
    pub fn trust_bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// Returns the host CAs, by which a client verifies nodes.
    pub fn host_ca_keys(&self) -> Vec<PublicKey> {
        self.bundle.ca_keys(CaRole::Host).cloned().collect()
    }

    /// Returns the current public root key as a file to install on nodes.
    pub fn root_file(&self) -> KeyFile {
        let text = certify::public_line(&self.root);
        KeyFile { name: identity::ROOT, mode: 0o644, text }
    }

    /// Returns the bundle, as the file that nodes get.
    pub fn bundle_file(&self) -> KeyFile {
        KeyFile { name: identity::BUNDLE, mode: 0o644, text: self.signed_bundle.clone() }
    }

    /// Returns whether the certificate was signed by the current CA and is not revoked.
    pub(super) fn is_from_current_ca(&self, role: CaRole, certificate: &Certificate) -> bool {
        self.signing_key(role).is_ok_and(|key| key.key_data() == certificate.signature_key())
            && self.revocation(role, certificate).is_none()
    }

    /// Returns whether a trusted CA has signed the certificate, and it is not revoked. Ignores its
    /// dates.
    pub(crate) fn is_trusted(&self, role: CaRole, certificate: &Certificate) -> bool {
        check_signature(certificate, self.bundle.ca_keys(role), role.name(), "").is_ok()
            && self.revocation(role, certificate).is_none()
    }

    /// Returns the entry that revokes the certificate or its key, if any.
    pub(super) fn revocation(
        &self,
        role: CaRole,
        certificate: &Certificate,
    ) -> Option<&Revocation> {
        record::revocation(&self.bundle, role, certificate)
    }
}

/// Reads the keys without checking the cluster name.
fn read_keys(directory: &Path) -> Result<Option<ClusterKeys>, KeysError> {
    let Some(signed_bundle) = read_optional(&directory.join(identity::BUNDLE))? else {
        return if was_used(directory)? {
            Err(incomplete(directory, "the bundle"))
        } else {
            Ok(None)
        };
    };
    let directory = fs::canonicalize(directory).map_err(KeysError::file("find", directory))?;
    let pinned = read_public(&directory, &ca_file(CaRole::Root))?;
    let pinned = pinned.ok_or_else(|| incomplete(&directory, identity::ROOT))?;
    let new = read_public(&directory, &new_ca_file(CaRole::Root))?;
    let path = directory.join(identity::BUNDLE);
    let roots: Vec<_> = [&pinned].into_iter().chain(&new).collect();
    let bundle = Bundle::verify_by_any(&signed_bundle, &roots)
        .map_err(|source| KeysError::Bundle { path, source })?;
    // Bundles from older releases list no root key. The key in `root.pub` then applies.
    let root = bundle.roots(&pinned).first().map_or(pinned.clone(), |root| PublicKey::clone(root));
    let record = archive::CachedRecord::default();
    Ok(Some(ClusterKeys { directory, bundle, signed_bundle, root, needs_merge: false, record }))
}

/// Returns the cluster to which the keys in this directory belong, if there are any.
pub(super) fn owner(directory: &Path) -> Result<Option<String>, KeysError> {
    Ok(read_keys(directory)?.map(|keys| keys.bundle.cluster))
}

/// Returns whether the directory has been used for signing, in which case it must contain a bundle.
fn was_used(directory: &Path) -> Result<bool, KeysError> {
    let has = |name| exists(&directory.join(name));
    Ok(has(SERIAL)? || has(issuer::ISSUED)? || has(KNOWN_HOSTS)?)
}

fn incomplete(directory: &Path, missing: &'static str) -> KeysError {
    KeysError::Incomplete { directory: directory.to_owned(), missing }
}

/// Returns whether a certificate is valid at `now` and stays valid for longer than `left`.
pub(super) fn is_valid_for(certificate: &Certificate, now: SystemTime, left: Duration) -> bool {
    has_begun(certificate, now) && has_left(certificate, now, left)
}

fn has_begun(certificate: &Certificate, now: SystemTime) -> bool {
    certificate.valid_after() <= now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

pub(super) fn has_left(certificate: &Certificate, now: SystemTime, left: Duration) -> bool {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    (now + left).as_secs() < certificate.valid_before()
}

/// Returns the certificate's expiry time minus `left`, or `None` on overflow.
pub(super) fn time_with_left(certificate: &Certificate, left: Duration) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_secs(certificate.valid_before()))?.checked_sub(left)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use paxos_ssh_interface::transport::pki::certify::PersonGrant;

    /// Opens or creates test keys in `folder`.
    pub(crate) fn issuer(folder: &Path) -> Issuer {
        Issuer::open_or_init(folder, "c", signers::nobody).unwrap()
    }

    /// Creates keys in a temporary directory. Also returns the current time.
    pub(crate) fn new_keys() -> (tempfile::TempDir, Issuer, SystemTime) {
        let folder = tempfile::tempdir().unwrap();
        let issuer = issuer(folder.path());
        (folder, issuer, SystemTime::now())
    }

    /// Returns a new public key in OpenSSH format.
    pub(crate) fn key_line() -> String {
        certify::public_line(certify::new_key("").unwrap().public_key())
    }

    /// Issues a certificate and returns its serial.
    pub(crate) fn issue(issuer: &Issuer, name: &str, lifetime: Duration, now: SystemTime) -> u64 {
        let grant = PersonGrant {
            name: name.to_owned(),
            rights: "read,write:/app1/".parse().unwrap(),
            source_addresses: Some("10.0.0.0/8".to_owned()),
            force_command: Some("paxos health".to_owned()),
        };
        issuer.issue(&grant, lifetime, None, now).unwrap().serial
    }
}
