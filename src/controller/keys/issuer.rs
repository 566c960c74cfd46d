//! Creates a cluster's CA keys and trust bundles in `keys/CLUSTER/`. A trust bundle is the signed
//! list of trusted CAs and revocations, and its epoch is its version number.
//!
//! Each step is idempotent and crash-safe:
//!
//! * Files are written atomically.
//! * A certificate is added to the record before it is distributed.
//! * A CA's key files are written before any bundle that lists the CA.
//!
//! An [`Issuer`] locks the directory against other `paxos-ctl` processes.

use super::ca_stages::new_ca_file;
use super::files::{
    append, exists, is_vacant, list, make_directory, read_optional, read_public, write_text,
};
use super::lock::take_lock;
use super::openssh::key_outside;
use super::signers::{AskPassphrase, Signers};
use super::supplied::has_private_key;
use super::{ClusterKeys, KNOWN_HOSTS, KeysError, OPERATOR, SshTarget, ignored, own_lines};
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_interface::files::file_lock::FileLock;
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, CaStage};
use paxos_ssh_interface::transport::pki::ca_key::CaKey;
use paxos_ssh_interface::transport::pki::certify::{
    self, Algorithm, Certificate, IssueError, PrivateKey, PublicKey,
};
use paxos_ssh_interface::transport::pki::identity::{self, ListedKey};
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use rand::RngExt;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// File name of the private root key. The public key is in [`identity::ROOT`].
const ROOT: &str = "root";

pub(crate) const ISSUED: &str = "issued";
pub(crate) const LOCK: &str = "lock";

/// The range of serial numbers for new certificates. The lower bound avoids collisions with older
/// releases, which number certificates sequentially from 1. The upper bound ensures that programs
/// can read a serial as a 64-bit float without rounding it.
pub(super) const RANDOM_SERIALS: Range<u64> = (1 << 32)..(1 << 53);

/// Returns a random serial number for a new certificate. A counter would not work, because two
/// copies of the keys directory would then issue the same numbers.
pub(super) fn new_serial() -> u64 {
    rand::rng().random_range(RANDOM_SERIALS)
}

/// Write access to a cluster's keys directory. Holds the directory lock until dropped.
#[derive(Debug)]
pub struct Issuer {
    pub(crate) keys: ClusterKeys,
    pub(crate) signers: Signers,
    /// The keys that log in without a certificate.
    pub(crate) plain_keys: Vec<ListedKey>,
    _lock: FileLock,
}

impl Issuer {
    /// Locks and opens the keys directory. For a new cluster, creates the root key, the three CAs,
    /// the first trust bundle and known_hosts. Fails if another `paxos-ctl` holds the lock, or if
    /// existing keys are incomplete or unusable.
    pub fn open_or_init(
        directory: &Path,
        cluster: &str,
        prompt: AskPassphrase,
    ) -> Result<Issuer, KeysError> {
        make_directory(directory)?;
        let lock = take_lock(directory)?;
        ignored::hide(directory)?;
        let signers = Signers::of(directory, prompt);
        if ClusterKeys::open(directory, cluster)?.is_none() {
            init(directory, cluster, &signers)?;
        }
        let keys = ClusterKeys::open_existing(directory, cluster)?;
        let issuer = Issuer { keys, signers, plain_keys: Vec::new(), _lock: lock };
        for folder in ["people", "nodes"] {
            make_directory(&issuer.keys.directory.join(folder))?;
        }
        issuer.ensure_file(KNOWN_HOSTS, &issuer.keys.known_hosts()?)?;
        Ok(issuer)
    }

    /// Returns the keys, for reading.
    pub fn keys(&self) -> &ClusterKeys {
        &self.keys
    }

    pub(super) fn must_not_be_revoked(
        &self,
        name: &str,
        key: &PublicKey,
        next: &'static str,
    ) -> Result<(), KeysError> {
        let print = certify::print(key);
        match self.keys.bundle.revokes_key(&print) {
            Some(_) => Err(KeysError::RevokedKey { name: name.to_owned(), print, next }),
            None => Ok(()),
        }
    }

    /// Signs and saves the next trust bundle. The bundle is saved before any host receives it. If
    /// `paxos-ctl` crashes during delivery, the next run therefore delivers the same bundle.
    pub(super) fn advance(&mut self, change: impl FnOnce(&mut Bundle)) -> Result<(), KeysError> {
        let signed = self.sign_next(change)?;
        self.adopt(&signed)
    }

    /// Signs the bundle of the next epoch, and writes nothing to disk.
    pub(super) fn sign_next(&self, change: impl FnOnce(&mut Bundle)) -> Result<String, KeysError> {
        let mut bundle = self.keys.bundle.clone();
        let path = self.keys.directory.join(identity::BUNDLE);
        change(&mut bundle);
        bundle.epoch = bundle
            .epoch
            .checked_add(1)
            .ok_or_else(|| KeysError::malformed(&path, "the epoch number is at its maximum"))?;
        self.sign(&bundle)
    }

