//! The released paths in `paxos_ssh::settings`.

pub use crate::config::autopilot;
pub use paxos_ssh_server::config::{
    Environment, FILE_BYTES_MAX, Location as Place, PeerHint, Problem, QuorumSizes, SettingsError,
    Source, SshSettings, StoreLimit, TimeoutBounds, Timeouts, read_some,
};
pub use paxos_ssh_server::released::settings::definitions::DEFINITIONS;
pub use paxos_ssh_server::released::settings::values::{Loaded, Settings};

pub mod definitions {
    pub use paxos_ssh_server::config::definitions::{Otherwise, VARIABLE_PREFIX};
    pub use paxos_ssh_server::released::settings::definitions::{DEFINITIONS, Definition, named};
}
pub mod kind {
    pub use paxos_ssh_server::config::kind::Bounds;
    pub use paxos_ssh_server::released::settings::kind::{Field, Kind};
}
pub mod live {
    pub use paxos_ssh_server::released::settings::live::{Change, LiveSettings, Standing};
}
pub mod report {
    pub use paxos_ssh_server::released::settings::report::{changes, check, explain, show};
}
