//! Tests fencing: an acceptor that has lost promises or votes, for example because its disk was
//! restored from a backup, must stop voting.
//!
//! A peer detects such a rollback and reports the highest promise or vote that it has seen from the
//! acceptor. After that, even the promises and votes that the acceptor gave to the proposer on its
//! own node must stop counting. Only one replica of three runs, and the test plays its peers.

use super::{genesis_record, start_replica};
use paxos_ssh_core::paxos::ballot::{
    Ballot, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::effects::{Effects, Note, Offence, StepDown};
use paxos_ssh_core::paxos::message::Pledge;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::paxos::rollback::HighestPledge;

const ME: NodeId = NodeId(1);
/// The peer that reports the rollback.
const REPORTER: NodeId = NodeId(2);
/// The peer that votes for this node.
const VOTER: NodeId = NodeId(3);
/// A member without any role.
const CLIENT: NodeId = NodeId(4);

/// A ballot number above any that the node has promised.
const FORGOTTEN_BALLOT: u64 = 102;

/// A node with an ideal disk, and all the records that it wrote.
struct Node {
    replica: Replica<u64>,
    effects: Effects<u64>,
    log: Vec<Record<u64>>,
}

impl Node {
    fn new() -> Node {
        let (voters, clients) = (3, 1);
        let log = vec![genesis_record(ME, voters, clients)];
        let (replica, effects) = start_replica(ME, Incarnation(1), 1, &log);
        Node { replica, effects, log }
    }

    /// Makes all appended records durable.
    fn persist(&mut self) {
        self.log.extend(self.effects.take_records());
        self.replica.persisted(self.effects.end(), &mut self.effects);
        self.log.extend(self.effects.take_records());
    }

    /// Starts a campaign. The node's own promise is durable, and it needs one more from a peer.
    fn campaign(&mut self) -> Ballot {
        self.replica.campaign(&mut self.effects);
        self.persist();
        let notes = self.effects.take_notes();
        let campaigning = |note: &Note| match note {
            Note::Campaigning(ballot) => Some(*ballot),
            _ => None,
        };
        notes.iter().find_map(campaigning).expect("the node should start a campaign")
    }

    fn receive_promise(&mut self, ballot: Ballot) {
        let generation = VoterGeneration(VOTER.0);
        let (first_unchosen, votes, part, parts) = (Slot(1), Vec::new(), 0, 1);
        let promise = Pledge::Promise { ballot, generation, first_unchosen, votes, part, parts };
        self.replica.step(VOTER, promise.into(), &mut self.effects);
    }

    /// Delivers a report that this node once voted in slot 199, under a ballot with this number.
    fn receive_rollback_report(&mut self, from: NodeId, number: u64) {
        let number = ProposalNumber::from_raw(number);
        let ballot = Ballot { number, incarnation: Incarnation(9) };
        let seen = HighestPledge { generation: VoterGeneration(ME.0), ballot, last: Slot(199) };
        self.replica.fence(from, seen, &mut self.effects);
    }
}

#[test]
fn a_fenced_candidate_abandons_its_campaign() {
    // Control: without a rollback report, the campaign succeeds.
    let mut node = Node::new();
    let ballot = node.campaign();
    node.receive_promise(ballot);
    assert_eq!(node.replica.status().leading, Some(ballot), "two of three acceptors promised");

    let mut node = Node::new();
    let ballot = node.campaign();
    node.receive_rollback_report(REPORTER, FORGOTTEN_BALLOT);
    node.receive_promise(ballot);
    let status = node.replica.status();
    assert!(status.fenced && status.leading.is_none() && !status.campaigning, "{status:?}");
}

#[test]
fn a_fenced_leader_steps_down_and_its_own_votes_stop_counting() {
    // Returns a new leader, its ballot, and a peer's vote for slot 1 that is not delivered yet.
    let new_leader = || {
        let mut node = Node::new();
        let ballot = node.campaign();
        node.receive_promise(ballot);
        node.replica.flush(&mut node.effects);
        node.persist();
        let generation = VoterGeneration(VOTER.0);
        let accepted = Pledge::Accepted { ballot, generation, first: Slot(1), last: Slot(1) };
        (node, ballot, accepted)
    };
    // Control: without a rollback report, the slot is chosen.
    let (mut node, _, accepted) = new_leader();
    node.replica.step(VOTER, accepted.into(), &mut node.effects);
    assert_eq!(node.replica.status().chosen, Slot(1), "two of three acceptors voted");

    let (mut node, ballot, accepted) = new_leader();
    node.receive_rollback_report(REPORTER, FORGOTTEN_BALLOT);
    assert!(node.effects.take_notes().contains(&Note::SteppedDown(ballot, StepDown::Fenced)));
    node.replica.step(VOTER, accepted.into(), &mut node.effects);
    assert_eq!(node.replica.status().chosen, Slot(0));
}

#[test]
fn a_node_stays_fenced_after_a_restart() {
    let mut node = Node::new();
    node.campaign();
    node.receive_rollback_report(REPORTER, FORGOTTEN_BALLOT);
    node.persist();
    assert_eq!(node.log.last(), Some(&Record::Fenced));
    let (replica, _) = start_replica(ME, Incarnation(1), 1, &node.log);
    assert!(replica.status().fenced);
}

#[test]
fn rollback_reports_from_non_voters_or_with_implausible_ballots_are_refused() {
    let mut node = Node::new();
    node.receive_rollback_report(CLIENT, FORGOTTEN_BALLOT);
    node.receive_rollback_report(NodeId(7), FORGOTTEN_BALLOT);
    node.receive_rollback_report(REPORTER, u64::MAX);
    assert!(!node.replica.status().fenced);
    let refused = |from, offence| Note::Refused(from, offence);
    let expected = [
        refused(CLIENT, Offence::Stranger),
        refused(NodeId(7), Offence::Stranger),
        refused(REPORTER, Offence::ImplausibleBallot),
    ];
    assert_eq!(node.effects.take_notes(), expected);
    assert_eq!(node.effects.take_records(), []);
}
