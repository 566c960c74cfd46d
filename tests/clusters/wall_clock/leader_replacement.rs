//! Tests membership changes on a running cluster while clients write.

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
fn a_client_takes_the_place_of_the_leader_under_load() {
    let _permit = permit::timed();
    let [a, b, c] = ["node1", "node2", "node3"].map(|node| (node, ALL_ROLES));
    let cluster = stable_leader::start(&[a, b, c, ("node4", "")], Quorums::Majority);
    let work = Workload::start(&cluster);
    let begun = Instant::now();
    let change = |at: &str, words: &str| {
        let answer = cluster.ssh(at, &format!("paxos members {words} -o json"));
        (answer.code(), answer.json())
    };
    let (exit, learner) = change("node4", "promote node4 --to learner");
    assert_eq!(exit, 0, "{learner}");
    poll_until("node4 keeps a store", || cluster.status("node4")?["revision"].as_u64());
    poll_until("node4 has caught up and votes", || {
        let (exit, answer) = change("node1", "promote node4 --to all");
        assert!([0, 3].contains(&exit), "{answer}");
        (exit == 0).then_some(())
    });

    let leader = cluster.leader();
    let (exit, removed) = change("node4", &format!("remove {leader}"));
    assert_eq!(exit, 0, "{removed}");
    let (exit, again) = change("node4", &format!("remove {leader}"));
    assert_eq!((exit, &again["configuration"]), (0, &removed["configuration"]));
    let gap = work.longest_gap(begun, Instant::now());
    time_limits::check("the longest pause of the writers", gap, PAUSE_MAX);

    // The former leader is no longer needed: the other three nodes form the cluster.
    cluster.signal(leader, Signal::TERM);
    cluster.wait_for_exit(leader);
    let left: Vec<&str> = cluster.nodes.iter().copied().filter(|node| *node != leader).collect();
    for node in &left {
        let status = poll_until("the others are well", || {
            cluster.status(node).filter(|status| status["health"] == "healthy")
        });
        assert_eq!(status["quorum"]["acceptors"], 3, "{status}");
    }
    stable_leader::assert_no_leader_was_lost(&cluster, &left);
    let history = work.finish();
    for node in left {
        let contradictions = contradictions(&history, &stored(&cluster, node));
        assert!(
            contradictions.is_empty(),
            "{} of {} at {node}: {:?}",
            contradictions.len(),
            history.len(),
            contradictions[0]
        );
    }
}
