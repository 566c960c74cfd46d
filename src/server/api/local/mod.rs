//! The node's private Unix socket, which lets commands such as `paxos status` run on the host
//! without SSH keys or a network. It works even if every certificate has expired and every peer is
//! down.
//!
//! Only root and the user that runs the node can connect: the file's mode is 0600, and the client's
//! UID is checked. These users have all permissions, because they could read the node's files
//! anyway.
//!
//! Other users connect to separate sockets that use the same protocol: a sidecar's socket, or the
//! socket in [`accounts`].

pub(crate) mod accounts;
mod credentials;

use super::connections::Connections;
use super::http::Listener;
use super::socket::{Access, Socket, SocketError};
use crate::network::server::Sessions;
use crate::network::server::session::{ExecRequest, ExecSession, OutputEvent};
use crate::telemetry::throttle::throttled;
use crate::telemetry::watchdog::{Beat, Watched, Work};
use crate::tenants::buffers::ConnectionBudget;
use bytes::Buf;
use paxos_ssh_core::store::leases::scope::LoginName;
use paxos_ssh_interface::files::descriptors::{self, Priority};
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::wire::local::{
    HEADER_BYTES, PieceKind, SOCKET_NAME, claim_header, parse_claim_header, parse_piece_header,
    piece_header,
};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// The default connection limit. A low limit is enough, because the only clients are commands that
/// are run on this host, from a terminal or a script.
pub const CONNECTIONS_MAX: usize = 64;

/// The default for how many bytes of standard input are read ahead of the running command.
/// `paxos batch` consumes its input in bursts, and this is enough for more than one burst.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// How long a client may take to send its command.
const COMMAND_WAIT_MAX: Duration = Duration::from_secs(10);

/// The delay after a failed `accept`. If file descriptors have run out, retrying immediately would
/// only waste CPU.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A client that reads no output for this long is disconnected, like an SSH client.
const WRITE_WAIT_MAX: Duration = super::OUTPUT_STALL_MAX;

/// The watchdog reports a stall if the accept loop spends this long on one accepted connection, or
/// is blocked this long by the connection limit.
const ITERATION_MAX: Duration = Duration::from_secs(5);

/// Returns the watchdog configuration for the accept loop.
pub fn watched() -> Watched {
    Watched {
        name: "local-socket".to_owned(),
        limit: ITERATION_MAX,
        next: "stop some of the processes that use the node's socket (`lsof paxos.sock` lists \
            them), or connect over ssh",
    }
}

/// A socket that is bound and not yet served.
#[derive(Debug)]
pub struct LocalSocket {
    socket: Socket,
    connections: Arc<Connections>,
    read_ahead: usize,
}

impl LocalSocket {
    /// Binds `paxos.sock` in the node's data directory, replacing any existing socket. The caller
    /// holds the directory's lock, so an existing socket must be stale.
    ///
    /// # Errors
    /// If the socket cannot be created in the directory.
    pub fn bind(data_dir: &Path) -> Result<LocalSocket, SocketError> {
        LocalSocket::bind_at(&data_dir.join(SOCKET_NAME), Access::Owner)
    }

    /// Binds a socket for the same protocol at `path`.
    ///
    /// # Errors
    /// The same as [`Socket::bind`].
    pub fn bind_at(path: &Path, access: Access) -> Result<LocalSocket, SocketError> {
        let socket = Socket::bind(path, access)?;
        let connections = Connections::new(CONNECTIONS_MAX);
        Ok(LocalSocket { socket, connections, read_ahead: READ_AHEAD_BYTES })
    }

    /// Sets how many bytes of standard input are read at a time. Unread input applies backpressure
    /// to the client.
    pub(crate) fn reading_ahead(self, read_ahead: usize) -> LocalSocket {
        LocalSocket { read_ahead, ..self }
    }

    /// Returns the connection limiter, whose limit can be changed at any time.
    pub fn connections(&self) -> &Arc<Connections> {
        &self.connections
    }

    /// Accepts connections until the future is dropped.
    pub async fn serve(self, sessions: Arc<dyn Sessions>, beat: Beat) {
        self.serve_with(move |session, _login| sessions.start(session), beat).await;
    }

