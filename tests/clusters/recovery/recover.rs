//! Tests `paxos-ctl recover`, which rebuilds a cluster from the survivors after it lost its quorum.

use crate::keys::fixtures::copy_keys_directory;
use crate::{exit, permit};
use std::fs;
use support::{ALL_ROLES, CLUSTER, Cluster, Quorums, poll_until};

/// Kills nodes and moves their data directories away. [`bring_back`] reverses this.
fn lose_nodes(cluster: &Cluster, nodes: &[&str]) {
    fs::create_dir_all(cluster.path("away")).unwrap();
    for node in nodes {
        cluster.kill(node);
        fs::rename(cluster.directory(node), cluster.path("away").join(node)).unwrap();
    }
}

fn bring_back(cluster: &Cluster, node: &'static str) {
    // `paxos-ctl` may have recreated the directory for its lock file.
    let _may_not_exist = fs::remove_dir_all(cluster.directory(node));
    fs::rename(cluster.path("away").join(node), cluster.directory(node)).unwrap();
    cluster.start_node(node);
}

/// Takes hosts out of the inventory.
fn remove_from_inventory(cluster: &Cluster, nodes: &[&str]) {
    let stays = |line: &&str| !nodes.iter().any(|node| line.trim_start().starts_with(node));
    cluster.edit_inventory(|text| {
        text.lines().filter(stays).map(|line| format!("{line}\n")).collect()
    });
}

#[test]
fn a_cluster_of_three_is_recovered_from_its_only_survivor() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    for n in 0..20 {
        cluster.ssh("node2", &format!("paxos put /k{n} {n}")).expect(0);
    }
    recover_refuses_while_the_cluster_has_a_quorum(&cluster);
    lose_nodes(&cluster, &["node2"]);
    // A leader that has not yet noticed the loss of its quorum would propose the write.
    poll_until("node1 has no quorum", || {
        (cluster.ssh("node1", "paxos health").code() == exit::NO_QUORUM).then_some(())
    });
    cluster.ssh("node1", "paxos put /late x --timeout 1s").expect(exit::NO_QUORUM);
    let pid = cluster.pid("node1");
    // Without `--confirm`, `recover` only previews the recovery.
    let preview =
        cluster.ctl(&["recover", "--lost", "node2,node3"]).expect(exit::CHANGES_PENDING).stdout();
    assert!(preview.contains("acknowledged writes may be lost"), "{preview}");
    assert!(preview.contains(&format!("--from node1 --lost node2,node3 --confirm {CLUSTER}")));
    assert_eq!(cluster.pid("node1"), pid, "nothing was changed");
    // The confirmation needs both the cluster's name and the node whose log is to be kept.
    let lost = ["recover", "--lost", "node2,node3"];
    cluster
        .ctl(&[&lost[..], &["--from", "node1", "--confirm", "other"]].concat())
        .expect(exit::USAGE);
    cluster.ctl(&[&lost[..], &["--confirm", CLUSTER]].concat()).expect(exit::USAGE);
    let confirmed = [&lost[..], &["--from", "node1", "--confirm", CLUSTER]].concat();

    // Keep a copy of the keys directory for a later check, and perform the recovery.
    copy_keys_directory(&cluster, &cluster.path("old"));
    let report = cluster.ctl(&confirmed).expect(0).stdout();
    assert!(report.contains("continues from the log of node1, configuration 2: node1"), "{report}");

    for n in 0..20 {
        let value = cluster.ssh("node1", &format!("paxos get /k{n}")).expect(0).stdout();
        assert_eq!(value, format!("{n}\n"));
    }
    cluster.ssh("node1", "paxos put /after yes").expect(0);
    // The inventory still lists the lost nodes, so no plan can be made. A second recovery is
    // refused.
    let plan = cluster.ctl(&["plan"]).expect(exit::BAD_SETTINGS).stdout();
    assert!(plan.contains("node2 was declared lost when the cluster was recovered"), "{plan}");
    assert!(cluster.ctl(&["audit"]).expect(0).stdout().contains("recover"));
    cluster.ctl(&confirmed).expect(exit::BAD_SETTINGS);
    an_outdated_keys_directory_cannot_repeat_the_recovery(&cluster, &confirmed);
    a_lost_node_that_returns_is_refused(&cluster);
    the_cluster_can_be_managed_after_the_inventory_is_corrected(&cluster);
}

fn recover_refuses_while_the_cluster_has_a_quorum(cluster: &Cluster) {
    let present = cluster.ctl(&["recover", "--lost", "node2,node3"]).expect(exit::BAD_SETTINGS);
    assert!(present.output().contains("node2 is not lost"), "{}", present.output());
    let typo = cluster.ctl(&["recover", "--lost", "node9"]).expect(exit::REJECTED);
    assert!(typo.output().contains("node9 is not a node"), "{}", typo.output());

    // node3 stays lost for the rest of the test.
    lose_nodes(cluster, &["node3"]);
    let early = cluster.ctl(&["recover", "--lost", "node3"]).expect(exit::BAD_SETTINGS);
    assert!(early.output().contains("no recovery is needed"), "{}", early.output());
}

