//! Tests the setting `dials_out`, for nodes that can make only outgoing connections, as behind NAT.
//! A peer that needs a connection to such a node asks the node to open one, which is a *call-back*.
//!
//! These tests cover the changes that must be rejected. `scripts/nemesis --nat` tests such nodes
//! behind a real NAT.

use crate::coordination::one_node;
use crate::{exit, permit};
use std::fs;
use support::{ALL_ROLES, Cluster, Quorums, free_port};

/// Sets `paxos_dials_out` for all hosts of the inventory.
fn set_dials_out(cluster: &Cluster, value: &str) {
    let variable = format!("vars:\n    paxos_dials_out: {value}\n");
    cluster.edit_inventory(|text| text.replace("vars:\n", &variable));
}

/// A call-back works even if the node's recorded address is wrong, so it must not count as proof
/// that the address is correct.
#[test]
fn a_call_back_does_not_confirm_an_address() {
    let _permit = permit::ordinary();
    let nodes = ["node1", "node2"];
    let cluster = Cluster::start_with(&nodes.map(|node| (node, ALL_ROLES)), Quorums::Majority);
    let pids = nodes.map(|node| cluster.pid(node));
    set_dials_out(&cluster, "perhaps");
    assert!(cluster.deploy().expect(exit::BAD_SETTINGS).output().contains("true or false"));
    cluster.edit_inventory(|text| text.replace("perhaps", "yes"));
    cluster.deploy().expect(0);
    assert_eq!(nodes.map(|node| cluster.pid(node)), pids, "the setting needs no restart");

    assert_one_wrong_address_is_refused(&cluster, &nodes);
}

/// Tries to give both nodes a wrong address, and asserts that at least one change is refused. One
/// of the two must be able to dial the other.
fn assert_one_wrong_address_is_refused(cluster: &Cluster, pair: &[&str]) {
    let outputs = Vec::from_iter(pair.iter().map(|node| {
        let args = format!("members address {node} 127.0.0.1:{} --timeout 20s", free_port());
        cluster.paxos("node1", &args).output()
    }));
    assert!(outputs.iter().any(|output| output.contains("has no link with")), "{outputs:?}");
    cluster.paxos("node1", "put /k v").expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of nodes that dial out"]
fn followers_that_dial_out_must_be_able_to_reach_each_other() {
    let _permit = permit::ordinary();
    let (cluster, followers) = (Cluster::start(), ["node2", "node3"]);
    for node in followers {
        let start = format!("{node}: {{");
        cluster.edit_inventory(|text| {
            text.replace(&start, &format!("{start}paxos_dials_out: true, "))
        });
    }
    cluster.deploy().expect(0);
    cluster.paxos("node1", "leader transfer node1 --timeout 20s").expect(0);
    assert_one_wrong_address_is_refused(&cluster, &followers);
}

/// A node that only dials out learns the addresses of new members from a file that `deploy`
/// installs.
#[test]
fn a_deployment_reports_a_node_that_did_not_get_the_addresses() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let file = cluster.directory("node1").join("keys/addresses");
    // A directory in place of the file makes the installation fail.
    fs::create_dir(&file).unwrap();
    set_dials_out(&cluster, "true");
    let failed = cluster.deploy();
    let output = failed.output();
    assert!(failed.code() != 0 && output.contains("may not find new members"), "{output}");
    fs::remove_dir(&file).unwrap();
    let plan = cluster.ctl(&["plan"]).expect(exit::CHANGES_PENDING).output();
    assert!(plan.contains("send the addresses of all nodes to node1"), "{plan}");
    cluster.deploy().expect(0);
    assert!(fs::read_to_string(file).unwrap().contains("name 1 node1"));
    cluster.ctl(&["plan"]).expect(0);
}
