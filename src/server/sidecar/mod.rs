//! `paxos sidecar`: a proxy that runs next to an application and connects it to the cluster. The
//! sidecar is not a cluster member: it stores no data and never votes.
//!
//! * [`settings`] reads the configuration from flags, environment variables and a file.
//! * [`cluster`] maintains the connection and reloads changed credentials. [`hangup`] forces a
//!   reload on SIGHUP, and [`credentials`] detects a change of permissions.
//! * [`verbs`] serves the `paxos` command on a local socket. It uses [`lists`] for paginated lists,
//!   [`calls`] for RPC channels, and [`streams`] for watches and locks.
//! * [`http`](mod@http) serves the HTTP API. [`target`] parses the path and query, [`key_routes`]
//!   builds the cluster request, and [`conditions`] handles conditional headers. [`token`]
//!   authenticates TCP clients, and [`pages`] serves probes and metrics.
//! * [`etcd`] serves the etcd API, configured by [`etcd_settings`]. [`delegate`] gives each etcd
//!   user a separate connection to the cluster.
//! * [`keys`] sends the reads and writes of all interfaces to the cluster. [`locks`] prevents a
//!   request that its client has abandoned from breaking a lock.
//! * [`limiter`] limits concurrent requests, [`budget`] limits their memory, and [`waits`] limits
//!   long-lived connections.
//!
//! The sidecar guarantees two things:
//!
//! * Every response tells the client one of three outcomes: the request succeeded, it was
//!   definitely not applied, or it may have been applied. This holds even if nodes or connections
//!   fail, or credentials change.
//! * A process that can open the sidecar's sockets has exactly the permissions of the sidecar's
//!   certificate.

mod batch;
mod budget;
mod calls;
pub mod cluster;
mod conditions;
mod credentials;
mod data;
mod delegate;
mod etcd;
mod etcd_settings;
mod floor;
mod hangup;
pub mod http;
pub mod key_routes;
mod keys;
mod limiter;
mod lists;
mod locks;
pub mod metrics;
mod node_query;
mod pages;
mod routes;
pub mod settings;
mod streams;
pub mod target;
mod token;
mod verbs;
mod waits;

pub use {etcd::translates, http::header_refusals, routes::refusals};

use crate::api::http::{Grace, Limits, serve, serve_within};
use crate::api::local::{self, LocalSocket};
use crate::api::socket::{Socket, SocketError};
use crate::telemetry::watchdog::Watchdog;
use crate::tenants::memory::SMALL_BYTES;
use cluster::Cluster;
use etcd::Etcd;
use etcd_settings::Port;
use http::{Http, ListenerService};
use limiter::{Drain, RequestLimiter};
use metrics::Metrics;
use pages::Pages;
use paxos_ssh_interface::command::words::txn::TXN_TEXT_BYTES_MAX;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::local::SocketPath;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketType, connect, socket};
use settings::SidecarSettings;
use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use verbs::Verbs;
use waits::WaitPermits;

