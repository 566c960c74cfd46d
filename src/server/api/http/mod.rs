//! A small HTTP/1.1 server for clients that do not use SSH: the kubelet, Prometheus, and
//! applications that use a sidecar. It carries no Paxos messages.
//!
//! The server limits the number of connections, the request size, and the time for each I/O step.
//! The `Service` is responsible for responding within the request's deadline.
//!
//! * [`connection`] serves the requests of one connection, and [`body`] reads and writes their
//!   bodies. [`framing`] rejects partial or compressed bodies.
//! * [`peer`] wraps the client's socket, and distinguishes a half-close from a disconnect.
//! * [`preferences`] parses `Accept` headers and boolean query parameters.

mod body;
mod connection;
pub(crate) mod framing;
pub(crate) mod peer;
pub(crate) mod preferences;

use super::connections::Connections;
use crate::telemetry::throttle::throttled;
use crate::tenants::memory::Account;
use body::DeferredBody;
use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
pub use hyper::{HeaderMap, Method, StatusCode, header};
use paxos_ssh_interface::files::descriptors::{self, Priority};
use peer::Peer;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A request with its whole body.
pub type Request = hyper::Request<Bytes>;

/// A response with its whole body.
pub type Response = hyper::Response<Bytes>;

/// The media type of server-sent events.
pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// Tells nginx to pass a stream on without buffering it.
pub(crate) const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));

/// The delay after a failed `accept`. If file descriptors have run out, an immediate retry would
/// fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The idle time before TCP keepalive probes start. They ensure that a stream to a dead client is
/// closed.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);

/// How long an idle connection is protected from being evicted (closed to admit a new client). One
/// period applies before the connection's first request, and the other between its requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grace {
    pub(crate) before_first: Duration,
    pub(crate) between: Duration,
}

impl Grace {
    /// The grace periods for a service that accepts writes.
    ///
    /// If a connection is evicted just as its client sends a write, the write fails, and HTTP
    /// clients are not supposed to retry it automatically (RFC 9112, 9.3.1). The periods are
    /// therefore long enough for an overloaded client, which can take seconds to send its request
    /// after connecting.
    pub(crate) const FOR_WRITES: Grace =
        Grace { before_first: Duration::from_secs(3), between: Duration::from_secs(1) };

    /// The grace periods for health endpoints. At the connection limit, a health probe may have to
    /// wait until another connection's grace period ends. Probes usually time out after one second,
    /// so the periods must be shorter than that.
    const FOR_PROBES: Grace =
        Grace { before_first: Duration::from_millis(500), between: Duration::from_millis(500) };
}

/// The byte counters that limit the memory used by a listener's request bodies and response bodies.
///
/// For each connection, the server creates a child account of `responses`. The `Service` finds that
/// child account in the `extensions()` of each request.
#[derive(Debug, Clone)]
pub(crate) struct Accounts {
    pub(crate) requests: Arc<Account>,
    pub(crate) responses: Arc<Account>,
}

/// The limits of one listener.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of connections. At the limit, a new connection evicts the connection that
    /// has been idle the longest. If every connection is busy or still in its grace period, the new
    /// connection waits.
    pub connections_max: usize,
    /// The maximum size of a request body. A larger body is rejected with status 413.
    pub body_bytes_max: usize,
}

/// The response future that a [`Service`] returns.
pub type Answer<'a> = Pin<Box<dyn Future<Output = Response> + Send + 'a>>;

/// A handler of HTTP requests.
pub trait Service: Send + Sync + 'static {
    /// Handles one request. The implementation must enforce its own deadline.
    fn answer(&self, request: Request) -> Answer<'_>;

    /// Builds the error response for a request whose body was rejected or could not be read.
    fn refuse(&self, status: StatusCode, why: String) -> Response {
        text(status, why + "\n")
    }
}

/// A source of connections, such as a TCP or Unix listener.
pub trait Listener: Send + 'static {
    /// The type of an accepted connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Whether the server has to send data to find out that a client has disconnected. This is true
    /// for TCP, where EOF may also mean that the client has closed only its sending side.
    const HIDES_CLOSE: bool = false;

    /// Accepts the next connection.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    const HIDES_CLOSE: bool = true;

    async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = TcpListener::accept(self).await?;
        descriptors::check(&stream, Priority::Client)?;
        stream.set_nodelay(true)?;
        set_socket_keepalive(&stream, true)?;
        set_tcp_keepidle(&stream, KEEPALIVE_AFTER)?;
        Ok(stream)
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<UnixStream> {
        UnixListener::accept(self).await.map(|(stream, _)| stream)
    }
}

/// Serves connections until `stop` is cancelled, and then waits for the requests in progress.
pub async fn serve(
    listener: impl Listener,
    limits: Limits,
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    let unlimited = Account::new(usize::MAX);
    let accounts = Accounts { requests: Arc::clone(&unlimited), responses: unlimited };
    serve_within(listener, (limits, Grace::FOR_PROBES, accounts), service, stop).await;
}

