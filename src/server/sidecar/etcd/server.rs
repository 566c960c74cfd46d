//! Accepts the connections of etcd's clients: HTTP/2 for gRPC, and HTTP/1.1 for the JSON gateway.

use super::auth::{Authenticator, ClientInfo, IdentifyingListener};
use super::authority::AnyAuthority;
use super::bodies::ResponseBody;
use super::memory::{ANONYMOUS, ANONYMOUS_BYTES, Account, CALL_BYTES, Charge};
use super::share::UserResources;
use super::{Etcd, calls};
use crate::api::connections::{Connections, HttpPermit};
use crate::api::http::peer::{Filler, Peer};
use crate::api::http::{Grace, UNBUFFERED, with_header};
use crate::etcd::status::Status;
use crate::sidecar::waits::WaitPermits;
use crate::telemetry::throttle::throttled;
use crate::tenants::Resource;
use crate::tenants::revocable::RevocablePool;
use futures::future::BoxFuture;
use hyper::body::{Body, Incoming};
use hyper::header::CONNECTION;
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::when_woken::when_woken;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The maximum number of concurrent calls per connection. The client queues any further calls.
const STREAMS_MAX: u32 = 16_384;

/// The HTTP/2 flow-control windows for one call and for a connection.
///
/// The connection window is large because the h2 crate closes a connection whose unread frames
/// exceed half of that window. In this check, even a tiny frame counts as up to 256 bytes. One
/// call's window can hold 13,107 five-byte frames, which therefore count as over 3 MiB.
const STREAM_WINDOW: u32 = 65_535;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// The maximum size of a request's headers.
const HEAD_BYTES_MAX: u32 = 16 << 10;

/// How long calls in progress may take to finish at shutdown. This is longer than the request
/// timeout.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a closed connection's input is still read at the end of a shutdown. Closing a socket
/// with unread input would reset the connection, and the client could lose the last responses.
const LAST_LINGER: Duration = Duration::from_millis(200);

/// The delay after a failed `accept`. If file descriptors have run out, an immediate retry would
/// fail too.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The state of one listener, which is a Unix socket or a TCP port.
pub(super) struct ListenerState {
    pub(super) etcd: Arc<Etcd>,
    /// The URL of this listener.
    pub(super) url: String,
    /// The URLs to report as the etcd member list. If empty, the listener reports only itself.
    pub(super) members: Vec<String>,
    /// Authenticates clients. `None` if the listener requires no login.
    pub(super) auth: Option<Arc<Authenticator>>,
    /// Permits for long-lived calls, such as watches.
    pub(super) waits: WaitPermits,
    pub(super) connections: Arc<Connections>,
    /// Permits that divide the listener's connections fairly among users. If a user exceeds their
    /// share, the extra connections get no permit. Those connections are still served, but are
    /// closed when the listener is full and a new client is waiting.
    pub(super) user_permits: Arc<RevocablePool>,
}

impl ListenerState {
    pub(super) fn new(
        etcd: Arc<Etcd>,
        url: String,
        members: Vec<String>,
        guard: Option<Arc<Authenticator>>,
        connections_max: usize,
    ) -> ListenerState {
        let waits = WaitPermits::within(connections_max);
        let user_permits = RevocablePool::new(Resource::Connections, waits.connections_of_users());
        let connections = Connections::new(waits.connections_max());
        ListenerState { etcd, url, members, auth: guard, waits, connections, user_permits }
    }
}

/// The state shared by all calls on one connection.
pub(super) struct Connection {
    pub(super) listener: Arc<ListenerState>,
    pub(super) client_info: ClientInfo,
    may_half_close: bool,
    /// The resources of each user who has made a call on this connection.
    shares: Mutex<Vec<Arc<UserResources>>>,
    /// Tracks and limits the memory used by calls that have no login, or whose login has not been
    /// verified yet.
    pub(super) anonymous: Arc<Account>,
    /// This connection's place within the listener's connection limit.
    permit: HttpPermit,
    /// The number of calls in progress that mark the connection as busy. See `InUse`.
    calls: Mutex<usize>,
    /// Cancel this token to close the connection gracefully. Streaming calls, such as watches, are
    /// aborted, and other calls run to completion.
    pub(super) closing: CancellationToken,
    /// Cancel this token to make the client send new calls on another connection.
    draining: CancellationToken,
    /// Cancel this token to close the connection immediately.
    pub(super) abort: CancellationToken,
}

