//! Checks how many slots a node applies per event loop iteration, when it truncates its log, and
//! what it reports about its store.
//!
//! Nodes report their snapshots to each other with a digest, and compare the digests to detect a
//! corrupt store.

use super::{Input, Step};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_server::node::observe::report::Identity;
use paxos_ssh_server::node::observe::status::Health;
use std::collections::{BTreeMap, BTreeSet};

/// Flag bits in the `slot` field of [`SnapshotMessage::Held`], a node's report on its store. `COPY`
/// marks a store that was installed from a peer's snapshot, and `DISPUTED` a digest that differs
/// from a peer's. If a bit of `NO_SNAPSHOT` is set, the report is not about a snapshot.
const COPY: u64 = 1 << 63;
const DISPUTED: u64 = 1 << 62;
const NO_SNAPSHOT: u64 = 3 << 60;

/// The deadline for reporting lag: 5.6 s. A node counts as lagging after five seconds, and checks
/// for lag twice a second.
const LAG_REPORTED_TICKS: u64 = 560;

#[derive(Default)]
pub(super) struct Stores {
    connected_peers: BTreeSet<NodeId>,
    /// The newest snapshot that each peer has reported, or `None` if the peer ever reported having
    /// no snapshot.
    reported: BTreeMap<NodeId, Option<Slot>>,
    /// The peers that have sent snapshot chunks to this node.
    sources: BTreeSet<NodeId>,
    /// The slot of the last snapshot that this node installed from a peer.
    installed: Option<Slot>,
    /// A chosen slot that the node must apply.
    awaited_slot: Slot,
    /// A tick at which the node knew that `awaited_slot` was chosen.
    awaited_since: u64,
}

/// Returns the slot of the snapshot that a message reports, and whether the sender's store is
/// flagged as copied from a peer.
fn reported_snapshot(message: &SnapshotMessage) -> Option<(Slot, bool)> {
    let SnapshotMessage::Held { slot: Slot(bits), .. } = message else { return None };
    (bits & NO_SNAPSHOT == 0).then_some((Slot(bits & !(COPY | DISPUTED)), bits & COPY != 0))
}

impl Stores {
    pub(super) fn check(&mut self, step: &Step<'_>) {
        match step.observed.input {
            Input::Link { peer, is_up: true } => _ = self.connected_peers.insert(*peer),
            Input::Link { peer, is_up: false } => _ = self.connected_peers.remove(peer),
            Input::Snapshots(from, SnapshotMessage::Piece { .. }) => _ = self.sources.insert(*from),
            Input::Snapshots(from, message) => {
                if let Some((slot, _)) = reported_snapshot(message) {
                    let newest = self.reported.entry(*from).or_insert(Some(slot));
                    // Slot 0 means that the peer has no snapshot.
                    *newest = newest.filter(|_| slot > Slot(0)).map(|old| old.max(slot));
                }
            }
            Input::Tick => self.check_lag_is_reported(step),
            _ => {}
        }
        // The slots that an installed snapshot covers do not count as applied in this step.
        let mut before = step.before.applied;
        for record in step.observed.records {
            if let Record::Installed(point) = record {
                (self.installed, before) = (Some(point.slot), point.slot);
            }
        }
        // Each slot is at least one unit of work.
        let slots = step.after.applied.0.saturating_sub(before.0);
        if step.observed.turn_work_max.is_some_and(|max| slots > max) {
            step.fail(&format!("applies {slots} slots in one event loop iteration"));
        }
        if step.observed.driver.store().is_none() {
            self.installed = None;
            return;
        }
        self.check_copy_flag(step);
        // After damage or a membership change, this check cannot know which stores a node relies
        // on.
        if step.observed.is_intact && step.checks.members.newest().1.number.0 == 1 {
            self.check_truncation(step);
        }
    }

    /// Checks that a node does not report itself as healthy while a chosen slot stays unapplied.
    fn check_lag_is_reported(&mut self, step: &Step<'_>) {
        let (id, driver) = (step.observed.id, step.observed.driver);
        if step.after.applied >= self.awaited_slot || driver.store().is_none() {
            (self.awaited_slot, self.awaited_since) = (step.after.status.chosen, step.ticks);
        } else if step.ticks > self.awaited_since + LAG_REPORTED_TICKS
            && step.replica.configurations().newest().keeps_store(id)
        {
            let identity =
                Identity { cluster: String::new(), cluster_id: None, node: id.to_string(), id };
            if driver.node_status(&identity).health == Health::Healthy {
                step.fail("reports itself as healthy, but its store is seconds behind");
            }
        }
    }

    /// Returns whether `peer` may have reported its digest for `slot`.
    fn may_have_reported(&self, peer: &NodeId, slot: Slot) -> bool {
        self.reported.get(peer).is_some_and(|newest| newest.is_none_or(|newest| newest >= slot))
    }

    /// Checks that other stores can compare their digests with a snapshot before the log entries
    /// that it covers are dropped.
    fn check_truncation(&self, step: &Step<'_>) {
        let Input::SnapshotTaken(slot) = *step.observed.input else { return };
        if step.observed.records.contains(&Record::TruncationPoint(slot.next()))
            && self.reported.keys().any(|peer| self.connected_peers.contains(peer))
            && !self.reported.keys().any(|peer| self.may_have_reported(peer, slot))
        {
            step.fail(&format!("drops the entries up to {slot} before any store could compare"));
        }
    }

    /// Checks that a store installed from a peer's snapshot is flagged as a copy until a different
    /// peer confirms its digest.
    fn check_copy_flag(&self, step: &Step<'_>) {
        // If several peers have sent chunks, this check cannot tell whose store was copied.
        let Some(slot) = self.installed.filter(|_| self.sources.len() == 1) else { return };
        for (_, message) in step.observed.sent {
            let mut others = self.reported.keys().filter(|peer| !self.sources.contains(peer));
            if let PeerMessage::Snapshot(sent) = message
                && reported_snapshot(sent) == Some((slot, false))
                && !others.any(|peer| self.may_have_reported(peer, slot))
            {
                step.fail(&format!("offers its copy of slot {slot} as an independent snapshot"));
            }
        }
    }
}
