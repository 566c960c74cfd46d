//! Signs with a CA key that is held either in this process or in an ssh-agent.
//!
//! The agent is a separate process, so its signatures are verified before use. The signing timeout
//! is long, because the agent may prompt the user or wait for a security key to be touched.
//!
//! Keys are compared as bytes, so the types and comments of the agent's other keys do not have to
//! be parsed.
//!
//! Each signature opens a new connection and blocks the thread. Only the controller signs, so nodes
//! are not affected.

use crate::advice::rounded;
use crate::transport::agent_messages::{
    FAILURE, REQUEST_IDENTITIES, RESPONSE_BYTES_MAX, SIGN_REQUEST, SIGN_RESPONSE, field,
    listed_keys,
};
use russh::keys::ssh_key::public::KeyData;
use russh::keys::ssh_key::{Signature, SigningKey};
use russh::keys::{PrivateKey, PublicKey};
use signature::{Signer, Verifier};
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The timeout for listing the agent's keys, which needs no user interaction.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for signing. The user may have to find and touch a security key.
const SIGN_TIMEOUT: Duration = Duration::from_secs(60);

/// A key that can sign as a CA.
pub trait Signing: SigningKey {
    /// Returns why the agent last failed to sign. This method is needed because the SSH library's
    /// error type cannot carry that reason. Returns `None` if the failure came from the library
    /// itself.
    fn refusal(&self) -> Option<String> {
        None
    }
}

impl Signing for PrivateKey {}

/// The key of a CA.
#[derive(Debug)]
pub enum CaKey {
    /// The key is in this process.
    Here(Box<PrivateKey>),
    /// The key is in an agent.
    InAgent(AgentKey),
}

/// A key that an ssh-agent holds.
#[derive(Debug)]
pub struct AgentKey {
    socket: PathBuf,
    key: PublicKey,
    /// Why the agent last refused to sign.
    last_error: Mutex<Option<String>>,
}

/// An ssh-agent and its keys.
#[derive(Debug)]
pub struct Agent {
    socket: PathBuf,
    /// The public keys, in wire format.
    keys: Vec<Vec<u8>>,
}

impl Agent {
    /// Lists the keys of the agent at `socket`.
    ///
    /// # Errors
    /// Returns a message for the user if the agent is not running or does not respond.
    pub fn look(socket: &Path) -> Result<Agent, String> {
        let response = send_request(socket, &[REQUEST_IDENTITIES], LIST_TIMEOUT)?;
        let keys = listed_keys(&response).ok_or_else(|| failed(socket, "did not list its keys"))?;
        Ok(Agent { socket: socket.to_owned(), keys })
    }

    /// Returns a handle to the key `wanted`, if the agent holds it. Certificates need no special
    /// handling, because an agent also lists the plain key of each certificate.
    pub fn key(&self, wanted: &PublicKey) -> Option<AgentKey> {
        let bytes = wanted.to_bytes().ok()?;
        self.keys.contains(&bytes).then(|| AgentKey {
            socket: self.socket.clone(),
            key: wanted.clone(),
            last_error: Mutex::default(),
        })
    }
}

impl AgentKey {
    fn last_error(&self) -> MutexGuard<'_, Option<String>> {
        self.last_error.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sign(&self, message: &[u8]) -> Result<Signature, String> {
        let refused = |what: &str| failed(&self.socket, what);
        let key = self.key.to_bytes().map_err(|error| refused(&error.to_string()))?;
        let mut request = vec![SIGN_REQUEST];
        for field in [&key, message] {
            let length =
                u32::try_from(field.len()).map_err(|_| refused("cannot sign this much data"))?;
            request.extend(length.to_be_bytes());
            request.extend(field);
        }
        // The flags are zero, because they only apply to RSA.
        request.extend(0_u32.to_be_bytes());
        let response = send_request(&self.socket, &request, SIGN_TIMEOUT)?;
        let signature = match response.split_first() {
            Some((&SIGN_RESPONSE, mut rest)) => field(&mut rest).map(Signature::try_from),
            Some((&FAILURE, _)) => {
                let why = "did not sign: the request was declined, or the agent is locked or lost \
                           the key";
                return Err(refused(why));
            }
            _ => None,
        };
        let Some(Ok(signature)) = signature else {
            return Err(refused("returned a malformed signature"));
        };
        match self.key.key_data().verify(message, &signature) {
            Ok(()) => Ok(signature),
            Err(_mismatch) => Err(refused("returned a signature that does not match this key")),
        }
    }
}

impl Signer<Signature> for CaKey {
    fn try_sign(&self, message: &[u8]) -> signature::Result<Signature> {
        match self {
            CaKey::Here(key) => key.try_sign(message),
            CaKey::InAgent(agent) => agent.sign(message).map_err(|why| {
                *agent.last_error() = Some(why);
                signature::Error::new()
            }),
        }
    }
}

impl From<&CaKey> for KeyData {
    fn from(key: &CaKey) -> KeyData {
        match key {
            CaKey::Here(key) => key.public_key().key_data().clone(),
            CaKey::InAgent(agent) => agent.key.key_data().clone(),
        }
    }
}

impl Signing for CaKey {
    fn refusal(&self) -> Option<String> {
        match self {
            CaKey::Here(_) => None,
            CaKey::InAgent(agent) => agent.last_error().clone(),
        }
    }
}

/// Sends one request on a new connection, and returns the response.
fn send_request(socket: &Path, request: &[u8], limit: Duration) -> Result<Vec<u8>, String> {
    let unreachable = |error: io::Error| failed(socket, &format!("cannot be reached: {error}"));
    let mut agent = UnixStream::connect(socket).map_err(unreachable)?;
    let result = exchange(&mut agent, request, limit);
    result.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
            failed(socket, &format!("did not respond within {}", rounded(limit)))
        }
        _ => failed(socket, &format!("cannot be queried: {error}")),
    })
}

