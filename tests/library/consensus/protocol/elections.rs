//! Tests elections and leader changes in the consensus core. One replica of three runs, and the
//! test plays its peers `N2` and `N3`. `Node::sync` makes the replica's log durable.
//!
//! `ballot(node, n, incarnation)` is a node's n-th ballot. The slot passed to `receive_promise` is
//! the first one that the peer does not know to be chosen. `accept(ballot, first, commands,
//! chosen)` builds a proposal for the slots from `first` on.

use super::{ME, N2, N3, Node, accept, ballot, generation, heartbeat, heartbeat_ack, prepare};
use crate::consensus::TIMING;
use paxos_ssh_core::paxos::ballot::{Ballot, ClusterTime, Incarnation, NodeId, Slot};
use paxos_ssh_core::paxos::effects::Note;
use paxos_ssh_core::paxos::message::{Entry, Payload, Pledge, Statement, Vote};
use std::sync::Arc;

/// The scenario: the leader is gone and all proposers have restarted.
#[test]
fn a_node_is_elected_without_a_previous_leader() {
    let mut node = Node::new();
    node.replica.campaign(&mut node.effects);
    node.sync();
    let own_ballot = node.replica.status().ballot;
    node.receive_promise(N3, own_ballot, Slot(1)).sync();
    assert_eq!(node.replica.status().leading, Some(own_ballot));
}

#[test]
fn a_pre_vote_stops_a_campaign_while_peers_hear_a_leader() {
    let mut node = Node::new();
    let mut round = None;
    for _ in 0..2 * TIMING.election {
        node.replica.tick(&mut node.effects);
        round = round.or(node.take_sent().into_iter().find_map(|statement| match statement {
            Statement::PreVoteRequest { round } => Some(round),
            _ => None,
        }));
        if round.is_some() {
            break;
        }
    }
    let round = round.expect("a node without a leader should start a pre-vote");
    let response = |from: NodeId, hears: Option<Ballot>| Statement::PreVoteAnswer {
        round,
        generation: Some(generation(from)),
        promised: Ballot::ZERO,
        hears,
        chosen: Slot(0),
    };
    node.receive(N2, response(N2, Some(ballot(N3, 1, Incarnation(8)))));
    assert!(node.replica.status().leader.is_none());
    let campaigning = |node: &mut Node| {
        node.effects.take_notes().iter().any(|note| matches!(note, Note::Campaigning(_)))
    };
    assert!(!campaigning(&mut node), "the node campaigned although N2 hears a leader");
    node.receive(N3, response(N3, None));
    assert!(campaigning(&mut node), "two of three nodes hear no leader");
}

/// The acceptor has just begun a two-second sync, and its promise must wait for the next sync.
#[test]
fn a_candidate_waits_four_seconds_for_a_promise_that_is_being_written() {
    let (mut node, promised) = (Node::new(), ballot(ME, 1, Incarnation(7)));
    node.replica.campaign(&mut node.effects);
    let (generation, chosen) = (Some(generation(N2)), Slot(0));
    // A tick is 10 ms. In each tick, the acceptor reports that it is alive and has promised.
    for round in 0..=400 {
        node.receive(
            N2,
            Statement::PreVoteAnswer { round, generation, promised, hears: None, chosen },
        );
        node.replica.tick(&mut node.effects);
        node.sync();
    }
    assert_eq!(
        node.receive_promise(N2, promised, Slot(1)).replica.status().leading,
        Some(promised)
    );
}

#[test]
fn a_promise_in_several_parts_counts_once_all_parts_of_one_response_have_arrived() {
    let mut node = Node::new();
    node.replica.campaign(&mut node.effects);
    node.sync();
    let own_ballot = node.replica.status().ballot;
    // Builds the part with index `part` of a promise that is split into `parts` messages.
    let part = |part: u32, parts: u32| Pledge::Promise {
        ballot: own_ballot,
        generation: generation(N2),
        first_unchosen: Slot(1),
        votes: Vec::new(),
        part,
        parts,
    };
    node.receive(N2, part(0, 3)).receive(N2, part(1, 3)).sync();
    assert_eq!(node.replica.status().leading, None, "one of three parts is missing");
    // The acceptor responds again, now in two parts. Part 1 of the first response must not complete
    // the second response.
    node.receive(N2, part(0, 2)).sync();
    node.receive(N2, part(2, 3)).sync();
    assert!(node.replica.status().leading.is_some(), "the first response is complete");
}

#[test]
fn a_candidate_that_lags_fetches_before_it_leads() {
    let mut node = Node::new();
    node.replica.campaign(&mut node.effects);
    node.sync();
    let own_ballot = node.replica.status().ballot;
    node.effects.take_statements();
    // The promise reveals that slots 1 and 2 are already chosen.
    node.receive_promise(N2, own_ballot, Slot(3)).sync();
    assert_eq!(node.replica.status().leading, None, "slots 1 and 2 are still missing");
    assert!(node.take_sent().contains(&Statement::Fetch { first: Slot(1) }));
    let entries = vec![Arc::new(Entry::noop()), Arc::new(Entry::noop())];
    let (chosen, truncation_point) = (Slot(2), Slot(1));
    node.receive(
        N2,
        Statement::Fetched { first: Slot(1), entries, chosen, truncation_point, more: false },
    )
    .sync();
    assert_eq!(node.replica.status().leading, Some(own_ballot));
    assert_eq!(node.replica.status().chosen, Slot(2));
}

