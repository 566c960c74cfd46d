//! Rollback detection: finds an acceptor whose log has lost a *pledge* (a promise or a vote).
//!
//! If an acceptor loses a pledge, two values can be chosen for one slot ("Paxos Made Simple" §2.5).
//! The acceptor cannot detect the loss alone. Its log looks valid even if it was restored from an
//! old backup, or if the disk ignored a sync. Each node therefore remembers the highest pledge that
//! it has received from every acceptor. It reports that pledge back to the acceptor when they
//! connect, and when the acceptor pledges under a new ballot.
//!
//! Pledges are sent only once they are durable. So if the log is intact, a reported pledge was
//! either in the log when the acceptor's process started, or has been made since. This holds even
//! if reports are delayed, reordered or duplicated. A report of any other pledge proves that the
//! log was rolled back. The acceptor is then durably **fenced**: it never votes again under its
//! current voter generation (the random ID of its log).
//!
//! A fenced node keeps its proposer and learner roles, because the chosen entries that remain in
//! its log are still valid. If the node is a candidate or the leader, it steps down, because its
//! quorum may have included its own promise. The node also stops counting its own votes towards a
//! quorum. Votes that other nodes have already counted cannot be withdrawn.
//!
//! The check must never fence an acceptor whose log is complete. It can, however, miss a rollback
//! in two cases:
//!
//! * Every node that received the lost pledge is down, or has forgotten the pledge in a restart.
//! * The acceptor votes again before a report reaches it.
//!
//! The check costs one message per new connection, and one per acceptor in each election.
//!
//! The module [`wait`] covers both of the missed cases, provided that the node can tell that its
//! log may be old.

pub mod wait;

use super::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use super::effects::{Effects, Note, Offence, StepDown};
use super::message::{Pledge, Value};
use super::proposer::{Phase, Proposer};
use super::record::{Record, Recovered};
use super::replica::Replica;
use std::collections::BTreeMap;

/// The highest pledge that a node received from an acceptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct HighestPledge {
    /// The acceptor's voter generation.
    pub generation: VoterGeneration,
    /// The ballot of the promise or vote.
    pub ballot: Ballot,
    /// The highest slot accepted under that ballot, or zero for a promise.
    pub last: Slot,
}

impl HighestPledge {
    /// Extracts the generation, ballot and last slot of `pledge`.
    pub fn of<V>(pledge: &Pledge<V>) -> HighestPledge {
        match *pledge {
            Pledge::Promise { ballot, generation, .. } => {
                HighestPledge { generation, ballot, last: Slot(0) }
            }
            Pledge::Accepted { ballot, generation, last, .. } => {
                HighestPledge { generation, ballot, last }
            }
        }
    }

    /// Returns the higher of two pledges of the same voter generation.
    pub fn max(self, other: HighestPledge) -> HighestPledge {
        if (other.ballot, other.last) > (self.ballot, self.last) { other } else { self }
    }
}

/// A summary of the pledges that this node's acceptor may have made, for checking peers' reports.
#[derive(Debug)]
pub struct Memory {
    generation: Option<VoterGeneration>,
    /// The highest ballot that the log showed as promised when the process started. `chosen` and
    /// `votes` also describe the log at that moment.
    promised: Ballot,
    chosen: Slot,
    votes: BTreeMap<Slot, Ballot>,
    /// `None` until this process makes its first pledge under `generation`.
    since: Option<PledgedSinceStart>,
}

/// A summary of the pledges made since the process started.
#[derive(Debug, Clone, Copy)]
struct PledgedSinceStart {
    /// The ballot of the first pledge, and the lowest slot accepted under it. No later pledge has a
    /// lower ballot.
    first: (Ballot, Slot),
    highest: HighestPledge,
    /// The lowest slot accepted under the highest ballot.
    lowest: Slot,
}

impl Memory {
    /// Creates the summary from the log at process start.
    pub fn new<V>(recovered: &Recovered<V>) -> Memory {
        Memory {
            generation: recovered.generation,
            promised: recovered.promised,
            chosen: recovered.chosen,
            votes: recovered.votes.iter().map(|(slot, vote)| (*slot, vote.ballot)).collect(),
            since: None,
        }
    }

    /// Switches to a new voter generation, which has made no pledges yet.
    pub fn reborn(&mut self, generation: VoterGeneration) {
        self.generation = Some(generation);
        self.since = None;
    }

