//! The dialling side: for links to peers, and for people's programs.
//!
//! A dial resolves the name anew, tries every address, proves the host by its certificate (the
//! exact name that is expected, a CA that is known; never a bare key, never trust on first use),
//! and then authenticates itself. Everything together has one time limit.
//!
//! What a connection receives is taken in russh's callbacks and kept in a bounded buffer per
//! channel, so a channel without an active reader stops neither its connection nor the others on
//! it. A command whose reader falls behind gets no more window, which holds the node back.

mod agent;
mod callbacks;
pub(super) mod called_back;
pub(crate) mod channel;
pub mod config_text;
mod connect;
pub mod credentials;
mod proxy;

use super::counters::Counters;
use super::settings::{Settings, WINDOW_BYTES};
use super::socket::{Socket, SocketControl};
use crate::transport::pki::live::{DialledHost, LiveTrust};
use crate::wire::show::escape::printable;
use callbacks::{Callbacks, Shared};
use channel::{RawChannel, STREAMED_BYTES_MAX, UNREAD_BYTES_MAX};
use connect::reach;
use proxy::Stream;
use russh::Disconnect;
use russh::client::{AuthResult, Handle};
use russh::keys::PrivateKeyWithHashAlg;
use russh::keys::ssh_key::{Certificate, HashAlg, PrivateKey, PublicKey};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use channel::DirectChannel;
pub use channel::{
    ChannelEvent, ChannelGone, ChannelReceiver, ChannelSender, ExecChannel, INBOX_BYTES_MAX,
};
pub(crate) use connect::{SILENCE, SILENT_AFTER};
pub(crate) use proxy::LastWords;

/// Bytes that may wait for the kernel on a client's connection. At least all that the server's
/// windows allow on 32 channels: with this much room a client always goes on reading, and the
/// dead-lock of two ends that only write cannot form. Memory is taken only when it happens.
const CLIENT_WRITE_BEHIND_BYTES: usize = 40 << 20;

/// The same on a link, which has one channel. russh reads no receipts while a write waits, and a
/// thin line would look stalled.
const PEER_WRITE_BEHIND_BYTES: usize = 2 * WINDOW_BYTES as usize;

/// How long a ProxyCommand may take to reach the node. `kubectl` may run a cloud's login program
/// first, and `ssh` logs in at a bastion.
const PROGRAM_START_MAX: Duration = Duration::from_secs(15);

/// The user name in the protocol. No node looks at it: the key is the identity.
pub(super) const USER: &str = "paxos";

/// A global request that no host knows, and so every host refuses.
const RECEIPT_REQUEST: &str = "receipt@paxos.invalid";

/// Padding that tests a path for large packets: more than two IP packets of Ethernet.
pub(crate) static PROBE: [u8; 4096] = [0; 4096];

/// A node to dial.
#[derive(Clone)]
pub struct Endpoint {
    /// Name or address.
    pub host: String,
    /// Port of its SSH server.
    pub port: u16,
    /// The one name that its host certificate must carry.
    pub host_principal: String,
    /// The CAs that may have signed that certificate.
    pub check: HostCheck,
    /// A program whose standard input and output are the connection, as OpenSSH's ProxyCommand,
    /// with `%h` and `%p` in its words; otherwise it is dialled.
    pub by_way_of: Option<Vec<String>>,
}

/// How a host key is verified.
#[derive(Clone)]
pub enum HostCheck {
    /// The cluster's trust of the moment.
    Trust(Arc<LiveTrust>),
    /// As a known-hosts file says.
    Authorities {
        /// Host CAs: the `@cert-authority` lines.
        believed: Vec<PublicKey>,
        /// Revoked keys of hosts: the `@revoked` lines.
        revoked: Vec<PublicKey>,
    },
}

impl HostCheck {
    /// Believes these host CAs about every host.
    pub fn by(believed: Vec<PublicKey>) -> HostCheck {
        HostCheck::Authorities { believed, revoked: Vec::new() }
    }
}

