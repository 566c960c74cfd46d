//! Tests that the leader can be replaced through membership changes while clients write. node4
//! starts as a client-only node, is promoted in two steps, and then the leader is removed.

use crate::exit::REJECTED;
use crate::permit;
use crate::stable_leader;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use support::time_limits;
use support::workload::{Workload, contradictions, stored};
use support::{ALL_ROLES, Quorums, poll_until};

/// The longest write pause that a membership change may cause if no node fails.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[test]
fn a_client_only_node_replaces_the_leader_under_load() {
    let _permit = permit::timed();
    let [a, b, c] = ["node1", "node2", "node3"].map(|node| (node, ALL_ROLES));
    let cluster = stable_leader::start(&[a, b, c, ("node4", "")], Quorums::Majority);
    let writers = Workload::start(&cluster);
    let begun = Instant::now();
    // Runs `paxos members ARGS…` on a node, and returns the exit code and the response.
    let change_members = |node: &str, args: &str| {
        let response = cluster.ssh(node, &format!("paxos members {args} -o json"));
        (response.code(), response.json())
    };
    let (exit, promoted) = change_members("node4", "promote node4 --to learner");
    assert_eq!(exit, 0, "{promoted}");
    poll_until("node4 has a store", || cluster.status("node4")?["revision"].as_u64());
    poll_until("node4 has caught up and votes", || {
        let (exit, response) = change_members("node1", "promote node4 --to all");
        // The promotion is refused until node4 has caught up.
        assert!([0, REJECTED].contains(&exit), "{response}");
        (exit == 0).then_some(())
    });

    let leader = cluster.leader();
    let (exit, removed) = change_members("node4", &format!("remove {leader}"));
    assert_eq!(exit, 0, "{removed}");
    // Repeating the removal changes nothing.
    let (exit, repeated) = change_members("node4", &format!("remove {leader}"));
    assert_eq!((exit, &repeated["configuration"]), (0, &removed["configuration"]));
    let gap = writers.longest_gap(begun, Instant::now());
    time_limits::check("the longest pause of the writers", gap, PAUSE_MAX);

    // The former leader is no longer needed: the other three nodes form the cluster.
    cluster.signal(leader, Signal::TERM);
    cluster.wait_for_exit(leader);
    let remaining: Vec<&str> =
        cluster.nodes.iter().copied().filter(|node| *node != leader).collect();
    for node in &remaining {
        let status = poll_until("the remaining node is healthy", || {
            cluster.status(node).filter(|status| status["health"] == "healthy")
        });
        assert_eq!(status["quorum"]["acceptors"], 3, "{status}");
    }
    stable_leader::assert_no_leader_was_lost(&cluster, &remaining);
    let history = writers.finish();
    for node in remaining {
        let contradictions = contradictions(&history, &stored(&cluster, node));
        assert!(
            contradictions.is_empty(),
            "{node}: {} contradictions, the first: {}",
            contradictions.len(),
            contradictions[0]
        );
    }
}
