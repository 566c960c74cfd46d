//! Tests how the consensus core handles writes, reads and fetches. One replica of three runs, and
//! the test plays its peers `N2` and `N3`. `Node::sync` makes the replica's log durable.
//!
//! `accept(ballot, first, commands, chosen)` builds a proposal for the slots from `first` on, which
//! also reports all slots up to `chosen` as chosen. A pledge is a promise or a vote.

use super::{N2, N3, Node, accept, ballot, heartbeat, heartbeat_ack, prepare};
use paxos_ssh_core::paxos::ballot::{Incarnation, Slot};
use paxos_ssh_core::paxos::effects::{Rejection, Token};
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_core::paxos::record::{LogPosition, Record};

#[test]
fn a_promise_is_sent_only_after_its_log_record_is_durable() {
    let mut node = Node::new();
    node.receive(N2, prepare(ballot(N2, 1, Incarnation(9))));
    let records = node.effects.take_records();
    assert_eq!(records, [Record::Promised(ballot(N2, 1, Incarnation(9)))]);
    let pledges = node.effects.take_pledges();
    assert_eq!(pledges.len(), 1);
    // The promise is the second record of the log, after the genesis record.
    assert_eq!(pledges[0].after, LogPosition(2), "the promise should wait for its record");
    assert_eq!(node.effects.awaited(), LogPosition(2));
}

#[test]
fn the_leaders_own_vote_counts_only_once_durable() {
    let mut node = Node::new();
    let ballot = node.become_leader();
    node.replica.propose(Token(1), 42, &mut node.effects);
    node.replica.flush(&mut node.effects);
    node.receive_vote(N2, ballot, Slot(2));
    assert_eq!(node.replica.status().chosen, Slot(1), "only one of three votes is durable");
    node.sync();
    assert_eq!(node.replica.status().chosen, Slot(2));
}

/// The node learns slots 1 and 2 as a follower, and then proposes slot 3 as the leader. A peer that
/// fetches the older entries already gets slot 3 as a proposal.
#[test]
fn a_fetch_response_ends_before_the_leaders_first_proposal() {
    let mut node = Node::new();
    node.receive(N2, accept(ballot(N2, 1, Incarnation(1)), Slot(1), &[10, 20], Slot(2))).sync();
    node.replica.campaign(&mut node.effects);
    let own_ballot = node.sync().replica.status().ballot;
    node.receive_promise(N2, own_ballot, Slot(3))
        .sync()
        .receive_vote(N2, own_ballot, Slot(3))
        .sync()
        .take_sent();
    assert_eq!(node.replica.status().chosen, Slot(3));
    // Returns the number of entries in the response to a fetch from slot `first`.
    let mut fetched = |first| match &node.receive(N3, Statement::Fetch { first }).take_sent()[..] {
        [Statement::Fetched { entries, more: false, .. }] => entries.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!([1, 2, 3].map(|first| fetched(Slot(first))), [2, 1, 1]);
}

#[test]
fn a_read_is_confirmed_only_by_a_heartbeat_round_that_began_after_it() {
    let mut node = Node::new();
    let ballot = node.become_leader();
    let ack = |round| heartbeat_ack(N2, ballot, round, Slot(1));
    let newest_round = |node: &mut Node| {
        let round = |statement| match statement {
            Statement::Heartbeat { round, .. } => Some(round),
            _ => None,
        };
        node.take_sent().into_iter().filter_map(round).max()
    };
    let before = newest_round(&mut node).unwrap_or(1);
    node.replica.read(Token(9), &mut node.effects);
    node.sync();
    let round = newest_round(&mut node).expect("a read should start a heartbeat round");
    assert!(round > before);
    node.receive(N2, ack(before));
    assert!(node.effects.take_reads().is_empty(), "an old round confirmed the read");
    node.receive(N2, ack(round));
    let reads = node.effects.take_reads();
    assert_eq!((reads.len(), reads[0].token, reads[0].index), (1, Token(9), Slot(1)));
}

#[test]
fn a_request_is_rejected_without_a_leader_and_forwarded_once_there_is_one() {
    let mut node = Node::new();
    node.replica.propose(Token(4), 1, &mut node.effects);
    assert_eq!(node.effects.take_rejected(), [(Token(4), Rejection::NoLeader)]);
    node.receive(N2, heartbeat(ballot(N2, 1, Incarnation(9)), 1));
    node.replica.propose(Token(4), 1, &mut node.effects);
    node.replica.flush(&mut node.effects);
    assert!(node.effects.take_rejected().is_empty());
    assert!(node.take_sent().contains(&Statement::Forward { commands: vec![1], hops: 0 }));
}
