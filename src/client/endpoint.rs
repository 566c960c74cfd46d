//! Sends one command to a node, over SSH or over a local Unix socket.
//!
//! Both transports have the same interface: the caller sends input, and receives output and an exit
//! status. On failure, [`AskError`] indicates whether the node may have received the command, which
//! determines whether a retry is safe.

use super::ssh_config::Node;
use bytes::Bytes;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::files::waiting;
use paxos_ssh_interface::transport::client::{
    self, ChannelError, ChannelReceiver, ChannelSender, ClientIdentity,
};
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::wire::client_request::LoginName;
use paxos_ssh_interface::wire::local::{
    HEADER_BYTES, PIECE_BYTES_MAX, PieceKind, SocketPath, claim_header, parse_piece_header,
    piece_header,
};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;

pub use paxos_ssh_interface::transport::client::{ChannelEvent, ChannelGone};

/// How many output chunks are buffered before backpressure is applied to the node.
const QUEUED_CHUNKS_MAX: usize = 8;

/// Where a command can be sent.
#[derive(Clone)]
pub enum NodeEndpoint {
    /// A node that is reached over SSH.
    Node(Box<Node>),
    /// The socket of the node on this machine.
    Socket(PathBuf),
}

/// An endpoint with an open connection.
pub enum OpenEndpoint {
    /// An SSH connection.
    Node(Arc<client::Connection>),
    /// A connected Unix socket and its path.
    Socket(PathBuf, UnixStream),
}

/// The reason why a command could not be started.
#[derive(Debug, Error)]
pub enum AskError {
    /// The node could not be reached, or its identity could not be verified. The command was not
    /// sent.
    #[error("{0}")]
    Unreachable(String),
    /// The login was rejected. The command was not sent.
    #[error("{0}")]
    Denied(String),
    /// The connection broke, and the node may have received the command.
    #[error("{0}")]
    Broken(String),
    /// This transport cannot carry the command, for example because it is too long.
    #[error("{0}")]
    Unsendable(String),
}

/// The streams of a running command.
pub struct CommandStream {
    /// The input sent to the node.
    pub input: StreamInput,
    /// The output received from the node.
    pub output: StreamOutput,
}

/// Standard input of the command.
pub enum StreamInput {
    /// The sending side of an SSH channel.
    Ssh(ChannelSender),
    /// The sending side of a Unix socket.
    Socket(OwnedWriteHalf),
}

/// The output and exit status of the command.
pub enum StreamOutput {
    /// The receiving side of an SSH channel, and the connection, which it keeps open.
    Ssh(ChannelReceiver, Arc<client::Connection>),
    /// Events from a Unix socket. A separate task reads the socket, which makes receiving cancel
    /// safe.
    Socket(mpsc::Receiver<ChannelEvent>),
}

impl NodeEndpoint {
    /// Returns the endpoint's name for messages.
    pub fn name(&self) -> String {
        match self {
            NodeEndpoint::Node(node) => node.name.clone(),
            NodeEndpoint::Socket(path) => path.display().to_string(),
        }
    }

    /// Returns whether the client might log in with a certificate that has OpenSSH's
    /// `force-command` option. The node would then run the certificate's command instead of the
    /// requested command.
    #[doc(hidden)]
    pub fn forces_command(&self) -> bool {
        let NodeEndpoint::Node(node) = self else { return false };
        // Skip each fallback identity (in `node.others`) that uses the ssh-agent without a
        // configured certificate. `may_force_command` is always true for such an identity, because
        // the agent could hold any certificate. Skipping it is safe, because the login code in
        // `transport::client` does not offer the agent's `force-command` certificates for a
        // fallback unless the primary identity, `node.identity`, may force a command. In that case,
        // the primary identity already makes the result true.
        let is_known =
            |it: &&ClientIdentity| !matches!(it, ClientIdentity::Agent { certificate: None, .. });
        node.others
            .iter()
            .filter(is_known)
            .chain([&node.identity])
            .any(ClientIdentity::may_force_command)
    }

    /// Extends the connect timeout `limit` by the startup time of the ProxyCommand, if there is
    /// one.
    #[doc(hidden)]
    pub fn with_start_time(&self, limit: Duration) -> Duration {
        match self {
            NodeEndpoint::Node(node) => limit + node.endpoint.start_time(),
            NodeEndpoint::Socket(_) => limit,
        }
    }

