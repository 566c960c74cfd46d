//! Minimal clients for etcd's API, over plain TCP or TLS.
//!
//! gRPC sends messages in the DATA frames of HTTP/2 (RFC 9113, RFC 7541). These clients implement
//! only what the benchmark needs, so that library overhead does not penalise etcd: a call takes one
//! write and usually one read. A rejected call gets a response without a message, and the reason is
//! in etcd's log.

use crate::measure::{VALUE, key};
use bytes::{BufMut, Bytes, BytesMut};
use paxos_ssh_controller::tools::bench::loops::{Client, Kind};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use support::{Cluster, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tokio_util::either::Either;

/// A CA, and one certificate for servers and clients.
pub struct Tls {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
    connector: TlsConnector,
}

impl Tls {
    pub fn new(cluster: &Cluster) -> Tls {
        const SCRIPT: &str = "new='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
            openssl $new -subj /CN=ca -keyout ca.key -out ca.pem &&
            openssl $new -subj /CN=bench -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key \
                -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        const MADE: &str = "openssl has made it";
        run(Command::new("sh").args(["-c", SCRIPT]).current_dir(cluster.path("")), b"").expect(0);
        let [ca, certificate, key] = ["ca.pem", "tls.pem", "tls.key"].map(|it| cluster.path(it));
        let read = |path| CertificateDer::from_pem_file(path).expect(MADE);
        let (mut roots, secret) = (RootCertStore::empty(), PrivateKeyDer::from_pem_file(&key));
        roots.add(read(&ca)).expect(MADE);
        let builder = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into());
        let builder = builder.with_safe_default_protocol_versions().expect("it has them");
        let builder = builder.with_root_certificates(roots);
        let config = builder.with_client_auth_cert(vec![read(&certificate)], secret.expect(MADE));
        let mut config = config.expect(MADE);
        config.alpn_protocols = vec![b"h2".to_vec()];
        Tls { ca, certificate, key, connector: Arc::new(config).into() }
    }
}

/// Adds the arguments of `paxos` for a sidecar that serves only etcd's API.
pub fn as_sidecar(command: &mut Command, cluster: &Cluster, port: u16, tls: Option<&Tls>) {
    command.args(["sidecar", "--socket=off", "--api-socket=off", "--etcd-auth=none"]);
    command.arg(format!("--etcd-listen=127.0.0.1:{port}"));
    command.arg("--ssh-config").arg(cluster.ssh_config());
    if let Some(Tls { ca, certificate, key, .. }) = tls {
        command.arg("--etcd-cert").arg(certificate).arg("--etcd-key").arg(key);
        command.arg("--etcd-client-ca").arg(ca);
    }
}

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// The `END_STREAM` flag. On SETTINGS and PING frames, the same bit means `ACK`.
pub const END: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// A window update is sent after this many received bytes. Without one, etcd stops at 65,535.
const WINDOW_GRANTED: u32 = 16 << 10;

/// The size of the gRPC message prefix: a compression flag and the length.
pub const PREFIX_BYTES: usize = 5;

/// One connection to a node.
pub struct EtcdClient {
    pub stream: BufReader<Either<TcpStream, Box<TlsStream<TcpStream>>>>,
    /// The stream ID of the next call.
    pub id: u32,
    /// Buffered frames, which are sent with the next call.
    pub out: BytesMut,
    /// Bytes received since the last window update.
    received: u32,
    /// The remaining send window. Only pipelined calls can exhaust it.
    pub window: usize,
    pub put: Bytes,
    range: Bytes,
}

pub fn put_frame(out: &mut BytesMut, kind: u8, flags: u8, stream: u32, body: &[u8]) {
    out.put_uint(body.len() as u64, 3);
    out.put_u8(kind);
    out.put_u8(flags);
    out.put_u32(stream);
    out.put_slice(body);
}

/// Encodes the constant headers of a call, using only HPACK's static table and literals.
pub fn headers(method: &str) -> Vec<u8> {
    const POST: u8 = 0x83;
    const HTTP: u8 = 0x86;
    let mut block = vec![POST, HTTP];
    let mut text = |name: &[u8], value: &str| {
        block.extend_from_slice(name);
        block.push(u8::try_from(value.len()).expect("a short text"));
        block.extend_from_slice(value.as_bytes());
    };
    text(&[0x04], &format!("/{method}"));
    text(&[0x01], "127.0.0.1");
    text(&[0x0f, 0x10], "application/grpc");
    text(&[0x00, 0x02, b't', b'e'], "trailers");
    block
}

