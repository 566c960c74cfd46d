//! Tests that writes fail promptly while there is no quorum, and that the cluster then recovers.

use crate::exit::{DEGRADED, NO_QUORUM, NOT_FOUND, UNKNOWN_OUTCOME};
use crate::permit;
use crate::wall_clock::ROUND_TRIP_MAX;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;
use support::{ChildGuard, Cluster, CommandOutput, NODES, poll_until, time_limits};

/// Asserts that a write fails in time, and returns its exit code: `NO_QUORUM` or `UNKNOWN_OUTCOME`.
#[track_caller]
fn expect_failed_write(cluster: &Cluster, node: &str, key: &str) -> i32 {
    let put = cluster.ssh(node, &format!("paxos put {key} v --timeout 1s"));
    time_limits::check("the refusal", put.took, Duration::from_secs(1) + ROUND_TRIP_MAX);
    let exit = put.code();
    assert!([NO_QUORUM, UNKNOWN_OUTCOME].contains(&exit), "exit {exit}: {}", put.output());
    exit
}

#[track_caller]
fn get(cluster: &Cluster, node: &str, key: &str) -> CommandOutput {
    cluster.ssh(node, &format!("paxos get {key}"))
}

#[test]
fn without_a_majority_nothing_is_acknowledged_and_the_cluster_recovers() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    cluster.ssh("node1", "paxos put before v").expect(0);
    a_lone_leader_refuses_requests_until_the_others_return(&cluster);
    a_lone_follower_recovers_when_one_node_returns(&cluster);
}

fn a_lone_leader_refuses_requests_until_the_others_return(cluster: &Cluster) {
    let survivor = cluster.leader();
    let others: Vec<&str> = NODES.into_iter().filter(|node| *node != survivor).collect();
    others.iter().for_each(|node| cluster.kill(node));
    // The leader may still propose this write, in which case it can be chosen later.
    let mut failed_writes =
        vec![("first".to_owned(), expect_failed_write(cluster, survivor, "first"))];
    // The leader soon reports that it has no quorum, and then rejects writes outright.
    let status = poll_until("the node reports that it has no quorum", || {
        cluster.status(survivor).filter(|status| status["health"] == "no_quorum")
    });
    assert_eq!(cluster.ssh(survivor, "paxos status").code(), NO_QUORUM);
    assert_eq!(cluster.ssh(survivor, "paxos health").code(), NO_QUORUM);
    // The status explains the problem ("why") and gives advice ("next").
    for field in ["why", "next"] {
        assert!(status[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {status}");
    }
    for node in &others {
        assert!(status["why"].as_str().is_some_and(|why| why.contains(node)), "{status}");
    }
    let unreachable = status["quorum"]["unreachable_members"].as_array().map(Vec::len);
    assert_eq!(unreachable, Some(2), "{status}");
    for number in 0..3 {
        let key = format!("later{number}");
        let exit = expect_failed_write(cluster, survivor, &key);
        assert_eq!(exit, NO_QUORUM, "without a leader, the outcome must be certain");
        failed_writes.push((key, exit));
    }
    let read = cluster.ssh(survivor, "paxos get before --timeout 1s").expect(NO_QUORUM);
    time_limits::check("the refusal", read.took, Duration::from_secs(1) + ROUND_TRIP_MAX);
    let stale = cluster.ssh(survivor, "paxos get before --consistency local").expect(0);
    assert_eq!(stale.stdout(), "v\n");

    cluster.deploy().expect(0);
    cluster.wait_healthy();
    for node in NODES {
        assert_eq!(get(cluster, node, "before").expect(0).stdout(), "v\n");
        for (key, exit) in &failed_writes {
            let read = get(cluster, node, key).code();
            let may_exist = *exit == UNKNOWN_OUTCOME;
            assert!(
                read == NOT_FOUND || (may_exist && read == 0),
                "{key}: put exited with {exit}, and get with {read}"
            );
        }
    }
}

fn a_lone_follower_recovers_when_one_node_returns(cluster: &Cluster) {
    let leader = cluster.leader();
    let followers: Vec<&str> = NODES.into_iter().filter(|node| *node != leader).collect();
    let (survivor, third) = (followers[0], followers[1]);
    cluster.kill(third);
    cluster.kill(leader);
    expect_failed_write(cluster, survivor, "alone");
    let mut restarted = start_by_hand(cluster, third);
    poll_until("two of the three nodes accept writes", || {
        (cluster.ssh(survivor, "paxos put again v").code() == 0).then_some(())
    });
    assert_eq!(cluster.ssh(survivor, "paxos status").code(), DEGRADED);
    restarted.0.kill().expect("the node is running");
}

/// Starts a node as a child process. Unlike [`Cluster::start_node`], this writes no PID file, and
/// the caller decides when the process is killed.
fn start_by_hand(cluster: &Cluster, node: &str) -> ChildGuard {
    let directory = cluster.directory(node);
    let log = fs::OpenOptions::new().append(true).create(true).open(directory.join("paxos.log"));
    let mut command = Command::new(directory.join("paxos"));
    command.arg("node").arg("--config").arg(directory.join("config.yaml"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("the log can be opened"));
    ChildGuard(command.spawn().expect("the node's binary is installed"))
}

#[test]
fn a_node_that_lost_its_log_does_not_vote() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    cluster.ssh("node1", "paxos put before v").expect(0);
    cluster.kill("node3");
    // Start node3 with its keys and settings but without its log, so it has forgotten its promises.
    fs::remove_dir_all(cluster.directory("node3").join("log")).unwrap();
    let node3 = start_by_hand(&cluster, "node3");
    poll_until("node3 responds", || cluster.status("node3"));
    // If node3 voted, it would form a quorum with node1.
    cluster.kill("node2");
    for number in 0..3 {
        expect_failed_write(&cluster, "node1", &format!("k{number}"));
    }

    // `deploy` does not recreate node3 as a voter, even if its whole directory is gone.
    drop(node3);
    fs::remove_dir_all(cluster.directory("node3")).unwrap();
    let refusal = cluster.deploy();
    let output = refusal.output();
    assert_ne!(refusal.code(), 0, "{output}");
    for expected in ["node3", "log is gone", "cannot vote again"] {
        assert!(output.contains(expected), "{expected:?} is missing from: {output}");
    }
    assert_eq!(cluster.pid("node3"), None, "node3 was started");
    // `deploy` did start node2, so there is a quorum again.
    assert_eq!(get(&cluster, "node2", "before").expect(0).stdout(), "v\n");
    cluster.ssh("node1", "paxos put after v").expect(0);
    assert_eq!(cluster.ssh("node1", "paxos status").code(), DEGRADED);
}
