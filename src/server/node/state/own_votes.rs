//! Periodically reports the leader's own votes to the other nodes.
//!
//! Nodes remember the highest *pledge* (promise or vote) that they have received from each
//! acceptor, and echo it back. If the acceptor has no record of making that pledge, its log must
//! have been restored to an older state (see [`rollback`](paxos_ssh_core::paxos::rollback)).
//!
//! A leader counts its own votes without sending a message, so this check would miss the loss of
//! those votes. The leader therefore sends its newest durable vote as an ordinary `Accepted`
//! message. The first vote of a ballot is sent at once, and later votes at most once per
//! [`REPORT_INTERVAL`]. An idle cluster sends nothing.
//!
//! A vote must never be reported after this node has sent a pledge with a higher ballot. `take_due`
//! explains why.

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::message::Pledge;
use paxos_ssh_core::paxos::rollback::HighestPledge;
use std::time::Duration;

/// The minimum interval between reports. A rollback may go unnoticed if it loses only the votes
/// cast since the last report. Reporting every vote would be too expensive: each report costs a
/// message per peer, and a busy leader casts thousands of votes per second.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Decides when to report this node's own votes.
#[derive(Debug, Default)]
pub(crate) struct OwnVotes {
    /// The newest vote, if it has not been reported yet.
    unreported: Option<Pledge<Bytes>>,
    /// The ballot of the last reported vote, and the time of the report.
    reported: Option<(Ballot, Duration)>,
    /// The highest ballot among the pledges that this node has sent, not counting the reports made
    /// by this module.
    pledged: Option<Ballot>,
}

impl OwnVotes {
    /// Records a vote that has become durable.
    pub(super) fn cast(&mut self, vote: Pledge<Bytes>) {
        self.unreported = Some(vote);
    }

    /// Records a pledge that this node sends as part of Paxos itself, rather than as a report from
    /// this module.
    pub(crate) fn pledged(&mut self, pledge: &Pledge<Bytes>) {
        self.pledged = self.pledged.max(Some(HighestPledge::of(pledge).ballot));
    }

    /// Takes the vote to report now, if any.
    ///
    /// The vote is discarded if this node has already sent a pledge with a higher ballot. The
    /// reason is that this node's record of its own pledges ignores ballots below the highest so
    /// far. If the vote were reported and a peer echoed it, this node would find no record of it.
    /// It would wrongly conclude that its log had been rolled back, and stop voting.
    #[inline]
    pub(super) fn take_due(&mut self, now: Duration) -> Option<Pledge<Bytes>> {
        let ballot = HighestPledge::of(self.unreported.as_ref()?).ballot;
        if self.pledged > Some(ballot) {
            self.unreported = None;
            return None;
        }
        if self
            .reported
            .is_some_and(|(reported, when)| reported == ballot && now < when + REPORT_INTERVAL)
        {
            return None;
        }
        self.reported = Some((ballot, now));
        self.unreported.take()
    }

    /// Discards the unreported vote. Called when a rollback is detected, or when this node is
    /// readmitted as a new voter.
    pub(crate) fn forget(&mut self) {
        self.unreported = None;
    }
}

/// Returns the peers to which the leader reports its votes: the proposers and learners. Reporting
/// to other peers would be useless, because the rollback check does not accept echoed pledges from
/// them.
pub(crate) fn rollback_reporters(me: NodeId, configuration: &Configuration) -> Vec<NodeId> {
    let reports = |id: &NodeId| {
        let roles = configuration.member(*id).map(|member| member.roles);
        *id != me && roles.is_some_and(|roles| roles.proposer.is_some() || roles.learner)
    };
    configuration.participants().filter(reports).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{Incarnation, ProposalNumber, Slot, VoterGeneration};

    fn vote(number: u64, slot: u64) -> Pledge<Bytes> {
        let number = ProposalNumber::from_raw(number);
        let ballot = Ballot { number, incarnation: Incarnation(1) };
        let first = Slot(slot);
        let last = Slot(slot);
        Pledge::Accepted { ballot, generation: VoterGeneration(1), first, last }
    }

    #[test]
    fn only_the_first_vote_of_a_ballot_is_reported_at_once() {
        let mut votes = OwnVotes::default();
        let now = Duration::from_secs(100);
        votes.cast(vote(101, 1));
        assert_eq!(votes.take_due(now), Some(vote(101, 1)));
        votes.cast(vote(101, 2));
        votes.cast(vote(101, 3));
        assert_eq!(votes.take_due(now + REPORT_INTERVAL / 2), None);
        assert_eq!(votes.take_due(now + REPORT_INTERVAL), Some(vote(101, 3)));
        votes.cast(vote(201, 4));
        assert_eq!(votes.take_due(now + REPORT_INTERVAL), Some(vote(201, 4)));
        assert_eq!(votes.take_due(now + 9 * REPORT_INTERVAL), None);
        votes.pledged(&vote(302, 6));
        votes.cast(vote(201, 5));
        assert_eq!(votes.take_due(now + 9 * REPORT_INTERVAL), None, "it follows another leader");
    }
}