#[test]
fn a_new_leader_adopts_the_value_of_the_highest_ballot_and_fills_gaps_with_no_ops() {
    let mut node = Node::new();
    // Slot 2 was accepted here under an old ballot; node 2 knows a newer value for slot 2 and one
    // for 4.
    node.receive(N2, accept(ballot(N2, 1, Incarnation(8)), Slot(2), &[30], Slot(0))).sync();
    node.effects.take_statements();
    node.replica.campaign(&mut node.effects);
    node.sync();
    let own_ballot = node.replica.status().ballot;
    let vote = |slot: u64, ballot: Ballot, command: u64| Vote {
        slot: Slot(slot),
        ballot,
        entry: Arc::new(Entry { stamp: ClusterTime(1), payload: Payload::Command(command) }),
    };
    let votes = vec![
        vote(2, ballot(N3, 1, Incarnation(8)), 31),
        vote(4, ballot(N2, 1, Incarnation(8)), 40),
    ];
    let generation = generation(N2);
    let first_unchosen = Slot(1);
    node.effects.take_statements();
    node.receive(
        N2,
        Pledge::Promise {
            ballot: own_ballot,
            generation,
            first_unchosen,
            votes,
            part: 0,
            parts: 1,
        },
    );
    node.sync();
    let proposed = node.take_sent().into_iter().find_map(|statement| match statement {
        Statement::Accept { first, entries, .. } => Some((first, entries)),
        _ => None,
    });
    let (first, entries) = proposed.expect("the new leader should propose");
    let payloads: Vec<_> = entries.iter().map(|entry| entry.payload.clone()).collect();
    assert_eq!(first, Slot(1));
    let expected =
        [Payload::Noop, Payload::Command(31), Payload::Noop, Payload::Command(40), Payload::Noop];
    assert_eq!(payloads, expected, "the last entry is the leader's own no-op");
}

#[test]
fn a_delayed_heartbeat_does_not_bring_back_a_former_leader() {
    let (former, latest) = (ballot(N2, 1, Incarnation(8)), ballot(N3, 2, Incarnation(9)));
    for silent_ticks in 0..4 * TIMING.election {
        let mut node = Node::new();
        node.receive(N2, heartbeat(former, 1)).receive(N3, heartbeat(latest, 1));
        (0..silent_ticks).for_each(|_| node.replica.tick(&mut node.effects));
        let leader = node.receive(N2, heartbeat(former, 1)).replica.status().leader;
        assert_ne!(leader, Some(N2), "after {silent_ticks} ticks");
    }
}

#[test]
fn an_established_leader_outbids_a_promise_to_a_dead_candidate() {
    let mut node = Node::new();
    let first = node.become_leader();
    let promised = ballot(N3, 5, Incarnation(8));
    // `N2` has promised a higher ballot, but hears no leader with that ballot.
    let refused = Statement::Refused { ballot: first, promised, hears: None };
    node.receive(N2, refused);
    assert_eq!(node.replica.status().leading, None);
    assert!(node.replica.status().ballot > promised, "the next ballot should be above the promise");
    let second = node.replica.status().ballot;
    node.sync().receive_promise(N2, second, Slot(2)).sync();
    assert_eq!(node.replica.status().leading, Some(second));
}

#[test]
fn a_leader_that_has_chosen_nothing_yet_steps_down_for_a_rival() {
    let mut node = Node::new();
    node.replica.campaign(&mut node.effects);
    node.sync();
    let own_ballot = node.replica.status().ballot;
    node.receive_promise(N2, own_ballot, Slot(1)).sync();
    assert_eq!(node.replica.status().leading, Some(own_ballot));
    node.receive(N3, prepare(ballot(N3, 2, Incarnation(8))));
    assert_eq!(node.replica.status().leading, None, "the leader should step down");
    assert!(!node.replica.status().campaigning);
}

#[test]
fn a_leader_steps_down_only_when_it_loses_its_quorum() {
    let mut node = Node::new();
    let ballot = node.become_leader();
    for tick in 0..200 {
        node.replica.tick(&mut node.effects);
        let round = 1 + tick / u64::from(TIMING.heartbeat);
        node.receive(N2, heartbeat_ack(N2, ballot, round, Slot(1))).sync();
        assert!(
            node.replica.status().leading.is_some(),
            "the leader stepped down although N2 follows"
        );
    }
    for _ in 0..TIMING.election {
        node.replica.tick(&mut node.effects);
        node.sync();
    }
    assert_eq!(node.replica.status().leading, None);
}

/// Advances a leader by `ticks`, and counts its attempts to transfer leadership. Its disk is full
/// in the ticks for which `is_full` is true. The followers respond, but never take over.
fn count_transfer_attempts(node: &mut Node, ticks: u32, is_full: impl Fn(u32) -> bool) -> usize {
    let mut transfers = 0;
    for tick in 0..ticks {
        node.replica.disk_full(is_full(tick));
        node.replica.tick(&mut node.effects);
        for statement in node.sync().take_sent() {
            transfers += usize::from(matches!(statement, Statement::TransferLeadership { .. }));
            let Statement::Heartbeat { ballot, round, chosen, .. } = statement else { continue };
            for from in [N2, N3] {
                node.receive(from, heartbeat_ack(from, ballot, round, chosen));
            }
        }
    }
    transfers
}

#[test]
fn failed_leadership_transfers_back_off_even_if_the_fault_is_intermittent() {
    let mut node = Node::new();
    node.become_leader();
    // For 30 seconds, the disk is full three quarters of the time. The wait doubles each time.
    assert_eq!(count_transfer_attempts(&mut node, 3_000, |tick| tick % 40 < 30), 6);
    // A minute without a fault resets the backoff.
    assert_eq!(count_transfer_attempts(&mut node, 6_000, |_| false), 0);
    assert_eq!(count_transfer_attempts(&mut node, 100, |_| true), 2);
}