/// Like `serve`, but with explicit grace periods and memory limits, for a service that accepts
/// writes and has large responses.
pub(crate) async fn serve_within<L: Listener>(
    listener: L,
    (limits, grace, accounts): (Limits, Grace, Accounts),
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    let connections = Connections::new(limits.connections_max);
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(stream) => {
                let permit = tokio::select! {
                    () = stop.cancelled() => break,
                    permit = connections.enter() => permit,
                };
                tokio::spawn(connection::serve(connection::HttpConnection {
                    peer: Peer::new(stream, L::HIDES_CLOSE),
                    service: Arc::clone(&service),
                    limits,
                    grace,
                    requests: Arc::clone(&accounts.requests),
                    unread: accounts.responses.client(),
                    permit: Arc::new(permit),
                    stop: stop.clone(),
                    busy: Arc::default(),
                }));
            }
            Err(error) => {
                throttled!(warn, %error, "cannot accept an HTTP connection; trying again");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    // Close the listener now, so that new clients are refused instead of waiting during the
    // shutdown.
    drop(listener);
    // No timeout is needed, because each connection has its own shutdown timeout.
    connections.ended().await;
}

/// Builds a response that streams `messages` until their sender is dropped. The connection is then
/// closed.
pub(crate) fn stream(media_type: &'static str, messages: mpsc::Receiver<Vec<Bytes>>) -> Response {
    let mut response = with_type(StatusCode::OK, media_type, Bytes::new());
    response.headers_mut().extend([
        (header::CONNECTION, HeaderValue::from_static("close")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        UNBUFFERED,
    ]);
    response.extensions_mut().insert(DeferredBody::Stream(Arc::new(Mutex::new(Some(messages)))));
    response
}

/// Builds a response of known length that is written one chunk at a time.
pub(crate) fn in_chunks(media_type: &'static str, mut chunks: Vec<Bytes>) -> Response {
    if chunks.len() <= 1 {
        return with_type(StatusCode::OK, media_type, chunks.pop().unwrap_or_default());
    }
    let mut response = with_type(StatusCode::OK, media_type, Bytes::new());
    response.extensions_mut().insert(DeferredBody::Chunks(chunks));
    response
}

/// Sets a header on `response` and returns it.
pub(crate) fn with_header<B>(
    mut response: hyper::Response<B>,
    name: HeaderName,
    value: &'static str,
) -> hyper::Response<B> {
    response.headers_mut().insert(name, HeaderValue::from_static(value));
    response
}

/// Builds a plain-text response.
pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Response {
    with_type(status, "text/plain; charset=utf-8", text)
}

/// Builds a response with the given media type.
pub fn with_type(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let media_type = HeaderValue::from_static(media_type);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    struct Echo;

    impl Service for Echo {
        fn answer(&self, request: Request) -> Answer<'_> {
            let path = request.uri().path().to_owned();
            Box::pin(
                async move { text(StatusCode::OK, format!("{path} {}", request.body().len())) },
            )
        }
    }

    async fn exchange(limits: Limits, request: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let served = tokio::spawn(serve(listener, limits, Arc::new(Echo), stop.clone()));
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        stop.cancel();
        served.await.unwrap();
        response
    }

    const FEW: Limits = Limits { connections_max: 1, body_bytes_max: 4 };

    #[tokio::test]
    async fn requests_are_answered_with_their_body_read() {
        let request = "POST /a%20b HTTP/1.1\r\nhost: x\r\ncontent-length: 4\r\n\
                       connection: close\r\n\r\nbody";
        let response = exchange(FEW, request).await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.ends_with("\r\n\r\n/a%20b 4"), "{response}");
    }

    /// Both kinds of idle connection are evicted: those that never sent a request, and those that
    /// are between requests.
    #[tokio::test]
    async fn idle_connections_keep_no_client_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = Limits { connections_max: 2, ..FEW };
        let server =
            tokio::spawn(serve(listener, limits, Arc::new(Echo), CancellationToken::new()));
        let mut first = TcpStream::connect(address).await.unwrap();
        let mut held = Vec::new();
        for _ in 0..5 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            let mut response = [0; 15];
            stream.read_exact(&mut response).await.unwrap();
            assert_eq!(&response, b"HTTP/1.1 200 OK");
            held.push(stream);
        }
        assert_eq!(first.read(&mut [0]).await.unwrap(), 0, "the longest idle connection is closed");
        server.abort();
    }

    #[tokio::test]
    async fn a_body_above_the_limit_is_refused() {
        let request = "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\nconnection: close\r\n\r\n\
                       body!";
        let response = exchange(FEW, request).await;
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    }

    #[tokio::test]
    async fn what_is_no_http_is_refused() {
        let response = exchange(FEW, "SSH-2.0-OpenSSH_9.2\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
    }
}
