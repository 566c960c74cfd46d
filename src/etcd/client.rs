//! A small gRPC client of etcd, over TCP, TLS or a Unix socket. The caller sets the deadlines.

use super::frames::{Format, Message, Splitter};
use super::status::{INTERNAL, INVALID_ARGUMENT, OK, Status, UNAVAILABLE};
use super::tls::{self, Pem};
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// h2 closes a connection whose unread frames, at up to 256 bytes each, exceed half of this.
const CONNECTION_WINDOW: u32 = 32 << 20;

/// The longest answer: a page of several hundred of the largest values.
const ANSWER_BYTES_MAX: usize = 1 << 30;

pub(crate) const PORT_CLOSED: Status = Status::fixed(UNAVAILABLE, "Connection refused");

/// The longest page: the top level of a large store of API v2.
const PAGE_BYTES_MAX: usize = 64 << 20;

const DEFAULT_PORT: u16 = 2379;

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

/// Files in PEM, as etcdctl takes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The CAs of the server.
    pub(crate) authorities: Option<PathBuf>,
    /// The client's certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

/// One connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Client {
    sender: SendRequest<Body>,
    /// Scheme and authority of requests.
    base: String,
    /// What `Authenticate` gave.
    pub(crate) token: Option<String>,
    /// None for a Unix socket.
    pub(crate) peer: Option<SocketAddr>,
}

/// The answers of a call.
pub(crate) struct Answers {
    body: Incoming,
    splitter: Splitter,
}

fn connector(files: &TlsFiles, protocol: &[u8]) -> Result<TlsConnector, String> {
    let path = files.authorities.as_ref().ok_or("TLS needs the CA of etcd, in --cacert")?;
    let verifier = Arc::new(tls::of_servers(&Pem::read(path)?)?);
    let builder = ClientConfig::builder_with_provider(tls::provider());
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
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

fn unreached(why: impl ToString) -> Status {
    Status::new(UNAVAILABLE, why.to_string())
}

/// An error with its causes: hyper's own text names only the layer.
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
        let stream = UnixStream::connect(path).await.map_err(unreached)?;
        return Ok(Dialled {
            stream: Box::new(stream),
            base: "http://localhost".to_owned(),
            peer: None,
        });
    }
    const FORMS: &str = "write it as HOST:PORT, http://HOST:PORT, https://HOST:PORT or \
                         unix://PATH, and name only one";
    let unusable = |why| Status::new(INVALID_ARGUMENT, why);
    let uri: hyper::Uri = endpoint.parse().map_err(|_| unreached(FORMS))?;
    let connector = match uri.scheme_str() {
        None | Some("http") if *files == TlsFiles::default() => None,
        None | Some("https") => Some(connector(files, protocol).map_err(unusable)?),
        Some("http") => return Err(unreached("certificates are given, but it is not https")),
        Some(_) => return Err(unreached(FORMS)),
    };
    let authority = uri.authority().filter(|it| !it.as_str().contains([',', '@']));
    let authority = authority.ok_or_else(|| unreached(FORMS))?;
    let host = authority.host().trim_matches(['[', ']']);
    let addresses = crate::names::look_up(host, uri.port_u16().unwrap_or(DEFAULT_PORT)).await;
    let stream = TcpStream::connect(&addresses.map_err(unreached)?[..]).await;
    let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    let stream = stream.map_err(|error| match error.kind() {
        std::io::ErrorKind::ConnectionRefused => PORT_CLOSED,
        _ => unreached(error),
    })?;
    let peer = stream.peer_addr().ok();
    let Some(connector) = connector else {
        return Ok(Dialled { stream: Box::new(stream), base: format!("http://{authority}"), peer });
    };
    let name = ServerName::try_from(host.to_owned()).map_err(unreached)?;
    let stream = connector.connect(name, stream).await.map_err(|error| {
        let fault = tls::fault_in(&error).map(|fault| format!("its certificate {fault}"));
        fault.map_or_else(|| unreached(format!("TLS: {error}")), unusable)
    })?;
    Ok(Dialled { stream: Box::new(stream), base: format!("https://{authority}"), peer })
}

/// The status and the body of one of etcd's pages, which a plain port serves only over HTTP/1.
pub(crate) async fn page(endpoint: &str, files: &TlsFiles, path: &str) -> Option<(u16, Bytes)> {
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
    /// To `HOST:PORT`, `http://…`, `https://…` or `unix://PATH`. Without a scheme, files mean TLS.
    ///
    /// Fails with `INVALID_ARGUMENT` if a file or a certificate is at fault.
    pub(crate) async fn connect(endpoint: &str, files: &TlsFiles) -> Result<Client, Status> {
        let Dialled { stream, base, peer } = dial(endpoint, files, b"h2").await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_connection_window_size(CONNECTION_WINDOW);
        let shaken = builder.handshake(TokioIo::new(stream)).await;
        let (sender, connection) = shaken.map_err(|error| broken(&error))?;
        tokio::spawn(connection);
        Ok(Client { sender, base, token: None, peer })
    }

    /// Begins a call with these encoded messages.
    pub(crate) async fn open(
        &self,
        path: &str,
        requests: impl Stream<Item = Vec<u8>> + Send + 'static,
    ) -> Result<Answers, Status> {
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
            _ if !response.status().is_success() => {
                Err(Status::new(INTERNAL, format!("the answer is HTTP {}", response.status())))
            }
            _ => {
                let splitter = Splitter::new(Format::Grpc, ANSWER_BYTES_MAX);
                Ok(Answers { body: response.into_body(), splitter })
            }
        }
    }

    /// A call with one request and one answer.
    pub(crate) async fn call_at<A: Message>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut answers = self.open(path, stream::iter([Format::Grpc.encode(request)])).await?;
        let answer = answers.next().await?;
        answers.next::<A>().await?;
        answer.ok_or(Status::fixed(INTERNAL, "the answer has no message"))
    }
}

impl Answers {
    /// The next message; none at the end of a call that succeeded. Cancelling is safe.
    pub(crate) async fn next<A: Message>(&mut self) -> Result<Option<A>, Status> {
        loop {
            if let Some(raw) = self.splitter.next()? {
                return raw.decode().map(Some);
            }
            let Some(frame) = self.body.frame().await else {
                return self.splitter.end().map(|()| None);
            };
            let frame = frame.map_err(|error| broken(&error))?;
            frame.data_ref().into_iter().for_each(|bytes| self.splitter.push(bytes));
            let status = frame.trailers_ref().and_then(Status::of_headers);
            status.filter(|status| status.code != OK).map_or(Ok(()), Err)?;
        }
    }
}
