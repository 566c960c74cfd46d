//! Tests that `paxos-ctl` deletes nothing when its inventory does not match the nodes on the hosts.
//! That happens when an operator edits a copy of an inventory, for example to rehearse a restore,
//! because the copy shares the keys directory with the original.

use crate::{exit, permit};
use std::fs;
use support::{ALL_ROLES, CLUSTER, Cluster, NODES, Quorums, free_port, inventory};

/// Removes the lines that mention `node` from an inventory.
fn without_node(text: String, node: &str) -> String {
    text.lines().filter(|line| !line.contains(node)).map(|line| format!("{line}\n")).collect()
}

#[test]
fn destroy_refuses_an_inventory_that_does_not_describe_the_cluster() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let backup = cluster.path("my.snapshot");
    cluster.ctl(&["backup", backup.to_str().unwrap()]).expect(0);
    let original = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let other_ports = NODES.map(|_| free_port());
    // Copies with other node names, with a node missing, and with other ports.
    let copies = [
        original.replace("node", "drill"),
        without_node(original.clone(), "node3"),
        inventory(&NODES.map(|node| (node, ALL_ROLES)), &other_ports, Quorums::Majority),
    ];
    // The cluster is running in the first round, and stopped in the second.
    for is_running in [true, false] {
        for copy in &copies {
            cluster.edit_inventory(|_| copy.clone());
            // The error of `restore` must not suggest `destroy`, and `destroy` must refuse.
            let hint = cluster
                .ctl(&["restore", backup.to_str().unwrap(), "--yes"])
                .expect(exit::BAD_SETTINGS)
                .output();
            assert!(!hint.contains("destroy"), "{hint}");
            let refused =
                cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(exit::BAD_SETTINGS).output();
            assert!(refused.contains("node3"), "{refused}");
            assert!(cluster.path("keys/root").exists());
            assert_eq!(cluster.pid("node1").is_some(), is_running);
        }
        cluster.edit_inventory(|_| original.clone());
        cluster.ctl(&["stop", "--yes"]).expect(0);
    }
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
}

#[test]
fn the_data_of_another_cluster_is_neither_purged_nor_destroyed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.edit_inventory(|text| without_node(text, "node3"));
    cluster.ctl(&["deploy", "--yes", "--remove", "node3"]).expect(0);
    // Changes the cluster name in a node's settings, so that its data seems to belong to that
    // cluster.
    let set_cluster_name = |node: &str, from: &str, to: &str| {
        let path = cluster.directory(node).join("config.yaml");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace(&format!("cluster: {from}"), &format!("cluster: {to}")))
            .unwrap();
    };
    set_cluster_name("node3", CLUSTER, "other");
    cluster.ctl(&["deploy", "--yes", "--remove", "node3", "--purge"]).expect(0);
    assert!(cluster.directory("node3").join("log").exists());
    set_cluster_name("node3", "other", CLUSTER);

    cluster.ctl(&["stop", "--yes"]).expect(0);
    set_cluster_name("node2", CLUSTER, "other");
    let refused =
        cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(exit::BAD_SETTINGS).output();
    assert!(refused.contains("a node of cluster other"), "{refused}");
    set_cluster_name("node2", "other", CLUSTER);
    // `destroy` reports the data that the removed node3 has left behind.
    let destroyed = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
    assert!(destroyed.contains("node3 has its data in"), "{destroyed}");
}
