//! Makes a node refuse reads and writes once it has been removed from the cluster.
//!
//! The leader ignores a removed node, so its clients would otherwise wait for their deadlines
//! before they try another one. A write that was already forwarded must never be reported as not
//! applied. The state is not durable: a removed node that restarts lets its clients wait again.

use super::event::RequestError;
use super::this_node::Node;
use super::world::World;
use std::time::Duration;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) enum Removal {
    /// It joins, and may not know the configuration that names it yet.
    #[default]
    NeverMember,
    Member,
    /// When the node learned of its removal, on its own clock.
    Removed(Duration),
}

impl Removal {
    /// Looks at the newest configuration.
    pub(super) fn follow(&mut self, node: &Node<impl World>) {
        if node.newest().is_some_and(|newest| newest.member(node.id()).is_some()) {
            *self = Removal::Member;
        } else if matches!(self, Removal::Member) {
            *self = Removal::Removed(node.now());
        }
    }

    /// Whether the node knew of its removal at that time.
    pub(super) fn was_known_at(&self, time: Duration) -> bool {
        matches!(self, Removal::Removed(since) if *since <= time)
    }
}

/// For a request that was certainly not applied.
pub(super) fn refusal() -> RequestError {
    let why = "this node was removed from the cluster; nothing was applied: ask another node";
    RequestError::NoQuorum(why.to_owned())
}

/// For a write that had left this node.
pub(super) fn unknown_outcome() -> RequestError {
    let why = "this node was removed from the cluster while the write was on its way";
    RequestError::unknown_outcome(why)
}
