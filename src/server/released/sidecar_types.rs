//! Backward-compatible versions of the sidecar's types. They lack the fields and variants for the
//! etcd API.

use crate::api::socket::Access;
use crate::sidecar::metrics::Interface;
use crate::sidecar::settings::SidecarSettings;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The interface on which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// The Unix socket used by the `paxos` command.
    Socket,
    /// The HTTP API.
    Http,
}

impl Way {
    pub(super) fn current(self) -> Interface {
        match self {
            Way::Socket => Interface::Socket,
            Way::Http => Interface::Http,
        }
    }
}

/// The sidecar's validated settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The path of the ssh_config that specifies the nodes and the client key.
    pub ssh_config: PathBuf,
    /// The Unix socket that the `paxos` command connects to.
    pub socket: Option<PathBuf>,
    /// The Unix socket for the HTTP API.
    pub api_socket: Option<PathBuf>,
    /// The TCP address for the HTTP API, and the file with the token that TCP clients must present.
    pub api_listen: Option<(SocketAddr, PathBuf)>,
    /// The HTTP address for health checks and metrics.
    pub http: Option<SocketAddr>,
    /// The access permissions of the Unix sockets.
    pub access: Access,
    /// The default timeout for HTTP requests.
    pub timeout: Duration,
    /// The maximum number of concurrent requests.
    pub requests_max: usize,
    /// The maximum number of connections to each socket or TCP address.
    pub connections_max: usize,
}

impl Settings {
    pub(super) fn of(settings: SidecarSettings) -> Settings {
        Settings {
            ssh_config: settings.ssh_config,
            socket: settings.socket,
            api_socket: settings.api_socket,
            api_listen: settings.api_listen,
            http: settings.http,
            access: settings.access,
            timeout: settings.timeout,
            requests_max: settings.requests_max,
            connections_max: settings.connections_max,
        }
    }

    pub(super) fn current(self) -> SidecarSettings {
        SidecarSettings {
            ssh_config: self.ssh_config,
            socket: self.socket,
            api_socket: self.api_socket,
            api_listen: self.api_listen,
            http: self.http,
            access: self.access,
            timeout: self.timeout,
            requests_max: self.requests_max,
            connections_max: self.connections_max,
            port_connections_max: None,
            etcd_socket: None,
            etcd_port: None,
            etcd_import: None,
        }
    }
}
