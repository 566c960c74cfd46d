//! A TCP listener for the etcd API. During a migration, etcd may still be using the port when the
//! sidecar starts, so the listener can wait for the port to become free.

use crate::api::http::Listener;
use crate::etcd::ports::Networks;
use crate::sidecar::{cannot_listen, try_listen};
use crate::telemetry::throttle::throttled;
use crate::wire::error::Failure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, ErrorKind::AddrInUse};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OnceCell;
use tracing::{info, warn};

/// How often to retry binding a port that is in use. After etcd releases the port, clients find it
/// closed for at most this long.
const BIND_EVERY: Duration = Duration::from_millis(50);

/// The default connection limit of a port. The watches of this many connections fit into one
/// channel to a node.
const CONNECTIONS_MAX: u64 = 8192;

/// The file descriptors reserved for handshakes, the other listeners, and connections to nodes.
const FILES_KEPT: u64 = 768;

/// The memory needed per connection, for its buffers and its guaranteed share of request and
/// response memory.
const CONNECTION_BYTES: u64 = 256 << 10;

/// Raises the open-file limit to the hard limit, and returns how many connections each port can
/// support. The available file descriptors and memory are divided evenly among `ports` ports.
pub(super) fn connections_possible(ports: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let _else_it_stays = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let by_files = getrlimit(Resource::Nofile).current.map(|it| it.saturating_sub(FILES_KEPT));
    let by_memory = crate::config::memory::of_process().map(|it| it / CONNECTION_BYTES);
    by_files
        .into_iter()
        .chain(by_memory)
        .map(|all| all / ports as u64)
        .fold(CONNECTIONS_MAX, u64::min) as usize
}

#[derive(Clone)]
pub(super) struct TcpPort {
    pub(super) address: SocketAddr,
    /// The networks from which clients are accepted, or `None` to accept any client.
    pub(super) networks: Option<Networks>,
    listener: Arc<OnceCell<TcpListener>>,
}

impl TcpPort {
    /// Binds `address`. If the port is in use and `may_wait` is set, this succeeds anyway, and
    /// `accept` binds the port once it is free.
    pub(super) async fn open(address: SocketAddr, may_wait: bool) -> Result<TcpPort, Failure> {
        match try_listen(address).await {
            Ok(listener) => {
                let address = listener.local_addr().unwrap_or(address);
                Ok(TcpPort { address, networks: None, listener: Arc::new(listener.into()) })
            }
            Err(error) if may_wait && error.kind() == AddrInUse => {
                warn!(%address, "another process has the port of etcd's API; waiting for it");
                Ok(TcpPort { address, networks: None, listener: Arc::default() })
            }
            Err(error) => Err(cannot_listen(address, &error)),
        }
    }

    pub(super) fn is_taken(&self) -> bool {
        self.listener.initialized()
    }

    async fn take(&self) -> io::Result<TcpListener> {
        loop {
            match try_listen(self.address).await {
                Err(error) if error.kind() == AddrInUse => tokio::time::sleep(BIND_EVERY).await,
                bound => return bound.inspect(|_| info!(address = %self.address, "took the port")),
            }
        }
    }
}

impl Listener for TcpPort {
    type Stream = TcpStream;

    const HIDES_CLOSE: bool = TcpListener::HIDES_CLOSE;

    async fn accept(&self) -> io::Result<TcpStream> {
        let listener = self.listener.get_or_try_init(|| self.take()).await?;
        loop {
            let stream = Listener::accept(listener).await?;
            let Ok(client) = stream.peer_addr() else { continue };
            if self.networks.as_ref().is_none_or(|it| it.contains(client.ip())) {
                return Ok(stream);
            }
            throttled!(warn, %client, "refused a client: it is not within etcd_trust_network");
        }
    }
}
