//! The Paxos learner, which finds out which values are chosen and delivers them in slot order. The
//! slots that it has delivered form the *chosen prefix*.
//!
//! Votes and `Chosen` messages carry no values, so the learner takes a slot's value from a proposal
//! that it has received. It learns the chosen value in one of three ways:
//!
//! 1. A phase-2 quorum votes for the slot under ballot *b*, and the learner has a proposal of
//!    ballot *b* or higher. Once a value is chosen, every higher-numbered proposal for the slot has
//!    that value (P2c in "Paxos Made Simple" §2.2).
//! 2. The leader of ballot *b* reports that the slot is chosen, and the learner has the proposal of
//!    exactly ballot *b*. Unlike in case 1, a higher ballot is not enough, because the value may
//!    have been chosen under a ballot above *b*. For example, if *b* is 1 and the value was chosen
//!    under ballot 3, a proposal of ballot 2 may hold a different value.
//! 3. A peer sends the chosen value.
//!
//! The learner must never skip a slot, deliver a slot twice, or change a chosen value. It caches
//! the most recent chosen entries for peers that lag slightly. Older entries are read from the log.

use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::configuration::{Configuration, Configurations};
use super::depths::Depth;
use super::message::{Entry, Value};
use super::slot_map::SlotMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum number of chosen entries cached for lagging peers: one second of heavy traffic.
const TAIL_ENTRIES_MAX: usize = 16 * 1024;

/// The maximum total size of the cached chosen entries.
const TAIL_BYTES_MAX: usize = 16 << 20;

/// The maximum size of the entries in one frame of a fetch response.
pub(super) const FETCH_BYTES_MAX: usize = 1 << 20;

/// The learner keeps proposals and votes only for slots within this many windows of the chosen
/// prefix. A *window* (α in the Paxos paper) is the number of slots that the leader may have in
/// flight. Entries for higher slots are fetched from a peer later.
const AHEAD_WINDOWS_MAX: u64 = 4;

/// The maximum total size of the proposals kept for slots above the chosen prefix. A proposal that
/// does not fit is discarded, and the entry is fetched from a peer once its slot is chosen. The
/// proposal for the slot directly after the prefix is exempt, because no later slot can be
/// delivered before that one.
const PROPOSAL_BYTES_MAX: usize = 256 << 20;

/// Votes of one ballot for one slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Tally {
    ballot: Ballot,
    /// The voters, sorted. Each is identified by its node ID and its generation (the ID of its
    /// log), so an acceptor that has lost its log counts as a different voter.
    voters: Vec<(NodeId, VoterGeneration)>,
}

impl Tally {
    #[inline]
    fn new(ballot: Ballot, governing: &Configuration) -> Tally {
        Tally { ballot, voters: Vec::with_capacity(governing.quorums().phase2()) }
    }

    #[inline]
    fn add(&mut self, voter: (NodeId, VoterGeneration)) {
        if let Err(at) = self.voters.binary_search(&voter) {
            self.voters.insert(at, voter);
        }
    }

    fn is_quorum(&self, governing: &Configuration) -> bool {
        let needed = governing.quorums().phase2() - usize::from(planted!(Phase2OffByOne));
        if self.voters.len() < needed {
            return false;
        }
        let ignores_generation = planted!(VotesCountedByName) || planted!(StaleGenerationCounts);
        let counts = |voter: &(NodeId, VoterGeneration)| {
            if ignores_generation {
                self.voters.iter().any(|(id, _)| *id == voter.0)
            } else {
                self.voters.binary_search(voter).is_ok()
            }
        };
        let counted = if planted!(AnyVoteCounts) {
            self.voters.len()
        } else {
            governing.voters().filter(counts).count()
        };
        counted >= needed
    }
}

/// Returns the configuration whose acceptors vote on `slot`.
#[inline]
fn deciding(configurations: &Configurations, slot: Slot) -> &Configuration {
    let late = if planted!(OldQuorumAfterChange) { configurations.window() } else { 0 };
    configurations.governing(Slot(slot.0.saturating_sub(late)))
}

