//! Loads a client's credentials from the files listed in its ssh_config: a private key, the key's
//! certificate, and the host CAs in a known-hosts file.
//!
//! The checks are as strict as OpenSSH with `StrictHostKeyChecking yes`. A private key that other
//! users can read is rejected. Hosts are trusted only through `@cert-authority` lines, and never
//! through plain host keys. If no such line matches the host, loading fails without prompting the
//! user.

use super::config_text::matches_patterns;
use super::{ClientIdentity, HostCheck};
use crate::advice::Advise;
use crate::transport::pki::checks::FORCE_COMMAND;
use crate::transport::pki::key_types::check_person_key;
use crate::transport::pki::keyfiles::{PrivateKeyFault, read_private_key};
use russh::keys::ssh_key::{Algorithm, Certificate, PrivateKey, PublicKey};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A key that nodes accept and the client can sign with, as named in error messages.
const SIGNING_KEY: &str = "login key";

/// Why a client's credentials could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be read.
    #[error("cannot read the {what} {path}: {source}; {}", self.hint())]
    Read {
        /// The expected content, such as "certificate".
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file does not have the expected content.
    #[error("{path} contains no valid {what} ({reason}); {}", self.hint())]
    Malformed {
        /// The expected content, such as "certificate".
        what: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The parser's error message.
        reason: String,
    },
    /// Other users can read the private key.
    #[error("the private key {path} has mode {mode:03o}, so others can read it; {}", self.hint())]
    Exposed {
        /// The key file's path.
        path: PathBuf,
        /// The key file's permission bits.
        mode: u32,
    },
    /// The private key has a passphrase, so it can only be used through an ssh-agent.
    #[error("the private key {path} has a passphrase; {}", self.hint())]
    Encrypted {
        /// The key file's path.
        path: PathBuf,
    },
    /// There is neither a key file nor an agent.
    #[error("no key to log in with: no IdentityFile in the ssh_config and no SSH_AUTH_SOCK")]
    NoKey,
    /// The known-hosts files list no CA for the host.
    #[error(
        "{path} has no @cert-authority line for {host}, so the host cannot be verified; {}",
        self.hint()
    )]
    NoCa {
        /// The known-hosts file.
        path: PathBuf,
        /// The name that the host's certificate must list as a principal.
        host: String,
    },
}

impl Advise for CredentialsError {
    fn hint(&self) -> String {
        match self {
            Self::Read { .. } => "check the path in the ssh_config".into(),
            Self::Malformed { what: SIGNING_KEY, .. } => {
                "create one with ssh-keygen -t ed25519, or load a security key with ssh-add".into()
            }
            Self::Malformed { .. } | Self::NoKey | Self::NoCa { .. } => {
                ctl_hint!("print a new ssh_config with {}", "ssh-config")
            }
            Self::Exposed { path, .. } => format!(
                "run: chmod 600 {} (for a mounted Secret, set defaultMode: 0400 instead, and \
                 fsGroup to the group of the process)",
                path.display()
            ),
            Self::Encrypted { path, .. } => {
                format!("start an ssh-agent and run: ssh-add {}", path.display())
            }
        }
    }
}

/// Loads the key and the certificate with which the client authenticates.
///
/// The ssh-agent at `agent` is used if the file `key` has a passphrase, is missing, or contains a
/// public key. If `certificate` is `None`, the file `KEY-cert.pub` is used if it exists, as in
/// `ssh`.
///
/// # Errors
/// Returns a [`CredentialsError`] if the key or the certificate is unusable.
pub fn load_identity(
    key: Option<&Path>,
    certificate: Option<&Path>,
    agent: Option<&Path>,
) -> Result<ClientIdentity, CredentialsError> {
    let adjacent = || load_certificate(&with_suffix(key?, "-cert.pub")).ok();
    let certificate = match certificate {
        Some(path) => Some(load_certificate(path)?),
        None => adjacent(),
    };
    let certificate = certificate.map(Box::new);
    let Some(path) = key else {
        let socket = agent.ok_or(CredentialsError::NoKey)?.to_owned();
        return Ok(ClientIdentity::Agent { socket, key: None, certificate });
    };
    if let (Some(socket), Ok(key)) = (agent, load_public_key(path)) {
        let socket = socket.to_owned();
        let key = Some(key);
        return Ok(ClientIdentity::Agent { socket, key, certificate });
    }
    let loaded = load_private_key(path);
    match (loaded, agent) {
        (Ok(key), Some(socket)) if is_on_token(&key.algorithm()) => {
            let socket = socket.to_owned();
            let key = Some(key.public_key().clone());
            Ok(ClientIdentity::Agent { socket, key, certificate })
        }
        (Ok(key), None) if is_on_token(&key.algorithm()) => {
            Err(malformed(SIGNING_KEY, path, &format!("it is {}", key.algorithm())))
        }
        (Ok(key), _) => {
            check_person_key("the key", key.public_key().key_data())
                .map_err(|refusal| malformed(SIGNING_KEY, path, &refusal))?;
            let key = Arc::new(key);
            Ok(match certificate {
                Some(certificate) => ClientIdentity::Certificate { key, certificate },
                None => ClientIdentity::Key(key),
            })
        }
        (Err(CredentialsError::Encrypted { .. }), Some(socket)) => {
            with_agent(path, certificate, socket)
        }
        (Err(CredentialsError::Read { source, .. }), Some(socket))
            if source.kind() == io::ErrorKind::NotFound =>
        {
            with_agent(path, certificate, socket)
        }
        (Err(error), _) => Err(error),
    }
}

