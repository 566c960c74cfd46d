//! The TCP port of etcd's API, which an etcd may still have when the sidecar starts.

use crate::api::http::Listener;
use crate::sidecar::{cannot_listen, try_listen};
use crate::wire::error::Failure;
use std::io::{self, ErrorKind::AddrInUse};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OnceCell;
use tracing::{info, warn};

/// Clients find the port closed for at most this long.
const BIND_EVERY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(super) struct TcpPort {
    pub(super) address: SocketAddr,
    listener: Arc<OnceCell<TcpListener>>,
}

impl TcpPort {
    /// With `may_wait`, a port that is in use is taken as soon as it is free.
    pub(super) async fn open(address: SocketAddr, may_wait: bool) -> Result<TcpPort, Failure> {
        match try_listen(address).await {
            Ok(listener) => {
                let address = listener.local_addr().unwrap_or(address);
                Ok(TcpPort { address, listener: Arc::new(listener.into()) })
            }
            Err(error) if may_wait && error.kind() == AddrInUse => {
                warn!(%address, "another process has the port of etcd's API; waiting for it");
                Ok(TcpPort { address, listener: Arc::default() })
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
        Listener::accept(self.listener.get_or_try_init(|| self.take()).await?).await
    }
}
