//! Backward compatibility for the `controller` module. This keeps the module paths of earlier
//! releases working. It also keeps the old definitions of types that have been extended since.

pub mod agent_call;
mod calls;
pub mod cluster;
mod host_error;
pub mod inventory;
pub mod keys;
mod membership;
pub mod operations;
pub mod plan;

pub mod paths {
    pub use super::calls::{
        backup, bench, deploy, destroy, gather, kubernetes, nodes, restore, status, verify,
    };
    pub use super::inventory::settings as settings_file;
    pub use super::{cluster, inventory};
    pub use crate::controller::apply::rotation;
    pub use crate::controller::facts::observe::{self, membership};
    pub use crate::controller::facts::state;
    pub use crate::controller::host::{agent, reach, wait};
    pub use crate::controller::tools::check;

    /// Recovers a cluster that has lost its quorum.
    pub mod recover {
        pub use super::super::calls::survivors;
        pub use crate::controller::host::agent::remains;
    }
}

pub mod host {
    pub use super::agent_call;
    pub use super::host_error::HostError;
    pub use super::operations::{self, Host};
    pub use crate::controller::host::agent::{background, lifecycle, local, systemd};
    pub use crate::controller::host::reach::{
        bootstrap, child, connect_error, host_pool, login, pod_host, remote, run, tunnel,
    };
}
