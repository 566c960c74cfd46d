//! The listening side: accepts connections and hands out what authenticated clients bring.
//!
//! The accept loop is ours because russh's knows no limits, and keeps one set of keys for life.
//! This one waits a little after an error and goes on, admits by [`limits`], and takes the keys and
//! the trust of the moment for each connection, so that replacing them needs no restart.
//!
//! [`limits`]: limits

mod channel;
pub(crate) mod connection;
pub(crate) mod context;
mod dismissal;
mod keepalive;
mod limits;
mod outbound;
mod overload;
mod probe;
pub mod session;
mod stdin;
mod terminal;
mod tickets;
mod window_reserve;

use super::call_backs::{Call, CallBacks};
use super::client_threads::ClientThreads;
use super::counters::Counters;
use super::settings::{Settings, VERSION_LINE};
use super::socket::{Socket, SocketControl};
use super::{Lane, LocalNode};
use crate::advice::Advise;
use crate::paxos::ballot::NodeId;
use crate::telemetry::throttle::throttled;
use crate::telemetry::watchdog::{Beat, Watchdog, Watched, Work};
use crate::tenants::holdings::Holdings;
use crate::transport::peers::gossip::GossipArrival;
use crate::transport::pki::identity::NodeKeys;
use crate::transport::pki::live::{Changes, LiveTrust, Visitor};
use arc_swap::ArcSwap;
use bytes::Bytes;
use connection::Guest;
use context::GuestContext;
pub(crate) use limits::source_of;
use limits::{Admission, ConnectionPermit, Entry, connections_possible};
use overload::Farewell;
use rustix::io::Errno;
use rustix::net::sockopt::set_ipv6_v6only;
use session::ExecSession;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tickets::Opening;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::SetOnce;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

/// What a node learns from its links. All calls come from the task of one connection and must not
/// wait: what waits there stops that connection.
pub trait PeerEvents: Send + Sync + 'static {
    /// A message came. `from` is the id in the sender's certificate; `body` is one frame's body, in
    /// an allocation of its own.
    fn frame(&self, from: NodeId, lane: Lane, body: Bytes);

    /// So many bytes came on a lane for large messages, before the frames that they complete.
    fn bulk_arrived(&self, from: NodeId, lane: Lane, bytes: usize) {
        let _ = (from, lane, bytes);
    }

    /// The peer opened its link to us, so it is alive; a good moment for [`Peers::nudge`].
    ///
    /// [`Peers::nudge`]: super::peers::Peers::nudge
    fn greeted(&self, from: NodeId, lane: Lane) {
        let _ = (from, lane);
    }

    /// The peer's link came from this address. Called before [`PeerEvents::greeted`].
    fn came_from(&self, peer: NodeId, source: std::net::IpAddr) {
        let _ = (peer, source);
    }

    /// The newest protocol that this node and `peer` both speak, as our own link to it showed.
    fn speaks(&self, peer: NodeId, protocol: u16) {
        let _ = (peer, protocol);
    }

    /// A message of gossip came, be it a question or an answer.
    fn gossip(&self, message: GossipArrival) {
        drop(message);
    }

    /// Our own link to `peer` is there: authenticated both ways, and greeted.
    fn link_up(&self, peer: NodeId, lane: Lane);

    /// Our own link to `peer` is gone, or could not be made. Said again when the reason changes:
    /// for a loss first without and then, once a dial was refused, with `refused`.
    fn link_down(&self, peer: NodeId, lane: Lane, why: LinkDown);
}

/// What is known about a lost link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkDown {
    /// The link was up, broke, and a dial right after was refused: no process listens there any
    /// more. It almost proves that the process ended, but only almost: a firewall can refuse, too.
    pub refused: bool,
    /// What happened, for people.
    pub error: String,
}

/// Answers the requests of people and applications.
pub trait Sessions: Send + Sync + 'static {
    /// Takes over a request. Must return at once (spawn a task): it is called from a connection's
    /// loop.
    fn start(&self, session: ExecSession);
}

/// What a server needs.
pub struct ServerOptions {
    /// This node's identity.
    pub local: LocalNode,
    /// Limits and timeouts, until [`Server::settings`] holds others.
    pub settings: Settings,
    /// Which clients and peers may log in; replaced whole when it changes.
    pub trust: Arc<LiveTrust>,
    /// This node's own keys; replaced whole when they change.
    pub keys: Arc<ArcSwap<NodeKeys>>,
    /// Takes the frames of peers.
    pub peers: Arc<dyn PeerEvents>,
    /// Takes the requests of people.
    pub sessions: Arc<dyn Sessions>,
    /// Counts.
    pub counters: Arc<Counters>,
    /// Watches the loops that accept.
    pub watchdog: Watchdog,
}

