//! The acceptor: remembers what it promised and what it accepted, and nothing else.
//!
//! The two rules of "Paxos Made Simple" §2.2, for all slots at once:
//!
//! * P1a: it accepts a proposal numbered *n* unless it has promised a higher one;
//! * a promise reports every acceptance that a candidate might have to respect.
//!
//! It must never answer before the record behind the answer is durable (the outbox sees to that),
//! lower its promise, or accept two values under one ballot. Votes for slots that its node knows to
//! be chosen are let go: a promise covers those with its first unchosen slot instead, and the
//! values stay in the log.

use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::depths::Depth;
use super::effects::Offence;
use super::message::{Entry, Pledge, Statement, Value, Vote};
use super::outbox::Outbox;
use super::record::{LogPosition, Record, Recovered};
use super::slot_map::SlotMap;
use std::sync::Arc;

/// Votes kept for slots not known chosen, in windows (α): one above the chosen prefix, where a live
/// leader works, and three beyond it, for an acceptor that lags. One that holds more learns what is
/// chosen before it votes for new slots.
pub(super) const VOTE_WINDOWS_MAX: u64 = 4;

/// Bytes of votes kept for slots not known chosen: two seconds of a 1 Gbit/s link, and far above
/// what a leader has in flight.
const VOTE_BYTES_MAX: usize = 256 << 20;

/// Bytes of votes in one part of a promise, so that a promise never becomes one enormous frame.
const PROMISE_PART_BYTES: usize = 1 << 20;

/// The promise and the votes of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Acceptor<V> {
    generation: VoterGeneration,
    /// Once the log is durable up to here, it says that it is the memory of this voter.
    since: LogPosition,
    promised: Ballot,
    votes: SlotMap<Vote<V>>,
    vote_bytes: usize,
}

/// How many votes an acceptor keeps at most.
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
    /// An acceptor as its log left it.
    pub(super) fn new(generation: VoterGeneration, recovered: &Recovered<V>) -> Acceptor<V> {
        let votes = SlotMap::from(recovered.votes.clone());
        let vote_bytes = votes.values().map(|vote| vote.entry.weight()).sum();
        let (since, promised) = (LogPosition(0), recovered.promised);
        Acceptor { generation, since, promised, votes, vote_bytes }
    }

    /// A voter that never pledged anything, and begins by promising this. The log says so before
    /// `since`.
    pub(super) fn reborn(
        generation: VoterGeneration,
        since: LogPosition,
        promised: Ballot,
    ) -> Acceptor<V> {
        Acceptor { generation, since, promised, votes: SlotMap::new(), vote_bytes: 0 }
    }

    /// The highest ballot it promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// This life of its log.
    pub fn generation(&self) -> VoterGeneration {
        self.generation
    }

    /// This life of its log, if the log still says so after a crash. No other node may hear of one
    /// that could be gone: a configuration would name a voter that never comes back.
    pub(super) fn durable_generation(&self, durable: LogPosition) -> Option<VoterGeneration> {
        (self.since <= durable || planted!(VoterToldTooEarly)).then_some(self.generation)
    }

    /// What it accepted last for a slot not known chosen.
    pub fn vote(&self, slot: Slot) -> Option<&Vote<V>> {
        self.votes.get(slot)
    }

    /// How many slots it holds votes for.
    pub fn open_votes(&self) -> usize {
        self.votes.len()
    }

    /// Phase 1b. `first_unchosen` is the first slot that this node does not know to be chosen.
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
            parts.last_mut().expect("there is always one part").push(vote.clone());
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

    /// How many entries of the batch, from its first one on, may be accepted. A slot that was voted
    /// for already costs nothing new, and neither it nor the first slot that is not known chosen is
    /// ever refused for want of room: the votes of this very acceptor may be what a quorum lacks.
    fn accepts(&self, batch: &ProposedBatch<'_, V>, chosen: Slot, window: u64) -> usize {
        let held = self.votes.len() as u64 + batch.entries.len() as u64;
        if planted!(OldVotesRefused) {
            let fits = held <= window * VOTE_WINDOWS_MAX;
            return if fits { batch.entries.len() } else { 0 };
        }
        let lagging = Slot(chosen.0.saturating_add(window)).next();
        let beyond_max = window * (VOTE_WINDOWS_MAX - 1);
        let mut bytes = self.vote_bytes;
        // Counted only where the bound may be near; that is seldom.
        let is_near = held > beyond_max;
        let mut beyond = if is_near { self.votes.rows_from(lagging).len() as u64 } else { 0 };
        let mut slot = batch.first;
        for (accepted, entry) in batch.entries.iter().enumerate() {
            let is_new = slot > chosen && self.votes.get(slot).is_none();
            if is_new {
                beyond += u64::from(slot >= lagging);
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

    /// Phase 2b for a batch of slots. `chosen` is the end of the prefix that this node knows
    /// chosen: votes in there are not recorded anew, because a quorum holds them already and no
    /// promise reports them. `learners` receive the acceptance: the proposer, and the learners that
    /// count votes. An acceptor with little room accepts a first part of the batch.
    ///
    /// Answers whether anything was accepted, or why the sender was wrong to send it.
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
        let entries = &batch.entries[..self.accepts(batch, chosen, window)];
        if entries.is_empty() {
            return Ok(false);
        }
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
                self.vote_bytes += entry.weight();
                if let Some(replaced) = self.votes.insert(slot, vote.clone()) {
                    self.vote_bytes -= replaced.entry.weight();
                }
                out.append(Record::Accepted(vote));
                recorded = true;
            }
            slot = slot.next();
        }
        if batch.ballot > self.promised {
            self.promised = batch.ballot;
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

    /// What to tell a proposer that came too late.
    pub(super) fn refusal(&self, ballot: Ballot, hears: Option<Ballot>) -> Statement<V> {
        Statement::Refused { ballot, promised: self.promised, hears }
    }

    /// Lets go of votes that are chosen.
    pub(super) fn forget(&mut self, chosen: Slot) {
        let chosen = if planted!(VotesForgottenEarly) { chosen.next() } else { chosen };
        while let Some(vote) = self.votes.pop_up_to(chosen) {
            self.vote_bytes -= vote.entry.weight();
        }
    }

    /// How many slots it holds votes for, and how many at most.
    pub(super) fn depth(&self, window: usize) -> Depth {
        Depth::new("open votes", self.votes.len(), open_votes_max(window))
    }

    /// Panics when the acceptor broke a rule of its own.
    pub(super) fn invariants(&self, chosen: Slot) {
        if let Some(slot) = self.votes.first_slot() {
            assert!(slot > chosen, "a vote for slot {slot} outlived its choice at {chosen}");
        }
        if let Some(vote) = self.votes.values().next_back() {
            assert!(vote.ballot <= self.promised, "a vote above the promise {}", self.promised);
        }
    }
}