/// Returns whether this is a FIDO security key, with which only an ssh-agent can sign.
fn is_on_token(algorithm: &Algorithm) -> bool {
    matches!(algorithm, Algorithm::SkEd25519 | Algorithm::SkEcdsaSha2NistP256)
}

/// Returns one identity for each of the `certificates` that matches `key`. If none matches, returns
/// a single identity loaded from `key` alone. If `key` is `None`, the identities use the agent's
/// keys.
pub fn load_identities(
    key: Option<&Path>,
    certificates: &[PathBuf],
    agent: Option<&Path>,
) -> Vec<Result<ClientIdentity, CredentialsError>> {
    let loaded = certificates.iter().map(|path| load_identity(key, Some(path), agent));
    let mut fitting: Vec<_> = loaded.filter(|it| it.as_ref().is_ok_and(is_pair)).collect();
    if fitting.is_empty() {
        fitting.push(load_identity(key, None, agent));
    }
    fitting
}

/// Returns false if the identity's certificate is known to belong to a different key.
fn is_pair(identity: &ClientIdentity) -> bool {
    match identity {
        ClientIdentity::Certificate { key, certificate } => {
            key.public_key().key_data() == certificate.public_key()
        }
        ClientIdentity::Agent { key: Some(key), certificate: Some(certificate), .. } => {
            key.key_data() == certificate.public_key()
        }
        ClientIdentity::Key(_) | ClientIdentity::Agent { .. } => true,
    }
}

/// Returns an identity that signs through the ssh-agent. The public key in the file `PATH.pub`
/// determines which of the agent's keys is used. If that file is unusable, the public key in
/// `certificate` is used instead.
fn with_agent(
    path: &Path,
    certificate: Option<Box<Certificate>>,
    socket: &Path,
) -> Result<ClientIdentity, CredentialsError> {
    let key = match (load_public_key(&with_suffix(path, ".pub")), &certificate) {
        (Ok(key), _) => key,
        (Err(_), Some(certificate)) => PublicKey::from(certificate.public_key().clone()),
        (Err(error), None) => return Err(error),
    };
    Ok(ClientIdentity::Agent { socket: socket.to_owned(), key: Some(key), certificate })
}

