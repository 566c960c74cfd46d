//! A small HTTP/1.1 server, for clients that do not speak SSH: the kubelet, Prometheus, and the
//! applications beside a sidecar. It carries no message of the protocol.
//!
//! The number of connections, the size of a request and the time that each step may take are
//! bounded here. How long an answer takes is the service's part: it has the request's deadline.

use super::connections::{Connections, HttpPermit};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body_util::{BodyExt, Either, Full, LengthLimitError, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
pub use hyper::{HeaderMap, Method, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A request with its whole body.
pub type Request = hyper::Request<Bytes>;

/// An answer with its whole body.
pub type Response = hyper::Response<Bytes>;

/// The body of a [`stream`], among the extensions of its response.
#[derive(Clone)]
struct Pieces(Arc<Mutex<Option<mpsc::Receiver<Bytes>>>>);

type Body = Either<Full<Bytes>, StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

/// What the requests of one connection share.
struct Served<'a> {
    service: &'a dyn Service,
    limits: Limits,
    place: &'a HttpPermit,
    stop: &'a CancellationToken,
    /// Held while a response is made or streamed; the connection is not too old meanwhile.
    busy: Arc<()>,
}

/// How long a client may take for the head of a request, and how long a connection may stay idle
/// between two: longer than the usual scrape interval, so that Prometheus keeps its connection.
const HEAD_WAIT_MAX: Duration = Duration::from_secs(75);

/// How long a client may take for the body of a request.
const BODY_WAIT_MAX: Duration = Duration::from_secs(30);

/// A connection ends after this time, so that one whose client reads nothing does not keep its
/// place for ever. Clients connect again by themselves.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(600);

/// How often an old connection is looked at while it streams, or waits for a lock.
const BUSY_LOOK_EVERY: Duration = Duration::from_secs(7);

/// How long the request in progress may take when the server stops.
const STOP_ANSWER_MAX: Duration = Duration::from_secs(10);

/// How long the request in progress may take when its connection has become too old: longer than
/// the longest timeout of a request, so that its answer is not lost.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(75);

/// Accepting fails when file descriptors run out; another attempt at once would fail as well.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Bytes of a request's head: its line and its headers. hyper needs at least 8 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// What one listener allows.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Connections at a time. One more takes the place of the idlest, and waits if none is idle.
    pub connections_max: usize,
    /// Bytes of a request's body; a larger one is answered with 413.
    pub body_bytes_max: usize,
}

/// What a [`Service`] returns.
pub type Answer<'a> = Pin<Box<dyn Future<Output = Response> + Send + 'a>>;

/// Answers requests.
pub trait Service: Send + Sync + 'static {
    /// Answers one request, by a deadline of its own.
    fn answer(&self, request: Request) -> Answer<'_>;

    /// The answer to a request whose body did not arrive as it should, and why.
    fn refuse(&self, status: StatusCode, why: String) -> Response {
        text(status, why + "\n")
    }
}

/// Where connections come from.
pub trait Listener: Send + 'static {
    /// One connection.
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// The next one.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = TcpListener::accept(self).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    async fn accept(&self) -> io::Result<UnixStream> {
        UnixListener::accept(self).await.map(|(stream, _)| stream)
    }
}

