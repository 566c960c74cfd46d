//! Direct reads: linearizable reads at a follower without a round of heartbeats.
//!
//! Before a read, the leader must confirm that no newer leader exists. Normally it sends
//! heartbeats, and waits until more than N − Q1 acceptors report that they have promised no higher
//! ballot. (N is the number of acceptors, and Q1 is the phase-1 quorum size.) The remaining
//! acceptors are then too few to have elected another leader. In a three-node cluster, two reports
//! are enough, so the follower and the leader can confirm a read without the third node:
//!
//! 1. After a client's read arrives, the follower sends the leader a request that includes the
//!    highest ballot that the follower has promised.
//! 2. The leader checks that neither the follower nor the leader's own acceptor has promised a
//!    ballot above the leader's ballot. It then responds with the read index.
//!
//! No clock is involved. If a check fails, the request waits for a round of heartbeats as usual.
//!
//! The request has no message type of its own. The follower sends a `HeartbeatAck` without having
//! received a heartbeat, because that message already has fields for the promise and the voter
//! generation (the ID of the acceptor's log). The message's `round` field holds the read's *token*
//! (request ID) with the [`READ_REQUEST_BIT`] bit set.

use crate::paxos::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use crate::paxos::message::{Statement, Value};
use crate::paxos::proposer::Phase;
use crate::paxos::replica::Replica;

/// The bit that marks a `HeartbeatAck` as a read request. Real round numbers never get this high.
const READ_REQUEST_BIT: u64 = 1 << 63;

/// The number of acceptors that confirm a direct read: the leader and the follower.
pub const CONFIRMERS: usize = 2;

/// Returns the read's token if `round` marks a direct read request.
pub fn token_in(round: u64) -> Option<u64> {
    (round & READ_REQUEST_BIT != 0).then_some(round & !READ_REQUEST_BIT)
}

impl<V: Value> Replica<V> {
    /// Enables direct reads.
    pub fn allow_direct_reads(&mut self) {
        self.has_direct_reads = true;
    }

    /// Returns this node's voter generation if the node can help to confirm a direct read. The node
    /// must be an acceptor in the current configuration, and two acceptors must be enough to
    /// confirm a read.
    fn as_confirmer(&self) -> Option<VoterGeneration> {
        let generation = self.voter()?.durable_generation(self.durable)?;
        let governing = self.governing();
        let are_two_enough = governing.quorums().confirmation() <= CONFIRMERS;
        (are_two_enough && governing.is_voter(self.id, generation)).then_some(generation)
    }

    /// Builds a direct read request for the leader of `ballot`, or returns `None` if a direct read
    /// is not possible.
    pub(in crate::paxos) fn direct_request(
        &self,
        token: u64,
        ballot: Ballot,
    ) -> Option<Statement<V>> {
        if !self.has_direct_reads || token >= READ_REQUEST_BIT {
            return None;
        }
        let generation = self.as_confirmer()?;
        Some(Statement::HeartbeatAck {
            ballot,
            round: token | READ_REQUEST_BIT,
            generation: Some(generation),
            promised: self.promised(),
            hears: None,
            disk: self.disk,
            chosen: self.learner.chosen(),
        })
    }

    /// Returns the read index for a direct read by acceptor `from`. Returns `None` if this node is
    /// not the leader, or if the read needs a round of heartbeats.
    pub(in crate::paxos) fn direct_index(
        &self,
        (from, generation): (NodeId, VoterGeneration),
        promised: Ballot,
    ) -> Option<Slot> {
        let proposer = self.proposer.as_ref()?;
        let Phase::Leading(leading) = &proposer.phase else { return None };
        let governing = self.governing();
        let can_confirm = self.as_confirmer().is_some()
            && from != self.id
            && governing.is_voter(from, generation);
        // A new leader serves reads only once the no-op that starts its term is chosen.
        let has_begun = self.learner.chosen() >= leading.first_noop;
        let is_changing = governing.number != leading.configuration || self.is_changing();
        let is_settled = has_begun && (!is_changing || planted!(ReadsDuringChange));
        let still_leads =
            promised.max(self.promised()) <= leading.ballot || planted!(ReadIgnoresPromise);
        let index = if planted!(DirectReadAtLearnedEnd) {
            self.learner.chosen()
        } else {
            proposer.last_proposed()
        };
        (can_confirm && is_settled && still_leads).then_some(index)
    }
}