/// Tracks which values one node knows to be chosen.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Learner<V> {
    chosen: Slot,
    /// The highest slot that a peer reported as chosen, and which peer.
    reported_chosen: Option<(Slot, NodeId)>,
    /// For each slot above the chosen prefix, the proposal with the highest ballot received.
    proposals: SlotMap<(Ballot, Arc<Entry<V>>)>,
    proposal_bytes: usize,
    tallies: SlotMap<Tally>,
    /// Chosen entries that have not been delivered yet, for example because of a gap before them.
    ahead: SlotMap<Arc<Entry<V>>>,
    /// The cache of the most recently delivered entries. The last one belongs to slot `chosen`.
    tail: VecDeque<Arc<Entry<V>>>,
    tail_bytes: usize,
}

/// The result of looking up chosen entries in the cache.
pub(super) enum Tail<V> {
    /// The entries starting at the requested slot. Empty if that slot is not chosen yet.
    Entries(Vec<Arc<Entry<V>>>),
    /// The entries have been evicted from the cache, and must be read from the log.
    InLog,
}

impl<V: Value> Learner<V> {
    /// Creates a learner that has already delivered all slots up to `chosen`.
    pub(super) fn new(chosen: Slot) -> Learner<V> {
        Learner {
            chosen,
            reported_chosen: None,
            proposals: SlotMap::new(),
            proposal_bytes: 0,
            tallies: SlotMap::new(),
            ahead: SlotMap::new(),
            tail: VecDeque::new(),
            tail_bytes: 0,
        }
    }

    /// Skips ahead to an installed snapshot that ends at `slot`, which is above the chosen prefix.
    pub(super) fn install(&mut self, slot: Slot) {
        let next = slot.next();
        self.chosen = slot;
        self.proposals.drop_below(next);
        self.proposal_bytes = self.proposals.values().map(|(_, entry)| entry.weight()).sum();
        self.tallies.drop_below(next);
        self.ahead.drop_below(next);
        self.tail.clear();
        self.tail_bytes = 0;
    }

    /// Returns the last slot of the chosen prefix.
    pub fn chosen(&self) -> Slot {
        self.chosen
    }

    /// If this node is missing chosen slots, returns the node that reported them, which may be this
    /// node itself.
    pub(super) fn behind(&self) -> Option<NodeId> {
        self.reported_chosen.filter(|(slot, _)| *slot > self.chosen).map(|(_, from)| from)
    }

    /// Returns the highest slot known to be chosen, either locally or from a peer's report.
    pub(super) fn newest_chosen(&self) -> Slot {
        self.reported_chosen.map_or(self.chosen, |(slot, _)| slot.max(self.chosen))
    }

    /// Returns whether `slot` is above the chosen prefix, but close enough to it to be tracked.
    fn within_reach(&self, slot: Slot, window: u64) -> bool {
        slot > self.chosen && slot.0 - self.chosen.0 <= window * AHEAD_WINDOWS_MAX
    }

    /// Returns whether the configuration of `slot` is known. A membership change takes effect
    /// `window` slots after its own slot. So a slot more than `window` above the chosen prefix may
    /// have acceptors that this node does not know yet.
    fn is_governed(&self, slot: Slot, window: u64) -> bool {
        slot.0.saturating_sub(self.chosen.0) <= window
    }

    /// Stores proposals, so that their values are available once they are chosen.
    pub(super) fn on_proposals(
        &mut self,
        ballot: Ballot,
        first: Slot,
        entries: &[Arc<Entry<V>>],
        configurations: &Configurations,
    ) {
        let mut slot = first;
        for entry in entries {
            let newer = self.proposals.get(slot).is_none_or(|(known, _)| *known < ballot);
            let fits = self.proposal_bytes + entry.weight() <= PROPOSAL_BYTES_MAX
                || slot == self.chosen.next();
            if newer && fits && self.within_reach(slot, configurations.window()) {
                self.proposal_bytes += entry.weight();
                if let Some((_, old)) = self.proposals.insert(slot, (ballot, Arc::clone(entry))) {
                    self.proposal_bytes -= old.weight();
                }
                // Votes and proposals use different connections, so the votes may have come first.
                let tally = self.tallies.get(slot).filter(|tally| {
                    tally.ballot <= ballot && self.is_governed(slot, configurations.window())
                });
                if tally.is_some_and(|tally| tally.is_quorum(deciding(configurations, slot))) {
                    self.ahead.get_or_insert_with(slot, || Arc::clone(entry));
                }
            }
            slot = slot.next();
        }
    }

