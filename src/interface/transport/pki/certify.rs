//! Generates keys and signs certificates. `paxos-ctl` uses this module with the cluster's CAs.
//!
//! A caller cannot accidentally issue a certificate that lets a person log in as a node. Each
//! signing function issues exactly one kind of certificate, and builds the principals itself. A
//! person's name cannot imitate a node's principal, `node:CLUSTER:ID`, because names cannot contain
//! a colon.
//!
//! The caller supplies the validity period, and this module never reads the clock.
//!
//! Private key files are readable only by their owner. They are written atomically, through a
//! temporary file and a rename.

use super::bundle::{CaRole, fingerprint};
use super::ca_key::Signing;
use super::checks::{FORCE_COMMAND, SOURCE_ADDRESS};
use super::identity::{self, TrustError, is_person_name};
use super::rights::Rights;
use super::source::AddressList;
use crate::advice::Advise;
use paxos_ssh_core::paxos::ballot::NodeId;
use rand::Rng;

use russh::keys::ssh_key::certificate::{Builder, CertType};
use russh::keys::ssh_key::{Cipher, Kdf, KdfAlg, LineEnding};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use super::identity::{load_key_file, load_private_key};
pub use russh::keys::{Algorithm, Certificate, PrivateKey, PublicKey};

/// How far the start of a certificate's validity is backdated, to tolerate clocks that are behind.
pub const BACKDATE: Duration = Duration::from_secs(5 * 60);

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period (inclusive).
    pub after: SystemTime,
    /// The end of the period (exclusive).
    pub before: SystemTime,
}

impl Validity {
    /// Returns the period from `now - BACKDATE` to `now + lifetime`.
    pub fn starting(now: SystemTime, lifetime: Duration) -> Validity {
        Validity { after: now - BACKDATE, before: now + lifetime }
    }
}

/// The contents of a person's certificate.
#[derive(Debug, Clone)]
pub struct PersonGrant {
    /// The holder's name.
    pub name: String,
    /// The holder's permissions.
    pub rights: Rights,
    /// The allowed source addresses in OpenSSH syntax. `None` allows any address.
    pub source_addresses: Option<String>,
    /// The only command that the holder may run. `None` allows any command.
    pub force_command: Option<String>,
}

impl PersonGrant {
    /// Extracts the contents of a person's certificate. Returns `None` if the certificate is not
    /// for `cluster`. Nothing is verified, so the caller must check the CA that signed it.
    pub fn of(certificate: &Certificate, cluster: &str) -> Option<PersonGrant> {
        let person = identity::person_principal("", cluster);
        let permission = identity::right_principal("", cluster);
        let principals_after = |prefix| {
            let all = certificate.valid_principals().iter();
            all.filter_map(move |principal| principal.strip_prefix(prefix))
        };
        let option = |name: &str| certificate.critical_options().get(name).cloned();
        Some(PersonGrant {
            name: principals_after(person.as_str()).next()?.to_owned(),
            rights: Rights::from_words(principals_after(permission.as_str())).ok()?,
            source_addresses: option(SOURCE_ADDRESS),
            force_command: option(FORCE_COMMAND),
        })
    }

    /// Returns whether this grant is certain to allow everything that `other` allows. The check is
    /// conservative: a source address counts only if this grant lists it too, and not if it merely
    /// lies within a listed network.
    pub fn covers(&self, other: &PersonGrant) -> bool {
        let covers_addresses = match (&self.source_addresses, &other.source_addresses) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(allowed), Some(wanted)) => {
                wanted.split(',').all(|address| allowed.split(',').any(|it| it == address))
            }
        };
        self.rights.covers(&other.rights)
            && covers_addresses
            && (self.force_command.is_none() || self.force_command == other.force_command)
    }
}

/// Why a key or certificate could not be created.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The SSH library returned an error.
    #[error("cannot create {what}: {reason}; {}", self.hint())]
    Library {
        /// A description of the key or certificate.
        what: String,
        /// The library's error.
        reason: String,
    },
    /// The ssh-agent failed to sign.
    #[error("cannot sign {what}: {reason}; {}", self.hint())]
    Refused {
        /// A description of the certificate.
        what: String,
        /// The agent's error.
        reason: String,
    },
    /// The name is not a valid name for a person or application.
    #[error("invalid name {0:?} for a person or application; {hint}", hint = self.hint())]
    Name(String),
    /// The list of source addresses is invalid, so no client could use the certificate.
    #[error("invalid source addresses: {0}")]
    Source(String),
    /// A file could not be written.
    #[error("cannot write {path}: {source}; {}", self.hint())]
    Write {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// An existing key cannot be used.
    #[error(transparent)]
    Load(#[from] TrustError),
}

impl Advise for IssueError {
    fn hint(&self) -> String {
        match self {
            Self::Library { .. } => "check the signing key".into(),
            Self::Refused { .. } => "check ssh-add -l, and confirm the request if prompted".into(),
            Self::Name(_) => {
                "use up to 64 letters, digits and . _ @ + -, starting with a letter or digit".into()
            }
            Self::Write { .. } => "check the directory and the free disk space".into(),
            Self::Source(_) => "use addresses or networks, such as 10.0.0.0/8".into(),
            Self::Load(error) => error.hint(),
        }
    }
}

/// Generates an Ed25519 key.
///
/// # Errors
/// Fails only if the SSH library fails, which would be a bug.
pub fn new_key(comment: &str) -> Result<PrivateKey, IssueError> {
    let mut key = PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519)
        .map_err(|error| library("a key", error))?;
    key.set_comment(comment);
    Ok(key)
}