    /// Records a pledge that the acceptor sends.
    pub fn pledged<V>(&mut self, pledge: &Pledge<V>) {
        let sent = HighestPledge::of(pledge);
        // The lowest slot that the pledge accepts. A promise accepts none, so it gets the maximum,
        // which `min` ignores below.
        let slot = match *pledge {
            Pledge::Promise { .. } => Slot(u64::MAX),
            Pledge::Accepted { first, .. } => first,
        };
        self.since = Some(match self.since {
            None => PledgedSinceStart { first: (sent.ballot, slot), highest: sent, lowest: slot },
            Some(since) if since.highest.ballot > sent.ballot => since,
            Some(PledgedSinceStart { first, highest, lowest }) => {
                let is_same_ballot = highest.ballot == sent.ballot;
                let lowest = if is_same_ballot { lowest.min(slot) } else { slot };
                let first = if first.0 == sent.ballot { (first.0, lowest) } else { first };
                let highest = if is_same_ballot { highest.max(sent) } else { sent };
                PledgedSinceStart { first, highest, lowest }
            }
        });
    }

    /// Returns whether this process has made a pledge.
    pub fn has_pledged(&self) -> bool {
        self.since.is_some()
    }

    /// Returns whether the reported pledge is consistent with the acceptor's state. A pledge of
    /// another voter generation cannot be checked, and always passes.
    pub fn bears_out(&self, seen: HighestPledge) -> bool {
        !self.is_own(seen) || self.may_have_pledged(seen) || self.was_in_log(seen)
    }

    /// Returns whether the pledge belongs to the acceptor's current voter generation.
    pub fn is_own(&self, seen: HighestPledge) -> bool {
        self.generation == Some(seen.generation)
    }

    /// Returns whether the current process may have made the pledge. `PledgedSinceStart` stores
    /// only the lowest and highest ballots and slots, so this returns true for any pledge in that
    /// range, even one that was never made.
    fn may_have_pledged(&self, seen: HighestPledge) -> bool {
        self.since.is_some_and(|PledgedSinceStart { first, highest, lowest }| {
            let is_promise = seen.last == Slot(0);
            let is_within = |lowest| is_promise || seen.last >= lowest;
            if seen.ballot == highest.ballot {
                is_within(lowest) && seen.last <= highest.last
            } else if seen.ballot == first.0 {
                is_within(first.1)
            } else {
                first.0 < seen.ballot && seen.ballot < highest.ballot
            }
        })
    }

    /// Returns whether the log held the pledge at process start. Individual votes are not kept for
    /// the slots up to `chosen`, so a reported vote for such a slot is assumed to have been in the
    /// log.
    fn was_in_log(&self, seen: HighestPledge) -> bool {
        let voted = || self.votes.get(&seen.last).is_some_and(|ballot| *ballot >= seen.ballot);
        self.promised >= seen.ballot && (seen.last <= self.chosen || voted())
    }
}

impl<V: Value> Replica<V> {
    /// Fences this node's acceptor, because peer `by` reported a pledge that the acceptor has lost.
    /// The caller must discard any unsent pledges that are waiting for a log sync.
    pub fn fence(&mut self, by: NodeId, seen: HighestPledge, effects: &mut Effects<V>) {
        if self.acceptor.is_none() {
            return;
        }
        if let Err(offence) = self.check_reporter(by, seen) {
            effects.emit(Note::Refused(by, offence));
            return;
        }
        effects.emit(Note::Fenced { by, ballot: seen.ballot, last: seen.last });
        self.acceptor = None;
        self.wait = None;
        self.fenced = true;
        self.loopback.held.clear();
        self.learner.discard_votes_of(self.id);
        let is_idle = |proposer: &Proposer<V>| matches!(proposer.phase, Phase::Idle);
        if !self.proposer.as_ref().is_none_or(is_idle) {
            self.step_down(StepDown::Fenced, effects);
        }
        if !planted!(FenceNotLogged) {
            effects.append(Record::Fenced);
            effects.await_end();
        }
        self.settle(effects);
    }

    /// Stops leading, campaigning and following, because this node's chosen entries contradict
    /// those of the majority. The caller must pass no more messages or ticks to the replica.
    pub fn withdraw(&mut self, effects: &mut Effects<V>) {
        self.step_down(StepDown::Superseded, effects);
        self.election.forget_leader();
        self.settle(effects);
    }

