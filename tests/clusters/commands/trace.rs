//! Tests `paxos trace --key KEY`, which finds the log slot of the key's latest write and shows how
//! that slot was chosen. The cluster has three nodes that store data, and the node `edge`, which
//! does not.

use crate::coordination::{sh, with_edge};
use crate::{exit, permit};
use support::{Cluster, NODES, poll_until};

#[test]
fn an_admin_traces_the_latest_write_of_a_key_at_any_learner() {
    let _permit = permit::ordinary();
    let cluster = &with_edge();
    every_learner_finds_the_latest_write(cluster);
    a_restarted_node_finds_the_same_slot(cluster);
    invalid_requests_are_refused(cluster);
    a_user_who_is_not_an_admin_is_denied(cluster);
}

fn every_learner_finds_the_latest_write(cluster: &Cluster) {
    for (key, write) in [
        ("k", "paxos put k 1"),
        ("k", "paxos --to edge put k 2"),
        ("'a b'", "paxos put 'a b' 3 --ttl 600"),
        ("-x", "paxos put -- -x 4"),
    ] {
        let before = highest_chosen_slot(cluster);
        sh(cluster, write).expect(0);
        let slot = slot_of(cluster, "node1", key);
        assert!(slot > before, "{write}: slot {slot} is older than the write");
        // Neither a failed write of the key nor a write of another key changes the result.
        sh(cluster, &format!("paxos put --if-absent -- {key} other")).expect(exit::REJECTED);
        sh(cluster, "paxos put unrelated 1").expect(0);
        assert_eq!(NODES.map(|node| slot_of(cluster, node, key)), [slot; 3], "{write}");
    }
}

fn a_restarted_node_finds_the_same_slot(cluster: &Cluster) {
    let slot = slot_of(cluster, "node3", "k");
    cluster.kill("node3");
    cluster.start_node("node3");
    poll_until("node3 serves reads", || {
        (cluster.ssh("node3", "paxos get k").code() == 0).then_some(())
    });
    assert_eq!(slot_of(cluster, "node3", "k"), slot, "the node has replayed its log");
}

fn invalid_requests_are_refused(cluster: &Cluster) {
    cluster.ssh("node1", "paxos trace --key absent").expect(exit::REJECTED);
    for invalid in ["trace", "trace 1 --key k", "trace --key=", "trace k"] {
        cluster.ssh("node1", &format!("paxos {invalid}")).expect(exit::USAGE);
    }
    // A node without data lists the nodes that can trace a key.
    let refusal = cluster.ssh("edge", "paxos trace --key k").expect(exit::REJECTED).output();
    assert!(refusal.contains("node1,node2,node3"), "{refusal}");
}

fn a_user_who_is_not_an_admin_is_denied(cluster: &Cluster) {
    // The refusal must not reveal whether the key exists.
    cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let [present, absent] = ["k", "absent"].map(|key| {
        let line = format!("paxos -F keys/people/app.ssh_config trace --key {key}");
        sh(cluster, &line).expect(exit::DENIED).output()
    });
    assert_eq!(present, absent);
}

/// Returns the slot that `node` reports for the latest write of `key`.
fn slot_of(cluster: &Cluster, node: &str, key: &str) -> u64 {
    let trace = sh(cluster, &format!("paxos --to {node} trace --key {key} -o json"));
    let trace = trace.expect(0).json();
    assert_eq!(trace["summary"]["chosen"], true, "{trace}");
    trace["slot"].as_u64().unwrap()
}

fn highest_chosen_slot(cluster: &Cluster) -> u64 {
    let slots = NODES.iter().filter_map(|node| cluster.status(node)?["chosen_slot"].as_u64());
    slots.max().unwrap()
}