/// A field of bytes in a Protocol Buffers message.
pub fn put_field(message: &mut Vec<u8>, number: u8, value: &[u8]) {
    const BYTES: u8 = 2;
    message.push((number << 3) | BYTES);
    let mut length = value.len();
    while length >= 0x80 {
        message.push((length as u8) | 0x80);
        length >>= 7;
    }
    message.push(length as u8);
    message.extend_from_slice(value);
}

impl EtcdClient {
    pub async fn connect(port: u16) -> EtcdClient {
        EtcdClient::connect_with(port, None).await
    }

    pub async fn connect_with(port: u16, tls: Option<&Tls>) -> EtcdClient {
        EtcdClient::try_connect(port, tls).await.expect("etcd listens, and has the same CA")
    }

    pub async fn try_connect(port: u16, tls: Option<&Tls>) -> io::Result<EtcdClient> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true).expect("a socket has this option");
        let mut out = BytesMut::from(&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..]);
        put_frame(&mut out, SETTINGS, 0, 0, &[]);
        let (put, range) =
            (headers("etcdserverpb.KV/Put").into(), headers("etcdserverpb.KV/Range").into());
        let stream = BufReader::new(match tls {
            None => Either::Left(stream),
            Some(tls) => {
                let shaking = tls.connector.connect(std::net::Ipv4Addr::LOCALHOST.into(), stream);
                Either::Right(Box::new(shaking.await?))
            }
        });
        Ok(EtcdClient { stream, id: 1, out, received: 0, window: u16::MAX.into(), put, range })
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.out.split()).await?;
        self.stream.flush().await
    }

    /// Returns the next frame's type, flags, stream and body. Acknowledges SETTINGS and PING
    /// frames.
    pub async fn next_frame(&mut self) -> io::Result<(u8, u8, u32, Vec<u8>)> {
        let mut header = [0; 9];
        self.stream.read_exact(&mut header).await?;
        let [a, b, c, frame, flags, stream @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut body).await?;
        match frame {
            DATA => self.received += body.len() as u32,
            SETTINGS | PING if flags & END == 0 => {
                let answer = if frame == PING { &body[..] } else { &[] };
                put_frame(&mut self.out, frame, END, 0, answer);
            }
            WINDOW_UPDATE if stream == [0; 4] => {
                self.window += body.first_chunk().map_or(0, |it| u32::from_be_bytes(*it)) as usize;
            }
            RST_STREAM | GOAWAY => return Err(io::ErrorKind::ConnectionReset.into()),
            _ => {}
        }
        Ok((frame, flags, u32::from_be_bytes(stream), body))
    }

    /// Queues window updates for the connection and for `stream`, if they are due.
    pub fn grant_window(&mut self, stream: Option<u32>) {
        if self.received >= WINDOW_GRANTED {
            let granted = std::mem::take(&mut self.received).to_be_bytes();
            for stream in stream.into_iter().chain([0]) {
                put_frame(&mut self.out, WINDOW_UPDATE, 0, stream, &granted);
            }
        }
    }

    /// Makes a call and returns the response message.
    pub async fn call(&mut self, headers: &[u8], message: &[u8]) -> io::Result<Vec<u8>> {
        put_frame(&mut self.out, HEADERS, END_HEADERS, self.id, headers);
        put_frame(&mut self.out, DATA, END, self.id, &with_prefix(message));
        self.flush().await?;
        let (id, mut answer) = (self.id, Vec::new());
        self.id += 2;
        loop {
            let (frame, flags, stream, body) = self.next_frame().await?;
            if frame == DATA {
                answer.extend_from_slice(&body);
            }
            if stream == id && flags & END != 0 && matches!(frame, DATA | HEADERS) {
                break;
            }
        }
        self.grant_window(None);
        answer.drain(..PREFIX_BYTES.min(answer.len()));
        Ok(answer)
    }
}

pub fn with_prefix(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

impl Client for EtcdClient {
    async fn request(&mut self, kind: Kind, number: u64) -> Result<(), Failure> {
        let mut message = Vec::new();
        put_field(&mut message, 1, key(number).as_bytes());
        let least = match kind {
            Kind::Put => {
                put_field(&mut message, 2, VALUE);
                1
            }
            Kind::Get => VALUE.len(),
        };
        let headers = if kind == Kind::Put { &self.put } else { &self.range }.clone();
        let failed = match self.call(&headers, &message).await.map(|answer| answer.len()) {
            Ok(bytes) if bytes >= least => return Ok(()),
            Ok(bytes) => format!("etcd answered with {bytes} bytes"),
            Err(error) => format!("the connection to etcd broke: {error}"),
        };
        Err(Failure::new(Code::Internal, failed, "see its log"))
    }
}