    /// Connects to the node within `limit`, without sending a command.
    ///
    /// # Errors
    /// [`AskError::Unreachable`] or [`AskError::Denied`].
    pub async fn open(&self, limit: Duration) -> Result<OpenEndpoint, AskError> {
        match self {
            NodeEndpoint::Node(node) => Ok(OpenEndpoint::Node(dial(node, limit).await?)),
            NodeEndpoint::Socket(path) => {
                let opened = tokio::time::timeout(limit, open_socket(path)).await;
                let stream = opened.unwrap_or_else(|_| {
                    let path = path.display();
                    let message =
                        format!("{path} did not accept the connection within {}", rounded(limit));
                    Err(AskError::Unreachable(message))
                })?;
                Ok(OpenEndpoint::Socket(path.clone(), stream))
            }
        }
    }

    /// Connects to the node and starts a command. `limit` applies to each of these two steps, not
    /// to the command's run time.
    ///
    /// # Errors
    /// The [`AskError`] variant indicates whether the node may have received the command.
    pub async fn ask(&self, command: &[u8], limit: Duration) -> Result<CommandStream, AskError> {
        self.open(limit).await?.ask(command, limit).await
    }
}

impl OpenEndpoint {
    /// Starts a command, waiting up to `limit` for the node to accept it.
    ///
    /// # Errors
    /// The [`AskError`] variant indicates whether the node may have received the command.
    pub async fn ask(self, command: &[u8], limit: Duration) -> Result<CommandStream, AskError> {
        match self {
            OpenEndpoint::Node(connection) => exec_on_node(connection, command, limit).await,
            OpenEndpoint::Socket(path, stream) => {
                let started =
                    tokio::time::timeout(limit, exec_on_socket(&path, stream, command)).await;
                started.unwrap_or_else(|_| {
                    let path = path.display();
                    let message =
                        format!("{path} did not accept the command within {}", rounded(limit));
                    Err(AskError::Broken(message))
                })
            }
        }
    }
}

async fn dial(node: &Node, limit: Duration) -> Result<Arc<client::Connection>, AskError> {
    let mut settings = Settings::default();
    settings.dial_timeout = match node.identity {
        // Allow all of `limit`, because the ssh-agent may wait for the user to confirm the
        // signature or to touch a hardware security key.
        ClientIdentity::Agent { .. } => limit,
        _ => (settings.dial_timeout + node.endpoint.start_time()).min(limit),
    };
    super::dialling::dial(node, &settings).await.map_err(|login| login.error)
}

async fn exec_on_node(
    connection: Arc<client::Connection>,
    command: &[u8],
    limit: Duration,
) -> Result<CommandStream, AskError> {
    let opened = tokio::time::timeout(limit, connection.exec(command)).await;
    let channel = match opened {
        Ok(Ok(channel)) => channel,
        Ok(Err(error @ ChannelError::Refused { .. })) => {
            return Err(AskError::Unreachable(error.to_string()));
        }
        Ok(Err(error @ ChannelError::Gone { .. })) => {
            return Err(AskError::Broken(error.to_string()));
        }
        Err(_elapsed) => {
            connection.cut();
            return Err(AskError::Broken(format!(
                "the node did not accept the command within {}",
                rounded(limit)
            )));
        }
    };
    let output = StreamOutput::Ssh(channel.receiver, connection);
    Ok(CommandStream { input: StreamInput::Ssh(channel.sender), output })
}

/// The user's Unix login name. This process sends it to the server on a local socket, to be
/// recorded in the change history. Only the `paxos` command sets it.
static LOGIN: OnceLock<LoginName> = OnceLock::new();

#[doc(hidden)]
pub fn claim_login(name: LoginName) {
    LOGIN.get_or_init(|| name);
}

/// Connects to a local socket, and sends the user's login name if `claim_login` has set one.
async fn open_socket(path: &Path) -> Result<UnixStream, AskError> {
    let mut stream = connect(path).await?;
    let Some(name) = LOGIN.get().map(|login| login.as_str().as_bytes()) else { return Ok(stream) };
    let claim = [&claim_header(u8::try_from(name.len()).expect("login names are short")), name];
    let mut response = [0; HEADER_BYTES];
    let claiming = async {
        stream.write_all(&claim.concat()).await?;
        stream.read_exact(&mut response).await
    };
    claiming.await.map_err(|error| {
        AskError::Unreachable(format!("cannot use the socket {}: {error}", path.display()))
    })?;
    Ok(stream)
}

async fn connect(path: &Path) -> Result<UnixStream, AskError> {
    let unreachable = |error: io::Error| {
        // A process that is not listening yet may have left a file that says what it waits for.
        if let Some(why) = waiting::read(path) {
            return AskError::Unreachable(why);
        }
        let hint = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                "; is the node running? Without -F and --to, the node on this machine is used"
            }
            io::ErrorKind::PermissionDenied => {
                "; a node's socket is restricted to root and its owner, and a sidecar's socket to \
                 its group"
            }
            _ => "",
        };
        let message = format!("cannot use the socket {}: {error}{hint}", path.display());
        match error.kind() {
            io::ErrorKind::PermissionDenied => AskError::Denied(message),
            _ => AskError::Unreachable(message),
        }
    };
    let address = SocketPath::new(path).map_err(unreachable)?;
    UnixStream::connect(address.path()).await.map_err(unreachable)
}

