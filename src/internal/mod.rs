//! Access to private items for this project's own tests, benchmarks and fuzzers.
//!
//! **This module carries no promise.** Anything in it may change or disappear in any release. So
//! may a method of another type whose signature has a type that can only be named from here.
//!
//! Every other public path is kept for ever once it is released. So if a test needs a private item,
//! declare the item `pub` in a private module, and re-export it here.

/// From [`crate::node`].
pub mod node {
    pub use crate::node::observe::node_status::NodeStatus;
    pub use crate::node::runtime::departures::{Departures, lane};
    pub use crate::node::runtime::event_loop::Runner;
    pub use crate::node::state::events::{
        Answered, Asked, ChangeMembers, Event, Lookup, Read, Recall, Reply, RequestError,
        TakeSnapshot, Trace, Transfer, Write,
    };
    pub use crate::node::state::peers::Peers;
}

/// From [`crate::wire`].
pub mod wire {
    pub use crate::wire::peer::envelope::{PeerMessage, decode_peer, encode_peer};
}