    pub(super) fn sign(&self, bundle: &Bundle) -> Result<String, KeysError> {
        let path = self.keys.directory.join(identity::BUNDLE);
        self.signers.sign(bundle, &bundle.roots(self.keys.root()), &path)
    }

    /// Saves a signed bundle as the cluster's newest, and updates the files that depend on it.
    pub(super) fn adopt(&mut self, signed: &str) -> Result<(), KeysError> {
        let directory = self.keys.directory.clone();
        let is_new_root = self.pin_new_root(signed)?;
        write_text(&directory.join(identity::BUNDLE), signed)?;
        self.keys = ClusterKeys::open_existing(&directory, &self.keys.bundle.cluster)?;
        if is_new_root {
            self.settle(CaRole::Root)?;
        }
        self.ensure_file(KNOWN_HOSTS, &self.keys.known_hosts()?)
    }

    /// Handles a bundle that is signed by a root key for which this directory has no `.pub` file,
    /// because another copy of the directory has rotated the root key. Saves that key as
    /// `root.new.pub`, and returns whether it did.
    fn pin_new_root(&self, signed: &str) -> Result<bool, KeysError> {
        let directory = &self.keys.directory;
        let new = new_ca_file(CaRole::Root);
        let pinned = [read_public(directory, ROOT)?, read_public(directory, &new)?];
        let signs = |key: &&PublicKey| Bundle::verify(signed, key).is_ok();
        if pinned.iter().flatten().any(|key| signs(&key)) {
            return Ok(false);
        }
        let Some(root) = self.keys.bundle.ca_keys(CaRole::Root).find(signs) else {
            return Ok(false);
        };
        write_text(&directory.join(format!("{new}.pub")), &certify::public_line(root))
            .map(|()| true)
    }

    /// Returns the private key of the CA that currently signs the certificates for `role`.
    pub(crate) fn ca(&self, role: CaRole) -> Result<CaKey, KeysError> {
        self.signers.find(role, self.keys.signing_key(role)?)
    }

    /// Writes a new certificate to `path`. The certificate is first added to the record, so that it
    /// can be found and revoked even after a crash.
    pub(super) fn save_certificate(&self, path: &Path, new: &Certificate) -> Result<(), KeysError> {
        self.archive(new)?;
        write_text(path, &certify::certificate_line(new))
    }

    pub(super) fn record_issued(&self, certificate: &Certificate) -> Result<(), KeysError> {
        let path = self.keys.directory.join(ISSUED);
        let key = PublicKey::from(certificate.public_key().clone());
        let torn =
            read_optional(&path)?.is_some_and(|text| !text.is_empty() && !text.ends_with('\n'));
        // If a crash truncated the last line, start a new line. The truncated entry is not needed,
        // because a certificate is distributed only after its line is complete.
        let line = format!(
            "{}{} {} {} {} {}\n",
            if torn { "\n" } else { "" },
            certificate.serial(),
            certificate.key_id(),
            certify::print(&key),
            certificate.valid_after(),
            certificate.valid_before(),
        );
        append(&path, &line)
    }

    /// Writes a generated file, unless it has this text already.
    pub(super) fn ensure_file(&self, name: &str, text: &str) -> Result<(), KeysError> {
        let path = self.keys.directory.join(name);
        if read_optional(&path)?.as_deref() == Some(text) {
            return Ok(());
        }
        write_text(&path, text)
    }

    /// Writes a person's ssh_config next to their certificate, and returns its absolute path. `key`
    /// is the path of their private key, if it is outside the keys directory. Also returns a note
    /// for the user if the file was edited.
    pub fn write_ssh_config_of(
        &self,
        name: &str,
        key: Option<&Path>,
        targets: &[SshTarget],
    ) -> Result<(PathBuf, Option<String>), KeysError> {
        // Validate the name before using it in a path.
        if !identity::is_person_name(name) {
            return Err(IssueError::Name(name.to_owned()).into());
        }
        let path = self.keys.person_path(name, ".ssh_config");
        let mut files = self.keys.config_files(name);
        if let Some(key) = key {
            files.key = key.to_owned();
        }
        let text = self.keys.ssh_config(targets, name, &files)?;
        let note = own_lines::note(&path, &text);
        own_lines::write(&path, &text)?;
        Ok((path, note))
    }

    /// Returns the private key that a person's ssh_config names, unless it is in a keys directory.
    pub fn key_outside(&self, name: &str) -> Result<Option<PathBuf>, KeysError> {
        let config = read_optional(&self.keys.person_path(name, ".ssh_config"))?;
        Ok(config.and_then(|text| key_outside(&text, name)))
    }

