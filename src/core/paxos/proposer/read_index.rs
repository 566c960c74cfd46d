//! Handles linearizable reads on the leader: queues each request, starts a round of heartbeats, and
//! responds once enough acceptors have acknowledged that round. See `reads` for the protocol.

use super::Proposer;
use super::reads::Reader;
use crate::paxos::dispatch::RELAY_HOPS_MAX;
use crate::paxos::effects::{ConfirmedRead, Effects, Note, Offence, Token};
use crate::paxos::message::{Statement, Value};
use crate::paxos::replica::Replica;

impl<V: Value> Replica<V> {
    /// Queues a peer's read if this node is the leader, or relays the read to the leader.
    pub(in crate::paxos) fn on_read_request(
        &mut self,
        reader: Reader,
        hops: u8,
        effects: &mut Effects<V>,
    ) {
        let Reader { origin, token, via: _ } = reader;
        if self.configurations.member(origin).is_none() {
            effects.emit(Note::Refused(origin, Offence::Stranger));
        } else if self.is_leading() {
            self.reads.push(reader);
        } else if hops < RELAY_HOPS_MAX
            && let Some((leader, _)) = self.election.leader()
        {
            let statement = Statement::ReadIndexRequest { origin, token, hops: hops + 1 };
            effects.send(leader, statement);
        }
    }

    /// Starts a round of heartbeats for the queued reads, if the leader can serve reads now.
    pub(in crate::paxos) fn start_read_round(&mut self, effects: &mut Effects<V>) {
        let chosen = self.learner.chosen();
        let is_changing = self.is_changing() && !planted!(ReadsDuringChange);
        let Some(proposer) = &mut self.proposer else { return };
        let mut index = proposer.last_proposed();
        if planted!(ReadAtLearnedEnd) || planted!(ReadBeforeFirstNoop) {
            index = chosen;
        }
        let Some(leading) = proposer.leading_mut() else { return };
        // A new leader serves reads only once the no-op that starts its term is chosen.
        let early = chosen < leading.first_noop && !planted!(ReadBeforeFirstNoop);
        if early || is_changing || !self.reads.wants_round() {
            return;
        }
        self.reads.start(leading.round + 1, index);
        if leading.announced < chosen {
            // This heartbeat also announces newly chosen slots, so all members with a role need it.
            self.heartbeat(effects);
        } else {
            // Only acceptors can confirm that no other node leads.
            self.heartbeat_to(self.governing().acceptors().collect(), effects);
        }
    }

    /// Responds to the waiting reads once enough acceptors have acknowledged their heartbeat round.
    pub(in crate::paxos) fn confirm_reads(&mut self, effects: &mut Effects<V>) {
        let Some(awaited) = self.reads.awaited() else { return };
        if self.is_changing() && !planted!(ReadsDuringChange) {
            // During a membership change, the new acceptors could have elected another leader.
            // Acknowledgements from the old acceptors would not reveal that.
            return;
        }
        let governing = self.configurations.governing(self.learner.chosen().next());
        let Some(leading) = self.proposer.as_mut().and_then(Proposer::leading_mut) else { return };
        let confirmed = governing
            .acceptors()
            .filter(|a| leading.followers.get(a).is_some_and(|f| f.round >= awaited))
            .count();
        if confirmed < governing.quorums().confirmation() && !planted!(ReadUnconfirmed) {
            return;
        }
        effects.emit(Note::ReadRound);
        let (index, readers) = self.reads.confirmed();
        for Reader { origin, token, via } in readers {
            if origin == self.id {
                effects.confirm(ConfirmedRead { token: Token(token), index });
            } else {
                effects.send(via, Statement::ReadIndex { origin, token, index });
            }
        }
    }
}
