//! The Paxos acceptor, which stores its highest promise and its votes (accepted proposals).
//!
//! It applies the two rules of "Paxos Made Simple" §2.2 to all slots at once:
//!
//! * Accept a proposal numbered *n* unless a higher number has been promised (P1a).
//! * In a promise, report every vote that the candidate might have to respect.
//!
//! The acceptor must never lower its promise, or accept two values for a slot under one ballot. It
//! must not respond before the corresponding log record is durable, which `Outbox` enforces.
//!
//! Once a slot is known to be chosen, its vote is dropped from memory, and the value remains in the
//! log. A promise therefore omits these votes. It reports the first unchosen slot, which tells the
//! candidate that all earlier slots are chosen.
//!
//! The *window* (α) is the number of slots that a leader may propose beyond the chosen prefix. A
//! *voter generation* is a random ID of the acceptor's log, which changes if the log is lost.

use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::depths::Depth;
use super::effects::Offence;
use super::message::{Entry, Pledge, Statement, Value, Vote};
use super::outbox::Outbox;
use super::record::{LogPosition, Record, Recovered};
use super::slot_map::SlotMap;
use std::sync::Arc;

/// The maximum number of votes for unchosen slots, as a multiple of the window.
///
/// An up-to-date acceptor holds at most one window of votes. The limit is higher so that an
/// acceptor can keep voting when it has not yet learned that earlier slots are chosen. At the
/// limit, the acceptor must catch up before it votes for new slots.
pub(super) const VOTE_WINDOWS_MAX: u64 = 4;

/// The maximum total size of the votes for unchosen slots. This is two seconds of traffic at 1
/// Gbit/s, and far more than a leader has in flight.
const VOTE_BYTES_MAX: usize = 256 << 20;

/// A promise is split into parts with about this many bytes of votes, to keep frames small.
const PROMISE_PART_BYTES: usize = 1 << 20;

/// The promise and the votes of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Acceptor<V> {
    generation: VoterGeneration,
    /// The log position just after the record of `generation`. The generation survives a crash once
    /// the log is durable up to this position.
    since: LogPosition,
    promised: Ballot,
    votes: SlotMap<Vote<V>>,
    vote_bytes: usize,
}

/// Returns the maximum number of votes that an acceptor keeps.
pub(super) fn open_votes_max(window: usize) -> usize {
    usize::try_from(VOTE_WINDOWS_MAX).unwrap_or(usize::MAX).saturating_mul(window)
}

/// A batch of proposals under one ballot.
pub(super) struct ProposedBatch<'a, V> {
    pub(super) ballot: Ballot,
    pub(super) first: Slot,
    pub(super) entries: &'a [Arc<Entry<V>>],
}

impl<V: Value> Acceptor<V> {
    /// Restores an acceptor from the state recovered from its log.
    pub(super) fn new(generation: VoterGeneration, recovered: &Recovered<V>) -> Acceptor<V> {
        let votes = SlotMap::from(recovered.votes.clone());
        let vote_bytes = votes.values().map(|vote| vote.entry.weight()).sum();
        let since = LogPosition(0);
        let promised = recovered.promised;
        Acceptor { generation, since, promised, votes, vote_bytes }
    }

    /// Creates an acceptor with a new voter generation, no votes, and `promised` as its initial
    /// promise. `since` is the log position just after the record of the new generation.
    pub(super) fn with_new_generation(
        generation: VoterGeneration,
        since: LogPosition,
        promised: Ballot,
    ) -> Acceptor<V> {
        Acceptor { generation, since, promised, votes: SlotMap::new(), vote_bytes: 0 }
    }

    /// Returns the highest promised ballot.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// Returns the voter generation.
    pub fn generation(&self) -> VoterGeneration {
        self.generation
    }

    /// Returns the voter generation if it is durable. Peers must not learn of it earlier. Otherwise
    /// the leader could add the generation to a configuration, and a crash could then erase it from
    /// this node's log.
    pub(super) fn durable_generation(&self, durable: LogPosition) -> Option<VoterGeneration> {
        (self.since <= durable || planted!(VoterToldTooEarly)).then_some(self.generation)
    }

    /// Returns the latest vote for `slot`, unless the slot is known to be chosen.
    pub fn vote(&self, slot: Slot) -> Option<&Vote<V>> {
        self.votes.get(slot)
    }

