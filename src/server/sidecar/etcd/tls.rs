//! A TLS listener for the etcd API, with a limit on concurrent handshakes.

use super::auth::{ClientInfo, IdentifyingListener};
use super::server::ACCEPT_PAUSE;
use super::tcp_port::TcpPort;
use super::tls_files::LoadedTls;
use crate::api::http::Listener;
use crate::etcd::tls;
use crate::etcd::x509::CertFields;
use crate::network::server::source_of;
use crate::telemetry::throttle::throttled;
use futures::future::BoxFuture;
use paxos_ssh_interface::log::debug;
use paxos_ssh_interface::transport::pki::live::sleep_until_unix_time;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

/// The time limit for completing a TLS handshake and handing the connection over to the server.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long before its certificate expires a client is asked to reconnect.
const DRAIN_SECONDS: u64 = 5;

/// A listener that yields connections after their TLS handshake has completed.
pub(super) struct TlsListener {
    /// The connections that have completed their handshake.
    finished: Mutex<mpsc::Receiver<TlsStream<TcpStream>>>,
    /// The current TLS configuration. After its handshake, each connection clones this receiver,
    /// and rechecks its client's certificate whenever the configuration changes.
    ///
    /// Never mark a change as seen on this receiver. A new clone must also report the changes from
    /// before it was created, so that a certificate that is revoked during the handshake is
    /// noticed.
    trust: watch::Receiver<LoadedTls>,
    _tasks: JoinSet<()>,
}

impl TlsListener {
    pub(super) fn start(listener: TcpPort, trust: watch::Receiver<LoadedTls>) -> TlsListener {
        let (sender, finished) = mpsc::channel(1);
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(listener, trust.clone(), sender));
        TlsListener { finished: Mutex::new(finished), trust, _tasks: tasks }
    }
}

async fn accept(
    listener: TcpPort,
    trust: watch::Receiver<LoadedTls>,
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
        let permit = handshakes.enter(source_of(client.ip()));
        let acceptor = TlsAcceptor::from(Arc::clone(&trust.borrow().config));
        let finished = finished.clone();
        let handshake = async move {
            match acceptor.accept(stream).await {
                Ok(stream) => _ = finished.send(stream).await,
                Err(error) => report(client, &error),
            }
        };
        tokio::spawn(async move {
            permit.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake))).await;
            permit.cancel();
        });
        // `enter` may have cancelled an older handshake to make room. Yield, so that the task of
        // that handshake can close its socket.
        tokio::task::yield_now().await;
    }
}

fn report(client: SocketAddr, error: &io::Error) {
    match tls::fault_in(error) {
        Some(fault) => throttled!(warn, %client, "refused a client: its certificate {fault}"),
        None if error.kind() == io::ErrorKind::InvalidData => {
            throttled!(warn, %client, %error, "a client does not use TLS or rejects etcd_cert");
        }
        None => debug!(%client, %error, "a client disconnected during the TLS handshake"),
    }
}

impl Listener for TlsListener {
    type Stream = TlsStream<TcpStream>;

    async fn accept(&self) -> io::Result<Self::Stream> {
        self.finished.lock().await.recv().await.ok_or(io::ErrorKind::BrokenPipe.into())
    }
}

impl IdentifyingListener for TlsListener {
    const MAY_HALF_CLOSE: bool = false;

    fn distrusted(
        &self,
        stream: &Self::Stream,
        drain: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let (socket, session) = stream.get_ref();
        let chain = session.peer_certificates().unwrap_or_default().to_vec();
        let client = socket.peer_addr().ok();
        let trust = self.trust.clone();
        Box::pin(async move {
            tokio::select! {
                fault = until_refused(trust, &chain) => {
                    throttled!(warn, ?client, "closed a connection: its certificate {fault}");
                }
                () = drain_before_expiry(chain.first(), drain) => {}
            }
        })
    }

    fn client_info(stream: &Self::Stream) -> ClientInfo {
        let (socket, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        let name = certificate.and_then(|it| CertFields::of(it)?.common_name).map(str::to_owned);
        let mut plain = TcpPort::client_info(socket);
        // Record the host that the client connected to, because etcd's `MemberList` call may return
        // it as this server's address. Prefer the SNI name to the IP address, because the server's
        // certificate may be valid only for the name.
        if let Some(((host, _), sni)) = plain.reached.as_mut().zip(session.server_name()) {
            *host = sni.to_owned();
        }
        ClientInfo { name, has_certificate: certificate.is_some(), ..plain }
    }
}

/// Returns the Unix time from which a certificate counts as expired.
fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    Some(CertFields::of(certificate)?.validity.end().saturating_add(1))
}

