//! Gives tests access to a node's event loop, event types, peer interface and status.

use crate::node::start::genesis::FoundingError;
use crate::node::state::caller::Caller;
use crate::wire::error::Code;

pub use crate::node::observe::node_status::NodeStatus;
pub use crate::node::rollback::LogDoubts;
pub use crate::node::rollback::comparison::Standing;
pub use crate::node::runtime::departures::{Departures, lane};
pub use crate::node::runtime::event_loop::Runner;
pub use crate::node::state::events::{
    Asked, CallResult, ChangeMembers, Event, Lookup, Read, Recall, Reply, RequestError,
    TakeSnapshot, Trace, Transfer, Write,
};
pub use crate::node::state::peers::Peers;
pub use crate::paxos::message::StateReport;
pub use crate::paxos::rollback::wait::{RollbackRisk, SEAL_COUNTERS};

/// Creates a caller that has the given user name and permission to write all keys.
pub fn caller(user: &str) -> Caller {
    Caller::named(user)
}

/// Returns the caller's user name.
pub fn user_of(caller: &Caller) -> &str {
    caller.user()
}

/// Returns the error code with which a node exits after `error`.
pub fn failure_code(error: &FoundingError) -> Code {
    error.failure_code()
}