/// Encrypts `key` with `passphrase`, using the same number of KDF rounds as the encrypted key
/// `like`. The user may have chosen that number with `ssh-keygen -a`.
///
/// # Errors
/// Fails only if the SSH library fails, which would be a bug.
pub fn with_passphrase(
    key: &PrivateKey,
    passphrase: &[u8],
    like: &PrivateKey,
) -> Result<PrivateKey, IssueError> {
    let failed = |error| library("a key with a passphrase", error);
    let mut kdf = Kdf::new(KdfAlg::Bcrypt, &mut rand::rng()).map_err(failed)?;
    if let (Kdf::Bcrypt { rounds, .. }, Kdf::Bcrypt { rounds: chosen, .. }) = (&mut kdf, like.kdf())
    {
        *rounds = *chosen;
    }
    // OpenSSH's key format uses this random number to detect a wrong passphrase.
    let check = rand::rng().next_u32();
    key.encrypt_with(Cipher::Aes256Ctr, kdf, check, passphrase).map_err(failed)
}

/// Formats a public key as in a `.pub` file, including the trailing newline.
pub fn public_line(key: &PublicKey) -> String {
    let line = key.to_openssh().expect("a valid key can be encoded");
    format!("{}\n", line.trim_end())
}

/// Formats a certificate as in a `-cert.pub` file, including the trailing newline.
pub fn certificate_line(certificate: &Certificate) -> String {
    let line = certificate.to_openssh().expect("a signed certificate can be encoded");
    format!("{}\n", line.trim_end())
}

/// Signs a host certificate, which identifies a node to the clients and peers that dial it.
///
/// # Errors
/// When the CA cannot sign.
pub fn host_certificate(
    ca: &impl Signing,
    subject: &PublicKey,
    node: &str,
    cluster: &str,
    serial: u64,
    validity: Validity,
) -> Result<Certificate, IssueError> {
    let principal = identity::host_principal(node, cluster);
    let certificate = Unsigned {
        kind: CertType::Host,
        key_id: format!("{principal}/{serial}"),
        principals: vec![principal],
        options: Vec::new(),
        extensions: Vec::new(),
    };
    certificate.sign(ca, subject, serial, validity)
}

/// Signs a peer certificate, which identifies a node to the peers that it dials.
///
/// # Errors
/// When the CA cannot sign.
pub fn peer_certificate(
    ca: &impl Signing,
    subject: &PublicKey,
    id: NodeId,
    cluster: &str,
    serial: u64,
    validity: Validity,
) -> Result<Certificate, IssueError> {
    let principal = identity::node_principal(id, cluster);
    let certificate = Unsigned {
        kind: CertType::User,
        key_id: format!("{principal}/{serial}"),
        principals: vec![principal],
        options: Vec::new(),
        extensions: Vec::new(),
    };
    certificate.sign(ca, subject, serial, validity)
}

/// Signs the certificate of a person or an application. The certificate can never identify a node.
///
/// # Errors
/// Fails if the name or the source addresses are invalid, or if the CA cannot sign.
pub fn person_certificate(
    ca: &impl Signing,
    subject: &PublicKey,
    grant: &PersonGrant,
    cluster: &str,
    serial: u64,
    validity: Validity,
) -> Result<Certificate, IssueError> {
    person_certificate_with(Vec::new(), ca, subject, grant, cluster, serial, validity)
}

