//! The sidecar's types as they were released: without etcd's API.

use crate::api::socket::Access;
use crate::sidecar::metrics::Interface;
use crate::sidecar::settings::SidecarSettings;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Where a request came in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// On the socket of the program `paxos`.
    Socket,
    /// Over HTTP.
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

/// Settings that can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Names the nodes and the key.
    pub ssh_config: PathBuf,
    /// Where the program `paxos` connects.
    pub socket: Option<PathBuf>,
    /// Where the HTTP interface is served.
    pub api_socket: Option<PathBuf>,
    /// Where it is served over TCP, and the file with the token for that.
    pub api_listen: Option<(SocketAddr, PathBuf)>,
    /// Where health and metrics are served.
    pub http: Option<SocketAddr>,
    /// Who may open the sockets.
    pub access: Access,
    /// Of a request over HTTP that names none.
    pub timeout: Duration,
    /// Requests in progress.
    pub requests_max: usize,
    /// Connections to each socket and address.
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
