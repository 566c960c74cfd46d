//! The SSH client, used both for links between nodes and by client programs.
//!
//! Each dial resolves the host name, tries every address, verifies the host certificate, and then
//! authenticates. The certificate must have exactly the expected principal and be signed by a
//! trusted CA. Plain host keys and trust on first use are not supported. One timeout covers the
//! whole dial.
//!
//! russh's callbacks put incoming data into a bounded buffer per channel, so a channel that is not
//! being read blocks neither the connection nor its other channels. If the reader of a command
//! falls behind, the client stops extending the SSH window, which applies backpressure to the node.

mod agent;
mod callbacks;
pub mod called_back;
pub mod channel;
pub mod config_text;
pub mod connect;
pub mod credentials;
mod error;
pub mod proxy;
pub mod revoked_hosts;
pub mod terminal;
pub mod unused_login;

use super::RENEWAL_SUBSYSTEM;
use super::settings::{Settings, WINDOW_BYTES};
use super::socket::{Meter, Socket, SocketControl};
use crate::command::show::escape::printable;
use crate::transport::pki::key_types::RSA_HASH;
use crate::transport::pki::live::{DialledHost, LiveTrust};
use callbacks::{Callbacks, Shared};
use channel::{RawChannel, STREAMED_BYTES_MAX, UNREAD_BYTES_MAX};
use connect::{check_descriptor, open_stream};
use futures::future::BoxFuture;
use proxy::Stream;
use revoked_hosts::RevokedHosts;
use russh::Disconnect;
use russh::client::{AuthResult, Handle};
use russh::keys::PrivateKeyWithHashAlg;
use russh::keys::ssh_key::{Certificate, HashAlg, PrivateKey, PublicKey};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use terminal::TerminalLogin;

pub use super::socket::Upload;
pub use channel::DirectChannel;
pub use channel::{
    ChannelEvent, ChannelGone, ChannelReceiver, ChannelSender, ExecChannel, INBOX_BYTES_MAX,
};
pub use connect::{SILENCE, SILENT_AFTER};
pub use error::{ChannelError, DialError};
pub use proxy::{NODE_REACHED, StderrTail};

/// The limit on outgoing bytes that a client buffers while the kernel's send buffer is full. The
/// memory is allocated on demand.
///
/// russh does not read from the socket while a write is blocked. If the client and the node both
/// blocked in a write, they would deadlock. This buffer is large enough that the client's writes
/// never block: SSH flow control limits each channel to one window of outstanding data, and the
/// buffer holds the windows of 32 channels.
const CLIENT_WRITE_BEHIND_BYTES: usize = 40 << 20;

/// Like `CLIENT_WRITE_BEHIND_BYTES`, but for a link between nodes, which has only one channel.
/// Without the buffer, writes to a slow link would block. russh would then not read the peer's
/// acknowledgements, and the link would appear stalled.
const PEER_WRITE_BEHIND_BYTES: usize = 2 * WINDOW_BYTES as usize;

/// How long a ProxyCommand may take to reach the node. The limit is generous because the command
/// may have to log in first, for example to a cloud provider (`kubectl`) or a bastion (`ssh`).
const PROXY_START_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a node may take to accept a renewed certificate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The SSH user name. Nodes ignore it, because they identify a client by its key.
pub(super) const USER: &str = "paxos";

/// The name of an SSH global request that is used as a ping. No server implements the request, so
/// the server rejects it. The rejection proves that the request has arrived.
const RECEIPT_REQUEST: &str = "receipt@paxos.invalid";

/// Padding that is sent to test whether the network delivers large packets. It is long enough to
/// fill more than two Ethernet frames.
pub static PROBE: [u8; 4096] = [0; 4096];

/// A node to dial.
#[derive(Clone)]
pub struct Endpoint {
    /// The host name or IP address.
    pub host: String,
    /// The port of the node's SSH server.
    pub port: u16,
    /// The principal that the node's host certificate must have.
    pub host_principal: String,
    /// The CAs that are trusted to sign the host certificate.
    pub check: HostCheck,
    /// A proxy command whose standard input and output carry the connection, like OpenSSH's
    /// ProxyCommand. `%h` and `%p` are expanded. If `None`, the client connects over TCP.
    pub by_way_of: Option<Vec<String>>,
}

/// How a host key is verified.
#[derive(Clone)]
pub enum HostCheck {
    /// Verify against the CAs and revocations that the cluster currently uses.
    Trust(Arc<LiveTrust>),
    /// Verify against the entries of a known-hosts file.
    Authorities {
        /// Host CAs: the `@cert-authority` lines.
        believed: Vec<PublicKey>,
        /// Revoked keys of hosts: the `@revoked` lines.
        revoked: Vec<PublicKey>,
    },
}

