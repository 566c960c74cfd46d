//! The released paths in `paxos_ssh::sidecar`.

pub use paxos_ssh_server::released::sidecar_calls::run;
pub use paxos_ssh_server::sidecar::{header_refusals, refusals, translates};

pub mod ask {
    pub use paxos_ssh_server::released::sidecar_ask::{
        Action, Ask, about_key, about_keys, timeout_alone,
    };
    pub use paxos_ssh_server::sidecar::key_routes::{Headers, revision_of};
}
pub mod cluster {
    pub use paxos_ssh_server::released::sidecar_calls::cluster::{ask, unasked};
    pub use paxos_ssh_server::sidecar::cluster::{Cluster, ClusterHealth, JsonResponse as Told};
}
pub mod http {
    pub use paxos_ssh_server::sidecar::http::{Http, header_refusals};
}
pub mod metrics {
    pub use paxos_ssh_server::released::sidecar_types::Way;
    pub use paxos_ssh_server::sidecar::metrics::Metrics;
}
pub mod settings {
    pub use paxos_ssh_server::released::sidecar_types::Settings;
    pub use paxos_ssh_server::sidecar::settings::{SETTINGS, Setting, VARIABLE, Values};
}
pub mod target {
    pub use paxos_ssh_server::released::sidecar_calls::target::place;
    pub use paxos_ssh_server::sidecar::target::{Observed, Query, Resource};
}
