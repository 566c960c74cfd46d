//! Tests of the consensus core with one role per node, and their fixture.
//!
//! The cluster has two proposers, three acceptors, one learner, and one client (a member without
//! any role). Each test runs one of these nodes, and plays the others.

mod clients;
mod leaders;
mod votes;

use super::start_replica;
use paxos_ssh_core::paxos::ballot::{
    Ballot, ClusterId, ClusterTime, Incarnation, NodeId, ProposalNumber, ProposerId, Slot,
    VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::{
    Configuration, ConfigurationNumber, Genesis, Member, Roles,
};
use paxos_ssh_core::paxos::effects::Effects;
use paxos_ssh_core::paxos::message::{
    DiskHealth, Entry, Message, Payload, Pledge, Statement, Value,
};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::Replica;
use std::sync::Arc;

/// The maximum number of open slots. It is small, so that a lagging node soon falls out of the
/// window.
const WINDOW: u32 = 4;

const P1: NodeId = NodeId(1);
const P2: NodeId = NodeId(2);
const A1: NodeId = NodeId(3);
const A2: NodeId = NodeId(4);
const A3: NodeId = NodeId(5);
const L1: NodeId = NodeId(6);
const CLIENT: NodeId = NodeId(7);

/// Returns a node's voter generation: an ID of its log, which changes if the disk is wiped.
fn generation(id: NodeId) -> VoterGeneration {
    VoterGeneration(1000 + id.0)
}

fn roles(id: NodeId) -> Roles {
    Roles {
        proposer: [P1, P2].contains(&id).then(|| ProposerId::new(id.0).unwrap()),
        acceptor: [A1, A2, A3].contains(&id).then(|| generation(id)),
        learner: id == L1,
    }
}

fn configuration(number: u64, quorums: QuorumSystem) -> Configuration {
    let member = |id: u64| {
        let (name, address, roles) = (format!("n{id}"), String::new(), roles(NodeId(id)));
        (NodeId(id), Member { name, address, roles })
    };
    let members = (1..=7).map(member).collect();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

/// A replica whose log records become durable immediately.
struct Node<V = u64> {
    replica: Replica<V>,
    effects: Effects<V>,
}

impl Node {
    fn new(id: NodeId) -> Node {
        Node::with_quorums(id, QuorumSystem::majority(3).unwrap())
    }
}

impl<V: Value> Node<V> {
    fn with_quorums(id: NodeId, quorums: QuorumSystem) -> Node<V> {
        let configuration = configuration(1, quorums);
        let genesis = Genesis { cluster: ClusterId(1), configuration, window: WINDOW };
        let log = [Record::Genesis { genesis, generation: roles(id).acceptor }];
        let (replica, effects) = start_replica(id, Incarnation(7), 1, &log);
        Node { replica, effects }
    }

    /// Delivers a message, syncs the log and flushes the outgoing messages.
    fn receive(&mut self, from: NodeId, message: impl Into<Message<V>>) -> &mut Node<V> {
        self.replica.step(from, message.into(), &mut self.effects);
        self.replica.persisted(self.effects.end(), &mut self.effects);
        self.replica.flush(&mut self.effects);
        self.replica.persisted(self.effects.end(), &mut self.effects);
        self
    }

    /// Returns the messages sent since the last call, with their recipients. Promises and votes are
    /// not included.
    fn take_sent(&mut self) -> Vec<(Vec<NodeId>, Statement<V>)> {
        let sent = self.effects.take_statements().into_iter();
        sent.map(|outgoing| (outgoing.to, outgoing.statement)).collect()
    }

    fn tick(&mut self, times: u32) {
        (0..times).for_each(|_| self.replica.tick(&mut self.effects));
    }

    /// Makes the first proposer the leader, with the promises and votes of these acceptors.
    fn become_leader_with(&mut self, acceptors: &[NodeId]) {
        self.replica.campaign(&mut self.effects);
        for acceptor in acceptors.iter().copied() {
            let (generation, first_unchosen) = (generation(acceptor), Slot(1));
            let (ballot, votes) = (ballot(1), Vec::new());
            let promise =
                Pledge::Promise { ballot, generation, first_unchosen, votes, part: 0, parts: 1 };
            self.receive(acceptor, promise);
        }
        for acceptor in acceptors.iter().copied() {
            self.receive(acceptor, accepted(acceptor, 1, 1));
        }
        assert_eq!(self.replica.status().leading, Some(ballot(1)));
        assert_eq!(self.replica.status().chosen, Slot(1));
    }

    fn become_leader(&mut self) {
        self.become_leader_with(&[A1, A2]);
    }

    /// Drains the node's sent messages and returns the round of the newest heartbeat.
    fn take_heartbeat_round(&mut self) -> u64 {
        let mut rounds =
            self.take_sent().into_iter().filter_map(|(_, statement)| match statement {
                Statement::Heartbeat { round, .. } => Some(round),
                _ => None,
            });
        rounds.next_back().expect("the leader should have sent a heartbeat")
    }
}

/// Builds an acknowledgement of a heartbeat from `P1`. `voter` is `None` if the sender has no vote,
/// and `promised` is the highest ballot that the sender has promised.
fn ack<V>(voter: Option<NodeId>, round: u64, promised: Ballot) -> Statement<V> {
    let generation = voter.map(generation);
    let (ballot, disk, chosen) = (ballot(1), DiskHealth::Healthy, Slot(1));
    Statement::HeartbeatAck { ballot, round, generation, promised, hears: None, disk, chosen }
}

/// Returns quorums of three acceptors for an election (phase 1), and one for a write (phase 2).
fn elect_3_write_1() -> QuorumSystem {
    QuorumSystem::flexible(3, 3, 1).unwrap()
}

/// Returns the ballot with this number. Number 1 is the first ballot of `P1`.
fn ballot(number: u64) -> Ballot {
    Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(7) }
}

fn entry(command: u64) -> Arc<Entry<u64>> {
    Arc::new(Entry { stamp: ClusterTime(1), payload: Payload::Command(command) })
}

/// Builds a proposal by `P1` of `commands` from slot `first` on. It also reports all slots up to
/// `chosen` as chosen.
fn accept(first: u64, commands: &[u64], chosen: u64) -> Statement<u64> {
    let (ballot, configuration) = (ballot(1), ConfigurationNumber(1));
    let entries = commands.iter().map(|command| entry(*command)).collect();
    Statement::Accept { ballot, configuration, first: Slot(first), entries, chosen: Slot(chosen) }
}

/// Builds an acceptor's vote for the proposals of `P1` in slots `first` to `last`.
fn accepted<V>(acceptor: NodeId, first: u64, last: u64) -> Pledge<V> {
    let generation = generation(acceptor);
    Pledge::Accepted { ballot: ballot(1), generation, first: Slot(first), last: Slot(last) }
}

/// Builds a heartbeat of `P1`, which reports the highest chosen slot and the newest configuration.
fn heartbeat(chosen: Slot, configuration: ConfigurationNumber) -> Statement<u64> {
    Statement::Heartbeat { ballot: ballot(1), round: 1, chosen, configuration }
}