impl HostCheck {
    /// Returns a check that trusts these CAs for every host.
    pub fn by(believed: Vec<PublicKey>) -> HostCheck {
        HostCheck::Authorities { believed, revoked: Vec::new() }
    }
}

/// How the dialling side authenticates.
#[derive(Clone)]
pub enum ClientIdentity {
    /// A key, and the certificate for it.
    Certificate {
        /// The private key.
        key: Arc<PrivateKey>,
        /// The certificate that identifies the key's owner.
        certificate: Box<Certificate>,
    },
    /// A plain key without a certificate. The cluster's operator must have authorized it.
    Key(Arc<PrivateKey>),
    /// A key that an ssh-agent holds, with the certificate if there is one.
    Agent {
        /// The agent's socket.
        socket: PathBuf,
        /// The key to use. If `None`, every key in the agent is tried.
        key: Option<PublicKey>,
        /// The certificate to present with the key.
        certificate: Option<Box<Certificate>>,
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
    /// Returns the extra time that a dial is allowed for starting its proxy command, if it has one.
    pub fn start_time(&self) -> Duration {
        if self.by_way_of.is_some() { PROXY_START_TIMEOUT } else { Duration::ZERO }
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
    /// The socket address of the remote node. It is `None` if the connection goes through a proxy
    /// command. It is also `None` if the remote node opened the TCP connection at this node's
    /// request (a call-back).
    pub address: Option<SocketAddr>,
}

/// Whether a connection is dialled by a client program or by a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialler {
    Client,
    Peer,
}

/// Connects to `endpoint` and authenticates as `identity`, for a person or an application.
pub async fn dial(
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, DialError> {
    dial_as(Dialler::Client, endpoint, identity, settings).await
}

pub async fn dial_as(
    dialler: Dialler,
    endpoint: &Endpoint,
    identity: &ClientIdentity,
    settings: &Settings,
) -> Result<Connection, DialError> {
    dial_with(dialler, endpoint, identity.into(), settings, &mut StderrTail::default()).await
}

/// The keys that a dial offers, and the host keys that it refuses.
#[derive(Clone, Copy)]
pub struct DialKeys<'a> {
    pub identity: &'a ClientIdentity,
    /// Further identities to try if `identity` is rejected.
    pub others: &'a [ClientIdentity],
    pub revoked: Option<&'a RevokedHosts>,
}

impl<'a> From<&'a ClientIdentity> for DialKeys<'a> {
    fn from(identity: &'a ClientIdentity) -> DialKeys<'a> {
        DialKeys { identity, others: &[], revoked: None }
    }
}

/// Dials `endpoint`, trying the identities in order. `stderr` captures a proxy command's stderr.
///
/// The future is boxed, so that russh's client code is compiled only in this crate, and not again
/// in each calling crate.
pub fn dial_with<'a>(
    dialler: Dialler,
    endpoint: &'a Endpoint,
    keys: DialKeys<'a>,
    settings: &'a Settings,
    stderr: &'a mut StderrTail,
) -> BoxFuture<'a, Result<Connection, DialError>> {
    Box::pin(connect_and_log_in(dialler, endpoint, keys, settings, stderr))
}

async fn connect_and_log_in(
    dialler: Dialler,
    endpoint: &Endpoint,
    keys: DialKeys<'_>,
    settings: &Settings,
    stderr: &mut StderrTail,
) -> Result<Connection, DialError> {
    let target = endpoint.to_string();
    let limit = settings.dial_timeout;
    let control = SocketControl::default();
    let deadline = tokio::time::Instant::now() + limit;
    let timeout = |stage| DialError::Timeout { target: target.clone(), stage, limit };

    // A proxy command may prompt on the terminal. Only one dial at a time may use the terminal, and
    // this dial does not release it until the handshake is over. If it were released earlier, a
    // parallel dial would start to prompt, only to be abandoned when this dial succeeds.
    let mut terminal = if endpoint.by_way_of.is_some() { TerminalLogin::new() } else { None };
    let connecting = open_stream(dialler, endpoint, &target, limit, &mut terminal, stderr);
    let stream = tokio::time::timeout_at(deadline, connecting)
        .await
        .map_err(|_| timeout("connecting"))??;
    if dialler == Dialler::Peer {
        check_descriptor(&stream, &target)?;
    }

    // russh's connection task keeps running until its stream fails, even if this future is dropped.
    // So if the handshake does not complete, this guard aborts the stream to stop that task.
    let unfinished = control.abort_on_drop();
    let secured = handshake(dialler, stream, endpoint, keys, settings, &control);
    let outcome = tokio::time::timeout_at(deadline, secured).await;
    let connection = outcome.map_err(|_| timeout("the ssh handshake"))??;
    unfinished.disarm();
    Ok(connection)
}