/// Like [`person_certificate`], with these extensions. Each is a name and a value.
pub fn person_certificate_with(
    extensions: Vec<(&'static str, String)>,
    ca: &impl Signing,
    subject: &PublicKey,
    grant: &PersonGrant,
    cluster: &str,
    serial: u64,
    validity: Validity,
) -> Result<Certificate, IssueError> {
    let PersonGrant { name, rights, source_addresses, force_command } = grant;
    if !is_person_name(name) {
        return Err(IssueError::Name(name.clone()));
    }
    let mut principals = vec![identity::person_principal(name, cluster)];
    let words = rights.words();
    principals.extend(words.iter().map(|word| identity::right_principal(word, cluster)));
    let mut options = Vec::new();
    if let Some(addresses) = source_addresses {
        addresses.parse::<AddressList>().map_err(IssueError::Source)?;
        options.push((SOURCE_ADDRESS, addresses.clone()));
    }
    if let Some(command) = force_command {
        options.push((FORCE_COMMAND, command.clone()));
    }
    let key_id = format!("{name}@{cluster}/{serial}");
    let certificate = Unsigned { kind: CertType::User, key_id, principals, options, extensions };
    certificate.sign(ca, subject, serial, validity)
}

struct Unsigned {
    kind: CertType,
    key_id: String,
    principals: Vec<String>,
    options: Vec<(&'static str, String)>,
    extensions: Vec<(&'static str, String)>,
}

impl Unsigned {
    fn sign(
        self,
        ca: &impl Signing,
        subject: &PublicKey,
        serial: u64,
        validity: Validity,
    ) -> Result<Certificate, IssueError> {
        let seconds = |time: SystemTime| {
            // A wrong clock could give a time before 1970. Use zero in that case, so that the
            // certificate is already expired instead of being valid forever.
            time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
        };
        let what = format!("certificate {:?}", self.key_id);
        let failed = |error| library(&what, error);
        let mut builder = Builder::new_with_random_nonce(
            &mut rand::rng(),
            subject.key_data().clone(),
            seconds(validity.after),
            seconds(validity.before),
        )
        .map_err(failed)?;
        builder.serial(serial).map_err(failed)?;
        builder.comment(self.key_id.clone()).map_err(failed)?;
        builder.key_id(self.key_id.clone()).map_err(failed)?;
        builder.cert_type(self.kind).map_err(failed)?;
        for principal in self.principals {
            builder.valid_principal(principal).map_err(failed)?;
        }
        for (option, value) in self.options {
            builder.critical_option(option, value).map_err(failed)?;
        }
        for (extension, value) in self.extensions {
            builder.extension(extension, value).map_err(failed)?;
        }
        let unsigned = |error| match ca.refusal() {
            Some(reason) => IssueError::Refused { what: what.clone(), reason },
            None => library(&what, error),
        };
        builder.sign(ca).map_err(unsigned)
    }
}

fn library(what: &str, error: russh::keys::ssh_key::Error) -> IssueError {
    IssueError::Library { what: what.to_owned(), reason: error.to_string() }
}

/// Returns the comment for a CA's key file, which states the CA's role and cluster.
pub fn ca_comment(role: CaRole, cluster: &str) -> String {
    format!("paxos {role} authority of {cluster}")
}

/// Returns the fingerprint of a key as OpenSSH prints it.
pub fn print(key: &PublicKey) -> String {
    fingerprint(key)
}

/// Writes a private key so that only its owner can read it. An existing file is replaced
/// atomically.
///
/// # Errors
/// Fails if the file cannot be written. The error includes the path.
pub fn write_private_key(path: &Path, key: &PrivateKey) -> Result<(), IssueError> {
    write_file(path, private_text(key)?.as_bytes(), 0o600)
}

/// Encodes a private key in OpenSSH's file format. The text is zeroed when dropped.
pub(super) fn private_text(key: &PrivateKey) -> Result<impl Deref<Target = String>, IssueError> {
    key.to_openssh(LineEnding::LF).map_err(|error| library("a key file", error))
}

/// Writes a file atomically: writes and syncs a temporary file, renames it, and syncs the
/// directory.
///
/// # Errors
/// Fails if the file cannot be written. The error includes the path.
pub fn write_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IssueError> {
    let attempt = || -> io::Result<()> {
        let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy();
        // Use a random name, so that two writers never share a temporary file.
        let temporary = directory.join(format!(".{name}.{:016x}", rand::rng().next_u64()));
        let written = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)
            .and_then(|mut file| {
                file.write_all(bytes)?;
                file.sync_data()
            })
            .and_then(|()| fs::rename(&temporary, path));
        if written.is_err() {
            // The cleanup is best effort. The write error is the one to report.
            fs::remove_file(&temporary).ok();
        }
        written?;
        // Sync the directory, or the rename could be lost in a power failure.
        Ok(rustix::fs::fsync(File::open(directory)?)?)
    };
    attempt().map_err(|source| IssueError::Write { path: path.to_owned(), source })
}

/// Like [`write_file`], but returns `Ok(false)` instead of an error if the disk is full.
pub fn write_if_space(path: &Path, bytes: &[u8], mode: u32) -> io::Result<bool> {
    match write_file(path, bytes, mode) {
        Err(IssueError::Write { source, .. }) if crate::files::is_out_of_space(&source) => {
            Ok(false)
        }
        written => written.map(|()| true).map_err(io::Error::other),
    }
}

/// Writes a small file that must not be left with outdated contents, such as a pid file. If the
/// disk is full, deletes the old file and retries. If the disk is still full, returns `Ok` and
/// leaves no file.
pub fn write_or_remove(path: &Path, text: &str) -> io::Result<()> {
    let write = || write_if_space(path, text.as_bytes(), 0o600);
    if !write()? && fs::remove_file(path).is_ok() {
        write()?;
    }
    Ok(())
}