    /// Rewrites each ssh_config that refers to another directory, because this one is a copy or has
    /// been moved.
    pub fn adopt_ssh_configs(&self, targets: &[SshTarget]) -> Result<(), KeysError> {
        let files = self.keys.config_files(OPERATOR);
        let Some(text) = read_optional(&files.config)? else { return Ok(()) };
        if self.keys.is_named_in(&text)? {
            return Ok(());
        }
        for path in list(&self.keys.directory.join("people"))? {
            let name = path.file_name().and_then(|name| name.to_str());
            let Some(name) = name.and_then(|name| name.strip_suffix(".ssh_config")) else {
                continue;
            };
            if identity::is_person_name(name) && !has_private_key(&path) {
                let key = self.key_outside(name)?;
                self.write_ssh_config_of(name, key.as_deref(), targets)?;
            }
        }
        // This file comes last, because it shows whether the others are done.
        self.write_ssh_config(targets).map(drop)
    }

    /// Writes the operator's ssh_config to the keys directory and returns its absolute path.
    pub fn write_ssh_config(&self, targets: &[SshTarget]) -> Result<PathBuf, KeysError> {
        let files = self.keys.config_files(OPERATOR);
        own_lines::write(&files.config, &self.keys.ssh_config(targets, OPERATOR, &files)?)?;
        Ok(files.config)
    }
}

/// Creates the root key, the three CA keys and the first bundle.
///
/// Keys that already exist are reused. An interrupted run may have created them. An operator may
/// also create them in advance, to protect them with a passphrase or to keep them in an ssh-agent.
/// For a key in an ssh-agent, only the `.pub` file needs to exist.
fn init(directory: &Path, cluster: &str, signers: &Signers) -> Result<(), KeysError> {
    let mut ca_keys: Vec<Ca> = Vec::new();
    for role in CaRole::ALL {
        let key = ensure_ca(directory, role, cluster)?;
        // Check that the private key is available before listing the CA in a bundle.
        signers.find(role, &key)?;
        let is_same = |other: &&Ca| other.key.key_data() == key.key_data();
        if let Some(other) = ca_keys.iter().find(is_same) {
            let reason = format!("it is also the {} key; each role needs its own key", other.role);
            return Err(KeysError::malformed(&directory.join(ca_file(role)), reason));
        }
        ca_keys.push(Ca { role, stage: CaStage::Current, key });
    }
    let bundle = Bundle {
        epoch: 1,
        cluster: cluster.to_owned(),
        cluster_id: ClusterId(rand::random()),
        ca_keys,
        revocations: Vec::new(),
    };
    let path = directory.join(identity::BUNDLE);
    let roots: Vec<&PublicKey> = bundle.ca_keys(CaRole::Root).collect();
    let signed = signers.sign(&bundle, &roots, &path)?;
    write_text(&path, &signed)
}

/// Returns the CA's public key. Generates the key unless its private or public file exists.
fn ensure_ca(directory: &Path, role: CaRole, cluster: &str) -> Result<PublicKey, KeysError> {
    let name = ca_file(role);
    let path = directory.join(&name);
    let public = directory.join(format!("{name}.pub"));
    let refused = |reason: String| Err(KeysError::malformed(&public, reason));
    let key = match (is_vacant(&path)?, read_public(directory, &name)?) {
        // The private key file exists.
        (false, stored) => {
            let key = certify::load_key_file(&path)?.public_key().clone();
            if stored.is_some_and(|stored| stored.key_data() != key.key_data()) {
                return refused(format!("it is not the public key of {}", path.display()));
            }
            key
        }
        // Only the `.pub` file exists, for example because the key is in an ssh-agent.
        (true, Some(key)) => key,
        (true, None) => {
            let comment = certify::ca_comment(role, cluster);
            ensure_private(&path, &comment)?.public_key().clone()
        }
    };
    if key.algorithm() != Algorithm::Ed25519 {
        return refused(format!("a CA key must be ed25519, not {}", key.algorithm()));
    }
    write_text(&public, &certify::public_line(&key))?;
    Ok(key)
}

/// Loads the private key at `path`, or generates it if the file does not exist.
pub(super) fn ensure_private(path: &Path, comment: &str) -> Result<PrivateKey, KeysError> {
    if exists(path)? {
        return Ok(certify::load_private_key(path)?);
    }
    let key = certify::new_key(comment)?;
    certify::write_private_key(path, &key)?;
    Ok(key)
}

pub(crate) fn ca_file(role: CaRole) -> String {
    match role {
        CaRole::Root => ROOT.to_owned(),
        role => format!("{role}-authority"),
    }
}
