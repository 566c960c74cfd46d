//! Tests where acceptors send their votes, and how a learner counts them, when each node has one
//! role. `P1` is the leader, `A1` to `A3` are acceptors, and `L1` is the learner.
//!
//! `accept(first, commands, chosen)` builds the leader's proposal for the slots from `first` on,
//! which also reports all slots up to `chosen` as chosen. `accepted(acceptor, first, last)` builds
//! a vote for a range of slots. A configuration takes effect `WINDOW` slots after it is chosen.

use super::{
    A1, A2, A3, L1, Node, P1, WINDOW, accept, accepted, ballot, configuration, elect_3_write_1,
    entry, generation,
};
use crate::consensus::TIMING;
use paxos_ssh_core::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh_core::paxos::effects::{Note, Offence};
use paxos_ssh_core::paxos::message::{Entry, Payload, Pledge, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use std::sync::Arc;

#[test]
fn an_acceptor_sends_its_vote_to_the_leader_and_the_learner() {
    let mut acceptor = Node::new(A1);
    acceptor.receive(P1, accept(1, &[10, 11], 0));
    let pledges = acceptor.effects.take_pledges();
    let votes: Vec<_> = pledges.iter().map(|held| (held.to.clone(), held.pledge.clone())).collect();
    assert_eq!(votes, [(vec![P1, L1], accepted(A1, 1, 2))]);
}

#[test]
fn a_future_acceptor_votes_only_in_slots_whose_configuration_it_does_not_know() {
    let mut learner = Node::new(L1);
    learner.replica.become_voter(VoterGeneration(9), &mut learner.effects);
    learner.receive(P1, accept(1, &[10], 0));
    assert!(learner.effects.take_pledges().is_empty(), "the node is not an acceptor for slot 1");
    let far_slot = 2 + u64::from(WINDOW);
    learner.receive(P1, accept(far_slot, &[11], far_slot - 1));
    assert_eq!(learner.effects.take_pledges().len(), 1, "the node may be an acceptor by then");
}

#[test]
fn a_learner_finds_chosen_slots_by_counting_votes() {
    let mut learner = Node::new(L1);
    learner.receive(P1, accept(1, &[10, 11], 0));
    learner.receive(A1, accepted(A1, 1, 2));
    assert_eq!(learner.replica.status().chosen, Slot(0), "one vote is not a quorum");
    learner.receive(A1, accepted(A1, 1, 2));
    assert_eq!(learner.replica.status().chosen, Slot(0), "a repeated vote counts once");
    let (ballot, first, last) = (ballot(1), Slot(1), Slot(2));
    let from_wiped_log = Pledge::Accepted { ballot, generation: VoterGeneration(5), first, last };
    learner.receive(A2, from_wiped_log);
    assert_eq!(learner.replica.status().chosen, Slot(0), "a vote from a wiped log does not count");
    let refused = Note::Refused(A2, Offence::StaleGeneration);
    assert!(learner.effects.take_notes().contains(&refused));
    learner.receive(A3, accepted(A3, 1, 1));
    assert_eq!(learner.replica.status().chosen, Slot(1));
    learner.receive(A2, accepted(A2, 2, 2));
    let chosen = learner.effects.take_chosen();
    assert_eq!(chosen, [(Slot(1), entry(10)), (Slot(2), entry(11))]);
}

#[test]
fn a_learner_that_missed_messages_fetches_them_from_a_voter() {
    let mut learner = Node::new(L1);
    for acceptor in [A1, A2] {
        learner.receive(acceptor, accepted(acceptor, 1, 1));
    }
    assert_eq!(learner.replica.status().chosen, Slot(0), "the learner lacks the proposal");
    learner.tick(TIMING.request);
    let fetch = (vec![A2], Statement::Fetch { first: Slot(1) });
    assert!(learner.take_sent().contains(&fetch), "the learner should send a fetch request");
    // The learner takes all fetched slots at once, although they far exceed `WINDOW`.
    let entries: Vec<_> = (1..=1000).map(entry).collect();
    let (chosen, truncation_point) = (Slot(1000), Slot(1));
    learner.receive(
        A2,
        Statement::Fetched { first: Slot(1), entries, chosen, truncation_point, more: false },
    );
    assert_eq!(learner.replica.status().chosen, Slot(1000));
}

#[test]
fn a_learner_counts_votes_that_came_before_the_proposal() {
    let mut learner = Node::new(L1);
    learner.receive(A1, accepted(A1, 1, 1)).receive(A2, accepted(A2, 1, 1));
    learner.receive(P1, accept(1, &[10], 0));
    assert_eq!(learner.effects.take_chosen(), [(Slot(1), entry(10))]);
}

#[test]
fn votes_are_not_counted_by_a_possibly_outdated_configuration() {
    let mut learner = Node::with_quorums(L1, elect_3_write_1());
    let far_slot = 2 + u64::from(WINDOW);
    learner.receive(P1, accept(far_slot, &[60], 2)).receive(A1, accepted(A1, far_slot, far_slot));
    // At slot 5, the quorum grows from one vote to two.
    let payload = Payload::Configuration(configuration(2, QuorumSystem::majority(3).unwrap()));
    let mut entries = vec![Arc::new(Entry { payload, ..Entry::noop() })];
    entries.extend((2..far_slot).map(entry));
    let (chosen, truncation_point) = (Slot(far_slot - 1), Slot(1));
    learner.receive(
        A2,
        Statement::Fetched { first: Slot(1), entries, chosen, truncation_point, more: false },
    );
    assert_eq!(learner.replica.status().chosen, Slot(far_slot - 1), "that slot needs two votes");
    learner.receive(A3, accepted(A3, far_slot, far_slot));
    assert_eq!(learner.replica.status().chosen, Slot(far_slot));
}

#[test]
fn a_vote_with_an_implausible_ballot_does_not_displace_valid_votes() {
    let mut learner = Node::new(L1);
    learner.receive(P1, accept(1, &[10], 0)).receive(A1, accepted(A1, 1, 1));
    let too_high = ballot(u64::MAX);
    let (generation, first, last) = (generation(A2), Slot(1), Slot(1));
    learner.receive(A2, Pledge::Accepted { ballot: too_high, generation, first, last });
    let refused = Note::Refused(A2, Offence::ImplausibleBallot);
    assert!(learner.effects.take_notes().contains(&refused));
    learner.receive(A3, accepted(A3, 1, 1));
    assert_eq!(learner.effects.take_chosen(), [(Slot(1), entry(10))]);
}
