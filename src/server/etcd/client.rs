//! A minimal gRPC client for etcd, over TCP, TLS or a Unix socket. Callers must apply their own
//! timeouts.

use super::frames::{Format, Message, Splitter};
use super::methods::Method;
use super::status::{INTERNAL, INVALID_ARGUMENT, OK, Status, UNAVAILABLE};
use super::tls::{self, Pem};
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// The HTTP/2 flow-control window of the connection. It is large because the h2 crate also uses it
/// to limit the number of unread frames. h2 counts up to 256 bytes for each such frame, and closes
/// the connection if the total exceeds half the window.
const CONNECTION_WINDOW: u32 = 32 << 20;

/// The maximum size of a gRPC response. It allows for several hundred values of the maximum size.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// The error for an endpoint at which nothing listens.
pub const PORT_CLOSED: Status = Status::fixed(UNAVAILABLE, "Connection refused");

/// The maximum size of a plain HTTP response. It is enough for `/v2/keys`, which lists the
/// top-level keys of etcd's old v2 API, even if there are many such keys.
const PAGE_BYTES_MAX: usize = 64 << 20;

const DEFAULT_PORT: u16 = 2379;

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, !>>>;

/// The PEM files that correspond to etcdctl's `--cacert`, `--cert` and `--key`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificates used to verify the server.
    pub authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// A connection to etcd. Clones share the connection.
#[derive(Clone)]
pub struct Client {
    sender: SendRequest<Body>,
    /// The URI prefix for requests, such as `https://host:2379`.
    base: String,
    /// The auth token returned by `Authenticate`.
    pub token: Option<String>,
    /// The server's address, or `None` for a Unix socket.
    pub peer: Option<SocketAddr>,
}

/// The stream of response messages of one call.
pub struct ResponseStream {
    body: Incoming,
    splitter: Splitter,
}

/// Builds the TLS configuration. `protocol` is the HTTP version to negotiate with ALPN.
fn connector(files: &TlsFiles, protocol: &[u8]) -> Result<TlsConnector, String> {
    let path = files.authorities.as_ref().ok_or("TLS requires etcd's CA: pass --cacert")?;
    let verifier = Arc::new(tls::server_verifier(&Pem::read(path)?)?);
    let builder = ClientConfig::builder_with_provider(tls::provider());
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    // rustls calls every custom verifier "dangerous". This one verifies certificates as etcd does.
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match &files.identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let identity = tls::identity(&Pem::read(certificate)?, &Pem::read(key)?)?;
            builder.with_client_cert_resolver(identity)
        }
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

fn unavailable(why: impl ToString) -> Status {
    Status::new(UNAVAILABLE, why.to_string())
}

