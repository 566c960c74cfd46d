//! Tests `paxos-ctl status`, `stop` and `kill` in unusual situations, such as data directories that
//! were deleted under running nodes, or a cluster that does not exist yet.

use super::cluster_selection::write_one_node_inventory;
use crate::{exit, permit};
use std::fs;
use support::Cluster;

#[test]
fn deleted_directories_make_nodes_unhealthy_and_fail_status_and_plan() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    fs::remove_dir_all(cluster.directory("node2")).unwrap();
    let status = cluster.ctl(&["status"]).expect(exit::DEGRADED);
    assert!(
        status.stdout().contains("node2 is running although the log was deleted"),
        "{status:?}"
    );
    for node in ["node1", "node3"] {
        fs::remove_dir_all(cluster.directory(node)).unwrap();
    }
    for subcommand in ["status", "plan"] {
        let result = cluster.ctl(&[subcommand]);
        assert_ne!(result.code(), 0);
        let output = result.output();
        assert!(output.contains("in memory only"), "{output}");
        assert!(!output.contains("the cluster works without"), "{output}");
    }
}

#[test]
fn stop_and_kill_are_audited_and_do_not_affect_resume() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.ctl(&["kill", "node3"]).expect(0);
    let stopped = cluster.ctl(&["stop", "node2", "-o", "json"]).expect(0);
    assert_eq!(stopped.events().len(), 1, "the output is a single JSON object");
    let audit = cluster.ctl(&["audit", "-o", "json"]).expect(0).json();
    let runs = audit["runs"].as_array().unwrap();
    // The newest run is listed first.
    for (run, subcommand) in [(&runs[0], "stop"), (&runs[1], "kill")] {
        assert_eq!([&run["verb"], &run["outcome"]], [subcommand, "done"]);
    }
    assert_eq!(runs[0]["words"], serde_json::json!(["node2"]));
    let resumed = cluster.ctl(&["resume", "--yes"]).expect(exit::REJECTED);
    assert!(resumed.output().contains("nothing to resume"), "{}", resumed.output());
}

#[test]
fn the_status_of_a_cluster_that_was_never_deployed_is_unknown() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    write_one_node_inventory(&cluster);
    let status = cluster.ctl(&["status"]).expect(exit::NO_QUORUM);
    assert!(
        status.stdout().contains("unknown") && !status.stdout().contains("stopped"),
        "{status:?}"
    );
    cluster.ctl(&["stop", "--yes"]).expect(0);
    assert!(!cluster.path("keys").exists(), "status and stop create no keys directory");
}
