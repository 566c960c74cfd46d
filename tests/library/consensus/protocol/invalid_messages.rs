//! Tests that the consensus core rejects invalid input. One replica of three runs, and the test
//! plays its peers `N2` and `N3`. An `Offence` is the reason why a message was refused.

use super::{ME, N2, N3, Node, accept, ballot, generation, heartbeat, prepare};
use crate::consensus::TIMING;
use paxos_ssh_core::paxos::ballot::{
    Ballot, COUNTER_JUMP_MAX, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::effects::{Offence, Token};
use paxos_ssh_core::paxos::message::{Entry, Message, Pledge, Statement};
use paxos_ssh_core::paxos::record::Recovered;
use paxos_ssh_core::paxos::replica::{Replica, Start};
use std::sync::Arc;

#[test]
fn a_replica_cannot_start_from_a_log_without_a_genesis_record() {
    let recovered = Recovered::<u64>::default();
    let start = Start { id: ME, incarnation: Incarnation(7), seed: 1, timing: TIMING, recovered };
    assert!(Replica::new(start).is_none());
}

#[test]
fn an_invalid_message_is_refused_and_changes_nothing() {
    // A ballot's number is its counter times 100, plus the proposer's ID.
    let too_high = Ballot {
        number: ProposalNumber::from_raw((COUNTER_JUMP_MAX + 1) * 100 + 2),
        incarnation: Incarnation(9),
    };
    let peer_ballot = ballot(N2, 1, Incarnation(9));
    // Proposes `commands` from slot `first` on, and reports all slots up to `chosen` as chosen.
    let proposal =
        |first, commands, chosen| accept(peer_ballot, Slot(first), commands, Slot(chosen));
    let votes =
        |generation, first, last| Pledge::Accepted { ballot: peer_ballot, generation, first, last };
    let unowned = ballot(NodeId(77), 1, Incarnation(9));
    let stale_vote = votes(VoterGeneration(1), Slot(1), Slot(1));
    let reversed_votes = votes(generation(N2), Slot(2), Slot(1));
    let promise_without_parts = Pledge::Promise {
        ballot: peer_ballot,
        generation: generation(N2),
        first_unchosen: Slot(1),
        votes: Vec::new(),
        part: 0,
        parts: 0,
    };
    let unchosen_entries = Statement::Fetched {
        first: Slot(1),
        entries: vec![Arc::new(Entry::noop())],
        chosen: Slot(0),
        truncation_point: Slot(1),
        more: false,
    };
    // Each case has a description, the sender, the message and the expected reason for refusal.
    let cases: Vec<(&str, NodeId, Message<u64>, Offence)> = vec![
        ("a sender that is no member", NodeId(9), prepare(peer_ballot).into(), Offence::Stranger),
        ("another node's ballot", N3, prepare(peer_ballot).into(), Offence::ForeignBallot),
        ("an unknown proposer's ballot", N2, prepare(unowned).into(), Offence::ForeignBallot),
        ("ballot zero", N2, prepare(Ballot::ZERO).into(), Offence::ForeignBallot),
        ("an implausibly high ballot", N2, prepare(too_high).into(), Offence::ImplausibleBallot),
        ("another node's heartbeat", N3, heartbeat(peer_ballot, 1).into(), Offence::ForeignBallot),
        ("an empty proposal", N2, proposal(1, &[], 0).into(), Offence::Malformed),
        ("slot 0", N2, proposal(0, &[1], 0).into(), Offence::Malformed),
        ("the last slot", N2, proposal(u64::MAX, &[1], u64::MAX).into(), Offence::Malformed),
        ("slots that overflow", N2, proposal(u64::MAX, &[1, 2], 0).into(), Offence::Malformed),
        ("a slot beyond the window of 64", N2, proposal(66, &[1], 1).into(), Offence::Malformed),
        ("a vote from a different log", N2, stale_vote.into(), Offence::StaleGeneration),
        ("a reversed range of votes", N2, reversed_votes.into(), Offence::Malformed),
        ("a promise without parts", N2, promise_without_parts.into(), Offence::Malformed),
        ("a fetch from slot 0", N2, Statement::Fetch { first: Slot(0) }.into(), Offence::Malformed),
        ("fetched entries that are not chosen", N2, unchosen_entries.into(), Offence::Malformed),
    ];
    for (case, from, message, offence) in cases {
        let mut node = Node::new();
        let before = node.replica.status();
        node.receive(from, message);
        assert_eq!(node.take_refusals(), [offence], "{case}");
        assert_eq!(node.replica.status(), before, "{case} changed the node's state");
        assert!(node.effects.take_records().is_empty(), "{case} was written to the log");
        assert!(node.effects.take_pledges().is_empty(), "{case} got a promise or a vote");
    }
}

#[test]
fn a_second_value_under_one_ballot_is_refused() {
    let mut node = Node::new();
    let peer_ballot = ballot(N2, 1, Incarnation(9));
    // The leader proposes first command 5 and then command 6 for slot 1.
    node.receive(N2, accept(peer_ballot, Slot(1), &[5], Slot(0)))
        .receive(N2, accept(peer_ballot, Slot(1), &[6], Slot(0)));
    assert_eq!(node.take_refusals(), [Offence::Contradiction]);
}

#[test]
fn a_vote_from_a_wiped_disk_does_not_count() {
    let mut node = Node::new();
    let ballot = node.become_leader();
    node.replica.propose(Token(1), 42, &mut node.effects);
    node.sync();
    let (first, last) = (Slot(2), Slot(2));
    // The voter generation identifies a node's log. This one differs from the configured one.
    node.receive(N2, Pledge::Accepted { ballot, generation: VoterGeneration(5), first, last })
        .sync();
    assert_eq!(node.replica.status().chosen, Slot(1));
}
