//! An edited copy of an inventory shares the keys directory with the original. These tests check
//! that nothing is deleted or abandoned based only on such a copy.

use crate::permit;
use std::fs;
use support::{ALL_ROLES, CLUSTER, Cluster, NODES, Quorums, free_port, inventory};

fn without(text: String, node: &str) -> String {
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
    let copies = [
        original.replace("node", "drill"),
        without(original.clone(), "node3"),
        inventory(&NODES.map(|node| (node, ALL_ROLES)), &other_ports, Quorums::Majority),
    ];
    for is_running in [true, false] {
        for copy in &copies {
            cluster.edit_inventory(|_| copy.clone());
            let hint =
                cluster.ctl(&["restore", backup.to_str().unwrap(), "--yes"]).expect(78).output();
            assert!(!hint.contains("destroy"), "{hint}");
            let refused = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(78).output();
            assert!(refused.contains("node3"), "{refused}");
            assert!(cluster.path("keys/root").exists());
            assert_eq!(cluster.pid("node1").is_some(), is_running);
        }
        cluster.edit_inventory(|_| original.clone());
        cluster.ctl(&["stop"]).expect(0);
    }
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
}

#[test]
fn the_data_of_another_cluster_is_neither_purged_nor_destroyed_and_a_removed_node_is_named() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.edit_inventory(|text| without(text, "node3"));
    cluster.ctl(&["deploy", "--yes", "--remove", "node3"]).expect(0);
    let rename = |node: &str, from: &str, to: &str| {
        let path = cluster.directory(node).join("config.yaml");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace(&format!("cluster: {from}"), &format!("cluster: {to}")))
            .unwrap();
    };
    rename("node3", CLUSTER, "other");
    cluster.ctl(&["deploy", "--yes", "--remove", "node3", "--purge"]).expect(0);
    assert!(cluster.directory("node3").join("log").exists());
    rename("node3", "other", CLUSTER);

    cluster.ctl(&["stop"]).expect(0);
    rename("node2", CLUSTER, "other");
    let refused = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(78).output();
    assert!(refused.contains("a node of cluster other"), "{refused}");
    rename("node2", "other", CLUSTER);
    let done = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
    assert!(done.contains("node3 has its data in"), "{done}");
}
