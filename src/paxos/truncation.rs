//! Going on from a snapshot instead of entries: the log forgets what a snapshot holds, and a node
//! that lacks entries which no log holds any more installs a snapshot of a peer.

use super::ballot::{NodeId, Slot};
use super::effects::{Effects, StepDown};
use super::message::Value;
use super::record::Record;
use super::replica::Replica;
use super::snapshot::SnapshotPoint;

impl<V: Value> Replica<V> {
    /// Where a snapshot of all that is chosen stands.
    pub fn snapshot_point(&self) -> SnapshotPoint {
        let slot = self.learner.chosen();
        SnapshotPoint { slot, configurations: self.configurations.after(slot) }
    }

    /// A durable snapshot on this node includes everything up to `slot`: its log may drop the
    /// entries.
    ///
    /// # Panics
    /// When the slot is not known to be chosen.
    pub fn truncate(&mut self, slot: Slot, effects: &mut Effects<V>) {
        assert!(slot <= self.learner.chosen(), "a snapshot of slot {slot}, which is not chosen");
        if slot.next() > self.truncation_point {
            self.truncation_point = slot.next();
            effects.append(Record::TruncationPoint(slot.next()));
        }
    }

    /// The first slot that this node's log holds; snapshots include those below.
    pub fn truncation_point(&self) -> Slot {
        self.truncation_point
    }

    /// The peer to get a snapshot from, while this node lacks entries that a peer no longer has in
    /// its log.
    pub fn needs_snapshot(&self) -> Option<NodeId> {
        let (from, truncation_point) = self.catch_up.truncated?;
        (self.learner.chosen().next() < truncation_point).then_some(from)
    }

    /// Goes on from a snapshot, which must be durable on this node. Answers whether it did: one
    /// that includes no more than this node knows is of no use.
    pub fn install(&mut self, point: SnapshotPoint, effects: &mut Effects<V>) -> bool {
        if point.slot <= self.learner.chosen() && !planted!(StaleSnapshotInstalled) {
            return false;
        }
        if self.is_leading() {
            // The cluster went on without this node.
            self.step_down(StepDown::Superseded, effects);
        }
        self.learner.install(point.slot);
        if let Some(acceptor) = &mut self.acceptor {
            acceptor.forget(point.slot);
        }
        self.configurations.install(&point);
        self.truncation_point = point.slot.next();
        self.catch_up.truncated = None;
        effects.append(Record::Installed(point));
        if let Some(proposer) = &mut self.proposer {
            proposer.progress(self.learner.chosen());
        }
        self.follow_configuration(effects);
        self.take_up_roles(effects);
        self.try_lead(effects);
        self.settle(effects);
        true
    }
}