/// Why a node cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The text names no address.
    #[error("cannot listen on {address}: {source}; {}", self.hint())]
    Resolve {
        /// As given.
        address: String,
        /// What the resolver said.
        source: io::Error,
    },
    /// The system does not let us listen there.
    #[error("cannot listen on {address}: {source}; {}", self.hint())]
    Bind {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        source: io::Error,
    },
    /// Nothing to listen on.
    #[error("no address to listen on was given; {}", self.hint())]
    None,
}

impl Advise for BindError {
    fn hint(&self) -> String {
        match self {
            Self::Resolve { .. } => {
                "give an IP address or a name of this machine, and a port, such as 127.0.0.1:7022"
                    .into()
            }
            Self::Bind { .. } => {
                "see which process has the port (ss -ltnp), stop it, or give this node another \
                 port"
                    .into()
            }
            Self::None => "give at least one, such as 127.0.0.1:7022".into(),
        }
    }
}

/// Bytes of answers that may wait for the kernel, per connection. Stock clients read while they
/// write, so this only smooths; our own clients bring the buffer that prevents the dead-lock (see
/// `socket.rs`).
const WRITE_BEHIND_BYTES: usize = 4 << 20;

/// First and longest pause after an error of accept. The usual one is that file descriptors ran
/// out, which passes when a connection ends.
const ACCEPT_PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

/// The longest time that admitting one connection may take, which waits for nothing. More than the
/// longest pause after an error.
const ACCEPT_TURN_MAX: Duration = Duration::from_secs(5);

/// How long connections may take to say goodbye when the server stops.
const STOP_GRACE: Duration = Duration::from_millis(500);

/// How many connections may wait until they are accepted; the kernel bounds it as well.
const BACKLOG: u32 = 1024;

/// A server that listens. [`run`](Server::run) makes it answer.
pub struct Server {
    listeners: Vec<TcpListener>,
    shared: Arc<Shared>,
    watchdog: Watchdog,
}

struct Shared {
    context: Arc<GuestContext>,
    keys: Arc<ArcSwap<NodeKeys>>,
    admission: Arc<Admission>,
    farewell: Farewell,
    /// Without them, connections stay on the runtime that accepts them.
    threads: OnceLock<Arc<ClientThreads>>,
}