async fn handshake(
    dialler: Dialler,
    stream: Stream,
    endpoint: &Endpoint,
    DialKeys { identity, others, revoked }: DialKeys<'_>,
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
        Stream::Proxy(_) => None,
    };
    let (config, write_behind_bytes) = match dialler {
        Dialler::Client => (settings.client(), CLIENT_WRITE_BEHIND_BYTES),
        Dialler::Peer => (settings.peer(), PEER_WRITE_BEHIND_BYTES),
    };
    let shared = Arc::new(Shared::default());
    let expected = endpoint.host_principal.clone();
    let check = endpoint.check.clone();
    let revoked = revoked.cloned().unwrap_or_default();
    let callbacks = Callbacks { shared: shared.clone(), expected, check, revoked };
    let socket = Socket::new(stream, write_behind_bytes, control.clone());
    let connected = russh::client::connect_stream(Arc::new(config), socket, callbacks).await;
    let mut handle = match connected {
        Ok(handle) => handle,
        Err(source) => {
            return Err(match (shared.host_rejection(), shared.disconnect_message().await) {
                (Some(reason), _) => DialError::Host { target, reason },
                (None, Some(reason)) => DialError::TurnedAway { target, reason },
                (None, None) => broken("the ssh handshake")(source),
            });
        }
    };

    // Offer the identities in order, until the host accepts one.
    let mut outcome = offer(dialler, &mut handle, identity, &target).await;
    for other in others {
        let previous_error = match outcome {
            Err(error @ (DialError::Denied { .. } | DialError::Agent { .. })) => error,
            Err(error) => return Err(error),
            Ok(()) => break,
        };
        let next = match other {
            ClientIdentity::Agent { socket, key, certificate: None } => {
                // Skip the agent's certificates that have the `force-command` option, unless the
                // first identity may have that option too. With such a certificate, the node runs a
                // fixed command instead of the requested one.
                let may_force = identity.may_force_command();
                agent::authenticate(&mut handle, socket, key.as_ref(), None, may_force, &target)
                    .await
            }
            _ => offer(dialler, &mut handle, other, &target).await,
        };
        outcome = next.map_err(|error| combine_errors(previous_error, error));
    }
    outcome?;
    Ok(Connection { handle, shared, target, control: control.clone(), address })
}

/// Combines the errors from attempts to log in with two identities. If the host rejected one
/// identity and the other was missing from the ssh-agent, the rejection is returned, because it is
/// more informative.
fn combine_errors(first: DialError, second: DialError) -> DialError {
    match (first, second) {
        (DialError::Denied { target, presented }, DialError::Denied { presented: next, .. })
            if next != presented =>
        {
            DialError::Denied { target, presented: format!("{presented}, and {next}") }
        }
        (error @ DialError::Denied { .. }, _) | (_, error) => error,
    }
}

/// Tries to log in with one identity.
async fn offer(
    dialler: Dialler,
    handle: &mut Handle<Callbacks>,
    identity: &ClientIdentity,
    target: &str,
) -> Result<(), DialError> {
    match (authenticate(handle, identity, target).await, identity) {
        // Retry with the plain key, as `ssh` does, because the key may be authorized without its
        // certificate.
        //
        // This also helps between nodes whose clocks differ. A certificate that is still valid by
        // this node's clock may have expired by the remote node's clock. The remote node then still
        // accepts the plain key, because it knows the keys of all members.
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
            let offered = (**certificate).clone();
            let sent_at = std::time::SystemTime::now();
            let key = PrivateKeyWithHashAlg::new(key.clone(), RSA_HASH);
            let outcome = handle.authenticate_openssh_cert(USER, key, offered).await;
            (outcome.map_err(broken)?, credentials::describe(certificate, sent_at))
        }
        ClientIdentity::Key(key) => {
            let presented = format!("the key {}", key.fingerprint(HashAlg::Sha256));
            let key = PrivateKeyWithHashAlg::new(key.clone(), RSA_HASH);
            (handle.authenticate_publickey_direct(USER, key).await.map_err(broken)?, presented)
        }
        ClientIdentity::Agent { socket, key, certificate } => {
            let key = key.as_ref();
            let certificate = certificate.as_deref();
            return agent::authenticate(handle, socket, key, certificate, true, target).await;
        }
    };
    auth_result(outcome, target, presented)
}

