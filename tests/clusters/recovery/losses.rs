//! For each way to lose the quorum or the stores, the commands that `status` and `recover` print
//! work as they are typed, and no revision is given out twice.

use crate::permit;
use support::{ALL_ROLES, CLUSTER, Cluster, Quorums, free_port, inventory, paxos_ctl, poll_until};

fn put(cluster: &Cluster, node: &str, value: &str) -> u64 {
    let put = cluster.paxos(node, &format!("put /k {value} -o json --timeout 20s")).expect(0);
    put.json()["revision"].as_u64().unwrap()
}

fn wait_until_known(cluster: &Cluster, node: &str, at: &str) {
    let chosen = |node| cluster.status(node)?["chosen_slot"].as_u64();
    let slot = chosen(at);
    poll_until("the write is known", || (chosen(node) >= slot).then_some(()));
}

/// Loses node1, and follows the advice. Returns what the recovery printed.
fn recover_without_node1(nodes: &[(&'static str, &str)], is_stopped: bool) -> String {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(nodes, Quorums::Majority);
    let before = put(&cluster, "node1", "kept");
    wait_until_known(&cluster, "node2", "node1");
    cluster.destroy_node("node1");
    if is_stopped {
        cluster.ctl(&["stop"]).expect(0);
    }
    let status = cluster.ctl(&["status"]).stdout();
    assert!(!status.lines().any(|line| line.starts_with("next") && line.contains("--replace")));
    let look = cluster.run_suggested(&status, "recover").expect(2).stdout();
    let done = cluster.run_suggested(&look, "recover").expect(0).stdout();
    assert_eq!(cluster.paxos("node2", "get /k").expect(0).stdout(), "kept\n");
    assert!(put(&cluster, "node2", "new") > before + 1_000_000, "{done}");
    cluster.ctl(&["stop"]).expect(0);
    cluster.nodes[1..].iter().for_each(|node| cluster.start_node(node));
    let again = poll_until("it serves", || {
        Some(cluster.paxos("node2", "get /k")).filter(|got| got.code() == 0)
    });
    assert_eq!(again.stdout(), "new\n");
    done
}

#[test]
fn a_learner_continues_when_all_voters_are_lost() {
    for is_stopped in [false, true] {
        let done = recover_without_node1(&[("node1", ALL_ROLES), ("node2", "learner")], is_stopped);
        assert!(done.contains("node2 becomes an acceptor"), "{done}");
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of losses"]
fn a_witness_continues_when_it_is_all_that_is_left() {
    let done = recover_without_node1(&[("node1", ALL_ROLES), ("node2", "acceptor")], false);
    assert!(done.contains("node2 becomes a learner"), "{done}");
}

#[test]
fn a_quorum_continues_when_all_stores_are_lost() {
    let voter = "proposer acceptor";
    let done =
        recover_without_node1(&[("node1", ALL_ROLES), ("node2", voter), ("node3", voter)], false);
    assert!(done.contains("becomes a learner"), "{done}");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of losses"]
fn a_quorum_continues_when_all_proposers_are_lost() {
    let other = "acceptor learner";
    let done =
        recover_without_node1(&[("node1", ALL_ROLES), ("node2", other), ("node3", other)], true);
    assert!(done.contains("becomes a proposer"), "{done}");
}

#[test]
fn a_revision_of_a_lost_write_is_not_given_out_again() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    put(&cluster, "node1", "nobody");
    cluster.ctl(&["stop", "node1"]).expect(0);
    let lost = put(&cluster, "node2", "alice");
    cluster.destroy_node("node2");
    cluster.destroy_node("node3");
    let replaced =
        cluster.ctl(&["deploy", "--yes", "--replace", "node2,node3"]).expect(78).output();
    let look = cluster.run_suggested(&replaced, "recover").expect(2).stdout();
    let words = ["recover", "--from", "node1", "--lost", "node2,node3", "--confirm", CLUSTER];
    cluster.ctl(&[&words[..], &["--revision", "1"]].concat()).expect(64);
    cluster.run_suggested(&look, "recover").expect(0);
    assert!(put(&cluster, "node1", "bob") > lost);
    cluster.paxos("node1", &format!("put /k alice --if-revision {lost}")).expect(3);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of losses"]
fn below_version_4_a_recovery_says_that_revisions_cannot_jump() {
    let _permit = permit::ordinary();
    let nodes = [("node1", ALL_ROLES), ("node2", ALL_ROLES)];
    let cluster = Cluster::undeployed(vec!["node1", "node2"]);
    // With a program named in the inventory, a new cluster stays at the first version.
    let binary = format!("  vars:\n    paxos_binary: {}\n", paxos_ctl().display());
    let text = inventory(&nodes, &nodes.map(|_| free_port()), Quorums::Majority);
    cluster.deploy_inventory(&text.replace("  vars:\n", &binary));
    let before = put(&cluster, "node1", "kept");
    cluster.destroy_node("node2");
    let look = cluster.ctl(&["recover"]).expect(2).stdout();
    let done = cluster.run_suggested(&look, "recover").expect(0).stdout();
    assert!(
        look.contains("cannot be skipped") && done.contains("cannot be skipped"),
        "{look}{done}"
    );
    assert_eq!(put(&cluster, "node1", "new"), before + 1);
}

/// A restored cluster's log lacks the data from the backup, so a witness (a voter that stores only
/// the log) cannot rebuild the store.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of losses"]
fn a_backup_is_named_when_no_survivor_can_have_the_data_and_revisions_jump_with_each_restore() {
    let _permit = permit::ordinary();
    let voter = "proposer acceptor";
    let nodes = [("node1", ALL_ROLES), ("node2", voter), ("node3", voter)];
    let cluster = Cluster::start_with(&nodes, Quorums::Majority);
    put(&cluster, "node1", "kept");
    let backup = cluster.path("my.snapshot");
    let backup = backup.to_str().unwrap();
    cluster.ctl(&["backup", backup]).expect(0);
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    cluster.ctl(&["restore", backup, "--yes", "--revision", "1"]).expect(64);
    cluster.ctl(&["restore", backup, "--yes", "--revision", "500"]).expect(0);
    assert_eq!(put(&cluster, "node1", "lost"), 501);

    cluster.destroy_node("node1");
    let refused = cluster.ctl(&["recover", "--lost", "node1"]).expect(78).output();
    assert!(refused.contains("cannot serve") && refused.contains("backup"), "{refused}");
    cluster.run_suggested(&cluster.ctl(&["status"]).expect(69).stdout(), "destroy").expect(0);
    cluster.ctl(&["restore", backup, "--yes"]).expect(0);
    assert!(put(&cluster, "node1", "new") > 501);
}
