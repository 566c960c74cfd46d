//! Tests that a retried request gets no additional slot while the leader still holds a copy of it.

use super::replicas::{Cluster, Request, is};
use paxos_ssh::paxos::message::{Message, Payload, Statement};
use paxos_ssh::paxos::replica::Replica;

#[test]
fn a_request_stays_held_when_its_copy_from_phase_1_is_chosen() {
    let mut cluster = Cluster::new();
    cluster.with(1, Replica::campaign);
    cluster.deliver(|_, _, _| true);
    let slot = cluster.nodes[&1].replica.status().chosen.next();
    cluster.propose(1, 7);
    cluster.deliver(|from, to, _| (from, to) == (1, 2));
    cluster.wire.clear();

    // n2 finds the request in phase 1, and takes a second copy into a later batch.
    cluster.with(2, Replica::campaign);
    cluster.deliver(|_, _, message| !is(message, |it| matches!(it, Statement::Accept { .. })));
    cluster.propose(2, 7);
    cluster.deliver(|_, _, message| {
        !matches!(message, Message::Statement(Statement::Accept { first, .. }) if *first > slot)
    });
    let copies = |cluster: &Cluster| {
        let chosen = cluster.nodes[&2].chosen.values();
        chosen.filter(|entry| entry.payload == Payload::Command(Request(7))).count()
    };
    assert_eq!(copies(&cluster), 1);

    cluster.propose(2, 7);
    cluster.deliver(|_, _, _| true);
    assert_eq!(copies(&cluster), 2);
}
