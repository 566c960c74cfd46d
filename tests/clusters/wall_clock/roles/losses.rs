//! Kills nodes of each role, and checks which requests still succeed and which wait.

use super::{ACCEPTORS, LEARNERS, PROPOSERS, expect_success, restart, wait_for_pending_request};
use crate::exit::{NO_QUORUM, NOT_FOUND, UNKNOWN_OUTCOME};
use crate::wall_clock::ROUND_TRIP_MAX;
use std::time::Duration;
use support::{Cluster, WAIT_TIMEOUT, poll_until, time_limits};

/// Kills each node in turn, starting with the leader, and checks that requests still succeed.
pub fn the_loss_of_any_one_node_is_tolerated(cluster: &Cluster) {
    let leader = cluster.leader();
    let followers = PROPOSERS.into_iter().filter(|node| *node != leader);
    let victims = [leader].into_iter().chain(followers).chain(ACCEPTORS).chain(LEARNERS);
    for victim in victims {
        cluster.kill(victim);
        for node in ["c1", "a1", "p1", "l1"].into_iter().filter(|node| *node != victim) {
            let key = format!("without-{victim}/{node}");
            expect_success(cluster, node, &format!("paxos put {key} v"));
            assert_eq!(expect_success(cluster, node, &format!("paxos get {key}")).stdout(), "v\n");
        }
        let status = cluster.status("c1").expect("the node responds");
        assert_eq!(status["health"], "degraded", "without {victim}: {status}");
        assert!(status["why"].as_str().is_some_and(|why| why.contains(victim)), "{status}");
        restart(cluster, &[victim]);
    }
}

pub fn the_loss_of_the_leader_and_an_acceptor_is_tolerated(cluster: &Cluster) {
    let victims = [cluster.leader(), "a2"];
    victims.into_iter().for_each(|node| cluster.kill(node));
    expect_success(cluster, "c1", "paxos put without-two v");
    assert_eq!(expect_success(cluster, "a1", "paxos get without-two").stdout(), "v\n");
    restart(cluster, &victims);
}

/// Only a learner can compute a request's result. Without one, requests wait and never report
/// success.
pub fn without_learners_requests_wait(cluster: &Cluster) {
    expect_success(cluster, "c1", "paxos put kept v");
    LEARNERS.iter().for_each(|node| cluster.kill(node));
    // The nodes at which a write had an unknown outcome, or was certainly not applied.
    let mut unknown = Vec::new();
    let mut not_applied = Vec::new();
    for node in ["c1", "p1", "a1"] {
        let put = cluster.ssh(node, &format!("paxos put lost/{node} v --timeout 1s"));
        time_limits::check("the refusal", put.took, Duration::from_secs(1) + ROUND_TRIP_MAX);
        match put.code() {
            NO_QUORUM => not_applied.push(node),
            UNKNOWN_OUTCOME => unknown.push(node),
            _ => panic!("exit {}: {}", put.code(), put.output()),
        }
        let get = cluster.ssh(node, "paxos get kept --timeout 1s").expect(NO_QUORUM);
        time_limits::check("the refusal", get.took, Duration::from_secs(1) + ROUND_TRIP_MAX);
    }
    println!("without learners: unknown outcome at {unknown:?}, not applied at {not_applied:?}");
    let status = poll_until("c1 reports that it cannot reach a store", || {
        cluster.status("c1").filter(|status| status["health"] == "no_quorum")
    });
    assert!(status["why"].as_str().is_some_and(|why| why.contains("store")), "{status}");
    // Requests sent now wait, and complete when a learner is back.
    std::thread::scope(|scope| {
        let limit = WAIT_TIMEOUT.as_secs();
        let put = format!("paxos put waited v --timeout {limit}s");
        let put = scope.spawn(move || cluster.ssh("c1", &put));
        let get = format!("paxos get kept --timeout {limit}s");
        let get = scope.spawn(move || cluster.ssh("p1", &get));
        wait_for_pending_request(cluster, "c1");
        wait_for_pending_request(cluster, "p1");
        restart(cluster, &LEARNERS);
        put.join().expect("the thread does not panic").expect(0);
        assert_eq!(get.join().expect("the thread does not panic").expect(0).stdout(), "v\n");
    });
    for node in ["c1", "l1", "l2", "p1"] {
        assert_eq!(expect_success(cluster, node, "paxos get kept").stdout(), "v\n");
        assert_eq!(expect_success(cluster, node, "paxos get waited").stdout(), "v\n");
        for writer in &not_applied {
            cluster.ssh(node, &format!("paxos get lost/{writer}")).expect(NOT_FOUND);
        }
    }
}