/// How the dialling side authenticates.
#[derive(Clone)]
pub enum ClientIdentity {
    /// A key, and the certificate for it.
    Certificate {
        /// Signs.
        key: Arc<PrivateKey>,
        /// Says whose key it is.
        certificate: Box<Certificate>,
    },
    /// A plain key that the inventory lists.
    Key(Arc<PrivateKey>),
    /// A key that an ssh-agent holds, with the certificate if there is one.
    Agent {
        /// The agent's socket.
        socket: PathBuf,
        /// Which of its keys; without one, each of them is tried.
        key: Option<PublicKey>,
        /// For that key.
        certificate: Option<Box<Certificate>>,
    },
}

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The text is no `host:port`.
    #[error("\"{0}\" is no address; give host:port, such as node1.example:7022 or [::1]:7022")]
    Address(String),
    /// The name has no address, or the name service does not answer.
    #[error("no address for {host}: {source}; check the name, and the name service")]
    Resolve {
        /// The name.
        host: String,
        /// What the resolver said.
        source: io::Error,
    },
    /// No address answers.
    #[error(
        "cannot connect to {target}: {}; \
         check that the node runs and that the network lets this through",
        attempts_text(attempts)
    )]
    Connect {
        /// The node that was dialled.
        target: String,
        /// Each address and what happened.
        attempts: Vec<(SocketAddr, io::Error)>,
    },
    /// Too slow.
    #[error(
        "{target} did not finish {stage} within {limit:?}; it is overloaded, stopped, or cut off"
    )]
    Timeout {
        /// The node that was dialled.
        target: String,
        /// What it did not finish.
        stage: &'static str,
        /// The time limit.
        limit: Duration,
    },
    /// The host did not prove that it is the one we mean.
    #[error("{target} is not trusted: {reason}; nothing was sent to it")]
    Host {
        /// The node that was dialled.
        target: String,
        /// What is wrong with its proof.
        reason: String,
    },
    /// The host ended the connection before it looked at any key.
    #[error("{target} ended the connection: {reason}")]
    TurnedAway {
        /// The node that was dialled.
        target: String,
        /// What it said.
        reason: String,
    },
    /// The host does not let us in.
    #[error("{target} refused {presented}; look for \"refused\" in `paxos-ctl logs`")]
    Denied {
        /// The node that was dialled.
        target: String,
        /// The key or certificate.
        presented: String,
    },
    /// The agent cannot help.
    #[error("cannot use the ssh-agent at {socket}: {reason}; check SSH_AUTH_SOCK and `ssh-add -l`")]
    Agent {
        /// Its socket.
        socket: String,
        /// What happened.
        reason: String,
    },
    /// The program that was to make the connection cannot be run.
    #[error("cannot reach {target}: cannot run {program}: {source}; see that it is on the PATH")]
    Program {
        /// The node that was dialled.
        target: String,
        /// What was to be run.
        program: String,
        /// Why not.
        source: io::Error,
    },
    /// The connection broke before it was ready.
    #[error("the connection to {target} broke during {stage}: {source}")]
    Broken {
        /// The node that was dialled.
        target: String,
        /// When.
        stage: &'static str,
        /// What happened.
        source: russh::Error,
    },
}

fn attempts_text(attempts: &[(SocketAddr, io::Error)]) -> String {
    let texts: Vec<_> = attempts.iter().map(|(a, error)| format!("{a}: {error}")).collect();
    if texts.is_empty() { "the name has no address".to_string() } else { texts.join(", ") }
}

impl DialError {
    /// Whether every address refused the connection: no process listens there.
    pub fn is_refused(&self) -> bool {
        let refused = |e: &io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
        matches!(self, DialError::Connect { attempts, .. }
            if !attempts.is_empty() && attempts.iter().all(|(_, error)| refused(error)))
    }
}

/// Why something on a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    /// The connection or the channel is gone.
    #[error("the connection to {target} is gone: {reason}")]
    Gone {
        /// The node that was dialled.
        target: String,
        /// What happened.
        reason: String,
    },
    /// The node answered no.
    #[error("{target} does not offer {what}")]
    Refused {
        /// The node that was dialled.
        target: String,
        /// What was asked for.
        what: String,
    },
}

