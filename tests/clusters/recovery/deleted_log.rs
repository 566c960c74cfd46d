//! Tests a running node whose log files are replaced or deleted on disk.

use crate::coordination::one_node;
use crate::{exit, permit};
use std::fs;
use support::{Cluster, NODES, poll_until};

#[test]
fn a_node_stops_writing_to_a_log_file_that_was_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let directory = cluster.directory("node3");
    // After the rename, the node's open file is no longer the one in the directory.
    let (segment, copy) = (directory.join("log/00000000000000000001.log"), directory.join("copy"));
    fs::copy(&segment, &copy).unwrap();
    fs::rename(&copy, &segment).unwrap();
    poll_until("the node has replaced the file with a snapshot", || {
        (!segment.exists()).then_some(())
    });
    cluster.wait_healthy();
    cluster.ctl(&["restart", "node3"]).expect(0);
    cluster.wait_healthy();
}

/// The *margin* is the number of further nodes that may fail. A node whose log was deleted keeps
/// running, but could not restart, so it counts as failed.
#[test]
#[ignore = "long, so .ci/run runs it; see the test of a replaced log file"]
fn a_deleted_log_uses_up_the_margin() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = NODES.map(|node| cluster.pid(node));
    fs::remove_dir_all(cluster.directory("node3").join("log")).unwrap();
    poll_until("node1 reports the deleted log", || {
        let status = cluster.status("node1")?;
        let is_reported = status["why"].as_str()?.contains("the log of node3");
        (is_reported && status["margin"]["nodes"] == 0 && status["health"] == "degraded")
            .then_some(())
    });
    cluster.ctl(&["restart", "node3"]).expect(exit::BAD_SETTINGS);
    let output = cluster.ctl(&["restart", "node2"]).expect(exit::NO_QUORUM).output();
    assert!(output.contains("the log of node3"), "{output}");
    assert_eq!(NODES.map(|node| cluster.pid(node)), pids);
    cluster.ctl(&["restart", "node2", "--force"]).expect(0);
}

#[test]
fn stop_refuses_a_node_whose_memory_holds_the_only_data() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.paxos("node1", "put key value").expect(0);
    fs::remove_dir_all(cluster.directory("node1").join("log")).unwrap();
    let mut refusal = String::new();
    for args in [&["stop", "node1"][..], &["stop", "--yes"]] {
        refusal = cluster.ctl(args).expect(exit::BAD_SETTINGS).output();
        assert_eq!(cluster.paxos("node1", "get key").expect(0).stdout(), "value\n");
    }
    assert!(refusal.contains("backup rescued.snapshot --local"), "{refusal}");
    let backup = cluster.path("rescued.snapshot");
    cluster.ctl(&["backup", backup.to_str().unwrap(), "--local"]).expect(0);
    cluster.run_suggested(&refusal, "kill").expect(0);
}
