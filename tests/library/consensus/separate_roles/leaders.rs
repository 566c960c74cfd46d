//! Tests leaders and leadership transfers when each node has one role. `P1` and `P2` are proposers,
//! `A1` to `A3` are acceptors, `L1` is a learner, and `CLIENT` has no role.
//!
//! `ack(voter, round, promised)` builds the acknowledgement of a heartbeat. `voter` is `None` if
//! the sender has no vote, and `promised` is the highest ballot that the sender has promised.

use super::{
    A1, A2, A3, CLIENT, L1, Node, P1, P2, accept, ack, ballot, elect_3_write_1, entry, generation,
    heartbeat,
};
use crate::consensus::TIMING;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::effects::{Note, Offence, Token};
use paxos_ssh_core::paxos::leadership_transfer::Stays;
use paxos_ssh_core::paxos::message::{Entry, Pledge, Statement, Vote};
use std::sync::Arc;

#[test]
fn a_leader_proposes_to_nodes_with_a_role_and_announces_itself_to_all() {
    let mut leader = Node::new(P1);
    leader.become_leader();
    leader.take_sent();
    leader.replica.propose(Token(1), 42, &mut leader.effects);
    leader.replica.flush(&mut leader.effects);
    let proposed: Vec<_> = leader
        .take_sent()
        .into_iter()
        .filter(|(_, statement)| matches!(statement, Statement::Accept { .. }))
        .map(|(to, _)| to)
        .collect();
    assert_eq!(proposed, [vec![P2, A1, A2, A3, L1]], "a client should get no proposals");
    leader.tick(TIMING.heartbeat);
    let heartbeats = leader.take_sent().into_iter().filter_map(|(to, statement)| {
        matches!(statement, Statement::Heartbeat { .. }).then_some(to)
    });
    assert_eq!(heartbeats.collect::<Vec<_>>(), [vec![P2, A1, A2, A3, L1, CLIENT]]);
}

#[test]
fn a_bogus_vote_in_a_distant_slot_does_not_make_a_new_leader_fill_the_gap() {
    let mut leader = Node::new(P1);
    leader.replica.campaign(&mut leader.effects);
    // Builds a promise that reports an earlier vote in each of `slots`.
    let promise = |acceptor, slots: &[u64]| {
        let vote = |slot: &u64| Vote { slot: Slot(*slot), ballot: ballot(0), entry: entry(*slot) };
        let (ballot, generation, votes) = (ballot(1), generation(acceptor), slots.iter().map(vote));
        let (votes, first_unchosen) = (votes.collect(), Slot(1));
        Pledge::Promise { ballot, generation, first_unchosen, votes, part: 0, parts: 1 }
    };
    leader.receive(A1, promise(A1, &[3, 1 << 60]));
    leader.receive(A2, promise(A2, &[6]));
    let proposed: Vec<_> = leader
        .take_sent()
        .into_iter()
        .filter_map(|(_, statement)| match statement {
            Statement::Accept { first, entries, .. } => Some((first, entries)),
            _ => None,
        })
        .collect();
    let noop = || Arc::new(Entry::noop());
    let expected = vec![noop(), noop(), entry(3), noop()];
    assert_eq!(proposed, [(Slot(1), expected)], "the leader should propose one window of slots");
    assert!(leader.effects.take_notes().contains(&Note::Refused(A1, Offence::Malformed)));
    assert_eq!(leader.replica.status().leading, Some(ballot(1)));
}

/// A candidate whose request was lost must not count the live leader's chosen slots as its own
/// progress.
#[test]
fn a_candidate_without_responses_follows_a_leader_with_a_lower_ballot() {
    let mut candidate = Node::new(P2);
    candidate.receive(P1, heartbeat(Slot(0), ConfigurationNumber(1)));
    candidate.replica.campaign(&mut candidate.effects);
    assert_eq!(candidate.replica.status().leader, None);
    for slot in 1..=4 * u64::from(TIMING.request) {
        candidate.receive(P1, accept(slot, &[slot], slot - 1));
        candidate.tick(1);
    }
    assert_eq!(candidate.replica.status().leader, Some(P1));
}

#[test]
fn a_proposer_without_a_vote_can_take_over_but_does_not_count_towards_a_quorum() {
    let mut leader = Node::new(P1);
    leader.become_leader();
    assert_eq!(leader.replica.successor(), None, "no other proposer has responded");
    leader.tick(TIMING.heartbeat);
    let round = leader.take_heartbeat_round();
    // An acceptor that lost its log also responds without a vote, but must not count as a follower.
    leader.receive(A3, ack(None, round, Ballot::ZERO));
    leader.tick(TIMING.election - 2 * TIMING.heartbeat);
    leader.receive(P2, ack(None, round, Ballot::ZERO));
    assert_eq!(leader.replica.successor(), Some(P2));
    leader.take_sent();
    assert_eq!(leader.replica.transfer_leadership(P2, &mut leader.effects), Ok(()));
    let transfer = (vec![P2], Statement::TransferLeadership { ballot: ballot(1) });
    let sent = leader.take_sent();
    assert!(!sent.contains(&transfer), "the transfer should wait for a quorum of acceptors");
    let round = sent.iter().find_map(|(_, message)| match message {
        Statement::Heartbeat { round, .. } => Some(*round),
        _ => None,
    });
    for acceptor in [A1, A3] {
        let round = round.expect("the transfer should start a heartbeat round");
        leader.receive(acceptor, ack(Some(acceptor), round, Ballot::ZERO));
    }
    assert!(leader.take_sent().contains(&transfer));
    // Only acknowledgements from a quorum of acceptors keep the leader from stepping down.
    for _ in 1..TIMING.election / TIMING.heartbeat {
        leader.tick(TIMING.heartbeat);
        let round = leader.take_heartbeat_round();
        leader.receive(P2, ack(None, round, Ballot::ZERO));
        leader.receive(A3, ack(Some(A3), round, Ballot::ZERO));
    }
    leader.tick(2 * TIMING.heartbeat);
    assert_eq!(leader.replica.status().leading, None, "P2 and A3 are not a quorum");
}