fn an_outdated_keys_directory_cannot_repeat_the_recovery(cluster: &Cluster, confirmed: &[&str]) {
    // Simulate another controller, whose keys directory predates the recovery.
    fs::rename(cluster.path("keys"), cluster.path("new")).unwrap();
    fs::rename(cluster.path("old"), cluster.path("keys")).unwrap();
    let plan = cluster.ctl(&["plan"]).expect(exit::BAD_SETTINGS).stdout();
    assert!(plan.contains("node2 is not a member"), "{plan}");
    let refused = cluster.ctl(confirmed).expect(exit::BAD_SETTINGS);
    assert!(refused.output().contains("no recovery is needed"), "{}", refused.output());
    fs::rename(cluster.path("keys"), cluster.path("old")).unwrap();
    fs::rename(cluster.path("new"), cluster.path("keys")).unwrap();
}

fn a_lost_node_that_returns_is_refused(cluster: &Cluster) {
    bring_back(cluster, "node2");
    poll_until("node1 refuses the revoked key of node2", || {
        let log = fs::read_to_string(cluster.directory("node1").join("paxos.log")).unwrap();
        log.lines().any(|line| line.contains("revoked")).then_some(())
    });
    // A client with the new `known_hosts` does not trust the lost node.
    let refused = cluster.ssh("node2", "paxos get /after").expect(exit::SSH_FAILED);
    assert!(refused.output().contains("REVOKED"), "{}", refused.output());
    let status = cluster.status("node1").expect("the node responds");
    assert_eq!((&status["health"], &status["leader"]), (&"healthy".into(), &"node1".into()));
    let members = status["members"].as_array().unwrap();
    assert_eq!(members.len(), 1, "{status}");
    cluster.ctl(&["deploy", "--yes"]).expect(exit::BAD_SETTINGS);
    cluster.ssh("node1", "paxos put /after again").expect(0);
}

fn the_cluster_can_be_managed_after_the_inventory_is_corrected(cluster: &Cluster) {
    cluster.kill("node2");
    remove_from_inventory(cluster, &["node2", "node3"]);
    cluster.ctl(&["plan"]).expect(0);
    cluster.ctl(&["restart", "--force"]).expect(0);
    assert_eq!(cluster.ssh("node1", "paxos get /after").expect(0).stdout(), "again\n");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of the survivor of three"]
fn two_survivors_of_five_are_recovered_from_the_one_with_the_longer_log() {
    let _permit = permit::ordinary();
    let names = ["node1", "node2", "node3", "node4", "node5"];
    let cluster = Cluster::start_with(&names.map(|node| (node, ALL_ROLES)), Quorums::Majority);
    // node2 misses the following writes, so the recovery must start from node1.
    cluster.kill("node2");
    poll_until("the other nodes accept writes", || {
        let put = cluster.ssh("node1", "paxos put /first 1");
        (put.code() == 0).then_some(())
    });
    for n in 0..20 {
        cluster.ssh("node1", &format!("paxos put /k{n} {n}")).expect(0);
    }
    lose_nodes(&cluster, &["node3", "node4", "node5"]);
    let lost = ["recover", "--lost", "node3,node4,node5", "--confirm", CLUSTER];
    let refused =
        cluster.ctl(&[&lost[..], &["--from", "node2"]].concat()).expect(exit::BAD_SETTINGS);
    assert!(refused.output().contains("would undo what node1 has applied"), "{}", refused.output());
    assert!(refused.output().contains("use --from node1"), "{}", refused.output());
    let report = cluster.ctl(&[&lost[..], &["--from", "node1", "-o", "json"]].concat()).expect(0);
    assert_eq!(report.json()["members"], serde_json::json!(["node1", "node2"]));
    for node in ["node1", "node2"] {
        for n in 0..20 {
            let value = cluster.ssh(node, &format!("paxos get /k{n}")).expect(0).stdout();
            assert_eq!(value, format!("{n}\n"), "at {node}");
        }
        cluster.ssh(node, "paxos put /after yes").expect(0);
        let status = cluster.status(node).expect("the node responds");
        assert_eq!(status["quorum"]["acceptors"], 2, "{status}");
    }
    // A cluster of two nodes needs both for a quorum.
    cluster.kill("node2");
    let exit_code = cluster.ssh("node1", "paxos put /after no --timeout 1s").code();
    assert!([exit::NO_QUORUM, exit::UNKNOWN_OUTCOME].contains(&exit_code), "{exit_code}");
    remove_from_inventory(&cluster, &["node3", "node4", "node5"]);
    cluster.deploy().expect(0);
    cluster.ssh("node2", "paxos put /after yes").expect(0);
}
