//! The SSH server. It passes frames from peers and requests from clients to the node.
//!
//! It has its own accept loop, because russh's loop has no connection limits and cannot change
//! keys. This loop backs off after errors, enforces [`limits`], and uses the current keys and CAs
//! for each new connection, so key rotation needs no restart.
//!
//! A *link* is a connection between nodes for one *lane* (class of traffic). If node A cannot
//! connect to node B, it asks B to open the TCP connection instead. On such a *call-back*, A is
//! still the SSH client and B is the SSH server.
//!
//! [`limits`]: limits

mod channel;
mod closing;
pub(crate) mod connection;
pub(crate) mod context;
mod dismissal;
mod keepalive;
pub mod limits;
mod listen;
mod login;
mod outbound;
mod overload;
mod probe;
mod quick_ack;
pub mod session;
mod stdin;
mod terminal;
mod tickets;
mod window_reserve;

use super::call_backs::{CallBacks, OutgoingCallBack};
use super::client_threads::ClientThreads;
use super::counters::Counters;
use super::{Lane, LocalNode};
use crate::network::peers::gossip::GossipArrival;
use crate::network::processes::Processes;
use crate::telemetry::throttle::throttled;
use crate::telemetry::watchdog::{Beat, Watchdog, Watched, Work};
use crate::tenants::buffers::BufferBudget;
use arc_swap::ArcSwap;
use bytes::Bytes;
use connection::SshHandler;
use context::ServerContext;
pub use limits::source_of;
use limits::{Admission, ConnectionPermit, Entry, connections_possible};
use listen::{has_all_of_ipv4, lacks_ipv6, listen_on};
use login::{CurrentLogin, TOO_SLOW};
use overload::Rejector;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::files::descriptors::{self, Priority};
use paxos_ssh_interface::log::{debug, info, warn};
use paxos_ssh_interface::transport::pki::identity::NodeKeys;
use paxos_ssh_interface::transport::pki::live::LiveTrust;
use paxos_ssh_interface::transport::settings::{Settings, VERSION_LINE};
use paxos_ssh_interface::transport::socket::{Socket, SocketControl};
use quick_ack::QuickAck;
use session::ExecSession;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tickets::Opening;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Receives events from a node's links. The methods run on a connection's task and must not block.
pub trait PeerEvents: Send + Sync + 'static {
    /// Delivers a message. `from` is the ID in the sender's certificate. `body` is the body of one
    /// frame, and does not share its allocation with other frames.
    fn frame(&self, from: NodeId, lane: Lane, body: Bytes);

    /// Reports bytes received on the bulk or snapshot lane, before their frames are delivered.
    fn bulk_arrived(&self, from: NodeId, lane: Lane, bytes: usize) {
        let _ = (from, lane, bytes);
    }

    /// Reports that the peer has opened a link to this node, and so is alive. See [`Peers::nudge`].
    ///
    /// [`Peers::nudge`]: super::peers::Peers::nudge
    fn greeted(&self, from: NodeId, lane: Lane) {
        let _ = (from, lane);
    }

    /// Reports the source address of an incoming link. Called before [`PeerEvents::greeted`].
    fn came_from(&self, peer: NodeId, source: std::net::IpAddr) {
        let _ = (peer, source);
    }

    /// Reports the protocol version that was negotiated on an outgoing link to `peer`.
    fn speaks(&self, peer: NodeId, protocol: u16) {
        let _ = (peer, protocol);
    }

    /// Delivers a gossip request or response.
    fn gossip(&self, message: GossipArrival) {
        drop(message);
    }

    /// Reports that the outgoing link to `peer` is mutually authenticated and ready to send.
    fn link_up(&self, peer: NodeId, lane: Lane);

    /// Reports that the outgoing link to `peer` broke or could not be opened. It is called again
    /// whenever the reason changes, for example when a broken link's redial is refused.
    fn link_down(&self, peer: NodeId, lane: Lane, why: LinkDown);
}

