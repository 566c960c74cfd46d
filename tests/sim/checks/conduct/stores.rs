//! Checks how many slots a node applies per event loop iteration, when it truncates its log, and
//! what it reports about its store.

use super::{Input, Step};
use crate::world::params::COORDINATION_VERSION;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::record::Record;
use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
use std::collections::{BTreeMap, BTreeSet};

/// Flag bits in the `slot` field of [`SnapshotMessage::Held`]. If a bit of `NO_SNAPSHOT` is set,
/// the message does not describe a snapshot.
const COPY: u64 = 1 << 63;
const DISPUTED: u64 = 1 << 62;
const NO_SNAPSHOT: u64 = 3 << 60;

/// The deadline for reporting lag. A node counts as lagging after five seconds, and checks for lag
/// twice a second.
const LAG_REPORTED_TICKS: u64 = 560;

#[derive(Default)]
pub(super) struct Stores {
    linked: BTreeSet<NodeId>,
    /// The newest snapshot that each peer has reported, or `None` if the peer ever reported having
    /// no snapshot.
    told: BTreeMap<NodeId, Option<Slot>>,
    /// The peers that have sent snapshot chunks to this node.
    sources: BTreeSet<NodeId>,
    installed: Option<Slot>,
    /// A chosen slot that the node must apply, and a tick at which the node knew that it was
    /// chosen.
    awaited: (Slot, u64),
}

/// Returns the slot of the snapshot that a message reports, and whether the sender's store is
/// flagged as copied from a peer.
fn held(message: &SnapshotMessage) -> Option<(Slot, bool)> {
    let SnapshotMessage::Held { slot: Slot(word), .. } = message else { return None };
    (word & NO_SNAPSHOT == 0).then_some((Slot(word & !(COPY | DISPUTED)), word & COPY != 0))
}

impl Stores {
    pub(super) fn judge(&mut self, step: &Step<'_>) {
        match step.seen.input {
            Input::Link { peer, is_up: true } => _ = self.linked.insert(*peer),
            Input::Link { peer, is_up: false } => _ = self.linked.remove(peer),
            Input::Snapshots(from, SnapshotMessage::Piece { .. }) => _ = self.sources.insert(*from),
            Input::Snapshots(from, message) => {
                if let Some((slot, _)) = held(message) {
                    let told = self.told.entry(*from).or_insert(Some(slot));
                    *told = told.filter(|_| slot > Slot(0)).map(|told| told.max(slot));
                }
            }
            Input::Tick => self.judge_lag(step),
            _ => {}
        }
        let mut before = step.before.applied;
        for record in step.seen.records {
            if let Record::Installed(point) = record {
                (self.installed, before) = (Some(point.slot), point.slot);
            }
        }
        // Each slot is at least one unit of work.
        let slots = step.after.applied.0.saturating_sub(before.0);
        if step.seen.turn_work_max.is_some_and(|most| slots > most) {
            step.breaks(&format!("applies {slots} slots in one turn"));
        }
        if step.seen.driver.store().is_none_or(|it| it.cluster_version() < COORDINATION_VERSION) {
            self.installed = None;
            return;
        }
        self.judge_copy(step);
        // After damage or a membership change, this check cannot know which stores a node relies
        // on.
        if step.seen.is_intact && step.checks.members.newest().1.number.0 == 1 {
            self.judge_truncation(step);
        }
    }

    fn judge_lag(&mut self, step: &Step<'_>) {
        let (id, driver) = (step.seen.id, step.seen.driver);
        if step.after.applied >= self.awaited.0 || driver.store().is_none() {
            self.awaited = (step.after.status.chosen, step.ticks);
        } else if step.ticks > self.awaited.1 + LAG_REPORTED_TICKS
            && step.replica.configurations().newest().keeps_store(id)
        {
            let identity =
                Identity { cluster: String::new(), cluster_id: None, node: id.to_string(), id };
            if driver.node_status(&identity).health == Health::Healthy {
                step.breaks("calls itself healthy, and its store is seconds behind");
            }
        }
    }

    /// Returns whether `peer` may have reported its digest for `slot`.
    fn may_have_told(&self, peer: &NodeId, slot: Slot) -> bool {
        self.told.get(peer).is_some_and(|told| told.is_none_or(|told| told >= slot))
    }

    /// Checks that other stores can compare their digests with a snapshot before the log entries
    /// that it covers are dropped.
    fn judge_truncation(&self, step: &Step<'_>) {
        let Input::SnapshotTaken(slot) = *step.seen.input else { return };
        if step.seen.records.contains(&Record::TruncationPoint(slot.next()))
            && self.told.keys().any(|peer| self.linked.contains(peer))
            && !self.told.keys().any(|peer| self.may_have_told(peer, slot))
        {
            step.breaks(&format!("drops the entries up to {slot} before any store could compare"));
        }
    }

    /// Checks that a store installed from a peer's snapshot is flagged as a copy until a different
    /// peer confirms its digest.
    fn judge_copy(&self, step: &Step<'_>) {
        let Some(slot) = self.installed.filter(|_| self.sources.len() == 1) else { return };
        for (_, message) in step.seen.sent {
            let mut others = self.told.keys().filter(|peer| !self.sources.contains(peer));
            if matches!(message, PeerMessage::Snapshot(it) if held(it) == Some((slot, false)))
                && !others.any(|peer| self.may_have_told(peer, slot))
            {
                step.breaks(&format!("offers its copy of slot {slot} as a second opinion"));
            }
        }
    }
}
