//! Resolves a node's host name and opens the connection on which the SSH handshake will run.

use super::proxy::{ProxyProcess, StderrTail, Stream};
use super::terminal::TerminalLogin;
use super::{DialError, Dialler, Endpoint, unused_login};
use crate::advice::rounded;
use crate::files::descriptors::{self, Priority};
use crate::files::pod::is_in_pod;
use crate::names;
use crate::transport::settings::{PEER_VERSION_LINE, VERSION_LINE};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// How long to wait for one address before the next address is tried in parallel.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// The fraction of the dial timeout that name resolution may use.
const LOOK_UP_SHARE: f64 = 0.8;

/// The timeout for resolving the name of a pod's Kubernetes Service. If the Service does not exist,
/// the query is forwarded to name servers outside Kubernetes, which may be slow.
const SERVICE_LOOK_UP_MAX: Duration = Duration::from_millis(500);

/// The interval between attempts to connect to a pod. A new attempt may succeed as soon as
/// kube-proxy has updated its routing rules, which it does once a second.
const NEXT_ATTEMPT_AFTER: Duration = Duration::from_millis(400);

/// If the TCP connection is not established within this time, a client tries the next node in
/// parallel.
///
/// A busy node does not cause such a delay, because its kernel completes the TCP handshake. A delay
/// therefore means that the host is far away, or that packets are being dropped.
pub const SILENT_AFTER: Duration = Duration::from_millis(200);

tokio::task_local! {
    /// Notified when a dial in this task has not connected within [`SILENT_AFTER`]. The dial itself
    /// continues.
    pub static SILENCE: Arc<Notify>;
}

/// Opens a TCP connection to the endpoint, or starts its proxy command if it has one.
pub(super) async fn open_stream(
    dialler: Dialler,
    endpoint: &Endpoint,
    target: &str,
    limit: Duration,
    terminal: &mut Option<TerminalLogin>,
    stderr: &mut StderrTail,
) -> Result<Stream, DialError> {
    let Some(args) = &endpoint.by_way_of else {
        let mut connecting = std::pin::pin!(connect(&endpoint.host, endpoint.port, target, limit));
        if let Ok(stream) = tokio::time::timeout(SILENT_AFTER, &mut connecting).await {
            return stream.map(Stream::Dialled);
        }
        // `SILENCE` is not set if the caller has no other node to try.
        let _ = SILENCE.try_with(|silence| silence.notify_one());
        return connecting.await.map(Stream::Dialled);
    };
    // Wait if too many recent proxy commands for this node were abandoned during their login.
    unused_login::wait_for_capacity(&endpoint.host, endpoint.port).await;
    let version = match dialler {
        Dialler::Client => VERSION_LINE,
        Dialler::Peer => PEER_VERSION_LINE,
    };
    let address = (endpoint.host.as_str(), endpoint.port);
    let proxy = ProxyProcess::log_in(args, address, version, terminal, stderr);
    let proxy = proxy.await.map_err(|source| {
        let target = target.to_string();
        let program = args.join(" ");
        DialError::Program { target, program, source }
    })?;
    Ok(Stream::Proxy(Box::new(proxy)))
}

/// Fails if a node's connection to a peer has taken a file descriptor that the node's log needs.
pub(super) fn check_descriptor(stream: &Stream, target: &str) -> Result<(), DialError> {
    let Stream::Dialled(socket) = stream else { return Ok(()) };
    descriptors::check(socket, Priority::Node).map_err(|error| {
        let attempts = Vec::from_iter(socket.peer_addr().map(|address| (address, error)));
        DialError::Connect { target: target.to_owned(), attempts }
    })
}

async fn connect(
    host: &str,
    port: u16,
    target: &str,
    limit: Duration,
) -> Result<TcpStream, DialError> {
    match service_of_pod(host).filter(|_| is_in_pod()) {
        // If the DNS lookup for a pod fails, do not fall back to the last known address. The pod
        // may have been recreated, which gives it a new address.
        Some(service) => {
            let pod_lookup = look_up(host, limit, names::look_up(host, port));
            connect_to_pod((&service, port), pod_lookup, target).await
        }
        None => {
            let addresses = look_up(host, limit, names::look_up_or_cached(host, port)).await?;
            connect_any(addresses.into(), target).await
        }
    }
}

/// Derives the name of a per-pod Service from the host name of a StatefulSet pod. For example,
/// `paxos-0.paxos` yields `paxos-0`, and `paxos-0.paxos.shop` yields `paxos-0.shop.svc`.
fn service_of_pod(host: &str) -> Option<String> {
    let mut labels = host.splitn(3, '.');
    let pod = labels.next()?;
    let stateful_set = labels.next()?;
    // The pod's name must be the name of the StatefulSet, a dash and a number.
    pod.strip_prefix(stateful_set)?.strip_prefix('-')?.parse::<u32>().ok()?;
    Some(match labels.next() {
        None => pod.to_owned(),
        Some(namespace) if !namespace.contains('.') => format!("{pod}.{namespace}.svc"),
        Some(domain) => format!("{pod}.{domain}"),
    })
}