/// Why a link is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkDown {
    /// Whether the link broke and the immediate redial was refused. This strongly suggests that the
    /// peer's process has exited, although a firewall can also refuse connections.
    pub refused: bool,
    /// A human-readable error message.
    pub error: String,
}

/// Handles requests from people and applications.
pub trait Sessions: Send + Sync + 'static {
    /// Starts a session. This runs in the connection's event loop, so spawn a task and return.
    fn start(&self, session: ExecSession);
}

/// The options for creating a server.
pub struct ServerOptions {
    /// This node's identity.
    pub local: LocalNode,
    /// The initial limits and timeouts. They can be changed through [`Server::settings`].
    pub settings: Settings,
    /// Determines which clients and peers may log in. It is replaced atomically on a change.
    pub trust: Arc<LiveTrust>,
    /// This node's own keys, which are replaced atomically on a change.
    pub keys: Arc<ArcSwap<NodeKeys>>,
    /// Receives frames from peers.
    pub peers: Arc<dyn PeerEvents>,
    /// Handles requests from clients.
    pub sessions: Arc<dyn Sessions>,
    /// The transport's counters.
    pub counters: Arc<Counters>,
    /// Monitors the accept loops.
    pub watchdog: Watchdog,
}

/// Why a node cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The listen address cannot be resolved.
    #[error("cannot listen on {address}: {source}; {}", self.hint())]
    Resolve {
        /// The address as it was configured.
        address: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// The socket cannot be bound to the address.
    #[error("cannot listen on {address}: {source}; {}", self.hint())]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The I/O error.
        source: io::Error,
    },
    /// No listen address was given.
    #[error("no listen address was given; {}", self.hint())]
    None,
}

impl Advise for BindError {
    fn hint(&self) -> String {
        match self {
            Self::Resolve { .. } => {
                "use an IP address or host name of this machine and a port, such as 127.0.0.1:7022"
                    .into()
            }
            Self::Bind { .. } => {
                "find the process that uses the port (ss -ltnp) and stop it, or give this node \
                 another port"
                    .into()
            }
            Self::None => "specify at least one, such as 127.0.0.1:7022".into(),
        }
    }
}

/// How much output a connection buffers while the kernel's send buffer is full. Beyond this limit,
/// writes block. That cannot deadlock, because OpenSSH and this crate's client (see `socket.rs`)
/// keep reading even when they cannot write. The limit can therefore be small.
const WRITE_BEHIND_BYTES: usize = 4 << 20;

/// The initial and maximum backoff after `accept` fails. The usual cause is running out of file
/// descriptors, which clears when a connection closes.
const ACCEPT_PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// The watchdog limit for one iteration of the accept loop. It exceeds the maximum backoff.
const ACCEPT_STEP_MAX: Duration = Duration::from_secs(5);

/// How long connections have to close cleanly when the server stops.
const STOP_GRACE: Duration = Duration::from_millis(500);

/// The listen backlog. The kernel may impose a lower limit.
const BACKLOG: u32 = 1024;

/// A server whose sockets are bound. Call [`run`](Server::run) to accept connections.
pub struct Server {
    listeners: Vec<TcpListener>,
    shared: Arc<Shared>,
    watchdog: Watchdog,
}

struct Shared {
    context: Arc<ServerContext>,
    keys: Arc<ArcSwap<NodeKeys>>,
    admission: Arc<Admission>,
    rejector: Rejector,
    /// The threads that serve clients. If unset, the runtime that accepts a connection serves it.
    threads: OnceLock<Arc<ClientThreads>>,
}