async fn exec_on_socket(
    path: &Path,
    stream: UnixStream,
    command: &[u8],
) -> Result<CommandStream, AskError> {
    if command.len() > PIECE_BYTES_MAX {
        let message =
            format!("the command has {} bytes, but the limit is {PIECE_BYTES_MAX}", command.len());
        return Err(AskError::Unsendable(message));
    }
    let (from, mut to) = stream.into_split();
    let broken = |error: io::Error| {
        AskError::Broken(format!("lost the connection to the socket {}: {error}", path.display()))
    };
    write_chunk(&mut to, PieceKind::Command, command).await.map_err(broken)?;
    let (events, output) = mpsc::channel(QUEUED_CHUNKS_MAX);
    tokio::spawn(read_chunks(from, events));
    Ok(CommandStream { input: StreamInput::Socket(to), output: StreamOutput::Socket(output) })
}

async fn write_chunk(to: &mut OwnedWriteHalf, kind: PieceKind, bytes: &[u8]) -> io::Result<()> {
    to.write_all(&piece_header(kind, bytes.len())).await?;
    to.write_all(bytes).await
}

/// Forwards events from the socket until the command exits, the socket closes, or the receiver is
/// dropped.
async fn read_chunks(mut from: OwnedReadHalf, events: mpsc::Sender<ChannelEvent>) {
    loop {
        let event = read_event(&mut from)
            .await
            .unwrap_or_else(|error| ChannelEvent::Closed(format!("socket error: {error}")));
        let is_last = matches!(event, ChannelEvent::Exit(_) | ChannelEvent::Closed(_));
        if events.send(event).await.is_err() || is_last {
            return;
        }
    }
}

async fn read_event(from: &mut OwnedReadHalf) -> io::Result<ChannelEvent> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let mut header = [0; HEADER_BYTES];
    from.read_exact(&mut header).await?;
    let (kind, length) = parse_piece_header(header).map_err(|error| invalid(error.to_string()))?;
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes).await?;
    match (kind, &bytes[..]) {
        (PieceKind::Stdout, _) => Ok(ChannelEvent::Stdout(bytes.into())),
        (PieceKind::Stderr, _) => Ok(ChannelEvent::Stderr(bytes.into())),
        (PieceKind::Exit, &[exit]) => Ok(ChannelEvent::Exit(u32::from(exit))),
        (kind, _) => Err(invalid(format!("the node sent {kind:?}"))),
    }
}

impl StreamInput {
    /// Sends input to the command, waiting if the node is reading slowly.
    ///
    /// # Errors
    /// If the node has stopped accepting input. The command's output gives the reason.
    pub async fn send(&mut self, bytes: Bytes) -> Result<(), ChannelGone> {
        match self {
            StreamInput::Ssh(sender) => sender.send(bytes).await,
            StreamInput::Socket(to) => {
                for chunk in bytes.chunks(PIECE_BYTES_MAX) {
                    write_chunk(to, PieceKind::Stdin, chunk).await.map_err(|_| ChannelGone)?;
                }
                Ok(())
            }
        }
    }

    /// Signals the end of input.
    ///
    /// # Errors
    /// The same as [`StreamInput::send`].
    pub async fn end(&mut self) -> Result<(), ChannelGone> {
        match self {
            StreamInput::Ssh(sender) => sender.eof().await,
            StreamInput::Socket(to) => {
                write_chunk(to, PieceKind::StdinEnd, &[]).await.map_err(|_| ChannelGone)
            }
        }
    }

    /// Asks the command to stop.
    ///
    /// # Errors
    /// The same as [`StreamInput::send`].
    pub async fn interrupt(&mut self) -> Result<(), ChannelGone> {
        match self {
            StreamInput::Ssh(sender) => sender.interrupt().await,
            StreamInput::Socket(to) => {
                write_chunk(to, PieceKind::Interrupt, &[]).await.map_err(|_| ChannelGone)
            }
        }
    }
}

impl StreamOutput {
    /// Returns the next output event. This method is cancel safe.
    pub async fn next(&mut self) -> ChannelEvent {
        match self {
            StreamOutput::Ssh(receiver, _connection) => receiver.next().await,
            StreamOutput::Socket(events) => {
                let ended = || ChannelEvent::Closed("the node closed the socket".to_owned());
                events.recv().await.unwrap_or_else(ended)
            }
        }
    }
}
