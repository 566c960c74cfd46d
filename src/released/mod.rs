//! Re-exports the current items under every path that `paxos_ssh` has released.
//!
//! The items are listed one by one. The other crates also declare items `pub` only to share them
//! with each other, and those must not become part of this package's API.

#![allow(missing_docs, reason = "the items are documented in the crates that define them")]

pub mod api;
pub mod cli;
pub mod client;
pub mod config;
pub mod controller;
pub mod disk;
pub mod files;
pub mod gossip;
pub mod node;
pub mod paxos;
pub mod settings;
pub mod sidecar;
pub mod store;
pub mod telemetry;
pub mod transport;
pub mod wire;

pub mod planted {
    #[cfg(feature = "planted")]
    pub use paxos_ssh_protocol::planted::{Bug, in_force, plant};
}