impl Server {
    /// Listens on every address that the texts (`host:port`) stand for.
    pub async fn bind(listen: &[String], options: ServerOptions) -> Result<Server, BindError> {
        let mut addresses: Vec<SocketAddr> = Vec::new();
        for address in listen {
            // At the start only; the resolver has limits of its own.
            let resolved = crate::names::look_up_own(address)
                .await
                .map_err(|source| BindError::Resolve { address: address.clone(), source })?;
            addresses.extend(resolved);
        }
        let mut listeners = Vec::new();
        for address in &addresses {
            let shared = has_all_of_ipv4(&addresses, address.port()) && address.is_ipv6();
            match listen_on(*address, shared) {
                Ok(listener) => listeners.push(listener),
                // All of IPv4 is listened on, and there is nothing else.
                Err(error) if shared && knows_no_ipv6(&error) => {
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
            info!(possible, wanted, "the limit of open files (ulimit -n) allows fewer connections");
        }
        let settings = Arc::new(ArcSwap::from_pointee(settings));
        let admission = Admission::new(Arc::clone(&settings), possible);
        let (holdings, call_backs) = Default::default();
        let context = GuestContext {
            local,
            settings,
            trust,
            peers,
            sessions,
            counters,
            holdings,
            call_backs,
        };
        let (farewell, threads) = (Farewell::default(), OnceLock::new());
        let shared = Shared { context: Arc::new(context), keys, admission, farewell, threads };
        Ok(Server { listeners, shared: Arc::new(shared), watchdog })
    }

    /// The memory that the node holds for its clients.
    pub(crate) fn holdings(&self) -> Arc<Holdings> {
        Arc::clone(&self.shared.context.holdings)
    }

    /// Where it listens; tells the port that port 0 became.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect()
    }

    /// The limits and timeouts of the connections that come. Others can take their place.
    pub fn settings(&self) -> &Arc<ArcSwap<Settings>> {
        &self.shared.context.settings
    }

    /// Has these threads serve the connections.
    pub(crate) fn serve_on(&self, threads: Arc<ClientThreads>) {
        let _set_already = self.shared.threads.set(threads);
    }

    pub(super) fn set_call_backs(&self, call_backs: Arc<CallBacks>) {
        let _set_already = self.shared.context.call_backs.set(call_backs);
    }

    /// Accepts and serves until `stop`; then says goodbye to every connection and returns.
    pub async fn run(self, stop: CancellationToken) {
        let mut loops = JoinSet::new();
        loops.spawn(serve_calls(self.shared.clone(), stop.clone()));
        for listener in self.listeners {
            let beat = self.watchdog.watch(watched(&listener));
            loops.spawn(accept(listener, self.shared.clone(), stop.clone(), beat));
        }
        // Ends with `stop`, which each loop listens to, and with the connections, which end within
        // STOP_GRACE then.
        while loops.join_next().await.is_some() {}
        let (connections, strangers) = self.shared.admission.counts();
        debug!(connections, strangers, "the ssh server stopped");
    }
}

/// Whether every address of IPv4 is among these, on that port.
fn has_all_of_ipv4(addresses: &[SocketAddr], port: u16) -> bool {
    addresses.contains(&(Ipv4Addr::UNSPECIFIED, port).into())
}

/// All addresses of IPv6 are those of IPv4 as well, unless the socket leaves these to another:
/// otherwise both could not have one port.
fn listen_on(address: SocketAddr, leaves_ipv4: bool) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Connections of a process before may not be quite over.
    socket.set_reuseaddr(true)?;
    if leaves_ipv4 {
        set_ipv6_v6only(&socket, true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The error of a kernel without IPv6 when a program asks for an IPv6 socket.
fn knows_no_ipv6(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error())
}

fn watched(listener: &TcpListener) -> Watched {
    let address = listener.local_addr().map_or_else(|_| "?".to_owned(), |a| a.to_string());
    Watched {
        name: format!("ssh-accept {address}"),
        limit: ACCEPT_TURN_MAX,
        next: "no new connections over ssh; use the socket on the node itself (`sudo paxos \
               status` there), and restart this node if the loop stays blocked",
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>, stop: CancellationToken, beat: Beat) {
    let mut connections = JoinSet::new();
    let (first_pause, longest_pause) = ACCEPT_PAUSE;
    let mut pause = first_pause;
    loop {
        // There may never be a connection.
        beat.idle();
        tokio::select! {
            () = stop.cancelled() => break,
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, source)) => {
                    beat.busy(Work::Admitting);
                    pause = first_pause;
                    admit(stream, source, &shared, &stop, &mut connections);
                }
                Err(error) => {
                    beat.busy(Work::Pausing);
                    shared.context.counters.accept_errors.increment();
                    warn!(%error, ?pause, "cannot accept a connection; trying again after a pause");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(longest_pause);
                }
            },
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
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
            throttled!(warn, %source, limit, "connection closed: as many as allowed are open");
            shared.farewell.send(stream, VERSION_LINE, &limits::no_room(limit));
        }
        Entry::ConnectionPermit { place, cut } => {
            if cut > 0 {
                counters.unauthenticated_cut.add(cut as u64);
                throttled!(
                    warn, %source, cut,
                    "too many unauthenticated connections: cut the oldest"
                );
            }
            let (shared, stop) = (shared.clone(), stop.clone());
            match shared.threads.get().cloned() {
                None => connections.spawn(serve_accepted(stream, source, place, shared, stop)),
                Some(threads) => connections.spawn(serve_on(threads, stream, move |stream| {
                    serve_accepted(stream, source, place, shared, stop)
                })),
            };
        }
    }
}

/// Moves a connection to its thread, and waits until it has ended there.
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
            Err(error) => throttled!(warn, %error, "a connection cannot be moved to its thread"),
        }
    });
    let _panicked_or_stopped = served.await;
}

fn prepare(stream: &TcpStream, settings: &Settings) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // A system without these options has its own idea of when a connection is over.
    if let Err(error) = keepalive::demand(stream, settings) {
        debug!(%error, "the system sends no keepalives of this kind");
    }
    Ok(())
}

/// Serves the connections that this node makes for peers that cannot dial it.
async fn serve_calls(shared: Arc<Shared>, stop: CancellationToken) {
    let Some(call_backs) = shared.context.call_backs.get() else { return };
    let ((sender, mut calls), mut connections) = (mpsc::channel(BACKLOG as usize), JoinSet::new());
    let _set_already = call_backs.server.set(sender);
    while let Some(Some(call)) = stop.run_until_cancelled(calls.recv()).await {
        while connections.try_join_next().is_some() {}
        let Call { stream, peer, runtime, unfinished } = call;
        match shared.admission.enter(peer.ip()) {
            Entry::Full => shared.context.counters.connections_refused.increment(),
            Entry::ConnectionPermit { place, cut } => {
                shared.context.counters.unauthenticated_cut.add(cut as u64);
                let (shared, stop, call) = (shared.clone(), stop.clone(), Some(unfinished));
                connections.spawn_on(serve(stream, peer, place, call, shared, stop), &runtime);
            }
        }
    }
    while connections.join_next().await.is_some() {}
}