fn exchange(agent: &mut UnixStream, request: &[u8], limit: Duration) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + limit;
    agent.set_write_timeout(Some(limit))?;
    let length = u32::try_from(request.len()).map_err(io::Error::other)?;
    agent.write_all(&[&length.to_be_bytes(), request].concat())?;
    let mut length = [0; 4];
    read_until(agent, &mut length, deadline)?;
    let length = u32::from_be_bytes(length);
    if length > RESPONSE_BYTES_MAX {
        return Err(io::Error::other(format!("response too large ({length} bytes)")));
    }
    let mut response = vec![0; length as usize];
    read_until(agent, &mut response, deadline)?;
    Ok(response)
}

/// Fills `bytes`, or fails at `deadline` even if data is still trickling in.
fn read_until(agent: &mut UnixStream, mut bytes: &mut [u8], deadline: Instant) -> io::Result<()> {
    while !bytes.is_empty() {
        let left = deadline.saturating_duration_since(Instant::now());
        // Use at least 1 ms, because `set_read_timeout` does not accept zero, which the operating
        // system would treat as no limit.
        agent.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        match agent.read(bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            _ if Instant::now() > deadline => return Err(io::ErrorKind::TimedOut.into()),
            Ok(read) => bytes = &mut bytes[read..],
            // Retry after a signal such as Ctrl-C, so that `paxos-ctl` can finish its current
            // deployment step before it exits.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn failed(socket: &Path, what: &str) -> String {
    format!("the ssh-agent at {} {what}", socket.display())
}

#[cfg(test)]
mod tests {
    use super::super::certify::new_key;
    use super::*;
    use crate::transport::agent_messages::IDENTITIES_ANSWER;
    use std::os::unix::net::UnixListener;

    /// Starts a mock agent that sends these responses in order, and returns its socket path.
    fn agent(folder: &Path, responses: Vec<Vec<u8>>) -> PathBuf {
        let socket = folder.join("agent");
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::spawn(move || {
            for response in responses {
                let (mut caller, _) = listener.accept().unwrap();
                let mut length = [0; 4];
                caller.read_exact(&mut length).unwrap();
                let mut request = vec![0; u32::from_be_bytes(length) as usize];
                caller.read_exact(&mut request).unwrap();
                caller.write_all(&framed(&response)).unwrap();
            }
        });
        socket
    }

    fn framed(bytes: &[u8]) -> Vec<u8> {
        [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
    }

    fn list(keys: &[&[u8]]) -> Vec<u8> {
        let count = u32::try_from(keys.len()).unwrap().to_be_bytes();
        // Give each key a Latin-1 comment, which is not valid UTF-8.
        let entries = keys.iter().map(|key| [framed(key), framed(b"caf\xe9")].concat());
        [vec![IDENTITIES_ANSWER], count.to_vec(), entries.collect::<Vec<_>>().concat()].concat()
    }

    #[test]
    fn other_keys_and_comments_in_the_agent_are_not_parsed() {
        let folder = tempfile::tempdir().unwrap();
        let key = new_key("").unwrap();
        let bytes = key.public_key().to_bytes().unwrap();
        let socket = agent(folder.path(), vec![list(&[b"no key at all", &bytes])]);
        let held = Agent::look(&socket).unwrap();
        assert!(held.key(key.public_key()).is_some());
        assert!(held.key(new_key("").unwrap().public_key()).is_none());
    }

    #[test]
    fn a_malformed_key_list_is_an_error() {
        let mut short = list(&[b"a key"]);
        short.pop();
        let endless = [&[IDENTITIES_ANSWER][..], &u32::MAX.to_be_bytes()].concat();
        for response in [vec![], vec![FAILURE], short, endless] {
            let folder = tempfile::tempdir().unwrap();
            let socket = agent(folder.path(), vec![response]);
            let why = Agent::look(&socket).unwrap_err();
            assert!(why.contains("did not list its keys"), "{why}");
        }
        let folder = tempfile::tempdir().unwrap();
        let why = Agent::look(&folder.path().join("none")).unwrap_err();
        assert!(why.contains("cannot be reached"), "{why}");
    }

    #[test]
    fn a_signature_is_verified_before_it_is_returned() {
        let key = new_key("").unwrap();
        let bytes = key.public_key().to_bytes().unwrap();
        let signed = |message: &[u8]| {
            let signature = Vec::try_from(key.try_sign(message).unwrap()).unwrap();
            [vec![SIGN_RESPONSE], framed(&signature)].concat()
        };
        let sign_with = |response: Vec<u8>| {
            let folder = tempfile::tempdir().unwrap();
            let socket = agent(folder.path(), vec![list(&[&bytes]), response]);
            let held = Agent::look(&socket).unwrap().key(key.public_key()).unwrap();
            let held = CaKey::InAgent(held);
            held.try_sign(b"this").map_err(|_| held.refusal().unwrap())
        };
        assert!(sign_with(signed(b"this")).is_ok());
        for (response, why) in [
            (signed(b"that"), "does not match this key"),
            (vec![FAILURE], "did not sign"),
            (vec![SIGN_RESPONSE, 0, 0], "malformed signature"),
            (vec![SIGN_RESPONSE, 0, 0, 0, 1, 7], "malformed signature"),
        ] {
            let last_error = sign_with(response).unwrap_err();
            assert!(last_error.contains(why), "{last_error}");
        }
    }
}
