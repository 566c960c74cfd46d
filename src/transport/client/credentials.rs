//! What a person's program dials with, read from the files that an ssh_config names: a private key,
//! the certificate for it, and the host CAs of a known-hosts file.
//!
//! As strict as OpenSSH with `StrictHostKeyChecking yes`: a private key that others can read is
//! refused, and only `@cert-authority` lines count. Bare host keys are not accepted here, so a
//! known-hosts file without such a line for the host is an error and not an invitation to ask.

use super::config_text::is_chosen;
use super::{ClientIdentity, HostCheck};
use crate::advice::Advise;
use crate::transport::pki::checks::FORCE_COMMAND;
use crate::transport::pki::keyfiles::{PrivateKeyFault, read_private_key};
use russh::keys::ssh_key::{Algorithm, Certificate, PrivateKey, PublicKey};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// What a file must hold for this program to sign with it.
const SIGNING_KEY: &str = "Ed25519 or ECDSA key";

/// Why there is nothing to dial with.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be read.
    #[error("cannot read the {what} {path}: {source}; {}", self.hint())]
    Read {
        /// What it should hold.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// A file holds something else.
    #[error("{path} holds no {what} ({reason}); {}", self.hint())]
    Malformed {
        /// What it should hold.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// What the parser said.
        reason: String,
    },
    /// Others can read the private key.
    #[error("the private key {path} has mode {mode:03o}, so others can read it; {}", self.hint())]
    Exposed {
        /// Where.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// The private key needs a passphrase, which is the agent's business.
    #[error("the private key {path} has a passphrase; {}", self.hint())]
    Encrypted {
        /// Where.
        path: PathBuf,
    },
    /// There is neither a key file nor an agent.
    #[error("there is no key to dial with: no IdentityFile in the ssh_config and no SSH_AUTH_SOCK")]
    NoKey,
    /// No CA is known that could have signed the host's key.
    #[error(
        "{path} has no @cert-authority line for {host}, so the host cannot be checked; {}",
        self.hint()
    )]
    NoCa {
        /// The known-hosts file.
        path: PathBuf,
        /// The host's principal.
        host: String,
    },
}

impl Advise for CredentialsError {
    fn hint(&self) -> String {
        match self {
            Self::Read { .. } => "check the path in the ssh_config".into(),
            Self::Malformed { what: SIGNING_KEY, .. } => {
                "make one with ssh-keygen -t ed25519, or give a security key to ssh-add".into()
            }
            Self::Malformed { .. } | Self::NoKey | Self::NoCa { .. } => {
                ctl_hint!("print a new ssh_config with {}", "ssh-config")
            }
            Self::Exposed { path, .. } => format!(
                "do: chmod 600 {} (for a mounted Secret, set defaultMode: 0400 instead, and \
                 fsGroup to the group of the process)",
                path.display()
            ),
            Self::Encrypted { path, .. } => {
                format!("start an ssh-agent and do: ssh-add {}", path.display())
            }
        }
    }
}