/// Converts russh's authentication result. russh returns `Failure` both when the host rejects the
/// key and when the connection closes. The only difference is that `remaining_methods` is empty for
/// a closed connection.
pub(super) fn auth_result(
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
    /// Runs `command`, as `ssh node COMMAND` does. The caller must apply any timeout for opening
    /// the channel. If the node is dead, keepalives eventually close the connection.
    pub async fn exec(&self, command: impl AsRef<[u8]>) -> Result<ExecChannel, ChannelError> {
        let (raw, read) = self.open_with_queue(Request::Exec(command.as_ref())).await?;
        Ok(ExecChannel::new(raw, read, UNREAD_BYTES_MAX))
    }

    /// Like `exec`, but buffers only a little of the command's output. The caller must therefore
    /// keep reading the output while it sends input.
    pub async fn stream(&self, command: &[u8]) -> Result<ExecChannel, ChannelError> {
        let (raw, read) = self.open_with_queue(Request::Exec(command)).await?;
        Ok(ExecChannel::new(raw, read, STREAMED_BYTES_MAX))
    }

    /// Opens a subsystem, as `ssh -s node NAME` does.
    pub async fn subsystem(&self, name: &str) -> Result<ExecChannel, ChannelError> {
        let (raw, read) = self.open_with_queue(Request::Subsystem(name)).await?;
        Ok(ExecChannel::new(raw, read, UNREAD_BYTES_MAX))
    }

    /// Opens a subsystem without spawning tasks for the channel. The caller's own tasks drive it.
    pub async fn direct_subsystem(&self, name: &str) -> Result<DirectChannel, ChannelError> {
        self.open(Request::Subsystem(name)).await.map(DirectChannel::new)
    }

    /// Asks the node to apply a renewed certificate to this connection, so that the connection
    /// outlasts the certificate with which it has logged in. Returns whether the node has agreed.
    /// The key, the user and the permissions must be the same.
    pub async fn renew(&self, certificate: &Certificate) -> bool {
        let Ok(text) = certificate.to_openssh() else { return false };
        let name = format!("{RENEWAL_SUBSYSTEM}{text}");
        let asking = async {
            let channel = self.open(Request::Subsystem(&name)).await.ok()?;
            channel.write.close().await.ok()
        };
        matches!(tokio::time::timeout(RENEWAL_TIMEOUT, asking).await, Ok(Some(())))
    }

    /// Sends an SSH disconnect message. If this is not called, the connection closes once it and
    /// all of its channels are dropped.
    pub async fn close(&self) {
        let _ = self.handle.disconnect(Disconnect::ByApplication, "", "").await;
    }

    /// Starts reporting this connection's traffic and key exchanges to `meter`.
    pub fn report_to(&self, meter: Arc<dyn Meter>) {
        self.control.report_to(Arc::clone(&meter));
        let _ = self.shared.meter.set(meter);
    }

    /// Sends a request containing `padding` and waits for the response, which confirms that the
    /// host has received all earlier data. Returns `false` if the connection closes first.
    pub async fn receipt(&self, padding: &[u8]) -> bool {
        let response = self.handle.send_global_request(RECEIPT_REQUEST, padding, true).await;
        matches!(response, Ok(_) | Err(russh::Error::RequestDenied))
    }

    /// Returns a handle that shows whether a large amount of data is being sent.
    pub fn upload(&self) -> Upload {
        self.control.upload.clone()
    }

    /// Returns the host certificate that was accepted during the handshake.
    pub fn host(&self) -> Option<&DialledHost> {
        self.shared.host.get()
    }

    /// Aborts the connection immediately.
    pub fn cut(&self) {
        self.control.abort();
    }

    /// Waits until the connection has closed, and returns the reason.
    pub async fn closed(&self) -> String {
        self.shared.closed.cancelled().await;
        self.shared.reason()
    }

    /// Opens a channel without backpressure. This function drops the channel's receive queue in
    /// russh. Without that queue, russh extends the SSH window as soon as data arrives, whether or
    /// not the data has been read.
    pub async fn open(&self, request: Request<'_>) -> Result<RawChannel, ChannelError> {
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
                what: "any more channels on this connection".to_string(),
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
        if inbox.wait_accepted().await.map_err(gone)? {
            return Ok((RawChannel { write, inbox }, read));
        }
        let _ = write.close().await;
        Err(ChannelError::Refused { target: self.target.clone(), what: request.to_string() })
    }
}

/// The request to send on a new channel.
#[derive(Clone, Copy)]
pub enum Request<'a> {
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
