//! How much a node applies in a turn, and what it says of its store.

use super::{Input, Step};
use crate::world::shape::COORDINATION;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::record::Record;
use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
use std::collections::{BTreeMap, BTreeSet};

/// Flags in the slot of a [`SnapshotMessage::Held`]. With the last two, it names no snapshot.
const COPY: u64 = 1 << 63;
const DISPUTED: u64 = 1 << 62;
const NO_SNAPSHOT: u64 = 3 << 60;

/// A node lags after five seconds, and looks twice a second.
const LAG_REPORTED_TICKS: u64 = 560;

#[derive(Default)]
pub(super) struct Stores {
    linked: BTreeSet<NodeId>,
    /// The newest snapshot that each peer has told of; none if it was ever without one.
    told: BTreeMap<NodeId, Option<Slot>>,
    /// The peers that have sent pieces, and the last snapshot that was installed.
    sources: BTreeSet<NodeId>,
    installed: Option<Slot>,
    /// A slot that it knew chosen at this tick.
    awaited: (Slot, u64),
}

/// The snapshot that a message tells of, and whether the store is called a copy.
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
        if step.seen.driver.store().is_none_or(|it| it.cluster_version() < COORDINATION) {
            self.installed = None;
            return;
        }
        self.judge_copy(step);
        // Elsewhere stores come and go, and the checks cannot tell which ones a node counts on.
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

    /// Whether this peer may have told its digest of the slot.
    fn may_have_told(&self, peer: &NodeId, slot: Slot) -> bool {
        self.told.get(peer).is_some_and(|told| told.is_none_or(|told| told >= slot))
    }

    /// Other stores get the chance to contradict a snapshot before its entries are dropped.
    fn judge_truncation(&self, step: &Step<'_>) {
        let Input::SnapshotTaken(slot) = *step.seen.input else { return };
        if step.seen.records.contains(&Record::TruncationPoint(slot.next()))
            && self.told.keys().any(|peer| self.linked.contains(peer))
            && !self.told.keys().any(|peer| self.may_have_told(peer, slot))
        {
            step.breaks(&format!("drops the entries up to {slot} before any store could compare"));
        }
    }

    /// A copy says that it is one until a store other than its source has agreed with it.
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
