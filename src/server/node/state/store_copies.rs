//! Tracks the last slot that each learner has stored durably, and the last slot that any node may
//! have truncated from its log.

use super::node::Node;
use super::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// How far each learner's store is durable.
#[derive(Debug, Default)]
pub(crate) struct StoreCopies {
    /// The highest slot that any node may have truncated from its log, or is about to truncate.
    dropped: Slot,
    /// For each learner, the slot up to which it could recover its store after a crash.
    durable: BTreeMap<NodeId, Slot>,
    /// Newly connected peers, to which this node has yet to report how far its own store is
    /// durable.
    pub(crate) unnotified: BTreeSet<NodeId>,
    /// The learners whose stores disagree with each other, when there is no majority to decide
    /// which store is correct.
    pub(crate) disputed: BTreeSet<NodeId>,
}

impl StoreCopies {
    /// Returns the highest slot that any node may have truncated from its log, as far as this node
    /// knows.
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
        self.unnotified.insert(peer);
    }
}

/// Returns how many learners must have stored an entry durably before nodes may truncate that entry
/// from their logs.
pub(crate) fn copies_needed(members: &Configuration, learners: usize) -> usize {
    members.quorums().phase2().min(learners).max(1)
}
