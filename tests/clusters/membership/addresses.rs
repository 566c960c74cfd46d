//! Tests members whose address differs from the one that the replicated log records, by mistake or
//! because they have moved. `paxos members address NODE ADDRESS` changes the recorded address.

use crate::{exit, permit};
use std::fs;
use support::{ALL_ROLES, Cluster, NODES, Quorums, free_port, poll_until};

/// The loopback addresses of the nodes before and after a move.
const OLD_ADDRESS: &str = "127.0.0.1";
const NEW_ADDRESS: &str = "127.0.0.2";

/// Asserts that all members have the new address, that the data is intact, and that the plan is
/// empty.
fn assert_moved(cluster: &Cluster) {
    assert_eq!(cluster.paxos("node1", "get /k").expect(0).stdout(), "v\n");
    let status = cluster.paxos("node1", "status -o json").json();
    let members = status["members"].as_array().unwrap();
    let has_moved =
        |member: &serde_json::Value| member["address"].as_str().unwrap().starts_with(NEW_ADDRESS);
    assert!(members.iter().all(has_moved), "{status}");
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn a_wrong_address_is_refused_where_the_quorum_needs_the_node() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.destroy_node("node3");
    poll_until("node1 has noticed that node3 is down", || {
        cluster.status("node1").filter(|status| status["health"] == "degraded")
    });
    // Try both remaining nodes, so that the leader and the follower are covered.
    for node in ["node1", "node2"] {
        let args = format!("members address {node} {OLD_ADDRESS}:{} --timeout 20s", free_port());
        let refused = cluster.paxos("node1", &args).expect(exit::REJECTED).output();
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
    let followers: Vec<&str> = NODES.into_iter().filter(|node| *node != leader).collect();
    let set_wrong_address = |node| {
        cluster.paxos(
            leader,
            &format!("members address {node} {OLD_ADDRESS}:{} --timeout 20s", free_port()),
        )
    };
    // The quorum can do without one follower, but not without both.
    set_wrong_address(followers[0]).expect(0);
    set_wrong_address(followers[1]).expect(exit::REJECTED);
    cluster.deploy().expect(0);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of addresses"]
fn stopped_nodes_start_at_new_addresses_after_a_deployment() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put /k v").expect(0);
    cluster.ctl(&["stop", "--yes"]).expect(0);
    cluster.edit_inventory(|text| text.replace(OLD_ADDRESS, NEW_ADDRESS));
    let refused = cluster.ctl(&["start"]).expect(exit::BAD_SETTINGS).output();
    cluster.run_suggested(&refused, "deploy").expect(0);
    assert_moved(&cluster);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of addresses"]
fn nodes_that_run_at_new_addresses_find_each_other() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put /k v").expect(0);
    cluster.ctl(&["stop", "--yes"]).expect(0);
    for node in NODES {
        // Change only the node's listening address, as if its host had restarted with another one.
        let path = cluster.directory(node).join("config.yaml");
        fs::write(&path, fs::read_to_string(&path).unwrap().replacen(OLD_ADDRESS, NEW_ADDRESS, 1))
            .unwrap();
        cluster.start_node(node);
    }
    cluster.edit_inventory(|text| text.replace(OLD_ADDRESS, NEW_ADDRESS));
    cluster.deploy().expect(0);
    assert_moved(&cluster);
}

#[test]
fn both_nodes_of_a_two_node_cluster_can_move() {
    let _permit = permit::ordinary();
    let cluster =
        Cluster::start_with(&[("node1", ALL_ROLES), ("node2", ALL_ROLES)], Quorums::Majority);
    cluster.paxos("node1", "put /k v").expect(0);
    cluster.edit_inventory(|text| text.replace(OLD_ADDRESS, NEW_ADDRESS));
    cluster.deploy().expect(0);
    assert_moved(&cluster);
}

#[test]
fn a_peer_is_dialled_at_the_address_from_which_it_logged_in() {
    let _permit = permit::ordinary();
    let cluster =
        Cluster::start_with(&[("node1", ALL_ROLES), ("node2", ALL_ROLES)], Quorums::Majority);
    cluster.edit_inventory(|text| text.replace(OLD_ADDRESS, NEW_ADDRESS));
    cluster.deploy().expect(0);
    cluster.kill("node2");
    // node2 returns to the old address, which is no longer recorded. Connections on loopback come
    // from that address, so node1 can find node2 by dialling the source of its login.
    let path = cluster.directory("node2").join("config.yaml");
    fs::write(&path, fs::read_to_string(&path).unwrap().replacen(NEW_ADDRESS, OLD_ADDRESS, 1))
        .unwrap();
    cluster.start_node("node2");
    cluster.paxos("node1", "put /k v --timeout 20s").expect(0);
}