/// Appends `suffix` to the path of a private key, as OpenSSH does to find related files. For
/// example, `id.work` becomes `id.work.pub`.
pub fn with_suffix(private: &Path, suffix: &str) -> PathBuf {
    let mut path = private.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Loads the CAs that the known-hosts files list for `host`, which is the principal expected in the
/// host certificate. If several files are given, missing files are skipped.
///
/// # Errors
/// Returns a [`CredentialsError`] if a file is unusable or no CA matches the host.
pub fn load_host_check(files: &[PathBuf], host: &str) -> Result<HostCheck, CredentialsError> {
    let mut believed = Vec::new();
    let mut revoked = Vec::new();
    for file in files {
        if files.len() == 1 || file.exists() {
            read_known_hosts(file, host, &mut believed, &mut revoked)?;
        }
    }
    believed.retain(|key| !revoked.iter().any(|other| other.key_data() == key.key_data()));
    if believed.is_empty() {
        let path = files.first().cloned().unwrap_or_default();
        let host = host.to_owned();
        return Err(CredentialsError::NoCa { path, host });
    }
    Ok(HostCheck::Authorities { believed, revoked })
}

/// Describes a rejected certificate for an error message, and mentions if it has expired or is not
/// yet valid.
///
/// Call this after the node has rejected the login. `sent_at` is the time at which the login
/// request was sent. The node checked the certificate at some time between `sent_at` and now. "Not
/// yet valid" is therefore tested against `sent_at`, and "expired" against now.
pub(super) fn describe(certificate: &Certificate, sent_at: SystemTime) -> String {
    let [sent_at, now] = [sent_at, SystemTime::now()]
        .map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    // Clamp to the end of the year 9999, the latest time that can be formatted.
    let date = |seconds: u64| {
        let time = UNIX_EPOCH + Duration::from_secs(seconds.min(253_402_300_799));
        humantime::format_rfc3339_seconds(time)
    };
    let name = certificate.key_id();
    let from = certificate.valid_after();
    let until = certificate.valid_before();
    let fault = if until <= now {
        format!(", which expired at {} and must be renewed", date(until))
    } else if sent_at < from {
        format!(", which is not valid before {} by this machine's clock", date(from))
    } else {
        String::new()
    };
    format!("the certificate \"{name}\"{fault}")
}

impl ClientIdentity {
    /// Returns the certificate, unless there is none or only an ssh-agent knows it.
    pub fn certificate(&self) -> Option<&Certificate> {
        match self {
            ClientIdentity::Certificate { certificate, .. }
            | ClientIdentity::Agent { certificate: Some(certificate), .. } => Some(certificate),
            _ => None,
        }
    }

    /// Returns whether this identity might use a certificate with the `force-command` option, which
    /// makes the node run a fixed command instead of the requested one.
    pub fn may_force_command(&self) -> bool {
        match self {
            ClientIdentity::Certificate { certificate, .. }
            | ClientIdentity::Agent { certificate: Some(certificate), .. } => {
                certificate.critical_options().contains_key(FORCE_COMMAND)
            }
            ClientIdentity::Key(_) => false,
            // No certificate was configured, but the agent may hold a certificate with that option.
            ClientIdentity::Agent { certificate: None, .. } => true,
        }
    }
}

fn read_known_hosts(
    known_hosts: &Path,
    host: &str,
    believed: &mut Vec<PublicKey>,
    revoked: &mut Vec<PublicKey>,
) -> Result<(), CredentialsError> {
    let text = read("known-hosts file", known_hosts)?;
    for line in text.lines() {
        let mut fields = line.split_ascii_whitespace();
        let list = match fields.next() {
            Some("@cert-authority") => &mut *believed,
            Some("@revoked") => &mut *revoked,
            _ => continue,
        };
        let patterns = fields.next().unwrap_or_default();
        if !matches_patterns(&patterns.split(',').collect::<Vec<_>>(), host) {
            continue;
        }
        let key = fields.collect::<Vec<_>>().join(" ");
        let key = PublicKey::from_openssh(&key)
            .map_err(|error| malformed("host key or host CA key", known_hosts, &error))?;
        list.push(key);
    }
    Ok(())
}

fn load_private_key(path: &Path) -> Result<PrivateKey, CredentialsError> {
    const WHAT: &str = "private key";
    read_private_key(path).map_err(|fault| match fault {
        PrivateKeyFault::Unreadable(source) => {
            CredentialsError::Read { what: WHAT, path: path.to_owned(), source }
        }
        PrivateKeyFault::Exposed { mode } => {
            CredentialsError::Exposed { path: path.to_owned(), mode }
        }
        PrivateKeyFault::Malformed(error) => malformed(WHAT, path, &error),
        PrivateKeyFault::Encrypted => CredentialsError::Encrypted { path: path.to_owned() },
    })
}

pub fn load_certificate(path: &Path) -> Result<Certificate, CredentialsError> {
    const WHAT: &str = "certificate";
    let text = read(WHAT, path)?;
    Certificate::from_openssh(text.trim()).map_err(|error| malformed(WHAT, path, &error))
}

fn load_public_key(path: &Path) -> Result<PublicKey, CredentialsError> {
    const WHAT: &str = "public key";
    let text = read(WHAT, path)?;
    PublicKey::from_openssh(text.trim()).map_err(|error| malformed(WHAT, path, &error))
}

fn malformed(what: &'static str, path: &Path, error: &dyn std::fmt::Display) -> CredentialsError {
    CredentialsError::Malformed { what, path: path.to_owned(), reason: error.to_string() }
}

fn read(what: &'static str, path: &Path) -> Result<String, CredentialsError> {
    crate::files::encoding::read_to_string(path).map_err(|source| CredentialsError::Read {
        what,
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::pki::certify::{Validity, certificate_line, peer_certificate};
    use paxos_ssh_core::paxos::ballot::NodeId;
    use russh::keys::ssh_key::{Algorithm, LineEnding};
    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, SystemTime};

    fn key_file(directory: &Path, mode: u32) -> PathBuf {
        let key = PrivateKey::random(&mut rand_core(), Algorithm::Ed25519).unwrap();
        let path = directory.join("id");
        std::fs::write(&path, key.to_openssh(LineEnding::LF).unwrap()).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        let public = key.public_key().to_openssh().unwrap();
        std::fs::write(directory.join("id.pub"), public).unwrap();
        path
    }

    fn rand_core() -> impl russh::keys::ssh_key::rand_core::CryptoRng {
        rand::rng()
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = key_file(directory.path(), 0o640);
        let error = load_identity(Some(&path), None, None).err().unwrap();
        assert!(matches!(error, CredentialsError::Exposed { mode: 0o640, .. }), "{error}");
        // Kubernetes mounts a Secret with mode 0440 in a pod that does not run as root.
        for mode in [0o600, 0o440] {
            let folder = tempfile::tempdir().unwrap();
            let path = key_file(folder.path(), mode);
            assert!(matches!(load_identity(Some(&path), None, None), Ok(ClientIdentity::Key(_))));
        }
    }

    #[test]
    fn a_missing_key_is_looked_for_in_the_agent() {
        let directory = tempfile::tempdir().unwrap();
        let path = key_file(directory.path(), 0o600);
        std::fs::remove_file(&path).unwrap();
        let agent = Path::new("/agent.sock");
        let identity = load_identity(Some(&path), None, Some(agent));
        assert!(matches!(identity, Ok(ClientIdentity::Agent { key: Some(_), .. })));
        let error = load_identity(Some(&path), None, None).err().unwrap();
        assert!(matches!(error, CredentialsError::Read { .. }), "{error}");
        let error = load_identity(None, None, None).err().unwrap();
        assert!(matches!(error, CredentialsError::NoKey));
    }

    #[test]
    fn what_belongs_to_a_key_is_found_as_by_ssh() {
        let directory = tempfile::tempdir().unwrap();
        let path = key_file(directory.path(), 0o600);
        let public = directory.path().join("id.pub");
        let agent = Path::new("/agent.sock");
        // A public key file selects a key in the agent.
        let identity = load_identity(Some(&public), None, Some(agent));
        assert!(matches!(identity, Ok(ClientIdentity::Agent { key: Some(_), .. })));
        // A dot in the file name is not treated as the start of an extension.
        let work = directory.path().join("id.work");
        std::fs::rename(&public, directory.path().join("id.work.pub")).unwrap();
        let identity = load_identity(Some(&work), None, Some(agent));
        assert!(matches!(identity, Ok(ClientIdentity::Agent { key: Some(_), .. })));
        // Without `CertificateFile`, the certificate is found next to the key.
        let key = load_private_key(&path).unwrap();
        let valid = Validity::starting(SystemTime::now(), Duration::from_secs(60));
        let signed = peer_certificate(&key, key.public_key(), NodeId(1), "c", 1, valid).unwrap();
        std::fs::write(directory.path().join("id-cert.pub"), certificate_line(&signed)).unwrap();
        let identity = load_identity(Some(&path), None, None);
        assert!(matches!(identity, Ok(ClientIdentity::Certificate { .. })));
    }

    #[test]
    fn only_cas_for_the_host_are_believed() {
        let directory = tempfile::tempdir().unwrap();
        let key = key_file(directory.path(), 0o600).with_extension("pub");
        let key = std::fs::read_to_string(key).unwrap();
        let known_hosts = directory.path().join("known_hosts");
        let check = |line: &str| {
            std::fs::write(&known_hosts, format!("# comment\n{line}\n")).unwrap();
            load_host_check(std::slice::from_ref(&known_hosts), "node1.local.paxos")
        };
        assert!(check(&format!("@cert-authority *.local.paxos {key}")).is_ok());
        assert!(check(&format!("@cert-authority other,node1.local.paxos {key} comment")).is_ok());
        for line in [
            format!("node1.local.paxos {key}"),
            format!("@revoked *.local.paxos {key}"),
            format!("@cert-authority *.other.paxos {key}"),
        ] {
            assert!(matches!(check(&line), Err(CredentialsError::NoCa { .. })), "{line}");
        }
        let both = "@cert-authority *.local.paxos";
        let revoked = check(&format!("{both} {key}\n@revoked *.local.paxos {key}"));
        assert!(matches!(revoked, Err(CredentialsError::NoCa { .. })), "it is revoked");
        let garbage = check("@cert-authority *.local.paxos ssh-ed25519 AAAA");
        assert!(matches!(garbage, Err(CredentialsError::Malformed { .. })));
    }
}
