//! Accepts the connections of etcd's clients: HTTP/2 for gRPC, and HTTP/1.1 for the JSON gateway.

use super::authority::AnyAuthority;
use super::bodies::Answer;
use super::gate::{Entrance, Guard, Visitor};
use super::memory::{
    ANSWERS, Account, CALL_BYTES, Charge, HOLDER_BYTES, REQUESTS, RESERVE_BYTES, STRANGER_BYTES,
    STRANGERS,
};
use super::{Etcd, calls};
use crate::api::connections::{Connections, HttpPermit};
use crate::api::http::peer::{Filler, Peer};
use crate::api::http::{Grace, UNBUFFERED, with_header};
use crate::etcd::status::Status;
use crate::sidecar::waits::{WaitPermit, Waits};
use crate::wire::error::Failure;
use hyper::body::{Body, Incoming};
use hyper::header::CONNECTION;
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Calls at a time on one connection; its client keeps further ones waiting.
const STREAMS_MAX: u32 = 16_384;

/// Unread bytes of one call, beyond which its client waits. h2 closes a connection whose unread
/// frames, at up to 256 bytes each, exceed half of the connection's window. So that window is much
/// larger: a call's window holds 13,107 of the smallest messages.
const STREAM_WINDOW: u32 = 65_535;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// Bytes of a request's headers.
const HEAD_BYTES_MAX: u32 = 16 << 10;

/// While the sidecar has no memory for answers, a client that holds more than its reserve must
/// take a mebibyte in this time, or it is cut off.
const STALL_MAX: Duration = Duration::from_secs(2);

/// How long calls in progress may take when the sidecar stops: longer than a request.
const STOP_MAX: Duration = Duration::from_secs(8);

/// Accepting fails when file descriptors run out; another attempt at once would fail as well.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A socket or a port.
pub(super) struct Door {
    pub(super) etcd: Arc<Etcd>,
    /// How its clients name it.
    pub(super) url: String,
    /// The URLs of the list of members; empty where it names only itself.
    pub(super) members: Vec<String>,
    /// None where every client that can connect is let in.
    pub(super) guard: Option<Guard>,
}

/// What the calls of one connection share.
pub(super) struct Connection {
    pub(super) door: Arc<Door>,
    pub(super) visitor: Visitor,
    may_half_close: bool,
    pub(super) requests: Arc<Account>,
    /// The part of `requests` for renewals and releases.
    pub(super) of_holders: Arc<Account>,
    /// For calls without a login, and those whose login is not judged yet.
    pub(super) of_strangers: Arc<Account>,
    pub(super) answers: Arc<Account>,
    place: HttpPermit,
    calls: Mutex<usize>,
    waits: Arc<Waits>,
    /// The one place that all its waits and streams share.
    waiting: Mutex<Weak<WaitPermit>>,
}

impl Connection {
    /// Whether its client has shown a certificate or a login, or needs none.
    fn is_proven(&self) -> bool {
        let Visitor { has_certificate, login, .. } = &self.visitor;
        self.door.guard.is_none() || *has_certificate || login.load().is_some()
    }

    /// Counts a call that waits without a login, with the longest headers.
    pub(super) fn charge_stranger(&self) -> Result<Charge, Status> {
        let charge = || self.of_strangers.charge(CALL_BYTES + HEAD_BYTES_MAX as usize);
        self.of_strangers.has_room().then(charge).ok_or(Status::TOO_MANY_REQUESTS)
    }

    /// Its place among the waits, if it has one or one is free.
    pub(super) fn try_wait(&self) -> Option<Arc<WaitPermit>> {
        self.share(|| self.waits.try_enter()).ok()
    }

    /// The same, but it stands by for a place. Fails with `busy`.
    pub(super) async fn wait(&self) -> Result<Arc<WaitPermit>, Failure> {
        if let Some(place) = self.try_wait() {
            return Ok(place);
        }
        let entered = self.waits.enter().await;
        self.share(|| entered)
    }

    fn share(
        &self,
        enter: impl FnOnce() -> Result<WaitPermit, Failure>,
    ) -> Result<Arc<WaitPermit>, Failure> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let place = waiting.upgrade().map_or_else(|| enter().map(Arc::new), Ok)?;
        *waiting = Arc::downgrade(&place);
        Ok(place)
    }
}

/// A call in progress. Its connection does not count as idle meanwhile, unless its client had
/// shown no proof: such clients must keep nobody out.
pub(super) struct InUse(pub(super) Arc<Connection>, bool);

