//! A follower's linearizable read without a round of heartbeats, from cluster version 4 on.
//!
//! A round asks more than N − Q1 acceptors whether they have promised a higher ballot. Where two
//! are enough, the follower and the leader can be these two. The follower reads its promise when it
//! asks, which is after its reads arrived, and the leader reads its own when the question comes.
//! No clock is involved. In every other case the question waits for a round.
//!
//! The question is a `HeartbeatAck` that answers no heartbeat, for that message has the promise and
//! the voter generation. Its round is the question's token with [`QUESTION`] set.

use crate::paxos::ballot::{Ballot, NodeId, Slot, VoterGeneration};
use crate::paxos::message::{Statement, Value};
use crate::paxos::proposer::Phase;
use crate::paxos::replica::Replica;

/// No leader counts its rounds so far.
const QUESTION: u64 = 1 << 63;

/// The leader and the follower.
pub(crate) const WITNESSES: usize = 2;

/// The token, if an acknowledgement with this round is a question.
pub(crate) fn token_in(round: u64) -> Option<u64> {
    (round & QUESTION != 0).then_some(round & !QUESTION)
}

impl<V: Value> Replica<V> {
    /// Every member's program understands such questions from now on.
    pub fn allow_direct_reads(&mut self) {
        self.has_direct_reads = true;
    }

    /// This node's voter generation, if it may be one of two that confirm a read.
    fn as_witness(&self) -> Option<VoterGeneration> {
        let generation = self.acceptor.as_ref()?.durable_generation(self.durable)?;
        let governing = self.governing();
        let are_two_enough = governing.quorums().confirmation() <= WITNESSES;
        (are_two_enough && governing.is_voter(self.id, generation)).then_some(generation)
    }

    /// The question to the leader of this ballot; none if it could not save a round.
    pub(in crate::paxos) fn direct_question(
        &self,
        token: u64,
        ballot: Ballot,
    ) -> Option<Statement<V>> {
        let generation = self.as_witness().filter(|_| self.has_direct_reads && token < QUESTION)?;
        Some(Statement::HeartbeatAck {
            ballot,
            round: token | QUESTION,
            generation: Some(generation),
            promised: self.promised(),
            hears: None,
            disk: self.disk,
            chosen: self.learner.chosen(),
        })
    }

    /// The read index, if this node leads and needs no other acceptor than the one that asks.
    pub(in crate::paxos) fn direct_index(
        &self,
        (from, generation): (NodeId, VoterGeneration),
        promised: Ballot,
    ) -> Option<Slot> {
        let proposer = self.proposer.as_ref()?;
        let Phase::Leading(leading) = &proposer.phase else { return None };
        let governing = self.governing();
        let are_witnesses =
            self.as_witness().is_some() && from != self.id && governing.is_voter(from, generation);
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
        (are_witnesses && is_settled && still_leads).then_some(index)
    }
}
