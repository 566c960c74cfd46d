//! The backward-compatible `settings` module. It contains only the settings that existed when this
//! API was released. The current implementation is in `config`.

pub mod definitions;
pub mod kind;
pub mod live;
pub mod report;
pub mod values;

pub use crate::config::{
    Environment, FILE_BYTES_MAX, PeerHint, Problem, QuorumSizes, SettingsError, Source,
    SshSettings, StoreLimit, TimeoutBounds, Timeouts, autopilot, read_some,
};
pub use definitions::DEFINITIONS;
pub use values::{Loaded, Settings};