/// How long requests in progress may take to finish at shutdown. This is longer than the usual
/// request timeout, and shorter than Kubernetes' termination grace period.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the last responses may take to be written after the listeners have closed. Clients
/// cannot renew their leases during this time.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The listen backlog, which must be large enough for a burst of connections. Linux caps it at
/// `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Runs the sidecar until `stopped` resolves and the requests in progress have finished.
///
/// # Errors
/// `busy` if a socket or an address is in use; otherwise `bad_settings` or `internal`.
pub(crate) async fn run_until(
    settings: SidecarSettings,
    hangups: Option<Signal>,
    stopped: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let metrics = Arc::new(Metrics::default());
    let cluster = Arc::new(Cluster::from_config(&settings.ssh_config, Arc::clone(&metrics))?);
    let limiter = RequestLimiter::new(settings.requests_max, metrics.requests_in_progress.clone());
    let limiter = Arc::new(limiter);
    let stop = CancellationToken::new();
    let etcd_drain = Drain::before(&stop);
    let mut serving = JoinSet::new();

    // Serve the HTTP API, and the health and metrics endpoints.
    let pages = Pages { cluster: Arc::clone(&cluster), metrics: Arc::clone(&metrics) };
    let waits = || WaitPermits::within(settings.connections_max);
    let http = |token_file| {
        let pages = pages.clone();
        let limiter = Arc::clone(&limiter);
        let timeout = settings.timeout;
        let http = Http { pages, room: limiter, timeout, token_file };
        Arc::new(ListenerService { http, waits: Arc::new(waits()) })
    };
    let limits =
        Limits { connections_max: waits().connections_max(), body_bytes_max: TXN_TEXT_BYTES_MAX };
    let bounds = || (limits, Grace::FOR_WRITES, limiter.budget.for_http());
    if let Some(path) = &settings.api_socket {
        let socket = bind(path, |path| Socket::bind(path, settings.access))?;
        serving.spawn(serve_within(socket, bounds(), http(None), stop.clone()));
    }
    if let Some((address, file)) = &settings.api_listen {
        let listener = listen(*address).await?;
        serving.spawn(serve_within(listener, bounds(), http(Some(file.clone())), stop.clone()));
    }
    if let Some(address) = settings.http {
        let limits = Limits { connections_max: settings.connections_max, body_bytes_max: 0 };
        serving.spawn(serve(listen(address).await?, limits, Arc::new(pages.clone()), stop.clone()));
    }

    // Serve the etcd API. SIGHUP rereads `token_file`, and clears this API's `token_cache`.
    let mut token_cache = None;
    let etcd_token = settings.etcd_port.as_ref().and_then(Port::token);
    let token_file = settings.api_listen.as_ref().map(|(_, file)| file.clone()).or(etcd_token);
    if settings.etcd_socket.is_some() || settings.etcd_port.is_some() {
        let parts = (Arc::clone(&cluster), Arc::clone(&limiter), Arc::clone(&metrics));
        let etcd = Etcd::new(parts, etcd_drain.clone(), stop.clone());
        token_cache = Box::pin(etcd::open(etcd, &settings, &mut serving)).await?;
    }

    // Serve the `paxos` command on the local socket.
    let socket = settings.socket.as_deref();
    let socket = socket.map(|path| bind(path, |path| LocalSocket::bind_at(path, settings.access)));
    let verbs = socket.transpose()?.map(|socket| {
        socket.connections().set_max(limits.connections_max);
        let verbs = Verbs::new(Arc::clone(&cluster), metrics, Arc::clone(&limiter), waits());
        let socket = socket.reading_ahead(SMALL_BYTES);
        tokio::spawn(socket.serve(Arc::new(verbs), Watchdog::default().watch(local::watched())))
    });

    let [socket_path, http_path] =
        [&settings.socket, &settings.api_socket].map(|path| path.as_ref()?.to_str());
    info!(socket = socket_path, http = http_path, "ready");
    tokio::select! {
        () = stopped => {}
        () = cluster.keep() => {}
        () = hangup::handle(hangups, &cluster, (token_file.as_deref(), token_cache)) => {}
    }
    let close_listeners = || {
        stop.cancel();
        verbs.iter().for_each(JoinHandle::abort);
    };
    shut_down(&cluster, &limiter, &etcd_drain, close_listeners, serving).await;
    Ok(())
}

/// Ends the streams, and waits for the requests in progress. The listeners stay open meanwhile, so
/// that clients can renew and release their leases. The etcd API is drained last, because that
/// closes its listeners.
async fn shut_down(
    cluster: &Cluster,
    limiter: &RequestLimiter,
    etcd_drain: &Drain,
    close_listeners: impl FnOnce(),
    mut serving: JoinSet<()>,
) {
    cluster.set_stopping(limiter::shutting_down().message);
    limiter.closing.cancel();
    let drained = async {
        // A slow request on another API must leave time for the etcd API.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT / 2, limiter.emptied()).await;
        etcd_drain.run().await;
        limiter.emptied().await;
    };
    let is_idle = tokio::time::timeout(SHUTDOWN_TIMEOUT, drained).await.is_ok();
    close_listeners();
    let flushed = async {
        while serving.join_next().await.is_some() {}
        limiter.emptied().await;
    };
    if is_idle && tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_ok() {
        info!("stopped");
    } else {
        warn!("stopped with requests still in progress");
    }
}

/// Binds a Unix socket. Fails if another process is listening on it.
fn bind<S>(path: &Path, bind: impl FnOnce(&Path) -> Result<S, SocketError>) -> Result<S, Failure> {
    if is_served(path) {
        let message =
            format!("another process is already listening on the socket {}", path.display());
        return Err(Failure::new(Code::Busy, message, "stop that process, or use another socket"));
    }
    bind(path).map_err(|error| Failure::of(Code::BadSettings, &error))
}

/// Returns whether a process is listening on the socket, without blocking. A full backlog counts as
/// listening, because it means that the process exists but is busy or hung.
fn is_served(path: &Path) -> bool {
    let Ok(address) = SocketPath::new(path) else { return false };
    let connected = SocketAddrUnix::new(address.path()).and_then(|address| {
        let socket = socket(AddressFamily::UNIX, SocketType::STREAM, None)?;
        rustix::io::ioctl_fionbio(&socket, true)?;
        connect(&socket, &address)
    });
    matches!(connected, Ok(()) | Err(Errno::AGAIN))
}

async fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    try_listen(address).await.map_err(|error| cannot_listen(address, &error))
}

async fn try_listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    rustix::net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

fn cannot_listen(address: SocketAddr, error: &std::io::Error) -> Failure {
    let message = format!("cannot listen on {address}: {error}");
    Failure::new(Code::Busy, message, "choose a free address and port on this machine")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn a_socket_with_a_full_queue_is_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("paxos.sock");
        assert!(!is_served(&path));
        let listener = UnixListener::bind(&path).unwrap();
        // A backlog of 0 allows one pending connection.
        rustix::net::listen(&listener, 0).unwrap();
        let _first = UnixStream::connect(&path).unwrap();
        assert!(is_served(&path));
        drop(listener);
        assert!(!is_served(&path), "a stale socket file is ignored");
    }
}