    /// Returns the *open* votes (those for slots not known to be chosen) from slot `first` on.
    pub(super) fn votes_from(&self, first: Slot) -> impl Iterator<Item = &Vote<V>> {
        self.votes.rows_from(first).map(|(_, vote)| vote)
    }

    /// Returns as many votes from slot `first` on as fit in one message, and the last slot that has
    /// a vote.
    pub(super) fn page(&self, first: Slot) -> (Vec<Vote<V>>, Slot) {
        let mut bytes = 0;
        let votes = self.votes_from(first).take_while(|vote| {
            let fits = bytes <= PROMISE_PART_BYTES;
            bytes += vote.entry.weight();
            fits
        });
        let last = self.votes.values().next_back().map_or(Slot(0), |vote| vote.slot);
        (votes.cloned().collect(), last)
    }

    /// Raises the promise to `ballot` without a request from a candidate, which is always safe.
    pub(super) fn raise_promise(&mut self, ballot: Ballot, out: &mut Outbox<'_, V>) {
        if ballot > self.promised {
            self.promised = ballot;
            out.append(Record::Promised(ballot));
        }
    }

    /// Logs the votes of other acceptors as this acceptor's own, in case it cast the same votes and
    /// then lost them in a rollback of its log.
    ///
    /// A vote below the promise is skipped. It could only have been cast before the promise, and
    /// would then still be in the log.
    pub(super) fn adopt_votes(&mut self, mut votes: Vec<Vote<V>>, out: &mut Outbox<'_, V>) {
        votes.sort_by_key(|vote| (vote.ballot, vote.slot));
        for vote in votes {
            let is_newer = self.votes.get(vote.slot).is_none_or(|own| own.ballot < vote.ballot);
            if is_newer && vote.ballot >= self.promised {
                self.promised = vote.ballot;
                self.record_vote(vote, out);
            }
        }
    }

    #[inline]
    fn record_vote(&mut self, vote: Vote<V>, out: &mut Outbox<'_, V>) {
        self.vote_bytes += vote.entry.weight();
        if let Some(replaced) = self.votes.insert(vote.slot, vote.clone()) {
            self.vote_bytes -= replaced.entry.weight();
        }
        out.append(Record::Accepted(vote));
    }

    /// Handles `Prepare` (phase 1b), and returns whether the ballot was promised. `first_unchosen`
    /// is the first slot that this node does not know to be chosen.
    pub(super) fn on_prepare(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        first: Slot,
        first_unchosen: Slot,
        out: &mut Outbox<'_, V>,
    ) -> bool {
        if ballot < self.promised && !planted!(PromiseLowered) {
            return false;
        }
        if ballot > self.promised {
            self.promised = ballot;
            if !planted!(PromiseNotLogged) {
                out.append(Record::Promised(ballot));
            }
        }
        let first_unchosen =
            if planted!(FirstUnchosenTooHigh) { first_unchosen.next() } else { first_unchosen };
        let mut parts: Vec<Vec<Vote<V>>> = vec![Vec::new()];
        let mut bytes = 0;
        for (_, vote) in self.votes.rows_from(first.max(first_unchosen)) {
            if bytes > PROMISE_PART_BYTES {
                parts.push(Vec::new());
                bytes = 0;
            }
            if planted!(VotesNotReported) {
                continue;
            }
            bytes += vote.entry.weight();
            parts.last_mut().expect("there is always at least one part").push(vote.clone());
        }
        let count = parts.len() as u32;
        for (part, votes) in parts.into_iter().enumerate() {
            out.pledge(
                [from],
                Pledge::Promise {
                    ballot,
                    generation: self.generation,
                    first_unchosen,
                    votes,
                    part: part as u32,
                    parts: count,
                },
            );
        }
        true
    }

