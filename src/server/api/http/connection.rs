//! Serves the requests of one HTTP/1.1 connection in order, and decides when to close the
//! connection.

use super::body::{self, DeferredBody, Outgoing};
use super::peer::{Filler, Peer};
use super::{EVENT_STREAM, Grace, Limits, Request, Response, Service, text, with_header};
use crate::api::connections::HttpPermit;
use crate::tenants::memory::Account;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{ACCEPT_ENCODING, CONNECTION, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use paxos_ssh_interface::log::debug;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The timeout for receiving a request head, which is also the idle timeout between requests. It is
/// longer than the usual scrape interval, so that Prometheus can reuse its connection.
const HEAD_WAIT_MAX: Duration = Duration::from_secs(75);

/// The age at which a connection is closed, unless it is busy. This limit stops a client that never
/// reads from keeping its connection for ever. HTTP clients reconnect automatically.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(600);

/// A connection may exceed its maximum age while it is busy, for example streaming a response or
/// waiting for a lock. This is the interval for checking whether it is still busy.
const BUSY_POLL_INTERVAL: Duration = Duration::from_secs(7);

/// How long the request in progress may take when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The time allowed for finishing the last request on a connection that has reached its maximum
/// age. It exceeds the longest request timeout, so the response is sent before the connection
/// closes.
///
/// This is also how long a streamed response waits for a client that has stopped reading.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(75);

/// The maximum size of the request line and headers. hyper requires at least 8 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The state shared by all requests on one connection.
pub(super) struct HttpConnection {
    pub(super) peer: Peer,
    pub(super) service: Arc<dyn Service>,
    pub(super) limits: Limits,
    pub(super) grace: Grace,
    /// Tracks and limits the memory used by the request bodies of all clients.
    pub(super) requests: Arc<Account>,
    /// Tracks and limits the memory used by responses that this client has not read yet.
    pub(super) unread: Arc<Account>,
    pub(super) permit: Arc<HttpPermit>,
    pub(super) stop: CancellationToken,
    /// A reference count of the work in progress. Each response that is being produced or streamed
    /// holds a clone. While a clone exists, the connection may exceed its maximum age.
    pub(super) busy: Arc<()>,
}

pub(super) async fn serve(state: HttpConnection) {
    let HttpConnection { peer, permit, grace, stop, .. } = &state;
    permit.set_idle_after(grace.before_first);
    let serving = async {
        tokio::select! {
            biased;
            () = serve_http(&state) => {}
            () = peer.gone() => return debug!("an HTTP client disconnected early"),
        }
        permit.set_idle_after(grace.between);
        stop.run_until_cancelled(peer.clone().linger()).await;
    };
    tokio::select! {
        biased;
        () = serving => {}
        () = permit.lost() => debug!("evicted an idle HTTP connection"),
        () = state.unread.blocks_others() => {}
    }
}

async fn serve_http(state: &HttpConnection) {
    let service = service_fn(|request| handle(state, request));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_WAIT_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(true)
        .serve_connection(TokioIo::new(state.peer.clone()), service);
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        limit = must_close(state) => {
            connection.as_mut().graceful_shutdown();
            let last = tokio::time::timeout(limit, connection).await;
            last.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        debug!(%error, "an HTTP connection closed early");
    }
}

/// Resolves when the connection must close, and returns how long the current request may still
/// take.
async fn must_close(state: &HttpConnection) -> Duration {
    let mut wait = CONNECTION_TIME_MAX;
    while tokio::time::timeout(wait, state.stop.cancelled()).await.is_err() {
        // If only `state` itself holds `busy`, no response is in progress.
        if Arc::strong_count(&state.busy) == 1 {
            return LAST_RESPONSE_TIMEOUT;
        }
        wait = BUSY_POLL_INTERVAL;
    }
    SHUTDOWN_TIMEOUT
}

async fn handle(
    state: &HttpConnection,
    request: hyper::Request<Incoming>,
) -> Result<hyper::Response<Outgoing>, !> {
    let version = request.version();
    let busy = Arc::clone(&state.busy);
    let mut response = respond(state, request).await;
    // If another client is waiting because of the connection limit, close this connection to make
    // room. Announce the close in this response. Otherwise the current client might send a further
    // request, which would be lost.
    if state.permit.has_waiter() {
        response = with_header(response, CONNECTION, "close");
    }
    let (mut head, whole) = response.into_parts();
    let chunks = match head.extensions.remove::<DeferredBody>() {
        Some(DeferredBody::Stream(messages)) => {
            let messages = messages.lock().ok().and_then(|mut messages| messages.take());
            let is_events = head.headers.get(CONTENT_TYPE).is_some_and(|it| it == EVENT_STREAM);
            state.peer.set_filler(Some(Filler::of_stream(version, is_events)));
            let body = messages.map(|messages| forward(state, messages, busy));
            return Ok(hyper::Response::from_parts(head, body.unwrap_or_default()));
        }
        Some(DeferredBody::Chunks(chunks)) => chunks,
        None => vec![whole],
    };
    state.peer.set_filler(None);
    let body = Outgoing::whole(chunks, &state.permit, state.grace.between);
    Ok(hyper::Response::from_parts(head, body))
}

async fn respond(state: &HttpConnection, request: hyper::Request<Incoming>) -> Response {
    let HttpConnection { service, permit, .. } = state;
    let (mut head, body) = request.into_parts();
    let memory = (state.limits.body_bytes_max, &state.requests);
    let (status, why) =
        match body::read(&head, body, memory, permit, state.grace.before_first).await {
            // The connection was evicted while the body was being read.
            Ok(_) if !permit.set_used() => {
                (StatusCode::SERVICE_UNAVAILABLE, "there are too many connections".to_owned())
            }
            // `OPTIONS *` only checks that the server responds (RFC 9110, 9.3.7).
            Ok(_) if head.method == Method::OPTIONS && head.uri == "*" => {
                return text(StatusCode::OK, "");
            }
            Ok(body) => {
                // While the client waits, `peer` may send harmless filler bytes to detect a
                // disconnect.
                state.peer.set_filler(Some(Filler::StatusLine));
                head.extensions.insert(Arc::clone(&state.unread));
                return service.answer(Request::from_parts(head, body)).await;
            }
            Err(refusal) => refusal,
        };
    // Close the connection, because the rest of the request body has not been read.
    let response = with_header(service.refuse(status, why), CONNECTION, "close");
    match status {
        StatusCode::UNSUPPORTED_MEDIA_TYPE => with_header(response, ACCEPT_ENCODING, "identity"),
        _ => response,
    }
}

/// Spawns a task that forwards `messages` to the returned response body. The task holds `busy`
/// until the stream is finished.
///
/// A separate task is needed to enforce a timeout on a client that has stopped reading. hyper does
/// not poll the body while the client reads nothing, so a timeout inside the body would never fire.
fn forward(
    state: &HttpConnection,
    mut messages: mpsc::Receiver<Vec<Bytes>>,
    busy: Arc<()>,
) -> Outgoing {
    let (pass, passed) = mpsc::channel(1);
    tokio::spawn(state.stop.clone().run_until_cancelled_owned(async move {
        let _busy = busy;
        loop {
            let message = tokio::select! {
                () = pass.closed() => None,
                message = messages.recv() => message,
            };
            let Some(message) = message else { return };
            if pass.send_timeout(message, LAST_RESPONSE_TIMEOUT).await.is_err() {
                return;
            }
        }
    }));
    Outgoing::stream(passed)
}