    /// Validates a report. Only proposers and learners receive pledges, so only they may report
    /// one.
    fn check_reporter(&self, by: NodeId, seen: HighestPledge) -> Result<(), Offence> {
        let roles = self.configurations.member(by).map(|member| member.roles);
        if !roles.is_some_and(|roles| roles.proposer.is_some() || roles.learner) {
            return Err(Offence::Stranger);
        }
        self.check_plausible(seen.ballot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Incarnation, ProposalNumber};
    use crate::paxos::message::{Entry, Vote};
    use crate::paxos::record::Recovered;
    use std::sync::Arc;

    const GENERATION: VoterGeneration = VoterGeneration(1);

    fn ballot(number: u64) -> Ballot {
        Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(1) }
    }

    fn seen(number: u64, last: u64) -> HighestPledge {
        HighestPledge { generation: GENERATION, ballot: ballot(number), last: Slot(last) }
    }

    fn memory(promised: u64, chosen: u64, votes: &[(u64, u64)]) -> Memory {
        let vote = |&(slot, number): &(u64, u64)| {
            let slot = Slot(slot);
            let entry = Arc::new(Entry::<u64>::noop());
            (slot, Vote { slot, ballot: ballot(number), entry })
        };
        Memory::new(&Recovered {
            generation: Some(GENERATION),
            promised: ballot(promised),
            chosen: Slot(chosen),
            votes: votes.iter().map(vote).collect(),
            ..Recovered::default()
        })
    }

    #[test]
    fn the_highest_pledge_is_kept_in_whatever_order_they_come() {
        let all = [seen(101, 7), seen(201, 0), seen(201, 5), seen(201, 4)];
        let highest = |order: &[HighestPledge]| order.iter().copied().reduce(HighestPledge::max);
        assert_eq!(highest(&all), Some(seen(201, 5)));
        let reversed: Vec<_> = all.iter().rev().copied().collect();
        assert_eq!(highest(&reversed), Some(seen(201, 5)));
    }

    #[test]
    fn a_memory_bears_out_what_the_log_held() {
        let memory = memory(201, 4, &[(5, 101), (6, 201)]);
        for held in [seen(201, 0), seen(101, 5), seen(101, 6), seen(201, 6), seen(201, 4)] {
            assert!(memory.bears_out(held), "{held:?}");
        }
        for lost in [seen(301, 0), seen(201, 5), seen(101, 7), seen(201, 7), seen(301, 4)] {
            assert!(!memory.bears_out(lost), "{lost:?}");
        }
        let stranger = HighestPledge { generation: VoterGeneration(2), ..seen(301, 9) };
        assert!(memory.bears_out(stranger), "a different voter generation");
    }

    #[test]
    fn a_memory_bears_out_what_was_pledged_since() {
        let mut memory = memory(101, 0, &[]);
        let promise = |number| Pledge::<u64>::Promise {
            ballot: ballot(number),
            generation: GENERATION,
            first_unchosen: Slot(1),
            votes: Vec::new(),
            part: 0,
            parts: 1,
        };
        let accepted = |number, first, last| Pledge::<u64>::Accepted {
            ballot: ballot(number),
            generation: GENERATION,
            first: Slot(first),
            last: Slot(last),
        };
        assert!(!memory.bears_out(seen(201, 3)));
        memory.pledged(&promise(201));
        assert!(memory.bears_out(seen(201, 0)) && !memory.bears_out(seen(201, 3)));
        memory.pledged(&accepted(201, 3, 4));
        memory.pledged(&accepted(201, 2, 2));
        memory.pledged(&promise(201));
        for sent in [seen(201, 2), seen(201, 3), seen(201, 4), seen(201, 0), seen(101, 0)] {
            assert!(memory.bears_out(sent), "{sent:?}");
        }
        assert!(!memory.bears_out(seen(201, 1)) && !memory.bears_out(seen(201, 5)));
        memory.pledged(&promise(301));
        assert!(memory.bears_out(seen(301, 0)) && !memory.bears_out(seen(301, 1)));
        assert!(memory.bears_out(seen(201, 9)), "only part of the history is kept");
        assert!(!memory.bears_out(seen(201, 1)), "the lowest slot under the first ballot was 2");
        assert!(!memory.bears_out(seen(101, 9)), "nothing below the first ballot was sent since");
    }
}
