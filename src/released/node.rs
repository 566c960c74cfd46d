//! The released paths in `paxos_ssh::node`.

pub use crate::node::members::contacts;
pub use crate::node::observe::{recorder, report, status, story, trace};
pub use crate::node::runtime::{clock, gossip, handle, inbox, runner};
pub use crate::node::snapshots::schedule as due_snapshots;
pub use crate::node::start::{genesis as founding, restored, unsafe_recovery};
pub use crate::node::state::timeouts as estimate;

pub mod driver {
    pub use paxos_ssh_server::node::driver::{
        BundleValidator as Judge, Driver, Parts, RebuildError, StoreView,
    };
}
pub mod event {
    pub use paxos_ssh_server::released::node_event::{ChangeMembers, Event, Write};
    pub use paxos_ssh_server::released::v0_4::event::{
        Lookup, Read, Recall, Reply, RequestError, TakeSnapshot, Trace, Transfer,
    };
}
pub mod links {
    pub use paxos_ssh_server::node::runtime::links::Arrivals;
    pub use paxos_ssh_server::released::node_links::{Departures, lane};
}
pub mod members {
    pub mod contacts {
        pub use paxos_ssh_server::node::members::contacts::Contacts;
    }
}
pub mod observe {
    pub mod recorder {
        pub use paxos_ssh_server::node::observe::recorder::{
            Detail, EVENTS_MAX, Peers, RECALL_EVENTS_MAX, Recalled, Recorded,
        };
    }
    pub mod report {
        pub use paxos_ssh_server::node::observe::report::Identity;
    }
    pub mod status {
        pub use paxos_ssh_server::node::observe::status::{
            AutopilotStatus, Gossiped, Health, HttpStatus, MemberStatus, NODE_LOOP, NodeState,
            PeerState, RUNTIME_LOOP, RoleName, SnapshotStatus, StoreStatus, TransferStatus,
        };
        pub use paxos_ssh_server::released::v0_4::status::NodeStatus;
    }
    pub mod story {
        pub use paxos_ssh_server::node::observe::story::{to_event, to_event as told};
    }
    pub mod trace {
        pub use paxos_ssh_server::node::observe::trace::Traced;
    }
}
pub mod requests {}
pub mod runtime {
    pub mod clock {
        pub use paxos_ssh_server::node::runtime::clock::SystemWorld;
    }
    pub mod gossip {
        pub use paxos_ssh_server::node::runtime::gossip::{GossipInbox, GossipTask, GossipView};
    }
    pub mod handle {
        pub use paxos_ssh_server::node::runtime::handle::{
            Borrowed, NodeHandle, ReadView as Sight, SnapshotStream, ViewOrigin,
        };
    }
    pub mod inbox {
        pub use paxos_ssh_server::node::runtime::inbox::{
            CLIENT_EVENTS_MAX, Inbox, PEER_EVENTS_MAX,
        };
    }
    pub mod links {
        pub use paxos_ssh_server::node::runtime::links::Arrivals;
        pub use paxos_ssh_server::released::v0_4::peers::{Departures, lane};
    }
    pub mod runner {
        pub use paxos_ssh_server::node::runtime::runner::watched;
        pub use paxos_ssh_server::released::v0_4::status::Runner;
    }
}
pub mod settings {
    pub use paxos_ssh_server::config::{
        PeerHint, SettingsError, SshSettings, TimeoutBounds, Timeouts,
    };
    pub use paxos_ssh_server::released::settings::values::{Settings, transport};
}
pub mod snapshots {
    pub mod schedule {
        pub use paxos_ssh_server::node::snapshots::schedule::SNAPSHOT_AFTER;
    }
}
pub mod start {
    pub mod genesis {
        pub use paxos_ssh_server::node::start::genesis::{
            FoundingError, GENESIS_FILE, found, may_pass,
        };
    }
    pub mod restored {
        pub use paxos_ssh_server::node::start::restored::SNAPSHOTS;
    }
    pub mod unsafe_recovery {
        pub use paxos_ssh_server::node::start::unsafe_recovery::take_up;
    }
}
pub mod state {
    pub mod backlog {
        pub use paxos_ssh_server::node::state::backlog::TURN_WORK_MAX;
    }
    pub mod caller {
        pub use paxos_ssh_server::node::state::caller::Caller;
    }
    pub mod event {
        pub use paxos_ssh_server::released::v0_4::event::{
            Answered, Asked, ChangeMembers, Event, Lookup, Read, Recall, Reply, RequestError,
            TakeSnapshot, Trace, Transfer, Write,
        };
    }
    pub mod timeouts {
        pub use paxos_ssh_server::node::state::timeouts::{Measured, Smoothed, hung, timing};
    }
    pub mod world {
        pub use paxos_ssh_server::node::state::world::{AppliedSlot, SlotTask, TICK, World};
        pub use paxos_ssh_server::released::v0_4::peers::Peers;
    }
}
pub mod world {
    pub use paxos_ssh_server::node::state::world::{TICK, World};
    pub use paxos_ssh_server::released::node_links::Peers;
}