    /// Counts one acceptor's votes for the slots `first..=last`.
    pub(super) fn on_votes(
        &mut self,
        (from, generation): (NodeId, VoterGeneration),
        ballot: Ballot,
        (first, last): (Slot, Slot),
        configurations: &Configurations,
    ) {
        let mut slot = first.max(self.chosen.next());
        while slot <= last && self.within_reach(slot, configurations.window()) {
            let is_governed = self.is_governed(slot, configurations.window());
            let governing = deciding(configurations, slot);
            let tally = self.tallies.get_or_insert_with(slot, || Tally::new(ballot, governing));
            if tally.ballot < ballot && planted!(VotesOfAllBallots) {
                tally.ballot = ballot;
            } else if tally.ballot < ballot {
                *tally = Tally::new(ballot, governing);
            }
            if tally.ballot == ballot {
                tally.add((from, generation));
                if tally.is_quorum(governing) {
                    match is_governed {
                        true => self.decide(slot, ballot, from),
                        // The slot's configuration is not known yet, so these votes may not be a
                        // real quorum. Treat them only as a sign that this node is behind, and
                        // should fetch chosen entries from the voter.
                        false => self.on_report(from, slot),
                    }
                }
            }
            slot = slot.next();
        }
    }

    /// Returns the highest ballot with a vote in one of the unchosen slots `first..=last`.
    pub(super) fn highest_voted(&self, (first, last): (Slot, Slot)) -> Option<Ballot> {
        let tallies = self.tallies.rows_from(first).take_while(|(slot, _)| *slot <= last);
        tallies.map(|(_, tally)| tally.ballot).max()
    }

    /// Removes the votes of `acceptor` from all tallies.
    pub(super) fn discard_votes_of(&mut self, acceptor: NodeId) {
        for tally in self.tallies.values_mut() {
            tally.voters.retain(|(voter, _)| *voter != acceptor);
        }
    }

    /// Handles a leader's report that all slots up to `up_to` are chosen.
    pub(super) fn on_chosen(&mut self, from: NodeId, ballot: Ballot, up_to: Slot) {
        if up_to <= self.chosen {
            return;
        }
        self.on_report(from, up_to);
        let slots: Vec<Slot> = self
            .proposals
            .rows_from(self.chosen.next())
            .take_while(|(slot, _)| *slot <= up_to)
            .filter(|(_, (known, _))| *known == ballot || planted!(ChosenUnderAnyBallot))
            .map(|(slot, _)| *slot)
            .collect();
        for slot in slots {
            let ballot = if planted!(ChosenUnderAnyBallot) { Ballot::ZERO } else { ballot };
            self.decide(slot, ballot, from);
        }
    }

    /// Records a peer's report that the slots up to `chosen` are chosen.
    pub(super) fn on_report(&mut self, from: NodeId, chosen: Slot) {
        if chosen > self.chosen && self.reported_chosen.is_none_or(|(known, _)| known <= chosen) {
            self.reported_chosen = Some((chosen, from));
        }
    }

    /// Drops the latest report of a chosen slot, so that another peer can be selected for fetching.
    pub(super) fn forget_report(&mut self) {
        self.reported_chosen = None;
    }

    /// Stores chosen entries fetched from a peer. If there is a gap between the chosen prefix and
    /// `first`, only the entries within `AHEAD_WINDOWS_MAX` windows of the prefix are kept. Without
    /// a gap, all entries are kept, because they are delivered immediately and so do not
    /// accumulate.
    pub(super) fn on_fetched(&mut self, first: Slot, entries: &[Arc<Entry<V>>], window: u64) {
        let is_contiguous = first <= self.chosen.next();
        let mut slot = first;
        for entry in entries {
            if (is_contiguous && slot > self.chosen) || self.within_reach(slot, window) {
                self.ahead.get_or_insert_with(slot, || Arc::clone(entry));
            }
            slot = slot.next();
        }
    }