/// Reads the key and the certificate to dial with. A key with a passphrase, or without its file, is
/// looked for in the agent whose socket is given; so is one of which `key` is the public half. As
/// with `ssh`, the certificate beside the key counts where none is named.
///
/// # Errors
/// [`CredentialsError`].
pub fn load_identity(
    key: Option<&Path>,
    certificate: Option<&Path>,
    agent: Option<&Path>,
) -> Result<ClientIdentity, CredentialsError> {
    let beside = || load_certificate(&with_suffix(key?, "-cert.pub")).ok();
    let certificate = match certificate {
        Some(path) => Some(load_certificate(path)?),
        None => beside(),
    };
    let certificate = certificate.map(Box::new);
    let Some(path) = key else {
        let socket = agent.ok_or(CredentialsError::NoKey)?.to_owned();
        return Ok(ClientIdentity::Agent { socket, key: None, certificate });
    };
    if let (Some(socket), Ok(key)) = (agent, load_public_key(path)) {
        let (socket, key) = (socket.to_owned(), Some(key));
        return Ok(ClientIdentity::Agent { socket, key, certificate });
    }
    let loaded = load_private_key(path);
    match (loaded, agent) {
        (Ok(key), Some(socket)) if is_on_token(&key.algorithm()) => {
            let (socket, key) = (socket.to_owned(), Some(key.public_key().clone()));
            Ok(ClientIdentity::Agent { socket, key, certificate })
        }
        (Ok(key), _)
            if !matches!(key.algorithm(), Algorithm::Ed25519 | Algorithm::Ecdsa { .. }) =>
        {
            Err(malformed(SIGNING_KEY, path, &format!("it is {}", key.algorithm())))
        }
        (Ok(key), _) => {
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

fn is_on_token(algorithm: &Algorithm) -> bool {
    matches!(algorithm, Algorithm::SkEd25519 | Algorithm::SkEcdsaSha2NistP256)
}

/// A key with each of the certificates that is for it, or else by itself. Without `key`, the same
/// for whatever the agent holds.
pub(crate) fn load_identities(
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

/// The agent's key is told from its others by the public file beside the private one.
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

/// Where OpenSSH looks for what belongs to a private key: `id.work` has `id.work.pub`.
pub(crate) fn with_suffix(private: &Path, suffix: &str) -> PathBuf {
    let mut path = private.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Which CAs to trust for `host`, a host certificate's principal: those that the known-hosts files
/// name for it. Of several files some may be missing.
///
/// # Errors
/// [`CredentialsError`], also when there is none.
pub fn load_host_check(files: &[PathBuf], host: &str) -> Result<HostCheck, CredentialsError> {
    let (mut believed, mut revoked) = (Vec::new(), Vec::new());
    for file in files {
        if files.len() == 1 || file.exists() {
            read_known_hosts(file, host, &mut believed, &mut revoked)?;
        }
    }
    believed.retain(|key| !revoked.iter().any(|other| other.key_data() == key.key_data()));
    if believed.is_empty() {
        let (path, host) = (files.first().cloned().unwrap_or_default(), host.to_owned());
        return Err(CredentialsError::NoCa { path, host });
    }
    Ok(HostCheck::Authorities { believed, revoked })
}

/// Names a certificate in a refusal, with what its holder can see to be wrong with it.
///
/// Call it after the answer: the node has judged the certificate between `asked` and now.
pub(super) fn describe(certificate: &Certificate, asked: SystemTime) -> String {
    let [asked, now] = [asked, SystemTime::now()]
        .map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    // The end of the year 9999, the last that can be formatted.
    let date = |seconds: u64| {
        let time = UNIX_EPOCH + Duration::from_secs(seconds.min(253_402_300_799));
        humantime::format_rfc3339_seconds(time)
    };
    let (name, from, until) =
        (certificate.key_id(), certificate.valid_after(), certificate.valid_before());
    let fault = if until <= now {
        format!(", which expired at {} and must be renewed", date(until))
    } else if asked < from {
        format!(", which is not valid before {} by this machine's clock", date(from))
    } else {
        String::new()
    };
    format!("the certificate \"{name}\"{fault}")
}

impl ClientIdentity {
    /// Whether a node may run a forced command in place of any that this identity asks for.
    pub(crate) fn may_force_command(&self) -> bool {
        match self {
            ClientIdentity::Certificate { certificate, .. }
            | ClientIdentity::Agent { certificate: Some(certificate), .. } => {
                certificate.critical_options().contains_key(FORCE_COMMAND)
            }
            ClientIdentity::Key(_) => false,
            // The agent may hold a certificate.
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
        if !is_chosen(&patterns.split(',').collect::<Vec<_>>(), host) {
            continue;
        }
        let key = fields.collect::<Vec<_>>().join(" ");
        let key = PublicKey::from_openssh(&key)
            .map_err(|error| malformed("key of a host or its CA", known_hosts, &error))?;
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

pub(crate) fn load_certificate(path: &Path) -> Result<Certificate, CredentialsError> {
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
    use crate::paxos::ballot::NodeId;
    use crate::transport::pki::certify::{Validity, certificate_line, peer_certificate};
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
        // The last is how a Secret is mounted for a pod that is not root.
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
        // The public half names a key in the agent.
        let identity = load_identity(Some(&public), None, Some(agent));
        assert!(matches!(identity, Ok(ClientIdentity::Agent { key: Some(_), .. })));
        // A dot in the name is no extension.
        let work = directory.path().join("id.work");
        std::fs::rename(&public, directory.path().join("id.work.pub")).unwrap();
        let identity = load_identity(Some(&work), None, Some(agent));
        assert!(matches!(identity, Ok(ClientIdentity::Agent { key: Some(_), .. })));
        // So is the certificate, without CertificateFile.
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