impl Server {
    /// Resolves each `host:port` in `listen`, and listens on all resulting addresses.
    pub async fn bind(listen: &[String], options: ServerOptions) -> Result<Server, BindError> {
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for address in listen {
            // No timeout is needed: this runs only at startup, and the resolver has its own.
            let resolved = paxos_ssh_interface::names::look_up_own(address)
                .await
                .map_err(|source| BindError::Resolve { address: address.clone(), source })?;
            addresses.extend(resolved);
        }

        let mut listeners = Vec::new();
        for address in &addresses {
            // Whether this IPv6 socket shares its port with a separate socket for all of IPv4.
            let shares_port = has_all_of_ipv4(&addresses, address.port()) && address.is_ipv6();
            match listen_on(*address, shares_port) {
                Ok(listener) => listeners.push(listener),
                // The host has no IPv6, so the IPv4 wildcard listener covers all its addresses.
                Err(error) if shares_port && lacks_ipv6(&error) => {
                    info!(%address, "this host has no IPv6");
                }
                Err(source) => return Err(BindError::Bind { address: *address, source }),
            }
        }
        if listeners.is_empty() {
            return Err(BindError::None);
        }

        let ServerOptions { local, settings, trust, keys, peers, sessions, counters, watchdog } =
            options;
        let possible = connections_possible();
        if possible < settings.connections_max {
            let wanted = settings.connections_max;
            info!(possible, wanted, "the open file limit (ulimit -n) lowers the connection limit");
        }
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let admission = Admission::new(Arc::clone(&settings), possible);
        let (holdings, call_backs, processes) = Default::default();
        let context = ServerContext {
            local,
            settings,
            trust,
            peers,
            sessions,
            counters,
            holdings,
            call_backs,
            processes,
        };
        let rejector = Rejector::default();
        let threads = OnceLock::new();
        let shared = Shared { context: Arc::new(context), keys, admission, rejector, threads };
        Ok(Server { listeners, shared: Arc::new(shared), watchdog })
    }

    /// Returns the tracker of the memory that the node uses for its clients.
    pub fn holdings(&self) -> Arc<BufferBudget> {
        Arc::clone(&self.shared.context.holdings)
    }

    /// Returns the bound addresses, with the assigned port if port 0 was requested.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect()
    }

    /// Returns the limits and timeouts. A new value stored here applies to later connections.
    pub fn settings(&self) -> &Arc<ArcSwap<Settings>> {
        &self.shared.context.settings
    }

    /// Sets the threads that serve connections.
    pub fn serve_on(&self, threads: Arc<ClientThreads>) {
        let _ = self.shared.threads.set(threads);
    }

    pub(super) fn share(&self, call_backs: Arc<CallBacks>, processes: Arc<Processes>) {
        let _ = self.shared.context.processes.set(processes);
        let _ = self.shared.context.call_backs.set(call_backs);
    }

    /// Serves connections until `stop` is cancelled, then disconnects all clients and returns.
    pub async fn run(self, stop: CancellationToken) {
        let mut loops = JoinSet::new();
        loops.spawn(serve_calls(self.shared.clone(), stop.clone()));
        for listener in self.listeners {
            let beat = self.watchdog.watch(watched(&listener));
            loops.spawn(accept(listener, self.shared.clone(), stop.clone(), beat));
        }
        // After `stop`, each loop waits for its connections, which close within `STOP_GRACE`.
        while loops.join_next().await.is_some() {}
        let (connections, strangers) = self.shared.admission.counts();
        debug!(connections, strangers, "the ssh server stopped");
    }
}

