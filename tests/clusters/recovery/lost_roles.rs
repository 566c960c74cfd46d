//! Tests recovery after a cluster has lost its quorum, or all nodes with some role. A *learner*
//! stores the data, and a *witness* is an acceptor that stores only the log.
//!
//! The tests follow the advice of `paxos-ctl`, by running the commands that it prints. Afterwards,
//! no revision may be reused, so a recovery makes the revision jump far ahead.

use crate::{exit, permit};
use support::{ALL_ROLES, CLUSTER, Cluster, Quorums, poll_until};

/// Writes `value` to the key `/k`, and returns the revision.
fn put(cluster: &Cluster, node: &str, value: &str) -> u64 {
    let put = cluster.paxos(node, &format!("put /k {value} -o json --timeout 20s")).expect(0);
    put.json()["revision"].as_u64().unwrap()
}

/// Waits until `node` knows all slots that `source` currently knows to be chosen.
fn wait_until_caught_up(cluster: &Cluster, node: &str, source: &str) {
    let chosen = |node| cluster.status(node)?["chosen_slot"].as_u64();
    let slot = chosen(source);
    poll_until("the node has caught up", || (chosen(node) >= slot).then_some(()));
}

/// The state of the other nodes when the recovery begins.
#[derive(PartialEq)]
enum Survivors {
    Up,
    Stopped,
}

/// Creates a cluster, destroys node1, and recovers. Checks that the data survives, also through a
/// restart. Returns the output of the recovery.
fn recover_without_node1(nodes: &[(&'static str, &str)], survivors: Survivors) -> String {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(nodes, Quorums::Majority);
    let before = put(&cluster, "node1", "kept");
    wait_until_caught_up(&cluster, "node2", "node1");
    cluster.destroy_node("node1");
    if survivors == Survivors::Stopped {
        cluster.ctl(&["stop", "--yes"]).expect(0);
    }
    // `status` must not suggest `--replace`, which cannot repair this loss. It suggests `recover`,
    // whose preview prints the command that performs the recovery.
    let status = cluster.ctl(&["status"]).stdout();
    assert!(!status.lines().any(|line| line.starts_with("next") && line.contains("--replace")));
    let preview = cluster.run_suggested(&status, "recover").expect(exit::CHANGES_PENDING).stdout();
    let output = cluster.run_suggested(&preview, "recover").expect(0).stdout();
    assert_eq!(cluster.paxos("node2", "get /k").expect(0).stdout(), "kept\n");
    assert!(put(&cluster, "node2", "new") > before + 1_000_000, "{output}");
    cluster.ctl(&["stop", "--yes"]).expect(0);
    cluster.nodes[1..].iter().for_each(|node| cluster.start_node(node));
    let after_restart = poll_until("node2 serves reads", || {
        Some(cluster.paxos("node2", "get /k")).filter(|result| result.code() == 0)
    });
    assert_eq!(after_restart.stdout(), "new\n");
    output
}

#[test]
fn a_learner_continues_when_all_voters_are_lost() {
    for survivors in [Survivors::Up, Survivors::Stopped] {
        let output =
            recover_without_node1(&[("node1", ALL_ROLES), ("node2", "learner")], survivors);
        assert!(output.contains("node2 becomes an acceptor"), "{output}");
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lost roles"]
fn a_witness_continues_when_it_is_the_only_survivor() {
    let output =
        recover_without_node1(&[("node1", ALL_ROLES), ("node2", "acceptor")], Survivors::Up);
    assert!(output.contains("node2 becomes a learner"), "{output}");
}

#[test]
fn a_quorum_continues_when_all_learners_are_lost() {
    let voter = "proposer acceptor";
    let output = recover_without_node1(
        &[("node1", ALL_ROLES), ("node2", voter), ("node3", voter)],
        Survivors::Up,
    );
    assert!(output.contains("becomes a learner"), "{output}");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lost roles"]
fn a_quorum_continues_when_all_proposers_are_lost() {
    let other = "acceptor learner";
    let output = recover_without_node1(
        &[("node1", ALL_ROLES), ("node2", other), ("node3", other)],
        Survivors::Stopped,
    );
    assert!(output.contains("becomes a proposer"), "{output}");
}

#[test]
fn the_revision_of_a_lost_write_is_not_reused() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    put(&cluster, "node1", "nobody");
    // node1 misses the next write, which is then lost with node2 and node3.
    cluster.ctl(&["stop", "node1"]).expect(0);
    let lost = put(&cluster, "node2", "alice");
    cluster.destroy_node("node2");
    cluster.destroy_node("node3");
    let refusal = cluster
        .ctl(&["deploy", "--yes", "--replace", "node2,node3"])
        .expect(exit::BAD_SETTINGS)
        .output();
    let preview = cluster.run_suggested(&refusal, "recover").expect(exit::CHANGES_PENDING).stdout();
    // A starting revision that is too low is refused.
    let args = ["recover", "--from", "node1", "--lost", "node2,node3", "--confirm", CLUSTER];
    cluster.ctl(&[&args[..], &["--revision", "1"]].concat()).expect(exit::USAGE);
    cluster.run_suggested(&preview, "recover").expect(0);
    assert!(put(&cluster, "node1", "bob") > lost);
    // A client that remembers the lost write cannot overwrite the new value.
    cluster.paxos("node1", &format!("put /k alice --if-revision {lost}")).expect(exit::REJECTED);
}

/// A restored cluster's log lacks the data from the backup, so a witness (a voter that stores only
/// the log) cannot rebuild the store.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of lost roles"]
fn recover_recommends_a_backup_if_no_survivor_can_rebuild_the_data() {
    let _permit = permit::ordinary();
    let voter = "proposer acceptor";
    let nodes = [("node1", ALL_ROLES), ("node2", voter), ("node3", voter)];
    let cluster = Cluster::start_with(&nodes, Quorums::Majority);
    put(&cluster, "node1", "kept");
    let backup = cluster.path("my.snapshot");
    let backup = backup.to_str().unwrap();
    cluster.ctl(&["backup", backup]).expect(0);
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    // `--revision` sets the revision at which the restored cluster starts.
    cluster.ctl(&["restore", backup, "--yes", "--revision", "1"]).expect(exit::USAGE);
    cluster.ctl(&["restore", backup, "--yes", "--revision", "500"]).expect(0);
    assert_eq!(put(&cluster, "node1", "lost"), 501);

    // Without the only learner, the advice is to destroy the cluster and restore the backup again.
    cluster.destroy_node("node1");
    let refused = cluster.ctl(&["recover", "--lost", "node1"]).expect(exit::BAD_SETTINGS).output();
    assert!(refused.contains("cannot serve") && refused.contains("backup"), "{refused}");
    cluster
        .run_suggested(&cluster.ctl(&["status"]).expect(exit::NO_QUORUM).stdout(), "destroy")
        .expect(0);
    cluster.ctl(&["restore", backup, "--yes"]).expect(0);
    assert!(put(&cluster, "node1", "new") > 501);
}