/// Verifies a client's `chain` again whenever the TLS files change or one of its certificates
/// expires. The expiry of a CA in the CA file counts as a change of the files. Returns what is
/// wrong with the client's certificate once it is refused.
async fn until_refused(
    mut trust: watch::Receiver<LoadedTls>,
    chain: &[CertificateDer<'_>],
) -> String {
    let mut expiries: BTreeSet<u64> = chain.iter().filter_map(expiry).collect();
    loop {
        let next = expiries.first().copied().unwrap_or(u64::MAX);
        tokio::select! {
            Ok(()) = trust.changed() => {}
            () = sleep_until_unix_time(next) => {}
        }
        // One verification covers all past expiries, however many the client's chain has.
        let now = UnixTime::now().as_secs();
        expiries.retain(|expiry| *expiry > now);
        let clients = trust.borrow().clients.clone();
        if let Some(Err(error)) = clients.map(|verifier| verifier.verify_again(chain)) {
            return tls::fault(&error).unwrap_or_else(|| format!("is not accepted: {error}"));
        }
    }
}

/// Cancels `drain` shortly before the client's certificate expires. The client then reconnects with
/// its renewed certificate while its calls in progress finish. Never returns.
async fn drain_before_expiry(certificate: Option<&CertificateDer<'_>>, drain: CancellationToken) {
    let start = certificate.and_then(expiry).map(|end| end.saturating_sub(DRAIN_SECONDS));
    // Do not drain a client that connects after `start`. It evidently has no renewed certificate,
    // and would reconnect in a loop.
    if let Some(start) = start.filter(|start| *start > UnixTime::now().as_secs()) {
        sleep_until_unix_time(start).await;
        drain.cancel();
    }
    std::future::pending().await
}

/// The maximum number of concurrent handshakes. These sockets and the established connections
/// (`connections_max`) together fit within the usual limit of 1,024 file descriptors.
const HANDSHAKES_MAX: usize = 256;

/// The maximum number of concurrent handshakes per source address. Kubernetes' API server opens
/// about 60 connections at once.
const PER_SOURCE_MAX: usize = 128;

/// The unfinished TLS handshakes of each source address, oldest first. A handshake's token is
/// cancelled when the handshake finishes or is evicted.
///
/// A new handshake is always admitted. If a limit has been reached, the source address with the
/// most unfinished handshakes loses its oldest handshake. Clients that never finish their
/// handshakes therefore cannot block other clients.
#[derive(Default)]
struct Handshakes(HashMap<IpAddr, VecDeque<CancellationToken>>);

impl Handshakes {
    fn enter(&mut self, source: IpAddr) -> CancellationToken {
        self.0.retain(|_, permits| {
            permits.retain(|permit| !permit.is_cancelled());
            !permits.is_empty()
        });
        let is_full = self.0.values().map(VecDeque::len).sum::<usize>() >= HANDSHAKES_MAX;
        let crowded = match self.0.get_mut(&source) {
            Some(own) if own.len() >= PER_SOURCE_MAX => Some(own),
            _ if is_full => self.0.values_mut().max_by_key(|permits| permits.len()),
            _ => None,
        };
        if let Some(oldest) = crowded.and_then(VecDeque::pop_front) {
            oldest.cancel();
        }
        let permit = CancellationToken::new();
        self.0.entry(source).or_default().push_back(permit.clone());
        permit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_evicts_only_its_own_handshakes() {
        let mut handshakes = Handshakes::default();
        let mut enter = |last| handshakes.enter([10, 0, 0, last].into());
        let open = |all: &[CancellationToken]| all.iter().filter(|it| !it.is_cancelled()).count();
        let client = enter(0);
        let mut flood: Vec<_> = (0..500).map(|_| enter(1)).collect();
        assert_eq!(open(&flood), PER_SOURCE_MAX);
        flood.extend((0..2000).map(|number| enter((1 + number % 5) as u8)));
        assert_eq!(open(&flood), HANDSHAKES_MAX - 1);
        assert!(!client.is_cancelled());
    }
}
