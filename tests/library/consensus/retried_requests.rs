//! Tests that the leader does not assign another slot to a retried request while an earlier copy of
//! that request is still waiting to be chosen.

use super::manual_network::{ManualNetwork, Request, is_statement};
use paxos_ssh_core::paxos::message::{Message, Payload, Statement};
use paxos_ssh_core::paxos::replica::Replica;

#[test]
fn a_retry_is_dropped_while_the_second_of_two_copies_is_in_flight() {
    let mut network = ManualNetwork::new();
    network.apply(1, Replica::campaign);
    network.deliver(|_, _, _| true);
    let slot = network.nodes[&1].replica.status().chosen.next();
    // The leader n1 proposes request 7, but its proposal reaches only n2.
    network.propose(1, 7);
    network.deliver(|from, to, _| (from, to) == (1, 2));
    network.in_flight.clear();

    // n2 takes over, and recovers the request in phase 1. A retry adds a second copy in a later
    // slot. Only the proposal for the first copy is delivered, so only that copy is chosen.
    network.apply(2, Replica::campaign);
    network.deliver(|_, _, message| {
        !is_statement(message, |statement| matches!(statement, Statement::Accept { .. }))
    });
    network.propose(2, 7);
    network.deliver(|_, _, message| {
        !matches!(message, Message::Statement(Statement::Accept { first, .. }) if *first > slot)
    });
    let chosen_copies = |network: &ManualNetwork| {
        let chosen = network.nodes[&2].chosen.values();
        chosen.filter(|entry| entry.payload == Payload::Command(Request(7))).count()
    };
    assert_eq!(chosen_copies(&network), 1);

    // Another retry must not add a third copy.
    network.propose(2, 7);
    network.deliver(|_, _, _| true);
    assert_eq!(chosen_copies(&network), 2);
}
