//! The paths under which released versions had modules that lie elsewhere now.
//!
//! Each folder re-exports its part of this file, hidden from the documentation. Code of this
//! project uses the new paths. `tests/library/released_paths.rs` lists what must resolve.

pub mod controller {
    pub use crate::controller::deploy::{destroy, restore};
    pub use crate::controller::plan::gather;
    pub use crate::controller::status::membership;
}

pub mod controller_host {
    pub use crate::controller::agent;
    pub use crate::controller::agent::{background, lifecycle, local, systemd};
    pub use crate::controller::reach::{bootstrap, host_pool, pod_host, remote};
}

pub mod controller_keys {
    pub use crate::controller::rotation::{
        commands, delivery, newest, renewal, rotate, rotate_node, schedule,
    };
}

pub mod controller_recover {
    pub use crate::controller::agent::remains;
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
    pub use crate::node::runtime::{clock, gossip, handle, inbox, links, runner};
    pub use crate::node::snapshots::schedule as due_snapshots;
    pub use crate::node::start::{genesis as founding, restored, unsafe_recovery};
    pub use crate::node::state::{event, settings, timeouts as estimate, world};
}

pub mod paxos {
    pub use crate::paxos::members::{change as member_change, reconfiguration, unsafe_recovery};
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
    pub use crate::files::{encoding, file_lock, home_path, yaml, yaml_slips};
    pub use crate::wire::log::{
        command, configuration, entry, genesis, record, recovery_file, snapshot_head,
    };
    pub use crate::wire::peer::{
        gossip, member_call, message, snapshot_call, store_call, trace_call,
    };
    pub use crate::wire::show::{
        answer, escape as visible, event, probe, report, settings_report, snapshot_file, trace,
    };
    pub use crate::wire::words::{grammar, help, logs, member_words, request, spelling, verb};
}
