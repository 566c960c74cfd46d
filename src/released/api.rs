//! The released paths in `paxos_ssh::api`.

pub use paxos_ssh_server::api::show_in;
pub use paxos_ssh_server::released::api::Api;

pub mod access {
    pub use paxos_ssh_server::api::access::Access;
}
pub mod backend {
    pub use paxos_ssh_server::released::api::Backend;
    pub use paxos_ssh_server::released::v0_4::handle::Reads;
}
pub mod connections {
    pub use paxos_ssh_server::api::connections::{Connections, HttpPermit};
}
pub mod health {
    pub use paxos_ssh_server::api::health::{Health, Stage};
}
pub mod health_http {
    pub use paxos_ssh_server::api::health_http::{Pages, metrics_page, probe_page, show_in, start};
}
pub mod http {
    pub use paxos_ssh_server::api::http::{
        Answer, HeaderMap, Limits, Listener, Method, Request, Response, Service, StatusCode,
        header, serve, text, with_type,
    };
}
pub mod local {
    pub use paxos_ssh_server::api::local::{CONNECTIONS_MAX, LocalSocket, watched};
}
pub mod socket {
    pub use paxos_ssh_server::api::socket::{Access, Socket, SocketError};
}
