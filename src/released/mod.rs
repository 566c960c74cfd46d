//! Backward compatibility for code that was written against earlier releases of this crate.
//!
//! If a public module has moved, it is re-exported here under its old name. If a public type has
//! changed, this module keeps the old definition, its conversions to the current type, and the
//! functions that use the old definition.
//!
//! The inline modules below correspond to the crate's top-level modules. For example, `crate::disk`
//! re-exports the contents of `released::disk`, hidden from the documentation. The project's own
//! code uses the new paths. `tests/library/released_paths.rs` lists the old paths that must keep
//! working.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

mod api;
pub mod bench_load;
pub mod cli_output;
pub mod client_rpc;
pub mod controller;
mod node_event;
mod node_links;
pub mod renamed;
pub mod settings;
pub mod sidecar_ask;
pub mod sidecar_calls;
pub mod sidecar_types;
mod store_call;
pub mod store_command;
pub mod v0_4;
pub mod wire_answer;
mod wire_command;
pub mod wire_failure;
pub mod wire_member_call;
pub mod wire_peer;
pub mod wire_request;
pub mod wire_rpc;
pub mod wire_verb;
mod wire_words;

pub mod api_paths {
    pub use super::api::Api;

    /// The traits through which the client API accesses a node.
    pub mod backend {
        pub use crate::released::api::Backend;
        pub use crate::released::v0_4::handle::Reads;
    }
}

pub mod disk {
    pub use crate::disk::log::{memory, reader, writer};
    pub use crate::disk::snapshots::{
        backup, reader as snapshot_reader, thread as snapshot_thread, worker as snapshot_worker,
    };
}

pub mod node {
    pub use crate::node::members::contacts;
    pub use crate::node::observe::{recorder, report, status, story, trace};
    pub use crate::node::runtime::{clock, gossip, handle, inbox, runner};
    pub use crate::node::snapshots::schedule as due_snapshots;
    pub use crate::node::start::{genesis as founding, restored, unsafe_recovery};
    pub use crate::node::state::timeouts as estimate;

    /// The settings types used by a node's components.
    pub mod settings {
        pub use crate::released::settings::values::transport;
        pub use crate::released::settings::{
            PeerHint, Settings, SettingsError, SshSettings, TimeoutBounds, Timeouts,
        };
    }

    /// The events of a node.
    pub mod event {
        pub use crate::released::node_event::*;
    }

    /// The adapters between a node and its SSH connections to peers.
    pub mod links {
        pub use crate::node::runtime::links::Arrivals;
        pub use crate::released::node_links::{Departures, lane};
    }

    /// The traits through which a node accesses its environment and its peers.
    pub mod world {
        pub use crate::node::state::world::{TICK, World};
        pub use crate::released::node_links::Peers;
    }
}

pub mod paxos {
    pub use crate::paxos::members::{change as member_change, reconfiguration, unsafe_recovery};
}

pub mod sidecar {
    pub use super::sidecar_ask as ask;
    pub use super::sidecar_calls::run;
}

pub mod transport {
    pub use crate::transport::client::{config_text, credentials};
    pub use crate::transport::peers::gossip;
    pub use crate::transport::pki::{
        bundle, ca_key, certify, diagnosis, identity, keyring, live, no_follow as confined,
        node_key, rights, source, succession,
    };
    pub use crate::transport::server::session;
}

pub mod wire {
    pub use super::wire_member_call as member_call;
    pub use super::wire_words::{grammar, member_words};
    pub use super::{
        wire_answer as answer, wire_failure as failure, wire_request as request, wire_verb as verb,
    };
    pub use crate::files::{encoding, file_lock, home_path, yaml, yaml_slips};
    pub use crate::wire::log::{
        configuration, entry, genesis, record, recovery_file, snapshot_head,
    };
    pub use crate::wire::peer::{gossip, message, snapshot_call, trace_call};
    pub use crate::wire::show::{
        escape as visible, event, probe, report, settings_report, snapshot_file, trace,
    };
    pub use crate::wire::words::{help, logs, spelling};

    /// The encoding of commands.
    pub mod command {
        pub use crate::released::wire_command::*;
    }

    /// Requests that a node without a copy of the store sends to a learner.
    pub mod store_call {
        pub use crate::released::store_call::*;
    }
}