impl InUse {
    /// None if the connection has just lost its place to another.
    pub(super) fn of(connection: Arc<Connection>) -> Option<InUse> {
        if !connection.is_proven() {
            return Some(InUse(connection, false));
        }
        let mut calls = connection.calls.lock().unwrap_or_else(PoisonError::into_inner);
        if *calls == 0 && !connection.place.set_used() {
            return None;
        }
        *calls += 1;
        drop(calls);
        Some(InUse(connection, true))
    }

    /// The same call after its login was judged.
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
            self.0.place.set_idle_after(Grace::FOR_WRITES.between);
        }
    }
}

/// Serves until the sidecar stops, and until the calls in progress are answered then.
pub(super) async fn serve<L: Entrance>(listener: L, door: Door, connections_max: usize) {
    let waits = Arc::new(Waits::within(connections_max));
    let (door, connections) = (Arc::new(door), Connections::new(waits.connections_max()));
    let (etcd, stop) = (&door.etcd, &door.etcd.stop);
    loop {
        let accepting = listener.accept();
        let stream = match stop.run_until_cancelled(accepting).await {
            Some(Ok(stream)) => stream,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot accept a client of etcd's API; trying again");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
            None => break,
        };
        let Some(place) = stop.run_until_cancelled(connections.enter()).await else { break };
        place.set_idle_after(Grace::FOR_WRITES.before_first);
        let requests = etcd.requests.part(REQUESTS.connection, RESERVE_BYTES);
        let connection = Connection {
            door: Arc::clone(&door),
            visitor: L::visitor(&stream),
            may_half_close: L::MAY_HALF_CLOSE,
            of_holders: requests.part(REQUESTS.connection, HOLDER_BYTES),
            requests,
            of_strangers: etcd.strangers.part(STRANGERS.connection, STRANGER_BYTES),
            answers: etcd.answers.part(ANSWERS.connection, RESERVE_BYTES),
            place,
            calls: Mutex::default(),
            waits: Arc::clone(&waits),
            waiting: Mutex::default(),
        };
        tokio::spawn(attend(Peer::new(stream, L::HIDES_CLOSE), Arc::new(connection)));
    }
    drop(listener);
    connections.ended().await;
}

/// Serves a connection until it ends, or has to make room for others.
async fn attend(peer: Peer, connection: Arc<Connection>) {
    let etcd = &connection.door.etcd;
    let serving = async {
        tokio::select! {
            biased;
            () = converse(&peer, &connection) => {}
            () = peer.gone() => return,
        }
        etcd.stop.run_until_cancelled(peer.clone().linger()).await;
    };
    let is_needed = || !etcd.answers.has_room();
    tokio::select! {
        biased;
        () = serving => {}
        () = connection.place.lost() => {}
        () = connection.answers.stalled(RESERVE_BYTES, STALL_MAX, is_needed) => {
            tracing::warn!("a client of etcd's API takes no answers, and is cut off");
        }
    }
}

/// Answers one call. With HTTP/1 its client may have half-closed the connection.
async fn answer(
    peer: Peer,
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Result<Response<Answer>, Infallible> {
    let version = request.version();
    let is_http1 = version != Version::HTTP_2;
    if is_http1 {
        peer.waits(Some(Filler::StatusLine));
    }
    let mut response = calls::answer(Arc::clone(&connection), request).await;
    if is_http1 {
        let is_stream = response.body().size_hint().exact().is_none();
        peer.waits(is_stream.then(|| Filler::of_stream(version, false)));
        response.headers_mut().extend(is_stream.then_some(UNBUFFERED));
        if connection.place.is_waited_for() {
            response = with_header(response, CONNECTION, "close");
        }
    }
    Ok(response)
}

async fn converse(peer: &Peer, connection: &Arc<Connection>) {
    let mut builder = Builder::new(TokioExecutor::new());
    // An idle connection stays until another needs its place.
    builder.http1().header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX as usize * 4);
    builder.http1().half_close(connection.may_half_close);
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    builder.http2().max_header_list_size(HEAD_BYTES_MAX);
    // gRPC has no use for a date, and each one stays in the table that all later headers search.
    builder.http2().auto_date_header(false);
    builder.http2().initial_stream_window_size(STREAM_WINDOW);
    builder.http2().initial_connection_window_size(CONNECTION_WINDOW);
    // A client that ends may cancel all of its calls at once.
    builder.http2().max_pending_accept_reset_streams(STREAMS_MAX as usize);
    let service =
        service_fn(|request| Box::pin(answer(peer.clone(), Arc::clone(connection), request)));
    let stream = tokio::io::join(AnyAuthority::new(peer.clone()), peer.clone());
    let mut serving = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
    let ended = tokio::select! {
        ended = &mut serving => ended,
        () = connection.door.etcd.stop.cancelled() => {
            serving.as_mut().graceful_shutdown();
            timeout(STOP_MAX, serving).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to etcd's API ended early");
    }
}
