//! Adds two things to each new entry: a timestamp, and a *mark* that identifies the leader's term.
//!
//! Timestamps advance the cluster's replicated clock, which determines when leases expire. An idle
//! leader advances the clock with *time-only entries*, which hold no command. In two situations, a
//! leader neither timestamps entries nor proposes commands:
//!
//! * Until it has applied the no-op that starts its term. Its clock must first catch up with the
//!   timestamps of all earlier leaders.
//! * While it applies a large entry. Clients cannot renew their leases during that time, so the
//!   clock must not advance and expire them.
//!
//! At cluster version 4 and later, commands, time-only entries and the first no-op carry a
//! [`Mark`]. Paxos itself ignores marks, so a new leader re-proposes a marked entry from phase 1
//! like any other value. The state machine uses the mark to skip stale entries of earlier leaders;
//! see `store::order`.

use super::mark::{Leadership, Mark};
use super::{Leading, Phase, Proposer};
use crate::paxos::ballot::{ClusterTime, Slot};
use crate::paxos::message::{Entry, Payload, Value};
use crate::paxos::replica::Replica;
use std::sync::Arc;

/// The status of the state machine and its clock, as reported by the node's event loop (the
/// driver).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Stamps {
    /// The current replicated time.
    pub now: ClusterTime,
    /// The last applied slot. `now` takes the timestamps up to this slot into account.
    pub applied: Slot,
    /// Whether the cluster version supports marks.
    pub has_marks: bool,
    /// Whether timestamping is paused because chosen slots are waiting to be applied.
    pub is_paused: bool,
}

impl Default for Stamps {
    /// Returns values that never block proposals, for a replica that runs without a state machine.
    fn default() -> Stamps {
        Stamps { now: ClusterTime(0), applied: Slot(u64::MAX), has_marks: false, is_paused: false }
    }
}

impl<V: Value> Leading<V> {
    /// Returns whether this leader may timestamp entries, which it must do to propose commands.
    pub(super) fn may_stamp(&self, stamps: Stamps) -> bool {
        let has_seen_all = stamps.applied >= self.first_noop || planted!(StampsBeforeApplied);
        has_seen_all && (!stamps.is_paused || planted!(StampsDuringPause))
    }

    /// Returns `command`, or a no-op, with this leader's mark. Returns `None` if marks are not in
    /// use.
    fn marked(&self, command: Option<&V>, applied: Slot, stamps: Stamps) -> Option<V> {
        let leadership = Leadership { configuration: self.configuration, ballot: self.ballot };
        stamps.has_marks.then(|| V::marked(command, Mark { leadership, applied })).flatten()
    }

    /// Adds the mark to the no-op that starts the leader's term.
    ///
    /// Call this right after the election, before any chosen entry is processed. If a chosen entry
    /// differs from the leader's own entry for that slot, the leader concludes that there is
    /// another leader. The no-op must already have its mark when it is compared in this way.
    pub(crate) fn mark_first_noop(&mut self, stamps: Stamps) {
        let Some(mark) = self.marked(None, Slot(0), stamps) else { return };
        if let Some(first_noop) = self.recovered.back_mut() {
            *first_noop = Arc::new(Entry { payload: Payload::Command(mark), ..Entry::noop() });
        }
    }

    /// Builds the entry for `payload`, with a timestamp and a mark. A no-op becomes a time-only
    /// entry.
    pub(super) fn stamped(&self, payload: Payload<V>, stamps: Stamps) -> Arc<Entry<V>> {
        let marked = match &payload {
            Payload::Command(command) => self.marked(Some(command), stamps.applied, stamps),
            Payload::Noop => self.marked(None, stamps.applied, stamps),
            // These payloads cannot carry a mark. In a cluster that uses marks, they get no
            // timestamp either, because the state machine could not tell whether the timestamp
            // comes from a stale leader.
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
    /// Sets the replicated time with which this node stamps its proposals. The new time may be
    /// earlier than the previous one, because a node resets its clock whenever it applies another
    /// node's timestamp.
    pub fn observe(&mut self, stamps: Stamps) {
        self.stamps = stamps;
    }

    /// Returns whether this leader created the entry in `slot` under its current ballot.
    pub fn has_stamped(&self, slot: Slot) -> bool {
        let phase = self.proposer.as_ref().map(|proposer| &proposer.phase);
        matches!(phase, Some(Phase::Leading(leading)) if slot > leading.first_noop)
    }

    /// If this node is the leader, proposes a time-only entry, unless other entries are in flight.
    pub fn propose_tick(&mut self) {
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        if leading.may_stamp(self.stamps) && leading.batches.is_empty() && leading.own.is_empty() {
            leading.own.push_back(Payload::Noop);
        }
    }
}
