//! Tracks up to which slot each learner's store is durable, and how far logs may have been
//! truncated.

use super::node::Node;
use super::world::World;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::configuration::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// How far each learner's store is durable.
#[derive(Debug, Default)]
pub(crate) struct StoreCopies {
    /// The last slot that some log may have truncated, or is about to truncate.
    dropped: Slot,
    /// The last slot that each store would include after a crash.
    durable: BTreeMap<NodeId, Slot>,
    /// The peers that have connected since this node last reported its own durable state.
    pub(crate) untold: BTreeSet<NodeId>,
    /// The learners whose stores differ, with no majority to show which is correct.
    pub(crate) disputed: BTreeSet<NodeId>,
    /// Whether learners report their durable slot between snapshots, as they do from cluster
    /// version 4 on.
    pub(crate) are_reported: bool,
}

impl StoreCopies {
    /// Returns the last slot that some log may have truncated, as far as this node knows.
    pub(crate) fn dropped(&self, node: &Node<impl World>) -> Slot {
        self.dropped.max(node.applied.droppable()).max(node.dropped())
    }

    /// Returns the last slot that this learner's store is known to hold durably.
    pub(crate) fn durable(&self, learner: NodeId) -> Slot {
        self.durable.get(&learner).copied().unwrap_or_default()
    }

    pub(crate) fn set_durable(&mut self, learner: NodeId, slot: Slot) {
        self.durable.insert(learner, slot);
    }

    /// Records that a learner has a snapshot at `slot`, and so will truncate its log up to there.
    pub(crate) fn has_snapshot(&mut self, learner: NodeId, slot: Slot) {
        self.dropped = self.dropped.max(slot);
        self.set_durable(learner, self.durable(learner).max(slot));
    }

    /// Records that the leader allows logs to be truncated up to `slot`.
    pub(crate) fn will_drop(&mut self, slot: Slot) {
        self.dropped = self.dropped.max(slot);
    }

    /// Forgets a peer's durable slot when it reconnects, because it may have restarted with another
    /// disk.
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.durable.remove(&peer);
        self.untold.insert(peer);
    }
}

/// Returns how many stores must durably include an entry before the logs may drop it.
pub(crate) fn copies_needed(members: &Configuration, learners: usize) -> usize {
    members.quorums().phase2().min(learners).max(1)
}