/// Until its ticket is read, a call-back has the place of a stranger.
async fn serve_accepted(
    mut stream: TcpStream,
    source: SocketAddr,
    place: ConnectionPermit,
    shared: Arc<Shared>,
    stop: CancellationToken,
) {
    if let Some(call_backs) = shared.context.call_backs.get().filter(|it| it.is_awaited()) {
        let limit = shared.context.settings.load().dial_timeout;
        let opening = tokio::select! {
            biased;
            opening = tickets::open(stream, call_backs, limit) => opening,
            () = place.cut().cancelled_owned() => Opening::Refused,
            () = stop.cancelled() => return,
        };
        match opening {
            Opening::Ssh(unread) => stream = unread,
            Opening::Redeemed => return,
            Opening::Refused => {
                shared.context.counters.unauthenticated_ended.increment();
                throttled!(info, %source, "connection closed: it sent no open ticket");
                return;
            }
        }
    }
    serve(stream, source, place, None, shared, stop).await;
}

/// `call` is given if this node made the connection.
async fn serve(
    stream: TcpStream,
    source: SocketAddr,
    place: ConnectionPermit,
    call: Option<OwnedSemaphorePermit>,
    shared: Arc<Shared>,
    stop: CancellationToken,
) {
    let (context, settings) = (&shared.context, shared.context.settings.load_full());
    if let Err(error) = prepare(&stream, &settings) {
        debug!(%source, %error, "the connection was gone before it began");
        return;
    }
    let config = Arc::new(settings.server(&shared.keys.load()));
    let control = SocketControl::default();
    let socket = Socket::new(stream, WRITE_BEHIND_BYTES, control.clone());
    let changes = context.trust.changes();
    let visitor = Arc::new(SetOnce::new());
    let crowded_out = place.cut();
    let guest = Guest::new(context.clone(), source, place, control.clone(), visitor.clone());
    let sessions = Arc::clone(&guest.sessions);

    let connection = async {
        let session = tokio::select! {
            session = russh::server::run_stream(config, socket, guest) => session?,
            // It has not even said that it speaks SSH.
            () = stop.cancelled() => return Ok(()),
        };
        let handle = session.handle();
        tokio::pin!(session);
        tokio::select! {
            ended = &mut session => return ended,
            () = stop.cancelled() => {}
        }
        say_goodbye(&handle, session, &control).await
    };
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        why = disowned(context, &visitor, changes) => {
            context.counters.disowned.increment();
            warn!(%source, why, "connection closed: the other end is no longer trusted");
            sessions.dismiss(&why).await;
            control.cut();
            connection.await
        }
        why = stranger_must_go(&settings, call, &crowded_out, &visitor) => {
            if why == TOO_SLOW {
                context.counters.unauthenticated_cut.increment();
            }
            throttled!(info, %source, why, "unauthenticated connection cut");
            control.cut();
            connection.await
        }
    };
    match ended {
        Ok(()) => debug!(%source, "connection ended"),
        Err(error) => debug!(%source, %error, "connection ended"),
    }
}

/// Ends a connection of a node that stops.
async fn say_goodbye(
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
            // Ends now: its stream fails.
            control.cut();
            session.await
        }
    }
}

const TOO_SLOW: &str = "it did not authenticate in time";

async fn stranger_must_go(
    settings: &Settings,
    call: Option<OwnedSemaphorePermit>,
    crowded_out: &CancellationToken,
    visitor: &SetOnce<Visitor>,
) -> &'static str {
    let grace = if call.is_some() { settings.dial_timeout } else { settings.login_grace };
    tokio::select! {
        // No stranger any more.
        _visitor = visitor.wait() => drop(call),
        () = tokio::time::sleep(grace) => return TOO_SLOW,
        () = crowded_out.cancelled() => return "there were too many",
    }
    std::future::pending().await
}

/// Resolves when a client that logged in is no longer trusted, with the reason.
async fn disowned(context: &GuestContext, visitor: &SetOnce<Visitor>, changes: Changes) -> String {
    let visitor = visitor.wait().await;
    let why = tokio::select! {
        why = context.trust.until_disowned(changes, visitor) => why,
        why = visitor.until_expired() => why,
    };
    format!("{}: {why}", visitor.principal.label())
}