    /// Returns how many leading entries of the batch fit within the limits on stored votes. The
    /// limits never apply to a slot that already has a vote, or to the first unchosen slot, because
    /// a quorum may need this acceptor's vote to make progress.
    fn acceptable_len(&self, batch: &ProposedBatch<'_, V>, chosen: Slot, window: u64) -> usize {
        let held = self.votes.len() as u64 + batch.entries.len() as u64;
        if planted!(OldVotesRefused) {
            let fits = held <= window * VOTE_WINDOWS_MAX;
            return if fits { batch.entries.len() } else { 0 };
        }
        // The first slot that is more than one window ahead of `chosen`.
        let past_window = Slot(chosen.0.saturating_add(window)).next();
        let beyond_max = window * (VOTE_WINDOWS_MAX - 1);
        let mut bytes = self.vote_bytes;
        // `beyond` is the number of votes that are more than one window ahead of `chosen`. Counting
        // them needs a search. Skip that search if the total number of votes, `held`, is within
        // `beyond_max` anyway.
        let may_reach_limit = held > beyond_max;
        let mut beyond =
            if may_reach_limit { self.votes.rows_from(past_window).len() as u64 } else { 0 };
        let mut slot = batch.first;
        for (accepted, entry) in batch.entries.iter().enumerate() {
            let is_new = slot > chosen && self.votes.get(slot).is_none();
            if is_new {
                beyond += u64::from(slot >= past_window);
                bytes += entry.weight();
                let fits = beyond <= beyond_max && bytes <= VOTE_BYTES_MAX;
                if !fits && slot != chosen.next() {
                    return accepted;
                }
            }
            slot = slot.next();
        }
        batch.entries.len()
    }

    /// Handles `Accept` (phase 2b) for a batch of slots. If the acceptor is near its limits, it
    /// accepts only a prefix of the batch.
    ///
    /// `chosen` is the end of this node's chosen prefix. Votes for slots up to `chosen` need not be
    /// logged: their values are already decided, and promises never include them. The `Accepted`
    /// message goes to `learners`, which lists the proposer and any other nodes that count votes.
    ///
    /// Returns whether any entry was accepted, or an error if the sender violated the protocol.
    pub(super) fn on_accept(
        &mut self,
        learners: impl IntoIterator<Item = NodeId>,
        batch: &ProposedBatch<'_, V>,
        chosen: Slot,
        window: u64,
        out: &mut Outbox<'_, V>,
    ) -> Result<bool, Offence> {
        if batch.ballot < self.promised && !planted!(AcceptsBelowPromise) {
            return Ok(false);
        }
        let entries = &batch.entries[..self.acceptable_len(batch, chosen, window)];
        if entries.is_empty() {
            return Ok(false);
        }
        // Before changing anything, check that no slot gets a second value under this ballot.
        let mut slot = batch.first;
        for entry in entries {
            if let Some(vote) = self.votes.get(slot)
                && vote.ballot == batch.ballot
                && vote.entry != *entry
            {
                return Err(Offence::Contradiction);
            }
            slot = slot.next();
        }
        let mut recorded = false;
        let mut slot = batch.first;
        for entry in entries {
            let already = self.votes.get(slot).is_some_and(|vote| vote.ballot == batch.ballot);
            if slot > chosen && !already {
                let vote = Vote { slot, ballot: batch.ballot, entry: Arc::clone(entry) };
                self.record_vote(vote, out);
                recorded = true;
            }
            slot = slot.next();
        }
        if batch.ballot > self.promised {
            self.promised = batch.ballot;
            // An `Accepted` record implies the promise, so log it only if no vote was logged.
            if !recorded {
                out.append(Record::Promised(batch.ballot));
            }
        }
        out.pledge(
            learners,
            Pledge::Accepted {
                ballot: batch.ballot,
                generation: self.generation,
                first: batch.first,
                last: slot.previous(),
            },
        );
        Ok(true)
    }

    /// Builds the response to a proposer whose ballot is below the promise. `hears` is the ballot
    /// of a newer leader that this node knows to be alive, if there is one.
    pub(super) fn refusal(&self, ballot: Ballot, hears: Option<Ballot>) -> Statement<V> {
        Statement::Refused { ballot, promised: self.promised, hears }
    }

    /// Drops the votes for the slots up to `chosen`.
    pub(super) fn forget(&mut self, chosen: Slot) {
        let chosen = if planted!(VotesForgottenEarly) { chosen.next() } else { chosen };
        while let Some(vote) = self.votes.pop_up_to(chosen) {
            self.vote_bytes -= vote.entry.weight();
        }
    }

    /// Returns the number of stored votes and its limit.
    pub(super) fn depth(&self, window: usize) -> Depth {
        Depth::new("open votes", self.votes.len(), open_votes_max(window))
    }

    /// Panics if an invariant of the acceptor is violated.
    pub(super) fn invariants(&self, chosen: Slot) {
        if let Some(slot) = self.votes.first_slot() {
            assert!(
                slot > chosen,
                "a vote for slot {slot} remains although slot {chosen} is chosen"
            );
        }
        if let Some(vote) = self.votes.values().next_back() {
            assert!(
                vote.ballot <= self.promised,
                "a vote has a higher ballot than the promise {}",
                self.promised
            );
        }
    }
}