impl Connection {
    /// Returns whether the client is authenticated, by a certificate or a valid login. Always true
    /// on a listener that requires no login.
    fn is_authenticated(&self) -> bool {
        let ClientInfo { has_certificate, login, .. } = &self.client_info;
        self.listener.auth.is_none() || *has_certificate || login.load().is_some()
    }

    /// Charges the memory of an unauthenticated call to the account `anonymous`. Fails if that
    /// account is at its limit. The charge includes `HEAD_BYTES_MAX`, because the call's headers
    /// stay in memory while it waits for authentication.
    pub(super) fn charge_anonymous(&self) -> Result<Charge, Status> {
        let charge = || self.anonymous.charge(CALL_BYTES + HEAD_BYTES_MAX as usize);
        self.anonymous.has_capacity().then(charge).ok_or(Status::TOO_MANY_REQUESTS)
    }

    /// Returns the resources that `user` holds on this connection, creating the entry on first use.
    pub(super) fn share(&self, user: Arc<Etcd>) -> Arc<UserResources> {
        let mut shares = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = shares.iter().find(|share| Arc::ptr_eq(&share.etcd, &user)) {
            return Arc::clone(known);
        }
        shares.retain(|share| !share.etcd.revoked.is_cancelled());
        let share = Arc::new(UserResources::new(user, self));
        shares.push(Arc::clone(&share));
        share
    }

    /// Resolves when the connection must stop accepting calls.
    async fn must_close(&self) {
        tokio::select! {
            () = self.listener.etcd.drain.begun.cancelled() => {}
            () = self.closing.cancelled() => {}
            () = self.draining.cancelled() => {}
        }
    }
}

/// A guard that marks a connection as busy during a call. At the connection limit, idle connections
/// are evicted to make room for new clients, but busy connections are not.
///
/// The connection of an unauthenticated client is never marked as busy. Otherwise such clients
/// could occupy all connections and lock other clients out. The second field is whether this guard
/// has marked the connection.
pub(super) struct InUse(pub(super) Arc<Connection>, bool);

impl InUse {
    /// Registers a call. Returns `None` if the connection has just been evicted.
    pub(super) fn of(connection: Arc<Connection>) -> Option<InUse> {
        if !connection.is_authenticated() {
            return Some(InUse(connection, false));
        }
        let mut calls = connection.calls.lock().unwrap_or_else(PoisonError::into_inner);
        if *calls == 0 && !connection.permit.set_used() {
            return None;
        }
        *calls += 1;
        drop(calls);
        Some(InUse(connection, true))
    }

    /// Updates the guard after the login check, marking the connection as busy if the client is now
    /// authenticated.
    pub(super) fn admitted(self) -> Option<InUse> {
        if self.1 { Some(self) } else { InUse::of(Arc::clone(&self.0)) }
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if !self.1 {
            return;
        }
        let mut calls = self.0.calls.lock().unwrap_or_else(PoisonError::into_inner);
        *calls -= 1;
        if *calls == 0 {
            self.0.permit.set_idle_after(Grace::FOR_WRITES.between);
        }
    }
}