/// With a phase 1 quorum of three and a phase 2 quorum of one, a leader can serve with a single
/// acceptor, although no successor could be elected.
#[test]
fn a_leader_stays_if_no_other_node_could_be_elected() {
    let mut leader: Node = Node::with_quorums(P1, elect_3_write_1());
    leader.become_leader_with(&[A1, A2, A3]);
    // A1 and P2 follow; A2 and A3 fall silent.
    for _ in 0..2 * TIMING.election / TIMING.heartbeat {
        leader.tick(TIMING.heartbeat);
        let round = leader.take_heartbeat_round();
        leader.receive(A1, ack(Some(A1), round, Ballot::ZERO));
        leader.receive(P2, ack(None, round, Ballot::ZERO));
    }
    let refusal = Err(Stays::Unelectable { heard: 1, needed: 3 });
    assert_eq!(leader.replica.transfer_leadership(P2, &mut leader.effects), refusal);
    assert_eq!(leader.replica.request_transfer(None, &mut leader.effects), refusal);
    leader.receive(P2, Statement::RequestTransfer { to: None });
    let is_transfer =
        |(_, message): &(_, _)| matches!(message, Statement::TransferLeadership { .. });
    assert!(!leader.take_sent().iter().any(is_transfer), "the leader should not hand over");

    // A2 returns, having promised a candidate that died. Phase 1 still lacks one acceptor.
    leader.tick(TIMING.heartbeat);
    let round = leader.take_heartbeat_round();
    leader.receive(A1, ack(Some(A1), round, Ballot::ZERO));
    leader.receive(A2, ack(Some(A2), round, ballot(202)));
    assert_eq!(leader.replica.status().leading, Some(ballot(1)), "A1 alone is a phase 2 quorum");
    // Once A3 is back too, the leader campaigns with a ballot above that promise.
    leader.receive(A3, ack(Some(A3), round, Ballot::ZERO));
    leader.receive(A2, ack(Some(A2), round, ballot(202)));
    assert!(leader.replica.status().campaigning);
}

/// The acceptors die just before the transfer is requested, so they still count as reachable.
#[test]
fn a_leadership_transfer_waits_for_responses_from_the_acceptors() {
    let mut leader: Node = Node::with_quorums(P1, elect_3_write_1());
    leader.become_leader_with(&[A1, A2, A3]);
    let has_transfer = |sent: &[(Vec<NodeId>, Statement<u64>)]| {
        sent.iter().any(|(_, message)| matches!(message, Statement::TransferLeadership { .. }))
    };
    leader.tick(TIMING.heartbeat);
    let round = leader.take_heartbeat_round();
    for acceptor in [A1, A2, A3] {
        leader.receive(acceptor, ack(Some(acceptor), round, Ballot::ZERO));
    }
    leader.receive(P2, ack(None, round, Ballot::ZERO));
    assert_eq!(leader.replica.transfer_leadership(P2, &mut leader.effects), Ok(()));
    for _ in 0..TIMING.election / TIMING.heartbeat {
        leader.tick(TIMING.heartbeat);
        let sent = leader.take_sent();
        assert!(!has_transfer(&sent), "the leader should not hand over");
        let rounds = sent.iter().filter_map(|(_, message)| match message {
            Statement::Heartbeat { round, .. } => Some(*round),
            _ => None,
        });
        leader.receive(A1, ack(Some(A1), rounds.max().unwrap(), Ballot::ZERO));
        assert!(!has_transfer(&leader.take_sent()), "only one of three acceptors responded");
    }
    assert_eq!(leader.replica.status().leading, Some(ballot(1)));
}

#[test]
fn a_leadership_transfer_is_refused_if_the_acceptors_are_known_to_be_dead() {
    let mut leader: Node = Node::with_quorums(P1, elect_3_write_1());
    leader.become_leader_with(&[A1, A2, A3]);
    leader.tick(TIMING.heartbeat);
    let round = leader.take_heartbeat_round();
    leader.receive(P2, ack(None, round, Ballot::ZERO));
    leader.replica.suspect(A2, &mut leader.effects);
    leader.replica.suspect(A3, &mut leader.effects);
    let refusal = Err(Stays::Unelectable { heard: 1, needed: 3 });
    assert_eq!(leader.replica.transfer_leadership(P2, &mut leader.effects), refusal);
}

/// A voter generation identifies an acceptor's log. Heartbeat acknowledgements carry it.
#[test]
fn a_leader_tracks_the_voter_generation_of_each_acceptor() {
    let mut leader = Node::new(P1);
    leader.become_leader();
    assert_eq!(leader.replica.leads_in(), Some(ConfigurationNumber(1)));
    leader.tick(TIMING.heartbeat);
    let round = leader.take_heartbeat_round();
    leader.receive(A3, ack(Some(A3), round, Ballot::ZERO));
    assert_eq!(leader.replica.generation_of(A3), Some(generation(A3)));
    leader.receive(A3, ack(None, round, Ballot::ZERO));
    assert_eq!(leader.replica.generation_of(A3), None, "A3 has stopped voting");
    leader.receive(A3, ack(Some(A3), round, Ballot::ZERO));
    leader.replica.linked(A3);
    assert_eq!(leader.replica.generation_of(A3), None, "A3 may have restarted with another log");
}
