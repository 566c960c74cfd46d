//! The released paths in `paxos_ssh::config`.

pub use paxos_ssh_server::config::{
    DEFINITIONS, Environment, FILE_BYTES_MAX, Loaded, Location, Location as Place, PeerHint,
    Problem, QuorumSizes, Settings, SettingsError, Source, SshSettings, StoreLimit, TimeoutBounds,
    Timeouts, read_some,
};

pub mod autopilot {
    pub use paxos_ssh_server::config::autopilot::{AutopilotMode, AutopilotSettings};
}
pub mod definitions {
    pub use paxos_ssh_server::config::definitions::{
        DEFINITIONS, Definition, Otherwise, VARIABLE_PREFIX, named,
    };
}
pub mod kind {
    pub use paxos_ssh_server::config::kind::{Bounds, Field, Kind};
}
pub mod leader {
    pub use paxos_ssh_server::config::leader::LeaderSettings;
}
pub mod live {
    pub use paxos_ssh_server::config::live::{Change, LiveSettings, Standing};
}
pub mod tenants {
    pub use paxos_ssh_server::config::tenants::TenantLimits;
}