/// Accepts connections until the drain begins, and then waits until they have closed.
pub(super) async fn serve<L: IdentifyingListener>(listener: L, state: ListenerState) {
    let connections = Arc::clone(&state.connections);
    let state = Arc::new(state);
    let etcd = &state.etcd;
    let stop = &state.etcd.drain.begun;
    loop {
        let accepting = listener.accept();
        let stream = match stop.run_until_cancelled(accepting).await {
            Some(Ok(stream)) => stream,
            Some(Err(error)) => {
                throttled!(warn, %error, "cannot accept a client of etcd's API; trying again");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
            None => break,
        };
        let Some(permit) = stop.run_until_cancelled(connections.enter()).await else { break };
        permit.set_idle_after(Grace::FOR_WRITES.before_first);
        let connection = Connection {
            listener: Arc::clone(&state),
            client_info: L::client_info(&stream),
            may_half_close: L::MAY_HALF_CLOSE,
            shares: Mutex::default(),
            anonymous: etcd.anonymous.child(ANONYMOUS.connection, ANONYMOUS_BYTES),
            permit,
            calls: Mutex::default(),

            closing: CancellationToken::new(),
            draining: CancellationToken::new(),
            abort: CancellationToken::new(),
        };
        let distrusted = listener.distrusted(&stream, connection.draining.clone());
        tokio::spawn(serve_connection(
            Peer::new(stream, L::HIDES_CLOSE),
            Arc::new(connection),
            distrusted,
        ));
    }
    drop(listener);
    connections.ended().await;
}

/// Serves a connection until it closes or is evicted.
async fn serve_connection(
    peer: Peer,
    connection: Arc<Connection>,
    distrusted: BoxFuture<'static, ()>,
) {
    let etcd = &connection.listener.etcd;
    let serving = async {
        tokio::select! {
            biased;
            () = serve_http(&peer, &connection) => {}
            () = peer.gone() => return,
        }
        let stopped = async {
            etcd.stop.cancelled().await;
            sleep(LAST_LINGER).await;
        };
        tokio::select! {
            () = peer.clone().linger() => {}
            () = stopped => {}
        }
    };
    tokio::select! {
        biased;
        () = when_woken(distrusted) => {}
        () = serving => {}
        () = when_woken(connection.permit.lost()) => {}
        () = when_woken(connection.abort.cancelled()) => {}
    }
}

/// Handles one call. An HTTP/1 client may close its sending side after the request, and still wait
/// for the response.
async fn handle(
    peer: Peer,
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, !> {
    let version = request.version();
    // To find out whether an HTTP/1 client has disconnected or only closed its sending side, `peer`
    // writes *filler* bytes, which do not change the meaning of the response. Which bytes are
    // harmless depends on how much of the response has been sent.
    let is_http1 = version != Version::HTTP_2;
    if is_http1 {
        peer.set_filler(Some(Filler::StatusLine));
    }
    let mut response = calls::handle(Arc::clone(&connection), request).await;
    if is_http1 {
        let is_stream = response.body().size_hint().exact().is_none();
        peer.set_filler(is_stream.then(|| Filler::of_stream(version, false)));
        response.headers_mut().extend(is_stream.then_some(UNBUFFERED));
        if connection.permit.has_waiter() {
            response = with_header(response, CONNECTION, "close");
        }
    }
    Ok(response)
}

async fn serve_http(peer: &Peer, connection: &Arc<Connection>) {
    let mut builder = Builder::new(TokioExecutor::new());
    // There is no idle timeout. An idle connection is evicted only when the connection limit is
    // reached.
    builder.http1().header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX as usize * 4);
    builder.http1().half_close(connection.may_half_close);
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    builder.http2().max_header_list_size(HEAD_BYTES_MAX);
    // Omit the `Date` header, which gRPC does not need. Each new date would add an entry to the
    // header compression (HPACK) table, and slow down the lookups for all later headers.
    builder.http2().auto_date_header(false);
    builder.http2().initial_stream_window_size(STREAM_WINDOW);
    builder.http2().initial_connection_window_size(CONNECTION_WINDOW);
    // h2 closes a connection that resets too many streams. Raise that limit, because a client that
    // exits may cancel all of its calls at once.
    builder.http2().max_pending_accept_reset_streams(STREAMS_MAX as usize);
    let service =
        service_fn(|request| Box::pin(handle(peer.clone(), Arc::clone(connection), request)));
    let stream = tokio::io::join(AnyAuthority::new(peer.clone()), peer.clone());
    let mut serving = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        ended = &mut serving => ended,
        () = when_woken(connection.must_close()) => {
            serving.as_mut().graceful_shutdown();
            timeout(SHUTDOWN_TIMEOUT, serving).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        debug!(%error, "a connection to etcd's API closed early");
    }
}