    /// Marks `slot` as chosen with the stored proposal, if that has at least the given ballot.
    /// Otherwise the value is unknown, and has to be fetched from `from`.
    fn decide(&mut self, slot: Slot, ballot: Ballot, from: NodeId) {
        match self.proposals.get(slot) {
            Some((known, entry)) if *known >= ballot => {
                self.ahead.get_or_insert_with(slot, || Arc::clone(entry));
            }
            _ => self.on_report(from, slot),
        }
    }

    /// Returns the first slot whose chosen entry is not known.
    pub(super) fn first_missing(&self) -> Slot {
        let mut slot = self.chosen.next();
        while self.ahead.get(slot).is_some() {
            slot = slot.next();
        }
        slot
    }

    /// Delivers the next chosen entry, if it is known. Each entry is returned only once.
    #[inline]
    pub(super) fn next(&mut self) -> Option<(Slot, Arc<Entry<V>>)> {
        let slot = self.chosen.next();
        let entry = self.ahead.remove(slot)?;
        self.chosen = slot;
        if let Some((_, proposed)) = self.proposals.remove(slot) {
            self.proposal_bytes -= proposed.weight();
        }
        self.tallies.remove(slot);
        self.tail_bytes += entry.weight();
        self.tail.push_back(Arc::clone(&entry));
        while self.tail.len() > TAIL_ENTRIES_MAX || self.tail_bytes > TAIL_BYTES_MAX {
            let oldest = self.tail.pop_front().expect("a tail over its limit is not empty");
            self.tail_bytes -= oldest.weight();
        }
        Some((slot, entry))
    }

    /// Returns the cached chosen entries from `first` to `last`, up to `FETCH_BYTES_MAX` bytes.
    pub(super) fn tail(&self, first: Slot, last: Slot) -> Tail<V> {
        let oldest = Slot(self.chosen.0 - self.tail.len() as u64).next();
        if first < oldest {
            return Tail::InLog;
        }
        let mut bytes = 0;
        let from = usize::try_from(first.0 - oldest.0).unwrap_or(usize::MAX);
        let end = usize::try_from(last.next().0.saturating_sub(oldest.0)).unwrap_or(usize::MAX);
        let entries = self.tail.iter().take(end).skip(from).take_while(|entry| {
            let fits = bytes == 0 || bytes + entry.weight() <= FETCH_BYTES_MAX;
            bytes += entry.weight();
            fits
        });
        Tail::Entries(entries.cloned().collect())
    }

    /// Returns the lengths and limits of the learner's queues.
    pub(super) fn depths(&self, window: usize) -> Vec<Depth> {
        let ahead = usize::try_from(AHEAD_WINDOWS_MAX).unwrap_or(usize::MAX).saturating_mul(window);
        vec![
            Depth::new("proposals not known chosen", self.proposals.len(), ahead),
            Depth::new("slots with votes", self.tallies.len(), ahead),
            Depth::new("chosen slots ahead of a gap", self.ahead.len(), ahead),
            Depth::new("chosen entries kept", self.tail.len(), TAIL_ENTRIES_MAX),
            Depth::new("bytes of chosen entries kept", self.tail_bytes, TAIL_BYTES_MAX),
        ]
    }

    /// Panics if an invariant of the learner is violated.
    #[inline]
    pub(super) fn invariants(&self) {
        let firsts =
            [self.proposals.first_slot(), self.tallies.first_slot(), self.ahead.first_slot()];
        for first in firsts.into_iter().flatten() {
            assert!(
                first > self.chosen,
                "slot {first} is still tracked although {} is chosen",
                self.chosen
            );
        }
        assert!(self.tail.len() as u64 <= self.chosen.0, "the tail is longer than the log");
    }
}
