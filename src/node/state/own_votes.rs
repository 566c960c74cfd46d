//! Tells other nodes now and then how far the leader's own acceptor has voted.
//!
//! A leader counts its own votes without a message. So no peer could tell that its log was put
//! back to an older state (see [`rollback`](crate::paxos::rollback)), however long it had led
//! since. Its newest durable vote is therefore sent as an ordinary `Accepted`: the first of a
//! ballot at once, later ones at most every [`TELL_EVERY`]. A cluster without writes sends none.
//! It must never send a vote after a pledge under a higher ballot.

use crate::paxos::ballot::{Ballot, NodeId};
use crate::paxos::configuration::Configuration;
use crate::paxos::message::Pledge;
use crate::paxos::rollback::HighestPledge;
use bytes::Bytes;
use std::time::Duration;

/// A copy that lacks only the votes of this long a time may go unnoticed. Each vote that is told
/// costs a message to each peer, and a busy leader casts thousands a second.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// When this node last reported its own vote.
#[derive(Debug, Default)]
pub(crate) struct OwnVotes {
    /// The newest one, if it was not told yet.
    untold: Option<Pledge<Bytes>>,
    /// Under which ballot one was told last, and when.
    told: Option<(Ballot, Duration)>,
    /// The highest ballot of the pledges that left for other reasons.
    pledged: Option<Ballot>,
}

impl OwnVotes {
    /// This vote is durable.
    pub(super) fn cast(&mut self, vote: Pledge<Bytes>) {
        self.untold = Some(vote);
    }

    /// Another pledge of the acceptor leaves.
    pub(crate) fn pledged(&mut self, pledge: &Pledge<Bytes>) {
        self.pledged = self.pledged.max(Some(HighestPledge::of(pledge).ballot));
    }

    /// The vote to tell now. None is told after a pledge under a higher ballot: the acceptor would
    /// not remember having said it, and would be fenced when a peer reported it.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<Pledge<Bytes>> {
        let ballot = HighestPledge::of(self.untold.as_ref()?).ballot;
        if self.pledged > Some(ballot) {
            self.untold = None;
            return None;
        }
        if self.told.is_some_and(|(told, when)| told == ballot && now < when + TELL_EVERY) {
            return None;
        }
        self.told = Some((ballot, now));
        self.untold.take()
    }

    /// The log is fenced, or another voter's from now on.
    pub(crate) fn forget(&mut self) {
        self.untold = None;
    }
}

/// The other nodes whose report of an old log this node would believe.
pub(crate) fn witnesses(me: NodeId, configuration: &Configuration) -> Vec<NodeId> {
    let reports = |id: &NodeId| {
        let roles = configuration.member(*id).map(|member| member.roles);
        *id != me && roles.is_some_and(|roles| roles.proposer.is_some() || roles.learner)
    };
    configuration.participants().filter(reports).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Incarnation, ProposalNumber, Slot, VoterGeneration};

    fn vote(number: u64, slot: u64) -> Pledge<Bytes> {
        let number = ProposalNumber::from_raw(number);
        let ballot = Ballot { number, incarnation: Incarnation(1) };
        let (first, last) = (Slot(slot), Slot(slot));
        Pledge::Accepted { ballot, generation: VoterGeneration(1), first, last }
    }

    #[test]
    fn the_first_vote_of_a_ballot_is_told_at_once_and_the_newest_after_a_while() {
        let (mut votes, now) = (OwnVotes::default(), Duration::from_secs(100));
        votes.cast(vote(101, 1));
        assert_eq!(votes.take_due(now), Some(vote(101, 1)));
        votes.cast(vote(101, 2));
        votes.cast(vote(101, 3));
        assert_eq!(votes.take_due(now + TELL_EVERY / 2), None);
        assert_eq!(votes.take_due(now + TELL_EVERY), Some(vote(101, 3)));
        votes.cast(vote(201, 4));
        assert_eq!(votes.take_due(now + TELL_EVERY), Some(vote(201, 4)));
        assert_eq!(votes.take_due(now + 9 * TELL_EVERY), None);
        votes.pledged(&vote(302, 6));
        votes.cast(vote(201, 5));
        assert_eq!(votes.take_due(now + 9 * TELL_EVERY), None, "it follows another leader");
    }
}