/// Connects to a pod through its Kubernetes Service, and falls back to the pod's own address. The
/// Service is preferred because its address never changes. A recreated pod has a new address, and
/// DNS caches return the old address for up to 30 seconds.
///
/// The Service may still route a connection attempt to a deleted pod. That attempt hangs even after
/// the new pod is ready, because retransmitted packets follow the same route. This function
/// therefore starts additional attempts at regular intervals, and returns the result of the first
/// attempt to finish. The caller's dial timeout limits the number of attempts.
async fn connect_to_pod(
    service: (&str, u16),
    pod_lookup: impl Future<Output = Result<impl IntoIterator<Item = SocketAddr>, DialError>>,
    target: &str,
) -> Result<TcpStream, DialError> {
    let service = tokio::time::timeout(SERVICE_LOOK_UP_MAX, names::look_up(service.0, service.1));
    let (service, pod) = tokio::join!(service, pod_lookup);
    // If the Service's lookup has timed out or failed, it contributes no addresses.
    let mut addresses: VecDeque<SocketAddr> = service.into_iter().flatten().flatten().collect();
    match pod {
        Ok(pod_addresses) => addresses.extend(pod_addresses),
        Err(error) if addresses.is_empty() => return Err(error),
        // The pod's name may not be in DNS yet. The Service's addresses are enough.
        Err(_) => {}
    }

    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(connect_any(addresses.clone(), target));
        tokio::select! {
            Some(outcome) = attempts.next() => return outcome,
            () = tokio::time::sleep(NEXT_ATTEMPT_AFTER) => {}
        }
    }
}

/// Waits for the result of a DNS lookup, but gives up shortly before the dial timeout `limit`.
///
/// A resolver can take much longer than `limit` to report an unknown name. By giving up first, this
/// function can report a name resolution error, where the user would otherwise see a generic
/// timeout.
///
/// A lookup that times out continues in the background, and the next dial uses its result.
async fn look_up<T>(
    host: &str,
    limit: Duration,
    lookup: impl Future<Output = io::Result<T>>,
) -> Result<T, DialError> {
    let limit = limit.mul_f64(LOOK_UP_SHARE);
    let timed_out = |_| {
        let what = format!("name resolution timed out after {}", rounded(limit));
        Err(io::Error::new(io::ErrorKind::TimedOut, what))
    };
    let lookup = tokio::time::timeout(limit, lookup).await.unwrap_or_else(timed_out);
    lookup.map_err(|source| DialError::Resolve { host: host.to_owned(), source })
}

/// Tries the addresses in order and returns the first connection. If an attempt is slow, the next
/// attempt starts in parallel.
async fn connect_any(
    mut waiting: VecDeque<SocketAddr>,
    target: &str,
) -> Result<TcpStream, DialError> {
    let mut connecting = FuturesUnordered::new();
    let mut attempts = Vec::new();
    loop {
        if let Some(address) = waiting.pop_front() {
            connecting.push(async move { (address, TcpStream::connect(address).await) });
        }
        if connecting.is_empty() {
            return Err(DialError::Connect { target: target.to_string(), attempts });
        }
        tokio::select! {
            Some((address, outcome)) = connecting.next() => match outcome {
                Ok(stream) => return Ok(stream),
                Err(error) => attempts.push((address, error)),
            },
            () = tokio::time::sleep(NEXT_ADDRESS_AFTER), if !waiting.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_of_a_stateful_set_has_a_service() {
        for (host, service) in [
            ("paxos-0.paxos", Some("paxos-0")),
            ("my-db-12.my-db.shop", Some("my-db-12.shop.svc")),
            ("db-1.db.shop.svc.cluster.local", Some("db-1.shop.svc.cluster.local")),
            ("paxos-0", None),
            ("node-1.example.org", None),
            ("db-x.db", None),
            ("10.0.0.1", None),
        ] {
            assert_eq!(service_of_pod(host).as_deref(), service, "{host}");
        }
    }

    #[tokio::test]
    async fn a_pod_is_reached_by_its_service_while_its_own_name_is_unknown() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let unknown = async { Err::<std::vec::IntoIter<_>, _>(io::Error::other("not known")) };
        let own = look_up("paxos-0.paxos", Duration::from_secs(5), unknown);
        let stream = connect_to_pod(("127.0.0.1", address.port()), own, "paxos-0").await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), address);
    }

    #[tokio::test]
    async fn a_host_without_an_address_is_not_called_overloaded() {
        let limit = Duration::from_millis(50);
        let unknown = async { Err::<(), _>(io::Error::other("Name or service not known")) };
        let message = look_up("paxos-9.paxos", limit, unknown).await.unwrap_err().to_string();
        assert!(message.starts_with("cannot resolve paxos-9.paxos: Name or"), "{message}");
        let silent = std::future::pending::<io::Result<()>>();
        let message = look_up("paxos-9.paxos", limit, silent).await.unwrap_err().to_string();
        assert!(
            message.contains("cannot resolve") && message.contains("timed out after 40ms"),
            "{message}"
        );
    }
}