/// Converts a hyper error into a status. Includes the chain of causes, because hyper's own message
/// has no details.
fn broken(error: &hyper::Error) -> Status {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    Status::new(UNAVAILABLE, causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}

trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

struct Dialled {
    stream: Box<dyn Duplex>,
    base: String,
    peer: Option<SocketAddr>,
}

async fn dial(endpoint: &str, files: &TlsFiles, protocol: &[u8]) -> Result<Dialled, Status> {
    if let Some(path) = endpoint.strip_prefix("unix://") {
        let stream = UnixStream::connect(path).await.map_err(unavailable)?;
        return Ok(Dialled {
            stream: Box::new(stream),
            base: "http://localhost".to_owned(),
            peer: None,
        });
    }

    const FORMS: &str =
        "expected a single endpoint: HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix://PATH";
    let unusable = |why| Status::new(INVALID_ARGUMENT, why);
    let uri: hyper::Uri = endpoint.parse().map_err(|_| unavailable(FORMS))?;
    let connector = match uri.scheme_str() {
        None | Some("http") if *files == TlsFiles::default() => None,
        None | Some("https") => Some(connector(files, protocol).map_err(unusable)?),
        Some("http") => return Err(unavailable("certificates require an https endpoint")),
        Some(_) => return Err(unavailable(FORMS)),
    };
    let authority = uri.authority().filter(|it| !it.as_str().contains([',', '@']));
    let authority = authority.ok_or_else(|| unavailable(FORMS))?;

    let host = authority.host().trim_matches(['[', ']']);
    let addresses =
        paxos_ssh_interface::names::look_up(host, uri.port_u16().unwrap_or(DEFAULT_PORT)).await;
    let stream = TcpStream::connect(&addresses.map_err(unavailable)?[..]).await;
    let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    let stream = stream.map_err(|error| match error.kind() {
        std::io::ErrorKind::ConnectionRefused => PORT_CLOSED,
        _ => unavailable(error),
    })?;
    let peer = stream.peer_addr().ok();

    let Some(connector) = connector else {
        return Ok(Dialled { stream: Box::new(stream), base: format!("http://{authority}"), peer });
    };
    let name = ServerName::try_from(host.to_owned()).map_err(unavailable)?;
    let stream = connector.connect(name, stream).await.map_err(|error| {
        let fault = tls::fault_in(&error).map(|fault| format!("its certificate {fault}"));
        fault.map_or_else(|| unavailable(format!("TLS: {error}")), unusable)
    })?;
    Ok(Dialled { stream: Box::new(stream), base: format!("https://{authority}"), peer })
}

/// Sends a GET request for a path such as `/version`, and returns the status code and body. Uses
/// HTTP/1, because etcd does not serve these paths over HTTP/2 on a port without TLS.
pub async fn http_get(endpoint: &str, files: &TlsFiles, path: &str) -> Option<(u16, Bytes)> {
    let Dialled { stream, base, .. } = dial(endpoint, files, b"http/1.1").await.ok()?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    tokio::spawn(connection);
    let request = hyper::Request::get(path).header("host", base.rsplit('/').next()?);
    let response = sender.send_request(request.body(String::new()).ok()?).await.ok()?;
    let status = response.status().as_u16();
    Some((
        status,
        Limited::new(response.into_body(), PAGE_BYTES_MAX).collect().await.ok()?.to_bytes(),
    ))
}

impl Client {
    /// Connects to `HOST:PORT`, `http://…`, `https://…` or `unix://PATH`. An endpoint without a
    /// scheme uses TLS if any TLS files are given.
    ///
    /// Fails with `INVALID_ARGUMENT` if a TLS file or a certificate is invalid.
    pub async fn connect(endpoint: &str, files: &TlsFiles) -> Result<Client, Status> {
        let Dialled { stream, base, peer } = dial(endpoint, files, b"h2").await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_connection_window_size(CONNECTION_WINDOW);
        let handshake = builder.handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(|error| broken(&error))?;
        tokio::spawn(connection);
        Ok(Client { sender, base, token: None, peer })
    }

    /// Starts a streaming call that sends the encoded messages in `requests`.
    pub async fn open(
        &self,
        path: &str,
        requests: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<ResponseStream, Status> {
        let mut head = hyper::Request::post(format!("{}{path}", self.base))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            head = head.header("token", token);
        }
        let body = StreamBody::new(requests.map(|bytes| Ok(Frame::data(bytes.into()))).boxed());
        let request = head.body(body).map_err(|error| Status::new(INTERNAL, error.to_string()))?;
        let response = self.sender.clone().send_request(request).await;
        let response = response.map_err(|error| broken(&error))?;
        match Status::of_headers(response.headers()) {
            Some(status) if status.code != OK => Err(status),
            _ if !response.status().is_success() => Err(Status::new(
                INTERNAL,
                format!("unexpected response: HTTP {}", response.status()),
            )),
            _ => {
                let splitter = Splitter::new(Format::Grpc, RESPONSE_BYTES_MAX);
                Ok(ResponseStream { body: response.into_body(), splitter })
            }
        }
    }

    /// Makes a unary call.
    pub async fn call<A: Message>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        self.call_at(method.grpc_path(), request).await
    }

    /// Makes a unary call to a gRPC path, which need not belong to a method that we serve.
    pub async fn call_at<A: Message>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut responses = self.open(path, stream::iter([Format::Grpc.encode(request)])).await?;
        let response = responses.next().await?;
        // Read on to the trailers, which may still report an error.
        responses.next::<A>().await?;
        response.ok_or(Status::fixed(INTERNAL, "the response has no message"))
    }
}

impl ResponseStream {
    /// Returns the next message, or `None` when the call has completed successfully. Cancel safe.
    pub async fn next<A: Message>(&mut self) -> Result<Option<A>, Status> {
        loop {
            if let Some(raw) = self.splitter.next()? {
                return raw.decode().map(Some);
            }
            let Some(frame) = self.body.frame().await else {
                return self.splitter.end().map(|()| None);
            };
            let frame = frame.map_err(|error| broken(&error))?;
            if let Some(bytes) = frame.data_ref() {
                self.splitter.push(bytes);
            }
            if let Some(status) = frame.trailers_ref().and_then(Status::of_headers)
                && status.code != OK
            {
                return Err(status);
            }
        }
    }
}