/// Splits `host:port`, with or without brackets around an IPv6 address.
pub fn parse_address(text: &str) -> Result<(String, u16), DialError> {
    let wrong = || DialError::Address(text.to_string());
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port = port.parse().map_err(|_| wrong())?;
    let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let host = bracketed.unwrap_or(host);
    if host.is_empty() || (bracketed.is_none() && host.contains(':')) {
        return Err(wrong());
    }
    Ok((host.to_string(), port))
}

impl Endpoint {
    /// The time that a dial may take beyond the usual, for the program that leads to the node.
    pub(crate) fn start_time(&self) -> Duration {
        if self.by_way_of.is_some() { PROGRAM_START_MAX } else { Duration::ZERO }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}:{})", self.host_principal, self.host, self.port)
    }
}

/// An authenticated connection to a node.
pub struct Connection {
    handle: Handle<Callbacks>,
    shared: Arc<Shared>,
    target: String,
    control: SocketControl,
    /// Where it leads; none through a program, or for a call-back.
    pub(super) address: Option<SocketAddr>,
}

/// Which of the two kinds of dialler this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialler {
    Person,
    Peer,
}

/// Connects to `endpoint` and authenticates as `identity`, for a person or an application.
pub async fn dial(
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, DialError> {
    dial_as(Dialler::Person, endpoint, identity, settings).await
}

pub(super) async fn dial_as(
    dialler: Dialler,
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, DialError> {
    dial_with(dialler, endpoint, (identity, &[]), settings, &mut LastWords::default()).await
}

/// The identity to offer first, and those to offer if it does not get in.
type Identities<'a> = (&'a ClientIdentity, &'a [ClientIdentity]);

/// Leaves in `said` what the program that leads to the node complains about.
pub(crate) async fn dial_with(
    dialler: Dialler,
    endpoint: &Endpoint,
    identities: Identities<'_>,
    settings: &Settings,
    said: &mut LastWords,
) -> Result<Connection, DialError> {
    let target = endpoint.to_string();
    let limit = settings.dial_timeout;
    let control = SocketControl::default();
    let deadline = tokio::time::Instant::now() + limit;
    let timeout = |stage| DialError::Timeout { target: target.clone(), stage, limit };
    let connecting = reach(endpoint, &target, limit);
    let mut stream = tokio::time::timeout_at(deadline, connecting)
        .await
        .map_err(|_| timeout("connecting"))??;
    if let Stream::Through(through) = &mut stream {
        *said = std::mem::take(&mut through.said);
    }
    // russh's task for the connection goes on by itself unless its stream fails, also when this
    // future is dropped.
    let unfinished = control.cut_on_drop();
    let secured = secure(dialler, stream, endpoint, identities, settings, &control);
    let outcome = tokio::time::timeout_at(deadline, secured).await;
    let connection = outcome.map_err(|_| timeout("the ssh handshake"))??;
    unfinished.disarm();
    Ok(connection)
}

async fn secure(
    dialler: Dialler,
    stream: Stream,
    endpoint: &Endpoint,
    (identity, others): Identities<'_>,
    settings: &Settings,
    control: &SocketControl,
) -> Result<Connection, DialError> {
    let target = endpoint.to_string();
    let broken = |stage| {
        let target = target.clone();
        move |source| DialError::Broken { target, stage, source }
    };
    stream.set_nodelay().map_err(|e| broken("connecting")(e.into()))?;
    let address = match &stream {
        Stream::Dialled(stream) => stream.peer_addr().ok(),
        Stream::Through(_) => None,
    };
    let (config, behind) = match dialler {
        Dialler::Person => (settings.client(), CLIENT_WRITE_BEHIND_BYTES),
        Dialler::Peer => (settings.peer(), PEER_WRITE_BEHIND_BYTES),
    };
    let shared = Arc::new(Shared::default());
    let expected = endpoint.host_principal.clone();
    let check = endpoint.check.clone();
    let callbacks = Callbacks { shared: shared.clone(), expected, check };
    let socket = Socket::new(stream, behind, control.clone());
    let connected = russh::client::connect_stream(Arc::new(config), socket, callbacks).await;
    let mut handle = match connected {
        Ok(handle) => handle,
        Err(source) => {
            return Err(match (shared.distrust(), shared.last_words().await) {
                (Some(reason), _) => DialError::Host { target, reason },
                (None, Some(reason)) => DialError::TurnedAway { target, reason },
                (None, None) => broken("the ssh handshake")(source),
            });
        }
    };
    let mut outcome = offer(dialler, &mut handle, identity, &target).await;
    for other in others {
        let before = match outcome {
            Err(error @ (DialError::Denied { .. } | DialError::Agent { .. })) => error,
            Err(error) => return Err(error),
            Ok(()) => break,
        };
        let next = match other {
            ClientIdentity::Agent { socket, key, certificate: None } => {
                let may_force = identity.may_force_command();
                agent::authenticate(&mut handle, socket, key.as_ref(), None, may_force, &target)
                    .await
            }
            _ => offer(dialler, &mut handle, other, &target).await,
        };
        outcome = next.map_err(|error| both(before, error));
    }
    outcome?;
    Ok(Connection { handle, shared, target, control: control.clone(), address })
}

/// Why two identities did not get in. A refusal says more than an agent that lacks a key.
fn both(first: DialError, second: DialError) -> DialError {
    match (first, second) {
        (DialError::Denied { target, presented }, DialError::Denied { presented: next, .. })
            if next != presented =>
        {
            DialError::Denied { target, presented: format!("{presented}, and {next}") }
        }
        (error @ DialError::Denied { .. }, _) | (_, error) => error,
    }
}

async fn offer(
    dialler: Dialler,
    handle: &mut Handle<Callbacks>,
    identity: &ClientIdentity,
    target: &str,
) -> Result<(), DialError> {
    match (authenticate(handle, identity, target).await, identity) {
        // As `ssh` does: the key may be listed, whatever its certificate is worth here. And a
        // certificate that ran out by the other side's clock, if not by ours, is refused by russh
        // before the node can judge it; nodes accept the bare key of a member.
        (Err(denied @ DialError::Denied { .. }), ClientIdentity::Certificate { key, .. }) => {
            let plain = ClientIdentity::Key(key.clone());
            let again = authenticate(handle, &plain, target).await;
            again.map_err(|error| if dialler == Dialler::Peer { error } else { denied })
        }
        (outcome, _) => outcome,
    }
}

async fn authenticate(
    handle: &mut Handle<Callbacks>,
    identity: &ClientIdentity,
    target: &str,
) -> Result<(), DialError> {
    let broken = |source| {
        let target = target.to_string();
        DialError::Broken { target, stage: "authentication", source }
    };
    let (outcome, presented) = match identity {
        ClientIdentity::Certificate { key, certificate } => {
            let (offered, asked) = ((**certificate).clone(), std::time::SystemTime::now());
            let key = PrivateKeyWithHashAlg::new(key.clone(), None);
            let outcome = handle.authenticate_openssh_cert(USER, key, offered).await;
            (outcome.map_err(broken)?, credentials::describe(certificate, asked))
        }
        ClientIdentity::Key(key) => {
            let presented = format!("the key {}", key.fingerprint(HashAlg::Sha256));
            let key = PrivateKeyWithHashAlg::new(key.clone(), None);
            (handle.authenticate_publickey_direct(USER, key).await.map_err(broken)?, presented)
        }
        ClientIdentity::Agent { socket, key, certificate } => {
            let (key, certificate) = (key.as_ref(), certificate.as_deref());
            return agent::authenticate(handle, socket, key, certificate, true, target).await;
        }
    };
    judge_outcome(outcome, target, presented)
}

/// russh tells "no" and "the connection ended" apart only by the methods that remain.
pub(super) fn judge_outcome(
    outcome: AuthResult,
    target: &str,
    presented: String,
) -> Result<(), DialError> {
    let target = target.to_string();
    match outcome {
        AuthResult::Success => Ok(()),
        AuthResult::Failure { remaining_methods, .. } if remaining_methods.is_empty() => {
            let source = russh::Error::Disconnect;
            Err(DialError::Broken { target, stage: "authentication", source })
        }
        AuthResult::Failure { .. } => Err(DialError::Denied { target, presented }),
    }
}

impl Connection {
    /// Runs `command`, as `ssh node COMMAND` does. How long opening a channel may take is the
    /// caller's to say; keepalives end a connection whose far end is dead.
    pub async fn exec(&self, command: impl AsRef<[u8]>) -> Result<ExecChannel, ChannelError> {
        let (raw, read) = self.open_with_queue(Request::Exec(command.as_ref())).await?;
        Ok(ExecChannel::new(raw, read, UNREAD_BYTES_MAX))
    }

    /// The same with a small buffer, for a caller that reads the output while it sends input.
    pub(crate) async fn stream(&self, command: &[u8]) -> Result<ExecChannel, ChannelError> {
        let (raw, read) = self.open_with_queue(Request::Exec(command)).await?;
        Ok(ExecChannel::new(raw, read, STREAMED_BYTES_MAX))
    }

    /// Opens a subsystem, as `ssh -s node NAME` does.
    pub async fn subsystem(&self, name: &str) -> Result<ExecChannel, ChannelError> {
        let (raw, read) = self.open_with_queue(Request::Subsystem(name)).await?;
        Ok(ExecChannel::new(raw, read, UNREAD_BYTES_MAX))
    }

    /// The same, for a caller that has tasks of its own.
    pub(crate) async fn direct_subsystem(&self, name: &str) -> Result<DirectChannel, ChannelError> {
        self.open(Request::Subsystem(name)).await.map(DirectChannel::new)
    }

    /// Says goodbye. Without it, the connection ends when it and its channels are dropped.
    pub async fn close(&self) {
        let _gone = self.handle.disconnect(Disconnect::ByApplication, "", "").await;
    }

    /// Counts what this link to a peer sends, receives and exchanges from now on.
    pub(super) fn count(&self, counters: &Arc<Counters>, peer: &str) {
        self.control.count(counters.labelled.traffic(peer));
        let _counted_already = self.shared.counters.set(Arc::clone(counters));
    }

    /// Resolves when the host has received all that was sent before, and this padding. False if the
    /// connection ends first.
    pub(crate) async fn receipt(&self, padding: &[u8]) -> bool {
        let answer = self.handle.send_global_request(RECEIPT_REQUEST, padding, true).await;
        matches!(answer, Ok(_) | Err(russh::Error::RequestDenied))
    }

    /// What the host proved itself with.
    pub(super) fn host(&self) -> Option<&DialledHost> {
        self.shared.host.get()
    }

    /// Ends the connection at once, whatever it is doing.
    pub fn cut(&self) {
        self.control.cut();
    }

    /// Resolves once the connection is over, with the reason.
    pub async fn closed(&self) -> String {
        self.shared.over.cancelled().await;
        self.shared.reason()
    }

    /// Without the channel's queue, russh grants window as soon as data arrives.
    pub(super) async fn open(&self, request: Request<'_>) -> Result<RawChannel, ChannelError> {
        self.open_with_queue(request).await.map(|(raw, _queue)| raw)
    }

    async fn open_with_queue(
        &self,
        request: Request<'_>,
    ) -> Result<(RawChannel, russh::ChannelReadHalf), ChannelError> {
        let gone = |reason: String| ChannelError::Gone { target: self.target.clone(), reason };
        let from_russh = |error: russh::Error| match error {
            russh::Error::ChannelOpenFailure(_) => ChannelError::Refused {
                target: self.target.clone(),
                what: "one more channel on this connection".to_string(),
            },
            other => gone(other.to_string()),
        };
        let channel = self.handle.channel_open_session().await.map_err(from_russh)?;
        let inbox = self.shared.register(channel.id());
        let (read, write) = channel.split();
        match request {
            Request::Exec(command) => write.exec(true, command).await,
            Request::Subsystem(name) => write.request_subsystem(true, name).await,
        }
        .map_err(from_russh)?;
        if inbox.answered().await.map_err(gone)? {
            return Ok((RawChannel { write, inbox }, read));
        }
        let _gone = write.close().await;
        Err(ChannelError::Refused { target: self.target.clone(), what: request.to_string() })
    }
}

/// What to ask for on a new channel.
#[derive(Clone, Copy)]
pub(super) enum Request<'a> {
    Exec(&'a [u8]),
    Subsystem(&'a str),
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::Exec(command) => write!(f, "the command \"{}\"", printable(command)),
            Request::Subsystem(name) => write!(f, "the subsystem \"{name}\""),
        }
    }
}
