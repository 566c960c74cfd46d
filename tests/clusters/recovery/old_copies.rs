//! Tests nodes whose data directory was moved, or restored from an old copy.

use crate::{exit, permit};
use std::fs;
use std::path::Path;
use std::process::Command;
use support::{Cluster, NODES, poll_until, run};

/// Copies the contents of a directory. Files that exist at the destination are overwritten in
/// place, and so keep their birth times.
fn copy_contents(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").arg(from.join(".")).arg(to), b"").expect(0);
}

/// Replaces the data directory of a stopped node with a copy of itself.
pub(super) fn move_directory(cluster: &Cluster, node: &str) {
    let (directory, copy) = (cluster.directory(node), cluster.path("moved"));
    copy_contents(&directory, &copy);
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&copy, &directory).unwrap();
}

#[track_caller]
pub(super) fn wait_for_reason(cluster: &Cluster, node: &str, reason: &str) {
    poll_until(&format!("the status of {node} says {reason:?}"), || {
        cluster.status(node).filter(|status| status.to_string().contains(reason))
    });
}

#[track_caller]
pub(super) fn assert_value(cluster: &Cluster, node: &str, value: &str) {
    assert_eq!(cluster.paxos(node, "get key --timeout 25s").expect(0).stdout().trim(), value);
}

/// Saves a copy of node2's log, lets only node1 and node2 acknowledge a write, and kills all nodes.
fn acknowledge_write_after_copy(cluster: &Cluster) {
    cluster.paxos("node1", "put key old").expect(0);
    cluster.kill("node2");
    copy_contents(&cluster.directory("node2").join("log"), &cluster.path("old-log"));
    cluster.start_node("node2");
    cluster.wait_healthy();
    cluster.kill("node3");
    cluster.paxos("node1", "put key acknowledged --timeout 25s").expect(0);
    // The second write makes the first one durable as a chosen entry.
    cluster.paxos("node1", "put other value").expect(0);
    cluster.ctl(&["stop", "node1", "node2"]).expect(0);
}

#[test]
fn an_old_copy_does_not_vote_until_it_has_the_later_writes() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    acknowledge_write_after_copy(&cluster);
    let log = cluster.directory("node2").join("log");
    fs::remove_dir_all(&log).unwrap();
    fs::rename(cluster.path("old-log"), &log).unwrap();
    cluster.start_node("node3");
    // A restart must not end the wait.
    for _ in 0..2 {
        cluster.start_node("node2");
        wait_for_reason(&cluster, "node2", "checked its log with node1");
        cluster.paxos("node2", "health --live").expect(0);
        cluster.paxos("node3", "get key --timeout 2s").expect(exit::NO_QUORUM);
        cluster.kill("node2");
    }
    cluster.start_node("node2");
    cluster.start_node("node1");
    for node in NODES {
        wait_for_reason(&cluster, node, "leader");
        assert_value(&cluster, node, "acknowledged");
    }
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of an old copy"]
fn one_directory_and_all_directories_can_be_moved() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put key value").expect(0);
    for moved in [&NODES[..1], &NODES] {
        moved.iter().for_each(|node| cluster.kill(node));
        moved.iter().for_each(|node| move_directory(&cluster, node));
        cluster.ctl(&["start"]).expect(0);
        cluster.wait_healthy();
        assert_value(&cluster, "node1", "value");
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test of an old copy"]
fn the_command_in_the_status_ends_the_wait_of_a_copy() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.paxos("node1", "put key value").expect(0);
    cluster.kill("node2");
    cluster.kill("node3");
    move_directory(&cluster, "node2");
    cluster.start_node("node2");
    wait_for_reason(&cluster, "node2", "`paxos members accept-log node2`");
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.arg("-F").arg(cluster.ssh_config()).args(["members", "accept-log", "node2"]);
    run(&mut command, b"").expect(0);
    assert_value(&cluster, "node2", "value");
}

/// Follows the section "The nodes have two histories" of the manual.
#[test]
#[ignore = "long, so .ci/run runs it; see the test of an old copy"]
fn a_node_with_another_history_stops_and_keeps_its_data_until_it_is_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    acknowledge_write_after_copy(&cluster);
    // The node cannot recognise this rollback.
    copy_contents(&cluster.path("old-log"), &cluster.directory("node2").join("log"));
    cluster.ctl(&["start", "node2", "node3"]).expect(0);
    cluster.paxos("node2", "put key later --timeout 25s").expect(0);

    cluster.start_node("node1");
    wait_for_reason(&cluster, "node1", "differs from the majority's from slot");
    cluster.paxos("node1", "get key --timeout 2s").expect(exit::NO_QUORUM);
    cluster.paxos("node1", "get key --consistency local").expect(exit::NO_QUORUM);
    wait_for_reason(&cluster, "node2", "node1 has a different history");
    let overview = cluster.ctl(&["status"]).expect(exit::DEGRADED).stdout();
    assert!(overview.contains("next: some nodes have different histories"), "{overview}");
    cluster.ctl(&["stop", "node1"]).expect(0);
    cluster.start_node("node1");
    wait_for_reason(&cluster, "node1", "this node has stopped serving");

    let saved = cluster.paxos("node1", "snapshot save --consistency local").expect(0);
    fs::write(cluster.path("node1.snapshot"), saved.stdout).unwrap();
    let mut export = Command::new(env!("CARGO_BIN_EXE_paxos"));
    export.args(["export", "--from"]).arg(cluster.path("node1.snapshot"));
    assert!(run(&mut export, b"").expect(0).stdout().contains("acknowledged"));

    cluster.ctl(&["stop", "node1"]).expect(0);
    for name in ["log", "store"] {
        fs::rename(cluster.directory("node1").join(name), cluster.path(name)).unwrap();
    }
    cluster.ctl(&["deploy", "--replace", "node1", "--yes"]).expect(0);
    cluster.wait_healthy();
    assert_value(&cluster, "node1", "later");
}