    /// Like `serve`, but calls `start` with each session and with the login name that its client
    /// claims. The name is not verified, and a node uses it only for display.
    pub(crate) async fn serve_with(
        self,
        start: impl Fn(ExecSession, Option<LoginName>) + Clone + Send + 'static,
        beat: Beat,
    ) {
        loop {
            beat.busy(Work::Crowded);
            let permit = self.connections.enter().await;
            // Tell the watchdog that the loop is idle, because `accept` may wait indefinitely.
            beat.idle();
            match accept_unreserved(&self.socket, Priority::Node).await {
                Ok(stream) => {
                    beat.busy(Work::Admitting);
                    let start = start.clone();
                    let ahead = self.read_ahead;
                    tokio::spawn(async move {
                        if let Err(error) = serve_connection(
                            stream,
                            (Principal::Local, ConnectionBudget::default()),
                            start,
                            ahead,
                        )
                        .await
                        {
                            debug!(%error, "a local connection closed early");
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    beat.busy(Work::Pausing);
                    throttled!(warn, %error, "cannot accept on the local socket; trying again");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Accepts a connection, and closes it again if it has taken a reserved file descriptor.
async fn accept_unreserved(socket: &Socket, priority: Priority) -> io::Result<UnixStream> {
    let stream = socket.accept().await?;
    descriptors::check(&stream, priority)?;
    Ok(stream)
}

/// Reads the client's command, passes its session to `start`, and then relays the session's input
/// and output. `holder` is the connection's memory budget.
async fn serve_connection(
    stream: UnixStream,
    (principal, holder): (Principal, ConnectionBudget),
    start: impl FnOnce(ExecSession, Option<LoginName>),
    read_ahead: usize,
) -> io::Result<()> {
    let (mut from, mut to) = stream.into_split();
    let opening = tokio::time::timeout(COMMAND_WAIT_MAX, read_opening(&mut from, &mut to));
    let (login, command) = opening.await??;
    let no_address = SocketAddr::from(([0, 0, 0, 0], 0));
    let request = ExecRequest::Exec(command);
    let (session, mut attachment) =
        ExecSession::detached_for(principal, no_address, request, holder);
    start(session, login);

    let (input, mut output) = attachment.streams();
    // Reading needs no timeout. A client may pause indefinitely, and if it exits, the kernel closes
    // its end of the socket.
    let read_input = async {
        loop {
            // The end of the stream means that the client has exited and needs no response.
            let Some((kind, mut left)) = read_header(&mut from).await? else { return Ok(()) };
            while left > 0 {
                input.drained_to(read_ahead).await;
                let mut bytes = vec![0; left.min(read_ahead)];
                left -= from.read_exact(&mut bytes).await?;
                if kind == PieceKind::Stdin {
                    input.push(&bytes).await;
                }
            }
            match kind {
                PieceKind::Stdin => {}
                PieceKind::StdinEnd => input.end(),
                PieceKind::Interrupt => input.interrupt(),
                _ => return Err(invalid(&format!("unexpected {kind:?} from the client"))),
            }
        }
    };
    let write_output = async {
        while let Some(event) = output.next().await {
            let written = tokio::time::timeout(WRITE_WAIT_MAX, write_event(&mut to, event));
            // The result is true once the exit status has been written.
            if written.await.map_err(io::Error::from)?? {
                return to.shutdown().await;
            }
        }
        Ok(())
    };
    tokio::select! {
        result = read_input => result,
        result = write_output => result,
        () = input.cut_off() => Ok(()),
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

/// Reads the kind and length of the next message. Returns `None` at the end of the stream.
async fn read_header(from: &mut OwnedReadHalf) -> io::Result<Option<(PieceKind, usize)>> {
    let mut header = [0; HEADER_BYTES];
    match from.read_exact(&mut header).await {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    parse_piece_header(header).map(Some).map_err(|error| invalid(&error.to_string()))
}

/// Reads the client's optional login name and its command.
async fn read_opening(
    from: &mut OwnedReadHalf,
    to: &mut OwnedWriteHalf,
) -> io::Result<(Option<LoginName>, Vec<u8>)> {
    let mut header = [0; HEADER_BYTES];
    let mut login = None;
    from.read_exact(&mut header).await?;
    if let Some(length) = parse_claim_header(header) {
        let mut name = vec![0; length];
        from.read_exact(&mut name).await?;
        login = LoginName::new(&name);
        // Acknowledge the name with an empty frame of the same kind.
        to.write_all(&claim_header(0)).await?;
        from.read_exact(&mut header).await?;
    }
    let Ok((PieceKind::Command, length)) = parse_piece_header(header) else {
        return Err(invalid("the first frame is not a command"));
    };
    let mut command = vec![0; length];
    from.read_exact(&mut command).await?;
    Ok((login, command))
}

/// Writes an output event to the client. Returns true for the exit status, which is the last event.
async fn write_event(to: &mut OwnedWriteHalf, event: OutputEvent) -> io::Result<bool> {
    let (kind, bytes, is_last) = match event {
        OutputEvent::Stdout(bytes) => (PieceKind::Stdout, bytes, false),
        OutputEvent::Stderr(bytes) => (PieceKind::Stderr, bytes, false),
        OutputEvent::Exit(exit) => {
            let exit = u8::try_from(exit).unwrap_or(1);
            (PieceKind::Exit, vec![exit].into(), true)
        }
    };
    // One system call for both parts, so that the client wakes only once.
    let header = piece_header(kind, bytes.len());
    to.write_all_buf(&mut Buf::chain(header.as_slice(), bytes)).await?;
    Ok(is_last)
}
