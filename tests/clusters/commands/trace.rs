//! `paxos trace --key` finds the slot of a client's write.

use crate::coordination::{sh, with_edge};
use crate::permit;
use support::{NODES, poll_until};

#[test]
fn an_admin_traces_the_latest_write_of_a_key_at_any_learner() {
    let _permit = permit::ordinary();
    let cluster = &with_edge();
    let slot_of = |node: &str, key: &str| {
        let trace = sh(cluster, &format!("paxos --to {node} trace --key {key} -o json"));
        let trace = trace.expect(0).json();
        assert_eq!(trace["summary"]["chosen"], true, "{trace}");
        trace["slot"].as_u64().unwrap()
    };
    let chosen = || {
        let slots = NODES.iter().filter_map(|node| cluster.status(node)?["chosen_slot"].as_u64());
        slots.max().unwrap()
    };
    for (key, write) in [
        ("k", "paxos put k 1"),
        ("k", "paxos --to edge put k 2"),
        ("'a b'", "paxos put 'a b' 3 --ttl 600"),
        ("-x", "paxos put -- -x 4"),
    ] {
        let before = chosen();
        sh(cluster, write).expect(0);
        let slot = slot_of("node1", key);
        assert!(slot > before, "{write}: slot {slot} is older than the write");
        // Neither a failed write of the key nor a write of another key changes the result.
        sh(cluster, &format!("paxos put --if-absent -- {key} other")).expect(3);
        sh(cluster, "paxos put unrelated 1").expect(0);
        assert_eq!(NODES.map(|node| slot_of(node, key)), [slot; 3], "{write}");
    }

    let slot = slot_of("node3", "k");
    cluster.kill("node3");
    cluster.start_node("node3");
    poll_until("node3 serves", || (cluster.ssh("node3", "paxos get k").code() == 0).then_some(()));
    assert_eq!(slot_of("node3", "k"), slot, "the node has replayed its log");

    cluster.ssh("node1", "paxos trace --key absent").expect(3);
    for wrong in ["trace", "trace 1 --key k", "trace --key=", "trace k"] {
        cluster.ssh("node1", &format!("paxos {wrong}")).expect(64);
    }
    let refusal = cluster.ssh("edge", "paxos trace --key k").expect(3).output();
    assert!(refusal.contains("node1,node2,node3"), "{refusal}");

    cluster.keys(&["issue", "app", "--role", "write"]).expect(0);
    let [present, absent] = ["k", "absent"].map(|key| {
        let line = format!("paxos -F keys/people/app.ssh_config trace --key {key}");
        sh(cluster, &line).expect(77).output()
    });
    assert_eq!(present, absent);
}
