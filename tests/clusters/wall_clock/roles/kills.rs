//! Tests that writes are applied exactly once while nodes of every role are killed and restarted.

use super::{PROPOSERS, SEPARATE_ROLES, wait_for_pending_request};
use crate::{number_from_environment, permit};
use rustix::process::Signal;
use std::time::{Duration, Instant};
use support::failover::Pauses;
use support::workload::{self, Workload};
use support::{ALL_ROLES, Cluster, Quorums, WAIT_TIMEOUT, poll_until};

/// Nodes with one role each, a node with all roles, and a client-only node.
const MIXED: [(&str, &str); 8] = [
    ("p1", "proposer"),
    ("p2", "proposer"),
    ("a1", "acceptor"),
    ("a2", "acceptor"),
    ("l1", "learner"),
    ("l2", "learner"),
    ("n1", ALL_ROLES),
    ("c1", ""),
];

/// The nodes through which clients write.
const WRITERS: [&str; 3] = ["p1", "c1", "n1"];

/// Writes through three kinds of node while nodes are killed and restarted one at a time. Every
/// second victim is the leader.
#[test]
#[ignore = "slow, so .ci/run runs it; see the test of failover with three nodes"]
fn writes_are_applied_once_while_nodes_of_every_role_are_killed() {
    let _permit = permit::timed();
    let cluster = Cluster::start_with(&MIXED, Quorums::Majority);
    let seconds = number_from_environment("PAXOS_TEST_ROLE_SECONDS", 10);
    let end = Instant::now() + Duration::from_secs(seconds.into());
    let writers = Workload::start_at(&cluster, &WRITERS);
    writers.next_acknowledged(Instant::now());
    let mut pauses = Pauses::default();
    let mut victims = MIXED.iter().map(|(node, _)| *node).cycle();
    for round in 0.. {
        // Kill each kind of node at least once, however slow the machine is.
        if Instant::now() > end && round >= MIXED.len() * 2 {
            break;
        }
        let kills_leader = round % 2 == 1;
        let victim = if kills_leader {
            cluster.leader()
        } else {
            victims.next().expect("the cycle is endless")
        };
        let killed = Instant::now();
        cluster.signal(victim, Signal::KILL);
        pauses.add(writers.next_acknowledged(killed));
        cluster.wait_for_exit(victim);
        cluster.start_node(victim);
        poll_until(&format!("{victim} is back"), || {
            cluster.status(victim).filter(|status| status["health"] == "healthy")
        });
    }
    println!("{}", pauses.line("a node killed (every other time the leader)"));
    cluster.wait_healthy();
    let history = writers.finish();
    let (applied, unknown, not_applied) = workload::count(&history);
    println!(
        "{} writes: {applied} applied, {unknown} unknown, {not_applied} not applied",
        history.len()
    );
    workload::check(&cluster, &history);
    for writer in WRITERS {
        let writes = history.iter().filter(|write| write.key.starts_with(&format!("w/{writer}/")));
        assert!(writes.count() > 10 * MIXED.len(), "too few writes went through {writer}");
    }
    // More than 90 % of the writes must succeed.
    assert!(
        applied * 10 > history.len() * 9,
        "only {applied} of {} writes were applied",
        history.len()
    );
}

/// Restarts all proposers at once, so that each has a new incarnation and knows no leader. A
/// request that was already pending must still complete.
#[test]
#[ignore = "long, so .ci/run runs it; see the simulator, and the other tests of roles"]
fn a_pending_request_survives_the_restart_of_all_proposers() {
    let _permit = permit::ordinary();
    let cluster = &Cluster::start_with(&SEPARATE_ROLES, Quorums::Majority);
    let rounds = number_from_environment("PAXOS_TEST_DEADLOCKS", 3);
    let mut latencies = Pauses::default();
    let mut recovery_times = Pauses::default();
    for round in 0..rounds {
        PROPOSERS.iter().for_each(|node| cluster.signal(node, Signal::KILL));
        PROPOSERS.iter().for_each(|node| cluster.wait_for_exit(node));
        let node = ["c1", "a1", "l1"][round as usize % 3];
        std::thread::scope(|scope| {
            let limit = WAIT_TIMEOUT.as_secs();
            let put = format!("paxos put deadlock/{round} v --timeout {limit}s");
            let begun = Instant::now();
            let put = scope.spawn(move || cluster.ssh(node, &put));
            wait_for_pending_request(cluster, node);
            let started = Instant::now();
            PROPOSERS.iter().for_each(|node| cluster.start_node(node));
            let put = put.join().expect("the thread does not panic");
            let now = Instant::now();
            assert!(!put.output().to_lowercase().contains("not the leader"), "{}", put.output());
            put.expect(0);
            latencies.add(now - begun);
            recovery_times.add(now - started);
        });
        // Start the next round with a leader that all nodes know.
        cluster.wait_healthy();
    }
    println!("{}", latencies.line("latency of a request sent while all proposers were down"));
    println!("{}", recovery_times.line("from the start of the proposers to the response"));
    for round in 0..rounds {
        let got = cluster.ssh("c1", &format!("paxos get deadlock/{round} -o json")).expect(0);
        assert_eq!(got.json()["version"], 1, "the write was not applied exactly once");
    }
}
