//! A port with TLS. Its files are read again while it serves; bad ones leave the old in force.

use super::gate::{Entrance, Visitor};
use super::handshakes::Handshakes;
use super::server::ACCEPT_PAUSE;
use super::tcp_port::TcpPort;
use crate::api::http::Listener;
use crate::etcd::tls::{self, Pem};
use crate::etcd::x509::Facts;
use crate::sidecar::etcd_settings::TlsFiles;
use crate::telemetry::throttle::throttled;
use crate::transport::server::source_of;
use crate::wire::error::{Code, Failure};
use arc_swap::ArcSwap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info, warn};

/// The time for a handshake, and for the wait for a place among the connections after it.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// A revocation holds after this long at the latest.
const READ_EVERY: Duration = Duration::from_secs(1);

/// Accepts connections whose handshake is finished.
pub(super) struct TlsListener {
    finished: Mutex<mpsc::Receiver<TlsStream<TcpStream>>>,
    _tasks: JoinSet<()>,
}

/// What is in the files.
#[derive(PartialEq, Eq)]
struct Contents {
    certificate: Pem,
    key: Pem,
    authorities: Option<Pem>,
    revocations: Option<Pem>,
    /// How many CAs are valid: it changes when one expires.
    signers: usize,
}

impl Contents {
    async fn read(files: &TlsFiles) -> Result<Contents, String> {
        let TlsFiles { certificate, key, client_ca, client_crl } = files.clone();
        let reading = spawn_blocking(move || {
            let authorities = client_ca.as_deref().map(Pem::read).transpose()?;
            Ok(Contents {
                signers: authorities.as_ref().map_or(0, |file| file.signers().len()),
                certificate: Pem::read(&certificate)?,
                key: Pem::read(&key)?,
                authorities,
                revocations: client_crl.as_deref().map(Pem::read).transpose()?,
            })
        });
        reading.await.map_err(|error| error.to_string())?
    }

    fn config(&self) -> Result<ServerConfig, String> {
        let builder = ServerConfig::builder_with_provider(tls::provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(|it| it.to_string())?;
        let builder = match &self.authorities {
            Some(authorities) => {
                let verifier = tls::of_clients(authorities, self.revocations.as_ref())?;
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(tls::identity(&self.certificate, &self.key)?);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        // A resumed session would skip the dates of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

impl TlsListener {
    pub(super) async fn start(listener: TcpPort, files: TlsFiles) -> Result<TlsListener, Failure> {
        let unusable = |why| {
            let hint = "give --etcd-cert, --etcd-key and --etcd-client-ca the files that etcd has \
                        in --cert-file, --key-file and --trusted-ca-file";
            Failure::new(Code::BadSettings, format!("cannot serve TLS: {why}"), hint)
        };
        let contents = Contents::read(&files).await.map_err(unusable)?;
        let config = Arc::new(ArcSwap::from_pointee(contents.config().map_err(unusable)?));
        let ((sender, finished), mut tasks) = (mpsc::channel(1), JoinSet::new());
        tasks.spawn(follow(files, contents, Arc::clone(&config)));
        tasks.spawn(accept(listener, config, sender));
        Ok(TlsListener { finished: Mutex::new(finished), _tasks: tasks })
    }
}

async fn follow(files: TlsFiles, mut used: Contents, config: Arc<ArcSwap<ServerConfig>>) {
    let mut said = None;
    loop {
        sleep(READ_EVERY).await;
        let taken = Contents::read(&files).await.and_then(|contents| {
            if contents != used {
                config.store(Arc::new(contents.config()?));
                used = contents;
                info!(file = %files.certificate.display(), "reloaded the files for TLS");
            }
            Ok(())
        });
        if let Some(reason) = taken.as_ref().err().filter(|why| said.as_ref() != Some(*why)) {
            warn!(reason, "the new files for TLS cannot be used; the old ones stay in use");
        }
        said = taken.err();
    }
}

async fn accept(
    listener: TcpPort,
    config: Arc<ArcSwap<ServerConfig>>,
    finished: mpsc::Sender<TlsStream<TcpStream>>,
) {
    let mut handshakes = Handshakes::default();
    loop {
        let stream = match Listener::accept(&listener).await {
            Ok(stream) => stream,
            Err(error) => {
                throttled!(warn, %error, "cannot accept a client of etcd's API; trying again");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(client) = stream.peer_addr() else { continue };
        let place = handshakes.enter(source_of(client.ip()));
        let (acceptor, finished) = (TlsAcceptor::from(config.load_full()), finished.clone());
        let shaking = async move {
            match acceptor.accept(stream).await {
                Ok(stream) => _ = finished.send(stream).await,
                Err(error) => report(client, &error),
            }
        };
        tokio::spawn(async move {
            place.run_until_cancelled(timeout(HANDSHAKE_MAX, Box::pin(shaking))).await;
            place.cancel();
        });
        // Lets the handshake that has lost its place close its socket.
        tokio::task::yield_now().await;
    }
}

fn report(client: SocketAddr, error: &io::Error) {
    match tls::fault_in(error) {
        Some(fault) => throttled!(warn, %client, "refused a client: its certificate {fault}"),
        None if error.kind() == io::ErrorKind::InvalidData => {
            throttled!(warn, %client, %error, "a client speaks no TLS, or distrusts etcd_cert");
        }
        None => debug!(%client, %error, "a client left during its handshake"),
    }
}

impl Listener for TlsListener {
    type Stream = TlsStream<TcpStream>;

    async fn accept(&self) -> io::Result<Self::Stream> {
        self.finished.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
    }
}

impl Entrance for TlsListener {
    const MAY_HALF_CLOSE: bool = false;

    fn visitor(stream: &Self::Stream) -> Visitor {
        let (socket, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let name = certificate.and_then(|it| Facts::of(it)?.common_name).map(str::to_owned);
        Visitor { name, has_certificate: certificate.is_some(), ..TcpPort::visitor(socket) }
    }
}
