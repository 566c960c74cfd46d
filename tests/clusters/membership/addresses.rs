//! Tests members whose address differs from the one in the log, by mistake or because they moved.

use crate::permit;
use std::fs;
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, poll_until};

const BEFORE: &str = "127.0.0.1";
const AFTER: &str = "127.0.0.2";

fn assert_moved(cluster: &Cluster) {
    assert_eq!(cluster.paxos("node1", "get /k").expect(0).stdout(), "v\n");
    let status = cluster.paxos("node1", "status -o json").json();
    let members = status["members"].as_array().unwrap();
    let has_moved =
        |member: &serde_json::Value| member["address"].as_str().unwrap().starts_with(AFTER);
    assert!(members.iter().all(has_moved), "{status}");
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn a_wrong_address_is_refused_where_the_quorum_needs_the_node() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.destroy_node("node3");
    poll_until("node1 misses node3", || {
        cluster.status("node1").filter(|s| s["health"] == "degraded")
    });
    // One of the two is the leader.
    for node in ["node1", "node2"] {
        let words = format!("members address {node} {BEFORE}:{} --timeout 20s", free_port());
        let refused = cluster.paxos("node1", &words).expect(3).output();
        assert!(refused.contains(&format!("cannot reach {node}")), "{refused}");
    }
    cluster.paxos("node1", "put /k v").expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of addresses"]
fn a_second_wrong_address_is_refused_and_a_deployment_corrects_the_first() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let others: Vec<&str> = NODES.into_iter().filter(|node| *node != leader).collect();
    let wrong = |node| {
        cluster.paxos(
            leader,
            &format!("members address {node} {BEFORE}:{} --timeout 20s", free_port()),
        )
    };
    wrong(others[0]).expect(0);
    wrong(others[1]).expect(3);
    cluster.deploy().expect(0);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of addresses"]
fn stopped_nodes_come_up_at_new_addresses() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put /k v").expect(0);
    cluster.ctl(&["stop"]).expect(0);
    cluster.edit_inventory(|text| text.replace(BEFORE, AFTER));
    let refused = cluster.ctl(&["start"]).expect(78).output();
    cluster.run_suggested(&refused, "deploy").expect(0);
    assert_moved(&cluster);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of addresses"]
fn nodes_that_run_at_new_addresses_find_each_other() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put /k v").expect(0);
    cluster.ctl(&["stop"]).expect(0);
    for node in NODES {
        // As if its host had come back with another address.
        let path = cluster.directory(node).join("config.yaml");
        fs::write(&path, fs::read_to_string(&path).unwrap().replacen(BEFORE, AFTER, 1)).unwrap();
        cluster.start_node(node);
    }
    cluster.edit_inventory(|text| text.replace(BEFORE, AFTER));
    cluster.deploy().expect(0);
    assert_moved(&cluster);
}

#[test]
fn two_nodes_that_need_each_other_move() {
    let _permit = permit::ordinary();
    let cluster =
        Cluster::start_with(&[("node1", ALL_ROLES), ("node2", ALL_ROLES)], Quorums::Majority);
    cluster.paxos("node1", "put /k v").expect(0);
    cluster.edit_inventory(|text| text.replace(BEFORE, AFTER));
    cluster.deploy().expect(0);
    assert_moved(&cluster);
}

#[test]
fn a_node_is_dialled_where_it_logged_in_from() {
    let _permit = permit::ordinary();
    let cluster =
        Cluster::start_with(&[("node1", ALL_ROLES), ("node2", ALL_ROLES)], Quorums::Majority);
    cluster.edit_inventory(|text| text.replace(BEFORE, AFTER));
    cluster.deploy().expect(0);
    cluster.kill("node2");
    // Connections on loopback come from this address, which node1 no longer knows.
    let path = cluster.directory("node2").join("config.yaml");
    fs::write(&path, fs::read_to_string(&path).unwrap().replacen(AFTER, BEFORE, 1)).unwrap();
    cluster.start_node("node2");
    cluster.paxos("node1", "put /k v --timeout 20s").expect(0);
}