fn watched(listener: &TcpListener) -> Watched {
    let address = listener.local_addr().map_or_else(|_| "?".to_owned(), |a| a.to_string());
    Watched {
        name: format!("ssh-accept {address}"),
        limit: ACCEPT_STEP_MAX,
        next: "this node cannot accept new ssh connections; use its local socket (`sudo paxos \
            status` there), and restart the node if the loop stays blocked",
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>, stop: CancellationToken, beat: Beat) {
    let mut connections = JoinSet::new();
    let (first_pause, longest_pause) = ACCEPT_PAUSE;
    let mut pause = first_pause;
    loop {
        // Tell the watchdog that this loop may wait indefinitely.
        beat.idle();
        tokio::select! {
            () = stop.cancelled() => break,
            Some(_ended) = connections.join_next() => {}
            accepted = accept_unreserved(&listener) => match accepted {
                Ok((stream, source)) => {
                    beat.busy(Work::Admitting);
                    pause = first_pause;
                    admit(stream, source, &shared, &stop, &mut connections);
                }
                Err(error) => {
                    beat.busy(Work::Pausing);
                    let counters = &shared.context.counters;
                    counters.accept_errors.increment();
                    counters.login_faults.accept_failed(&error, std::time::Instant::now());
                    throttled!(
                        warn,
                        %error,
                        ?pause,
                        "cannot accept a connection; retrying after a pause"
                    );
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(longest_pause);
                }
            },
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Accepts a connection, and closes it again if it has taken a reserved file descriptor.
async fn accept_unreserved(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, source) = listener.accept().await?;
    descriptors::check(&stream, Priority::Client)?;
    Ok((stream, source))
}

fn admit(
    stream: TcpStream,
    source: SocketAddr,
    shared: &Arc<Shared>,
    stop: &CancellationToken,
    connections: &mut JoinSet<()>,
) {
    let counters = &shared.context.counters;
    counters.accepted.increment();
    match shared.admission.enter(source.ip()) {
        Entry::Full => {
            counters.connections_refused.increment();
            let limit = shared.admission.connections_max();
            throttled!(warn, %source, limit, "connection closed: connection limit reached");
            shared.rejector.send(stream, VERSION_LINE, &limits::full_message(limit));
        }
        Entry::Admitted { permit, cut } => {
            if cut > 0 {
                counters.unauthenticated_cut.add(cut as u64);
                throttled!(
                    warn, %source, cut,
                    "too many unauthenticated connections: closed the oldest"
                );
            }
            let shared = shared.clone();
            let stop = stop.clone();
            match shared.threads.get().cloned() {
                None => connections.spawn(serve_accepted(stream, source, permit, shared, stop)),
                Some(threads) => connections.spawn(serve_on(threads, stream, move |stream| {
                    serve_accepted(stream, source, permit, shared, stop)
                })),
            };
        }
    }
}

/// Moves a connection to the thread that will serve it, and waits until it closes.
async fn serve_on<F: Future<Output = ()> + Send>(
    threads: Arc<ClientThreads>,
    stream: TcpStream,
    serve: impl FnOnce(TcpStream) -> F + Send + 'static,
) {
    let runtime = threads.runtime_for(&stream).await;
    let stream = stream.into_std();
    let served = runtime.spawn(async move {
        match stream.and_then(TcpStream::from_std) {
            Ok(stream) => serve(stream).await,
            Err(error) => throttled!(warn, %error, "cannot move a connection to its thread"),
        }
    });
    let _panicked_or_stopped = served.await;
}

fn prepare(stream: &TcpStream, settings: &Settings) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // If these options are not supported, the system's default timeouts apply.
    if let Err(error) = keepalive::configure(stream, settings) {
        debug!(%error, "cannot configure TCP keepalives");
    }
    Ok(())
}

/// Serves the call-backs that this node opens to peers that cannot dial it.
async fn serve_calls(shared: Arc<Shared>, stop: CancellationToken) {
    let Some(call_backs) = shared.context.call_backs.get() else { return };
    let (sender, mut calls) = mpsc::channel(BACKLOG as usize);
    let mut connections = JoinSet::new();
    let _set_already = call_backs.server.set(sender);
    while let Some(Some(call)) = stop.run_until_cancelled(calls.recv()).await {
        while connections.try_join_next().is_some() {}
        let OutgoingCallBack { stream, peer, runtime, unfinished } = call;
        match shared.admission.enter(peer.ip()) {
            Entry::Full => shared.context.counters.connections_refused.increment(),
            Entry::Admitted { permit, cut } => {
                shared.context.counters.unauthenticated_cut.add(cut as u64);
                let shared = shared.clone();
                let stop = stop.clone();
                let call = Some(unfinished);
                connections.spawn_on(serve(stream, peer, permit, call, shared, stop), &runtime);
            }
        }
    }
    while connections.join_next().await.is_some() {}
}

/// Serves an accepted connection, unless its first line identifies it as a call-back. A call-back
/// is handed to the task that requested it, and counts as an unauthenticated connection until then.
async fn serve_accepted(
    mut stream: TcpStream,
    source: SocketAddr,
    permit: ConnectionPermit,
    shared: Arc<Shared>,
    stop: CancellationToken,
) {
    if let Some(call_backs) = shared.context.call_backs.get().filter(|it| it.is_awaited()) {
        let limit = shared.context.settings.load().dial_timeout;
        let opening = tokio::select! {
            biased;
            opening = tickets::open(stream, call_backs, limit) => opening,
            () = permit.cut().cancelled_owned() => Opening::Refused,
            () = stop.cancelled() => return,
        };
        match opening {
            Opening::Ssh(unread) => stream = unread,
            Opening::Redeemed => return,
            Opening::Refused => {
                shared.context.counters.unauthenticated_ended.increment();
                throttled!(info, %source, "connection closed: no valid call-back ticket");
                return;
            }
        }
    }
    serve(stream, source, permit, None, shared, stop).await;
}

/// Runs the SSH server on a connection. `call` is set if this node opened it as a call-back.
async fn serve(
    stream: TcpStream,
    source: SocketAddr,
    permit: ConnectionPermit,
    call: Option<OwnedSemaphorePermit>,
    shared: Arc<Shared>,
    stop: CancellationToken,
) {
    let context = &shared.context;
    let settings = shared.context.settings.load_full();
    if let Err(error) = prepare(&stream, &settings) {
        debug!(%source, %error, "connection lost before the handshake");
        return;
    }
    let config = Arc::new(settings.server(&shared.keys.load()));
    let control = SocketControl::default();
    let login = CurrentLogin::default();
    let stream = QuickAck::until(Arc::clone(&login.completed), stream);
    let socket = Socket::new(stream, WRITE_BEHIND_BYTES, control.clone());
    let changes = context.trust.changes();
    let evicted = permit.cut();
    let handler = SshHandler::new(context.clone(), source, permit, control.clone(), login.clone());
    let sessions = Arc::clone(&handler.sessions);

    let connection = async {
        let session = tokio::select! {
            session = russh::server::run_stream(config, socket, handler) => session?,
            // The client has not sent its SSH version yet, so no disconnect message is needed.
            () = stop.cancelled() => return Ok(()),
        };
        let handle = session.handle();
        tokio::pin!(session);
        tokio::select! {
            ended = &mut session => return ended,
            () = stop.cancelled() => {}
        }
        close_gracefully(&handle, session, &control).await
    };
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        why = login.until_untrusted(&context.trust, changes) => {
            context.counters.disowned.increment();
            warn!(%source, why, "connection closed: the other end is no longer trusted");
            sessions.dismiss(&why).await;
            control.abort();
            connection.await
        }
        why = login.until_aborted(&settings, call, &evicted) => {
            if why == TOO_SLOW {
                context.counters.unauthenticated_cut.increment();
            }
            throttled!(info, %source, why, "unauthenticated connection closed");
            control.abort();
            connection.await
        }
    };
    closing::log(source, ended);
}

/// Disconnects a client because the node is stopping.
async fn close_gracefully(
    handle: &russh::server::Handle,
    mut session: Pin<&mut impl Future<Output = Result<(), russh::Error>>>,
    control: &SocketControl,
) -> Result<(), russh::Error> {
    let reason = "the node is stopping; connect to another one".to_string();
    let goodbye = async {
        let disconnect = russh::Disconnect::ByApplication;
        let _closed = handle.disconnect(disconnect, reason, String::new()).await;
        session.as_mut().await
    };
    match tokio::time::timeout(STOP_GRACE, goodbye).await {
        Ok(ended) => ended,
        Err(_) => {
            // The client did not close in time. Force an I/O error, so that the session ends now.
            control.abort();
            session.await
        }
    }
}
