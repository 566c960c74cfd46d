//! Tests of the consensus core, one message at a time, and their fixture: the replica `ME` in a
//! cluster of three. Each test plays the peers `N2` and `N3`.

mod elections;
mod invalid_messages;
mod replication;

use super::start_replica;
use crate::driver_fixture::{all_roles, genesis};
use paxos_ssh_core::paxos::ballot::{
    Ballot, ClusterTime, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Roles};
use paxos_ssh_core::paxos::effects::{Effects, Note, Offence};
use paxos_ssh_core::paxos::message::{DiskHealth, Entry, Message, Payload, Pledge, Statement};
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::Replica;
use std::sync::Arc;

const ME: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// Returns a node's voter generation: an ID of its log, which changes if the disk is wiped.
fn generation(id: NodeId) -> VoterGeneration {
    VoterGeneration(1000 + id.0)
}

/// A node whose log starts with only the genesis record. The test decides when the log is synced.
struct Node {
    replica: Replica<u64>,
    effects: Effects<u64>,
}

impl Node {
    fn new() -> Node {
        let roles = |id| Roles { acceptor: Some(generation(id)), ..all_roles(id) };
        let genesis = genesis(&[ME, N2, N3], roles);
        let log = [Record::Genesis { genesis, generation: Some(generation(ME)) }];
        let (replica, effects) = start_replica(ME, Incarnation(7), 1, &log);
        Node { replica, effects }
    }

    fn receive(&mut self, from: NodeId, message: impl Into<Message<u64>>) -> &mut Node {
        self.replica.step(from, message.into(), &mut self.effects);
        self
    }

    /// Makes all records durable and flushes the batched messages.
    fn sync(&mut self) -> &mut Node {
        self.replica.persisted(self.effects.end(), &mut self.effects);
        self.replica.flush(&mut self.effects);
        self.replica.persisted(self.effects.end(), &mut self.effects);
        self
    }

    /// Returns the reason for each message that the node has refused since the last call.
    fn take_refusals(&mut self) -> Vec<Offence> {
        let reason = |note| if let Note::Refused(_, reason) = note { Some(reason) } else { None };
        self.effects.take_notes().into_iter().filter_map(reason).collect()
    }

    /// Makes this node the leader under its first ballot, with the promise and vote of `N2`.
    fn become_leader(&mut self) -> Ballot {
        self.replica.campaign(&mut self.effects);
        self.sync();
        let ballot = ballot(ME, 1, Incarnation(7));
        self.receive_promise(N2, ballot, Slot(1)).sync();
        self.receive_vote(N2, ballot, Slot(1)).sync();
        assert_eq!(self.replica.status().leading, Some(ballot));
        assert_eq!(
            self.replica.status().chosen,
            Slot(1),
            "the leader's first no-op should be chosen"
        );
        ballot
    }

    /// Delivers a promise without earlier votes, from a peer that knows all slots before
    /// `first_unchosen` to be chosen.
    fn receive_promise(&mut self, from: NodeId, ballot: Ballot, first_unchosen: Slot) -> &mut Node {
        let (generation, votes) = (generation(from), Vec::new());
        self.receive(
            from,
            Pledge::Promise { ballot, generation, first_unchosen, votes, part: 0, parts: 1 },
        )
    }

    fn receive_vote(&mut self, from: NodeId, ballot: Ballot, slot: Slot) -> &mut Node {
        let generation = generation(from);
        self.receive(from, Pledge::Accepted { ballot, generation, first: slot, last: slot })
    }

    /// Returns the messages sent since the last call, except promises and votes.
    fn take_sent(&mut self) -> Vec<Statement<u64>> {
        self.effects.take_statements().into_iter().map(|outgoing| outgoing.statement).collect()
    }
}

/// Returns a proposer's `counter`-th ballot, counting from 1, as issued by one run (incarnation) of
/// its process.
fn ballot(proposer: NodeId, counter: u64, incarnation: Incarnation) -> Ballot {
    Ballot { number: ProposalNumber::from_raw((counter - 1) * 100 + proposer.0), incarnation }
}

/// Builds a candidate's request for promises (phase 1).
fn prepare(ballot: Ballot) -> Statement<u64> {
    Statement::Prepare { ballot, configuration: ConfigurationNumber(1), first: Slot(1) }
}

/// Builds a proposal of `commands` from slot `first` on. It also reports all slots up to `chosen`
/// as chosen.
fn accept(ballot: Ballot, first: Slot, commands: &[u64], chosen: Slot) -> Statement<u64> {
    let entry = |command: &u64| {
        Arc::new(Entry { stamp: ClusterTime(1), payload: Payload::Command(*command) })
    };
    let configuration = ConfigurationNumber(1);
    let entries = commands.iter().map(entry).collect();
    Statement::Accept { ballot, configuration, first, entries, chosen }
}

fn heartbeat(ballot: Ballot, round: u64) -> Statement<u64> {
    let configuration = ConfigurationNumber(1);
    Statement::Heartbeat { ballot, round, chosen: Slot(0), configuration }
}

/// Builds a healthy follower's acknowledgement of a heartbeat.
fn heartbeat_ack(from: NodeId, ballot: Ballot, round: u64, chosen: Slot) -> Statement<u64> {
    let (generation, promised, disk) = (Some(generation(from)), ballot, DiskHealth::Healthy);
    Statement::HeartbeatAck { ballot, round, generation, promised, hears: None, disk, chosen }
}
