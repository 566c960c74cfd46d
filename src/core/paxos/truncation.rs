//! Log truncation and snapshot installation.
//!
//! A node removes entries from its log once a snapshot covers them. A lagging peer then cannot
//! fetch those entries, and catches up by installing the snapshot instead.

use super::ballot::{NodeId, Slot};
use super::effects::{Effects, StepDown};
use super::message::Value;
use super::record::Record;
use super::replica::Replica;
use super::snapshot::SnapshotPoint;

impl<V: Value> Replica<V> {
    /// Allows the log to drop the entries up to `slot`, which a durable local snapshot must cover.
    ///
    /// # Panics
    /// Panics if the slot is not known to be chosen.
    pub fn truncate(&mut self, slot: Slot, effects: &mut Effects<V>) {
        assert!(slot <= self.learner.chosen(), "a snapshot of slot {slot}, which is not chosen");
        if slot.next() > self.truncation_point {
            self.truncation_point = slot.next();
            effects.append(Record::TruncationPoint(slot.next()));
        }
    }

    /// Returns the first slot in this node's log. Snapshots cover the earlier slots.
    pub fn truncation_point(&self) -> Slot {
        self.truncation_point
    }

    /// Returns the peer from which this node should fetch a snapshot, or `None` if no snapshot is
    /// needed. A snapshot is needed if this node is missing entries that the peer has already
    /// truncated.
    pub fn needs_snapshot(&self) -> Option<NodeId> {
        let (from, truncation_point) = self.catch_up.truncated?;
        (self.learner.chosen().next() < truncation_point).then_some(from)
    }

    /// Installs a snapshot, which must already be durable on this node. Returns false and does
    /// nothing if the snapshot does not extend the chosen prefix.
    pub fn install(&mut self, point: SnapshotPoint, effects: &mut Effects<V>) -> bool {
        if point.slot <= self.learner.chosen() && !planted!(StaleSnapshotInstalled) {
            return false;
        }
        if self.is_leading() {
            // This node believes that it leads, but the snapshot covers slots that it did not know
            // to be chosen. Those slots must have been chosen under a newer leader.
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
        self.update_roles(effects);
        self.try_lead(effects);
        self.settle(effects);
        true
    }
}
