//! What the learners have said of their disks: how far each store is durable, and how far logs may
//! have dropped entries.

use super::node::Node;
use super::world::World;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::configuration::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// How far each learner's store is durable.
#[derive(Debug, Default)]
pub(crate) struct StoreCopies {
    /// The last slot that a log may have dropped, or is about to.
    dropped: Slot,
    /// The last slot that each store would include after a crash.
    durable: BTreeMap<NodeId, Slot>,
    /// The nodes whose link came up since this one last told what it holds.
    pub(crate) untold: BTreeSet<NodeId>,
    /// The learners whose stores are in dispute.
    pub(crate) disputed: BTreeSet<NodeId>,
    /// Whether learners report more than their snapshots: they do from cluster version 4 on.
    pub(crate) are_reported: bool,
}

impl StoreCopies {
    /// The last slot that some log may have dropped, as far as this node knows.
    pub(crate) fn dropped(&self, node: &Node<impl World>) -> Slot {
        self.dropped.max(node.applied.droppable()).max(node.dropped())
    }

    /// The last slot that the store of this learner is known to hold durably.
    pub(crate) fn durable(&self, learner: NodeId) -> Slot {
        self.durable.get(&learner).copied().unwrap_or_default()
    }

    pub(crate) fn set_durable(&mut self, learner: NodeId, slot: Slot) {
        self.durable.insert(learner, slot);
    }

    /// A learner holds a snapshot of this slot, and so its log drops the entries.
    pub(crate) fn has_snapshot(&mut self, learner: NodeId, slot: Slot) {
        self.dropped = self.dropped.max(slot);
        self.set_durable(learner, self.durable(learner).max(slot));
    }

    /// The leader lets logs drop the entries up to this slot.
    pub(crate) fn will_drop(&mut self, slot: Slot) {
        self.dropped = self.dropped.max(slot);
    }

    /// The link to a peer is up. The peer may have restarted with another disk.
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.durable.remove(&peer);
        self.untold.insert(peer);
    }
}

/// How many stores must hold what the logs drop.
pub(crate) fn copies_needed(members: &Configuration, learners: usize) -> usize {
    members.quorums().phase2().min(learners).max(1)
}
