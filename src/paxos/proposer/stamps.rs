//! What a leader adds to the entries that it proposes first: replicated time, and its mark.
//!
//! A leader stamps nothing, and proposes no command, until its node has applied the leader's first
//! no-op. Only then has the node's clock seen every stamp of earlier leaders. Nor does it stamp
//! while its node is busy with a large slot: no renewal could be answered, so that time must not
//! count for leases.
//!
//! From cluster version 4 on, commands, ticks and the first no-op carry a [`Mark`]. Phase 1 treats
//! them like any other value. The state machine uses the mark to skip what an earlier leader left
//! behind: see `store::order`.

use super::mark::{Leadership, Mark};
use super::{Leading, Phase, Proposer};
use crate::paxos::ballot::{ClusterTime, Slot};
use crate::paxos::message::{Entry, Payload, Value};
use crate::paxos::replica::Replica;
use std::sync::Arc;

/// What the driver knows of the state machine and its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Stamps {
    /// Replicated time, as of now.
    pub(crate) now: ClusterTime,
    /// The last slot that the clock has taken in.
    pub(crate) applied: Slot,
    /// Whether the cluster version has marks.
    pub(crate) has_marks: bool,
    /// Whether chosen slots wait to be applied.
    pub(crate) is_paused: bool,
}

impl Default for Stamps {
    /// Without a driver there is no state machine to wait for.
    fn default() -> Stamps {
        Stamps { now: ClusterTime(0), applied: Slot(u64::MAX), has_marks: false, is_paused: false }
    }
}

impl<V: Value> Leading<V> {
    /// Whether this leader may stamp entries, and so propose commands.
    pub(super) fn may_stamp(&self, stamps: Stamps) -> bool {
        let has_seen_all = stamps.applied >= self.first_noop || planted!(StampsBeforeApplied);
        has_seen_all && (!stamps.is_paused || planted!(StampsDuringPause))
    }

    fn marked(&self, command: Option<&V>, applied: Slot, stamps: Stamps) -> Option<V> {
        let leadership = Leadership { configuration: self.configuration, ballot: self.ballot };
        stamps.has_marks.then(|| V::marked(command, Mark { leadership, applied })).flatten()
    }

    /// Marks the first no-op. That must happen before any slot is compared with it.
    pub(crate) fn mark_first_noop(&mut self, stamps: Stamps) {
        let Some(mark) = self.marked(None, Slot(0), stamps) else { return };
        if let Some(first_noop) = self.recovered.back_mut() {
            *first_noop = Arc::new(Entry { payload: Payload::Command(mark), ..Entry::noop() });
        }
    }

    /// The entry for a command, or for a payload of the leader's own; a no-op is a tick.
    pub(super) fn stamped(&self, payload: Payload<V>, stamps: Stamps) -> Arc<Entry<V>> {
        let marked = match &payload {
            Payload::Command(command) => self.marked(Some(command), stamps.applied, stamps),
            Payload::Noop => self.marked(None, stamps.applied, stamps),
            // They have no place for a mark, and without one a stamp may be an old leader's.
            Payload::Configuration(_) | Payload::TruncationPoint(_) => {
                let is_stamped = !stamps.has_marks && self.may_stamp(stamps);
                let stamp = if is_stamped { stamps.now } else { ClusterTime(0) };
                return Arc::new(Entry { stamp, payload });
            }
        };
        Arc::new(Entry { stamp: stamps.now, payload: marked.map_or(payload, Payload::Command) })
    }
}

impl<V: Value> Replica<V> {
    /// The driver's reading of replicated time, stamped on what this node proposes from now on.
    pub fn observe_time(&mut self, now: ClusterTime) {
        self.stamps.now = self.stamps.now.max(now);
    }

    /// Like [`Replica::observe_time`], for a clock that may be set back.
    pub(crate) fn observe(&mut self, stamps: Stamps) {
        self.stamps = stamps;
    }

    /// Whether this node proposed the slot's entry first, under the ballot that it leads with now.
    pub(crate) fn has_stamped(&self, slot: Slot) -> bool {
        let phase = self.proposer.as_ref().map(|proposer| &proposer.phase);
        matches!(phase, Some(Phase::Leading(leading)) if slot > leading.first_noop)
    }

    /// Proposes, as leader, an entry that only carries the time, unless other entries are on their
    /// way.
    pub(crate) fn propose_tick(&mut self) {
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        if leading.may_stamp(self.stamps) && leading.batches.is_empty() && leading.own.is_empty() {
            leading.own.push_back(Payload::Noop);
        }
    }
}
