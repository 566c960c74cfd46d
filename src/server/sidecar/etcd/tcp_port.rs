//! A TCP listener for the etcd API. During a migration, etcd may still be using the port when the
//! sidecar starts, so the listener can wait for the port to become free.

use crate::api::http::Listener;
use crate::etcd::ports::Networks;
use crate::sidecar::{cannot_listen, try_listen};
use crate::telemetry::throttle::throttled;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::wire::error::Failure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, ErrorKind::AddrInUse};
use std::net::SocketAddr;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

/// How often to retry binding a port that is in use. After etcd releases the port, clients find it
/// closed for at most this long.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The default connection limit of a port. The sidecar forwards all watches of its clients to a
/// node over a single SSH channel. That channel has enough capacity for this many clients.
const CONNECTIONS_MAX: u64 = 8192;

/// The file descriptors reserved for handshakes, the other listeners, and connections to nodes.
const RESERVED_FILES: u64 = 768;

/// The memory needed per connection. It covers the connection's buffers, plus a small allowance for
/// requests and responses that is guaranteed to every connection.
const CONNECTION_BYTES: u64 = 256 << 10;

/// Raises the open-file limit to the hard limit, and returns how many connections each port can
/// support. The available file descriptors and memory are divided evenly among `ports` ports.
pub(super) fn connections_possible(ports: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    // If this fails, the calculation below uses the old limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let by_files = getrlimit(Resource::Nofile).current.map(|it| it.saturating_sub(RESERVED_FILES));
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
    /// Whether etcd had the port when the sidecar started.
    pub(super) began_with_etcd: bool,
    sockets: Arc<Sockets>,
}

#[derive(Default)]
struct Sockets {
    listener: OnceLock<TcpListener>,
    /// The marker socket of [`TcpPort::mark_as_serving`]. It must outlive `listener`, so it is
    /// declared after that field (Rust drops fields in declaration order).
    marker: OnceLock<UnixDatagram>,
    /// Held while binding the port. If two tasks of this sidecar tried to bind at the same time,
    /// one would find the port in use and wrongly conclude that etcd has it.
    binding: Mutex<()>,
}

/// The process that listens on a port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PortOwner {
    ThisSidecar,
    /// Another sidecar, which already serves the data that was imported from etcd.
    ServingSidecar,
    /// A process that is not known to be a sidecar, and is therefore assumed to be etcd. The
    /// sidecar cannot confirm the assumption by sending a request, because etcd may require a
    /// client certificate.
    Etcd,
}

/// Returns the name of the Unix socket that marks a port as held by a sidecar. The name is in
/// Linux's abstract namespace, so it behaves like the port itself: it is local to a network
/// namespace, and is released when its process exits.
#[cfg(target_os = "linux")]
fn marker_name(port: SocketAddr) -> io::Result<unix::SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    unix::SocketAddr::from_abstract_name(format!("paxos-sidecar/{port}"))
}

#[cfg(not(target_os = "linux"))]
fn marker_name(_port: SocketAddr) -> io::Result<unix::SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

impl TcpPort {
    /// Binds `address`. If the port is in use and `may_wait` is set, this succeeds anyway, and
    /// `accept` binds the port once it is free.
    pub(super) async fn open(address: SocketAddr, may_wait: bool) -> Result<TcpPort, Failure> {
        let mut port =
            TcpPort { address, networks: None, began_with_etcd: false, sockets: Arc::default() };
        match try_listen(address).await {
            Ok(listener) => {
                port.address = listener.local_addr().unwrap_or(address);
                port.sockets.listener.get_or_init(|| listener);
            }
            Err(error) if may_wait && error.kind() == AddrInUse => {
                warn!(%address, "the port for etcd's API is in use; waiting until it is free");
                port.began_with_etcd = port.holder().await == PortOwner::Etcd;
            }
            Err(error) => return Err(cannot_listen(address, &error)),
        }
        Ok(port)
    }

    /// Binds the marker socket, which tells other sidecars that this port belongs to a sidecar that
    /// serves the data imported from etcd.
    ///
    /// During a restart, the new sidecar may start before the old sidecar has exited. Without the
    /// marker, the new sidecar would find the port in use and assume that etcd is still running.
    pub(super) fn mark_as_serving(&self) {
        if let Ok(marker) = marker_name(self.address).and_then(|it| UnixDatagram::bind_addr(&it)) {
            self.sockets.marker.get_or_init(|| marker);
        }
    }

    fn is_marked(&self) -> bool {
        marker_name(self.address).and_then(|it| UnixDatagram::unbound()?.connect_addr(&it)).is_ok()
    }

    /// Binds the port if it is free, and returns which process listens on it now.
    pub(super) async fn holder(&self) -> PortOwner {
        let holder = self.probe().await;
        if holder != PortOwner::Etcd {
            return holder;
        }
        // Check again. A sidecar that is being killed may close its marker just before its port,
        // and looks like etcd for that moment.
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
        self.probe().await
    }

    async fn probe(&self) -> PortOwner {
        let is_marked = self.is_marked();
        match self.try_bind().await {
            Ok(_) => PortOwner::ThisSidecar,
            Err(_) if is_marked => PortOwner::ServingSidecar,
            Err(_) => PortOwner::Etcd,
        }
    }

    async fn try_bind(&self) -> io::Result<&TcpListener> {
        let _binding = self.sockets.binding.lock().await;
        if let Some(listener) = self.sockets.listener.get() {
            return Ok(listener);
        }
        let listener = try_listen(self.address).await?;
        info!(address = %self.address, "listening on the port");
        Ok(self.sockets.listener.get_or_init(|| listener))
    }

    async fn bind(&self) -> io::Result<&TcpListener> {
        loop {
            match self.try_bind().await {
                Err(error) if error.kind() == AddrInUse => {
                    tokio::time::sleep(BIND_RETRY_INTERVAL).await
                }
                bound => return bound,
            }
        }
    }
}

impl Listener for TcpPort {
    type Stream = TcpStream;

    const HIDES_CLOSE: bool = TcpListener::HIDES_CLOSE;

    async fn accept(&self) -> io::Result<TcpStream> {
        let listener = self.bind().await?;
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