/// Serves until `stop` is cancelled, and until requests in progress are answered then.
pub async fn serve(
    listener: impl Listener,
    limits: Limits,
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
                let place = tokio::select! {
                    () = stop.cancelled() => break,
                    place = connections.enter() => place,
                };
                let (service, stop) = (Arc::clone(&service), stop.clone());
                tokio::spawn(async move {
                    tokio::select! {
                        () = place.lost() => tracing::debug!("an idle HTTP connection made room"),
                        () = serve_connection(stream, limits, &place, service, stop) => {}
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection; trying again");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    // New clients are refused at once, instead of waiting for a server that ends.
    drop(listener);
    // Each connection ends by itself within a bound.
    connections.ended().await;
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    limits: Limits,
    place: &HttpPermit,
    service: Arc<dyn Service>,
    stop: CancellationToken,
) {
    place.set_idle();
    let served =
        Served { service: service.as_ref(), limits, place, stop: &stop, busy: Arc::default() };
    let answer = service_fn(|request| answer(&served, request));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_WAIT_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), answer);
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        answer_max = ends(&served) => {
            connection.as_mut().graceful_shutdown();
            let last = tokio::time::timeout(answer_max, connection).await;
            last.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection ended early");
    }
}

/// Resolves when a connection has to end. Answers how long the request in progress may still take.
async fn ends(served: &Served<'_>) -> Duration {
    let mut wait = CONNECTION_TIME_MAX;
    while tokio::time::timeout(wait, served.stop.cancelled()).await.is_err() {
        if Arc::strong_count(&served.busy) == 1 {
            return LAST_ANSWER_MAX;
        }
        wait = BUSY_LOOK_EVERY;
    }
    STOP_ANSWER_MAX
}

async fn answer(
    served: &Served<'_>,
    request: hyper::Request<Incoming>,
) -> Result<hyper::Response<Body>, Infallible> {
    let Served { service, limits, place, .. } = *served;
    // A client that sends its body too slowly counts as idle since now.
    place.set_idle();
    let (parts, body) = request.into_parts();
    let body = Limited::new(body, limits.body_bytes_max).collect();
    let response = match tokio::time::timeout(BODY_WAIT_MAX, body).await {
        Ok(Ok(body)) => {
            if !place.set_used() {
                // The connection is closed in a moment, and no request may be begun on it.
                std::future::pending::<()>().await;
            }
            let busy = Arc::clone(&served.busy);
            let response = service.answer(Request::from_parts(parts, body.to_bytes())).await;
            let pieces = response.extensions().get::<Pieces>();
            if let Some(mut pieces) = pieces.and_then(|pieces| pieces.0.lock().ok()?.take()) {
                // A task holds `busy`: the body is not polled while its client takes nothing.
                let (pass, mut passed) = mpsc::channel(1);
                tokio::spawn(served.stop.clone().run_until_cancelled_owned(async move {
                    let _busy = busy;
                    while let Some(Some(piece)) = until_closed(&pass, pieces.recv()).await
                        && pass.send_timeout(piece, LAST_ANSWER_MAX).await.is_ok()
                    {
                    }
                }));
                let frames = futures::stream::poll_fn(move |context| passed.poll_recv(context));
                let frames = frames.map(|piece| Ok(Frame::data(piece))).boxed();
                return Ok(response.map(|_| Either::Right(StreamBody::new(frames))));
            }
            place.set_idle();
            response
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let why = format!("the body is larger than {} bytes", limits.body_bytes_max);
            service.refuse(StatusCode::PAYLOAD_TOO_LARGE, why)
        }
        Ok(Err(error)) => {
            service.refuse(StatusCode::BAD_REQUEST, format!("the body broke off: {error}"))
        }
        Err(_elapsed) => {
            let why = "the body did not arrive in time".to_owned();
            service.refuse(StatusCode::REQUEST_TIMEOUT, why)
        }
    };
    Ok(response.map(|body| Either::Left(Full::new(body))))
}

/// None if the receiver is gone first.
async fn until_closed<T>(sender: &mpsc::Sender<Bytes>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        () = sender.closed() => None,
        done = work => Some(done),
    }
}

/// An answer whose body comes piece by piece, until the sender is dropped. Its connection ends
/// with it.
pub(crate) fn stream(media_type: &'static str, pieces: mpsc::Receiver<Bytes>) -> Response {
    let mut response = with_type(StatusCode::OK, media_type, Bytes::new());
    for (name, value) in [(header::CONNECTION, "close"), (header::CACHE_CONTROL, "no-store")] {
        response.headers_mut().insert(name, header::HeaderValue::from_static(value));
    }
    response.extensions_mut().insert(Pieces(Arc::new(Mutex::new(Some(pieces)))));
    response
}

/// An answer in plain text.
pub fn text(status: StatusCode, text: impl Into<Bytes>) -> Response {
    with_type(status, "text/plain; charset=utf-8", text)
}

/// An answer of this media type.
pub fn with_type(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let media_type = header::HeaderValue::from_static(media_type);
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

    async fn ask(limits: Limits, request: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let served = tokio::spawn(serve(listener, limits, Arc::new(Echo), stop.clone()));
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        stop.cancel();
        served.await.unwrap();
        answer
    }

    const FEW: Limits = Limits { connections_max: 1, body_bytes_max: 4 };

    #[tokio::test]
    async fn requests_are_answered_with_their_body_read() {
        let request = "POST /a%20b HTTP/1.1\r\nhost: x\r\ncontent-length: 4\r\n\
                       connection: close\r\n\r\nbody";
        let answer = ask(FEW, request).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\n/a%20b 4"), "{answer}");
    }

    /// Neither connections without a request nor those between two requests.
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
            let mut answer = [0; 15];
            stream.read_exact(&mut answer).await.unwrap();
            assert_eq!(&answer, b"HTTP/1.1 200 OK");
            held.push(stream);
        }
        assert_eq!(first.read(&mut [0]).await.unwrap(), 0, "the idlest was closed");
        server.abort();
    }

    #[tokio::test]
    async fn a_body_above_the_limit_is_refused() {
        let request = "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\nconnection: close\r\n\r\n\
                       body!";
        let answer = ask(FEW, request).await;
        assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
    }

    #[tokio::test]
    async fn what_is_no_http_is_refused() {
        let answer = ask(FEW, "SSH-2.0-OpenSSH_9.2\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    }
}
