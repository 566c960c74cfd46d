//! Tracks how far one peer's history (its chosen entries) is known to agree with this node's, and
//! holds back the peer's messages until the entries that they rely on have been compared.

use super::gap::Gap;
use super::history::History;
use crate::formats::peer::history::ComparedSlots;
use crate::node::state::events::Event;
use paxos_ssh_core::paxos::ballot::{Ballot, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::rollback::HighestPledge;
use std::collections::VecDeque;
use std::time::Duration;

/// The most messages of one peer that wait for a comparison. Older ones are dropped, as if the
/// network had lost them. The wait normally lasts one round trip.
pub(super) const HELD_MAX: usize = 64;

/// A message is dropped when it has waited this long.
const HELD_TIMEOUT: Duration = Duration::from_secs(2);

/// A message that waits until the peer is known to agree up to the slot `needed`.
struct Held {
    since: Duration,
    needed: Slot,
    event: Event,
}

/// The slots among which two histories first differ. A binary search narrows them down to one.
#[derive(Debug, Clone, Copy)]
struct Difference {
    first: Slot,
    last: Slot,
}

impl Difference {
    /// Returns the lower half, which the search compares next, or `None` if the search is over.
    fn lower_half(self) -> Option<ComparedSlots> {
        let last = Slot(self.first.0.midpoint(self.last.0));
        (self.first < self.last).then_some(ComparedSlots {
            first: self.first,
            last,
            is_search: true,
        })
    }
}

/// The result of the comparisons with one peer.
#[derive(Default)]
pub(super) struct PeerHistory {
    /// The last slot that has to be compared with the peer. It is set to this node's last slot
    /// whenever the peer connects, begins to use a new ballot, or replaces another peer as the
    /// source of entries. This node got its entries up to that slot from elsewhere, so the peer's
    /// entries may differ from them.
    met_at: Slot,
    /// The highest ballot under which the peer has campaigned or led.
    ballot: Ballot,
    /// The last slot up to which no difference was found.
    pub(super) agreed: Slot,
    difference: Option<Difference>,
    /// Set if the last comparison that was needed found no slot in common, and the peer was not
    /// behind.
    pub(super) gap: Option<Gap>,
    /// Set if the peer has chosen more than a confirmed leader has proposed. The value is this
    /// node's last slot when it found that out.
    pub(super) exceeded_leader_at: Option<Slot>,
    /// The peer's report that it has found out the same about this node.
    pub(super) reported_difference: Option<Slot>,
    /// The newest configuration and the last chosen slot that the peer has announced.
    pub(super) announced: Option<(ConfigurationNumber, Slot)>,
    /// The slot at which the peer has found that it differs from the majority.
    pub(super) stopped_at: Option<Slot>,
    /// When the last request was sent, and whether it is still without a response.
    pub(super) requested: Duration,
    pub(super) is_awaited: bool,
    /// Whether the peer has responded since it connected.
    pub(super) is_compared: bool,
    held: VecDeque<Held>,
    /// The peer's report of a promise or vote that this node's log has lost, and the time at which
    /// this node acts on the report even if the histories have not been compared.
    pub(super) lost_pledge: Option<(HighestPledge, Duration)>,
}

impl PeerHistory {
    /// Creates the state for a peer that is met while this node's last slot is `last`.
    pub(super) fn new(last: Slot) -> PeerHistory {
        PeerHistory { met_at: last, ..PeerHistory::default() }
    }

    /// Forgets the agreement, because the peer may have restarted with another log.
    pub(super) fn reconnected(&mut self, last: Slot) {
        self.met_at = last;
        self.agreed = Slot(0);
        self.exceeded_leader_at = None;
        self.is_awaited = false;
        self.is_compared = false;
    }

    /// Requires the peer to agree up to this node's last slot, `last`.
    pub(super) fn meet(&mut self, last: Slot) {
        self.met_at = last;
    }

    /// Treats the peer as agreeing up to this node's `last` slot, although that cannot be checked.
    pub(super) fn assume_agreement(&mut self, last: Slot) {
        self.agreed = last;
        self.gap = None;
    }

    /// Returns whether the peer has entries after this node's `last` slot, and cannot be compared.
    #[inline]
    pub(super) fn is_beyond_gap(&self, last: Slot) -> bool {
        self.gap.is_some_and(|gap| gap.is_ahead_of(last))
    }

    /// Records a gap, unless the peer is already known to agree with all that it has to.
    pub(super) fn found_gap(&mut self, found: Gap) {
        if let Some(gap) = &mut self.gap {
            gap.first = found.first;
            gap.claimed = gap.claimed.max(found.claimed);
        } else if self.agreed < self.met_at {
            self.gap = Some(found);
        }
    }

    /// Records the ballot of a message from the peer, and returns whether it is a new one.
    #[inline]
    pub(super) fn observe_ballot(&mut self, ballot: Ballot, last: Slot) -> bool {
        let is_new = ballot > self.ballot;
        if is_new {
            self.ballot = ballot;
            self.met_at = last;
        }
        is_new
    }

    /// Returns whether this node may use a message that relies on the peer's entries up to `slot`.
    #[inline]
    pub(super) fn agrees_up_to(&self, slot: Slot) -> bool {
        self.agreed >= slot.min(self.met_at)
    }

    /// Returns a slot at which the peer's history differs from this node's. It is the first such
    /// slot once the search has ended. Without slots in common, it is only an estimate.
    pub(super) fn differs_at(&self) -> Option<Slot> {
        let found = self.difference.map(|difference| difference.last);
        found.or(self.exceeded_leader_at).or(self.reported_difference)
    }

    /// Returns whether nothing that the peer sends may be used.
    #[inline]
    pub(super) fn is_excluded(&self) -> bool {
        self.differs_at().is_some() || self.stopped_at.is_some()
    }

    /// Returns the slots to compare next in the search for the first difference.
    pub(super) fn next_search(&self, history: &History) -> Option<ComparedSlots> {
        self.difference?.lower_half().filter(|slots| slots.first >= history.first())
    }

    /// Compares the peer's `digest` of `slots` with this node's own.
    pub(super) fn compare(
        &mut self,
        slots: ComparedSlots,
        digest: u32,
        history: &History,
        now: Duration,
    ) {
        self.is_awaited = false;
        let ComparedSlots { first, last, is_search } = slots;
        let own_digest = history.digest(first, last);
        let differs = own_digest.is_some_and(|own_digest| own_digest != digest);
        if is_search {
            // One step of the binary search. A response to an earlier step changes nothing.
            let expected = self.difference.and_then(Difference::lower_half);
            let Some(difference) = &mut self.difference else { return };
            if expected.is_some_and(|it| first > it.first) {
                // The peer has dropped these slots, so the search cannot continue.
                difference.first = difference.last;
            } else if expected == Some(slots) && differs {
                difference.last = last;
            } else if expected == Some(slots) {
                difference.first = last.next();
            }
        } else if let Some(gap) = Gap::of(slots, history, now) {
            // What the peer claimed on an earlier connection may have come from another log.
            self.gap.take_if(|_| !self.is_compared);
            // A known difference remains, unless the peer has got another log.
            self.difference.take_if(|_| !self.is_compared);
            self.found_gap(gap);
            self.is_compared = true;
        } else if differs {
            (self.gap, self.exceeded_leader_at) = (None, None);
            self.difference.get_or_insert(Difference { first, last });
            self.agreed = Slot(0);
            self.is_compared = true;
        } else if own_digest.is_some() || first > last {
            // A peer that is too far behind to be compared has to check that itself.
            (self.difference, self.gap, self.exceeded_leader_at) = (None, None, None);
            self.agreed = self.agreed.max(last.min(history.last()));
            self.is_compared = true;
        }
    }

    /// Holds back a message that relies on the peer's entries up to `slot`.
    pub(super) fn hold(&mut self, event: Event, slot: Slot, now: Duration) {
        if self.held.len() == HELD_MAX {
            self.held.pop_front();
        }
        self.held.push_back(Held { since: now, needed: slot.min(self.met_at), event });
    }

    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    /// Takes the held messages that may now be used, oldest first.
    pub(super) fn release(&mut self) -> Vec<Event> {
        let held = std::mem::take(&mut self.held);
        if self.is_excluded() {
            return Vec::new();
        }
        let (usable, waiting): (VecDeque<Held>, _) =
            held.into_iter().partition(|held| held.needed <= self.agreed);
        self.held = waiting;
        usable.into_iter().map(|held| held.event).collect()
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.held.retain(|held| now < held.since + HELD_TIMEOUT);
    }
}
