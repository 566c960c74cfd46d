//! The node's own socket: `paxos status` on the machine itself, without keys and without a network.
//!
//! Only root and the user that runs the node get through: the file's mode is 0600, and the kernel
//! reports the user at the other end. These users have every right, because they could read the
//! node's files just as well. The socket works when every certificate has expired and every peer is
//! gone.
//!
//! A sidecar serves the same protocol, on a socket that more users may open. So does [`accounts`],
//! for every account of the host.

pub(crate) mod accounts;
mod credentials;

use super::connections::Connections;
use super::http::Listener;
use super::socket::{Access, Socket, SocketError};
use crate::store::leases::scope::LoginName;
use crate::telemetry::watchdog::{Beat, Watched, Work};
use crate::tenants::holdings::ConnectionBudget;
use crate::transport::pki::identity::Principal;
use crate::transport::server::Sessions;
use crate::transport::server::session::{ExecRequest, ExecSession, OutputEvent};
use crate::wire::local::{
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

/// Local programs at once unless set otherwise; each is a terminal or script on this machine.
pub const CONNECTIONS_MAX: usize = 64;

/// Standard input that is read before the session asks for it, unless set otherwise: more than a
/// batch takes in one turn.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// How long a program may take to say what it wants.
const COMMAND_WAIT_MAX: Duration = Duration::from_secs(10);

/// Accepting fails when file descriptors run out; trying again at once would only burn the
/// processor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A program that takes nothing of its answer for this long is taken for gone, as a client over ssh
/// is.
const WRITE_WAIT_MAX: Duration = super::OUTPUT_STALL_MAX;

/// The longest time that the accept loop may be about one program, or find no place for the next.
const TURN_MAX: Duration = Duration::from_secs(5);

/// How the accept loop is watched.
pub fn watched() -> Watched {
    Watched {
        name: "local-socket".to_owned(),
        limit: TURN_MAX,
        next: "end some of the programs that use the node's socket (`lsof paxos.sock` names them), \
               or come in over ssh",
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
    /// Binds `paxos.sock` in the node's data directory, taking the place of one that a dead process
    /// left. The caller holds the directory's lock, so it cannot be a living one's.
    ///
    /// # Errors
    /// When the directory does not let us.
    pub fn bind(data_dir: &Path) -> Result<LocalSocket, SocketError> {
        LocalSocket::bind_at(&data_dir.join(SOCKET_NAME), Access::Owner)
    }

    /// Binds another socket for the same protocol.
    ///
    /// # Errors
    /// As [`Socket::bind`].
    pub fn bind_at(path: &Path, access: Access) -> Result<LocalSocket, SocketError> {
        let socket = Socket::bind(path, access)?;
        let connections = Connections::new(CONNECTIONS_MAX);
        Ok(LocalSocket { socket, connections, read_ahead: READ_AHEAD_BYTES })
    }

    /// Reads standard input in steps of this size; the rest stays with the program.
    pub(crate) fn reading_ahead(self, read_ahead: usize) -> LocalSocket {
        LocalSocket { read_ahead, ..self }
    }

    /// The programs that it serves at once. Their limit can change at any time.
    pub fn connections(&self) -> &Arc<Connections> {
        &self.connections
    }

    /// Serves until it is dropped.
    pub async fn serve(self, sessions: Arc<dyn Sessions>, beat: Beat) {
        self.serve_with(move |session, _login| sessions.start(session), beat).await;
    }

    /// The same for a node, which shows the login names of its clients.
    pub(crate) async fn serve_with(
        self,
        start: impl Fn(ExecSession, Option<LoginName>) + Clone + Send + 'static,
        beat: Beat,
    ) {
        loop {
            beat.busy(Work::Crowded);
            let place = self.connections.enter().await;
            // There may never be a connection.
            beat.idle();
            match self.socket.accept().await {
                Ok(stream) => {
                    beat.busy(Work::Admitting);
                    let (start, ahead) = (start.clone(), self.read_ahead);
                    tokio::spawn(async move {
                        if let Err(error) = converse(
                            stream,
                            (Principal::Local, ConnectionBudget::default()),
                            start,
                            ahead,
                        )
                        .await
                        {
                            tracing::debug!(%error, "a local conversation ended early");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    beat.busy(Work::Pausing);
                    tracing::warn!(%error, "cannot accept on the local socket; trying again");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

async fn converse(
    stream: UnixStream,
    (principal, holder): (Principal, ConnectionBudget),
    start: impl FnOnce(ExecSession, Option<LoginName>),
    read_ahead: usize,
) -> io::Result<()> {
    let (mut from, mut to) = stream.into_split();
    let opening = tokio::time::timeout(COMMAND_WAIT_MAX, read_opening(&mut from, &mut to));
    let (login, command) = opening.await??;
    let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
    let request = ExecRequest::Exec(command);
    let (session, mut far) = ExecSession::detached_for(principal, nowhere, request, holder);
    start(session, login);
    let (input, mut output) = far.streams();
    // Without a limit: a program may pause for as long as it likes, and the kernel tells its end.
    let give = async {
        loop {
            // Without one the program is gone, and its answer is not needed.
            let Some((kind, mut left)) = read_header(&mut from).await? else { return Ok(()) };
            while left > 0 {
                input.taken_but(read_ahead).await;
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
                _ => return Err(invalid(&format!("a program sent {kind:?}"))),
            }
        }
    };
    let take = async {
        while let Some(event) = output.next().await {
            let written = tokio::time::timeout(WRITE_WAIT_MAX, write_event(&mut to, event));
            if written.await.map_err(io::Error::from)?? {
                return to.shutdown().await;
            }
        }
        Ok(())
    };
    tokio::select! {
        given = give => given,
        taken = take => taken,
        () = input.cut_off() => Ok(()),
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

/// The kind and the length of the next piece; none at the end of the stream.
async fn read_header(from: &mut OwnedReadHalf) -> io::Result<Option<(PieceKind, usize)>> {
    let mut header = [0; HEADER_BYTES];
    match from.read_exact(&mut header).await {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    parse_piece_header(header).map(Some).map_err(|error| invalid(&error.to_string()))
}

/// The login name, if the program claims one, and the command.
async fn read_opening(
    from: &mut OwnedReadHalf,
    to: &mut OwnedWriteHalf,
) -> io::Result<(Option<LoginName>, Vec<u8>)> {
    let (mut header, mut login) = ([0; HEADER_BYTES], None);
    from.read_exact(&mut header).await?;
    if let Some(length) = parse_claim_header(header) {
        let mut name = vec![0; length];
        from.read_exact(&mut name).await?;
        login = LoginName::new(&name);
        to.write_all(&claim_header(0)).await?;
        from.read_exact(&mut header).await?;
    }
    let Ok((PieceKind::Command, length)) = parse_piece_header(header) else {
        return Err(invalid("the first piece is no command"));
    };
    let mut command = vec![0; length];
    from.read_exact(&mut command).await?;
    Ok((login, command))
}

/// Writes one thing to the program; answers whether it was the last.
async fn write_event(to: &mut OwnedWriteHalf, event: OutputEvent) -> io::Result<bool> {
    let (kind, bytes, is_last) = match event {
        OutputEvent::Stdout(bytes) => (PieceKind::Stdout, bytes, false),
        OutputEvent::Stderr(bytes) => (PieceKind::Stderr, bytes, false),
        OutputEvent::Exit(exit) => {
            let exit = u8::try_from(exit).unwrap_or(1);
            (PieceKind::Exit, vec![exit].into(), true)
        }
    };
    to.write_all(&piece_header(kind, bytes.len())).await?;
    to.write_all(&bytes).await?;
    Ok(is_last)
}
