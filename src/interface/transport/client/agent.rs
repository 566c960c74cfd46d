//! Authenticates with keys that an ssh-agent holds.
//!
//! Like `ssh`, the client can combine a certificate from a file with a private key in the agent. To
//! support this, a signing request to the agent normally identifies the key by its plain public
//! key. The request uses the certificate only if the agent lists the certificate but not the plain
//! key.

use super::callbacks::Callbacks;
use super::{DialError, USER, auth_result};
use crate::transport::agent_messages::{REQUEST_IDENTITIES, RESPONSE_BYTES_MAX, listed_keys};
use crate::transport::pki::checks::FORCE_COMMAND;
use crate::transport::pki::key_types::{PERSON_KEYS, RSA_HASH, check_person_key};
use russh::client::Handle;
use russh::keys::agent::AgentIdentity;
use russh::keys::agent::client::AgentClient;
use russh::keys::key::parse_public_key;
use russh::keys::ssh_key::public::KeyData;
use russh::keys::ssh_key::{Certificate, HashAlg, PublicKey};
use russh::{AgentAuthError, Signer};
use std::io;
use std::path::Path;
use std::time::SystemTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// A connection to an ssh-agent, and those of its identities that a node can accept.
struct Agent {
    client: AgentClient<UnixStream>,
    held: Vec<AgentIdentity>,
}

impl Agent {
    /// Connects to the agent and lists its keys. The caller applies the dial timeout.
    async fn connect(socket: &Path) -> io::Result<Agent> {
        let mut stream = UnixStream::connect(socket).await?;
        // The request is a length and a message number.
        stream.write_all(&[0, 0, 0, 1, REQUEST_IDENTITIES]).await?;
        let length = stream.read_u32().await?;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!("response too large ({length} bytes)")));
        }
        let mut response = vec![0; length as usize];
        stream.read_exact(&mut response).await?;
        let keys =
            listed_keys(&response).ok_or_else(|| io::Error::other("it did not list its keys"))?;
        let mut held: Vec<_> = keys.iter().filter_map(|key| usable_identity(key)).collect();
        // Offer these types last. RSA keys are mostly meant for other servers, and would use up the
        // attempts. A node of release 0.7.0 closes the connection if it is offered an ML-DSA key.
        held.sort_by_key(|identity| match key_of(identity) {
            KeyData::MlDsa44Ed25519(_) | KeyData::MlDsa87P384(_) => 2,
            KeyData::Rsa(_) => 1,
            _ => 0,
        });
        Ok(Agent { client: AgentClient::connect(stream), held })
    }

    fn holds(&self, key: &PublicKey) -> bool {
        self.held.iter().any(|held| match held {
            AgentIdentity::PublicKey { key: held, .. } => held.key_data() == key.key_data(),
            AgentIdentity::Certificate { .. } => false,
        })
    }
}

impl Signer for Agent {
    type Error = AgentAuthError;

    async fn auth_sign(
        &mut self,
        identity: &AgentIdentity,
        hash: Option<HashAlg>,
        data: Vec<u8>,
    ) -> Result<Vec<u8>, AgentAuthError> {
        if let AgentIdentity::Certificate { certificate, .. } = identity {
            let key = PublicKey::from(certificate.public_key().clone());
            if self.holds(&key) {
                let plain = AgentIdentity::PublicKey { key, comment: String::new() };
                return self.client.auth_sign(&plain, hash, data).await;
            }
        }
        self.client.auth_sign(identity, hash, data).await
    }
}

/// Parses a key or a certificate in wire format. Returns `None` unless nodes accept its key type,
/// because each offered key uses up an authentication attempt.
fn usable_identity(bytes: &[u8]) -> Option<AgentIdentity> {
    let key = parse_public_key(bytes).ok()?;
    let comment = String::new();
    let identity = match key.key_data().certificate().cloned() {
        Some(certificate) => AgentIdentity::Certificate { certificate, comment },
        None => AgentIdentity::PublicKey { key, comment },
    };
    check_person_key("the key", key_of(&identity)).is_ok().then_some(identity)
}

fn key_of(identity: &AgentIdentity) -> &KeyData {
    match identity {
        AgentIdentity::PublicKey { key, .. } => key.key_data(),
        AgentIdentity::Certificate { certificate, .. } => certificate.public_key(),
    }
}

/// Authenticates with `certificate`, and falls back to `key`. If `key` is `None`, every identity in
/// the agent is tried. The agent's certificates that have the `force-command` option are skipped
/// unless `may_force_command` is set. `target` names the node in error messages.
pub(crate) async fn authenticate(
    handle: &mut Handle<Callbacks>,
    socket: &Path,
    key: Option<&PublicKey>,
    certificate: Option<&Certificate>,
    may_force_command: bool,
    target: &str,
) -> Result<(), DialError> {
    let failed = |reason: String| {
        let socket = socket.display().to_string();
        DialError::Agent { socket, reason }
    };
    let mut agent = Agent::connect(socket).await.map_err(|e| failed(e.to_string()))?;
    let wanted = agent.held.iter().filter(|it| key.is_none_or(|key| key.key_data() == key_of(it)));
    let mut identities: Vec<_> = wanted.cloned().collect();
    identities.retain(|held| match held {
        AgentIdentity::Certificate { certificate, .. } => {
            may_force_command || !certificate.critical_options().contains_key(FORCE_COMMAND)
        }
        AgentIdentity::PublicKey { .. } => true,
    });
    if let Some(certificate) = certificate
        && agent.held.iter().any(|held| key_of(held) == certificate.public_key())
    {
        let certificate = certificate.clone();
        let comment = String::new();
        identities.insert(0, AgentIdentity::Certificate { certificate, comment });
    }

    // If every identity fails, report the first error.
    let mut first_error = None;
    for identity in identities {
        let (outcome, presented) = match identity {
            AgentIdentity::Certificate { certificate, .. } => {
                let offered = certificate.clone();
                let sent_at = SystemTime::now();
                let outcome =
                    handle.authenticate_certificate_with(USER, offered, RSA_HASH, &mut agent).await;
                (outcome, super::credentials::describe(&certificate, sent_at))
            }
            AgentIdentity::PublicKey { key, .. } => {
                let presented = format!("the key {}", key.fingerprint(HashAlg::Sha256));
                let login = handle.authenticate_publickey_with(USER, key, RSA_HASH, &mut agent);
                (login.await, presented)
            }
        };
        let outcome = outcome.map_err(|e| failed(e.to_string()));
        match outcome.and_then(|outcome| auth_result(outcome, target, presented)) {
            Ok(()) => return Ok(()),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    Err(first_error.unwrap_or_else(|| failed(format!("it does not hold the key ({PERSON_KEYS})"))))
}
