//! Kills nodes of each role, and checks which requests still succeed and which wait.

use super::{ACCEPTORS, LEARNERS, ON_THE_WAY, PROPOSERS};
use std::time::Duration;
use support::time_limits;
use support::{Cluster, CommandOutput, WAIT_TIMEOUT, poll_until};

/// The error that no client may ever get.
const NEVER: &str = "not the leader";

/// Sends a request and asserts that it succeeds.
#[track_caller]
fn served(cluster: &Cluster, node: &str, words: &str) -> CommandOutput {
    let ran = cluster.ssh(node, &format!("{words} --timeout 20s"));
    assert!(!ran.output().to_lowercase().contains(NEVER), "{}", ran.output());
    ran.expect(0)
}

/// Restarts these nodes and waits until the cluster is healthy.
#[track_caller]
fn start(cluster: &Cluster, nodes: &[&'static str]) {
    nodes.iter().for_each(|node| cluster.start_node(node));
    cluster.wait_healthy();
}

/// Kills each node in turn, starting with the leader, and checks that requests still succeed.
pub fn any_one_node_may_die(cluster: &Cluster) {
    let [.., leader] = [cluster.leader()];
    let followers = PROPOSERS.into_iter().filter(|node| *node != leader);
    let in_turn = [leader].into_iter().chain(followers).chain(ACCEPTORS).chain(LEARNERS);
    for victim in in_turn {
        cluster.kill(victim);
        for node in ["c1", "a1", "p1", "l1"].into_iter().filter(|node| *node != victim) {
            let key = format!("without-{victim}/{node}");
            served(cluster, node, &format!("paxos put {key} v"));
            assert_eq!(served(cluster, node, &format!("paxos get {key}")).stdout(), "v\n");
        }
        let status = cluster.status("c1").expect("it answers");
        assert_eq!(status["health"], "degraded", "without {victim}: {status}");
        assert!(status["why"].as_str().is_some_and(|why| why.contains(victim)), "{status}");
        start(cluster, &[victim]);
    }
}

pub fn a_leader_and_an_acceptor_may_die(cluster: &Cluster) {
    let victims = [cluster.leader(), "a2"];
    victims.into_iter().for_each(|node| cluster.kill(node));
    served(cluster, "c1", "paxos put without-two v");
    assert_eq!(served(cluster, "a1", "paxos get without-two").stdout(), "v\n");
    start(cluster, &victims);
}

/// Only a learner can compute a request's result. Without one, requests wait and never report
/// success.
pub fn without_learners_requests_wait(cluster: &Cluster) {
    served(cluster, "c1", "paxos put kept v");
    LEARNERS.iter().for_each(|node| cluster.kill(node));
    let mut perhaps = Vec::new();
    let mut certainly_not = Vec::new();
    for node in ["c1", "p1", "a1"] {
        let put = cluster.ssh(node, &format!("paxos put lost/{node} v --timeout 1s"));
        time_limits::check("the refusal", put.took, Duration::from_secs(1) + ON_THE_WAY);
        match put.code() {
            69 => certainly_not.push(node),
            74 => perhaps.push(node),
            _ => panic!("exit {}: {}", put.code(), put.output()),
        }
        let get = cluster.ssh(node, "paxos get kept --timeout 1s").expect(69);
        time_limits::check("the refusal", get.took, Duration::from_secs(1) + ON_THE_WAY);
    }
    println!("without learners: {perhaps:?} perhaps applied, {certainly_not:?} certainly not");
    let status = poll_until("it says that no store can be reached", || {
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
        waiting(cluster, "c1");
        waiting(cluster, "p1");
        start(cluster, &LEARNERS);
        put.join().expect("it does not panic").expect(0);
        assert_eq!(get.join().expect("it does not panic").expect(0).stdout(), "v\n");
    });
    for node in ["c1", "l1", "l2", "p1"] {
        assert_eq!(served(cluster, node, "paxos get kept").stdout(), "v\n");
        assert_eq!(served(cluster, node, "paxos get waited").stdout(), "v\n");
        for other in &certainly_not {
            cluster.ssh(node, &format!("paxos get lost/{other}")).expect(3);
        }
    }
}

/// Waits until the node has a pending request.
#[track_caller]
pub fn waiting(cluster: &Cluster, node: &str) {
    poll_until(&format!("a request waits at {node}"), || {
        let page = cluster.ssh(node, "paxos metrics").stdout();
        let counts = page.lines().filter(|line| line.contains("requests_pending"));
        let mut counts = counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        counts.any(|count| count > 0).then_some(())
    });
}

/// Checks that two of five nodes keep writing, with quorums of four in phase 1 and two in phase 2.
pub fn two_of_five_write_on(cluster: &Cluster) {
    let leader = cluster.leader();
    let mut others: Vec<&'static str> =
        cluster.nodes.iter().copied().filter(|node| *node != leader).collect();
    let left = others.remove(0);
    others.iter().for_each(|node| cluster.kill(node));
    for (number, node) in [leader, left].into_iter().enumerate() {
        served(cluster, node, &format!("paxos put two/{number} v"));
        assert_eq!(served(cluster, node, &format!("paxos get two/{number}")).stdout(), "v\n");
    }
    for node in [leader, left] {
        let status = poll_until("it misses the three", || {
            cluster.status(node).filter(|status| status["quorum"]["reachable"] == 2)
        });
        assert_eq!(status["state"] == "leader", node == leader, "{status}");
        assert_eq!(status["health"], "degraded", "{status}");
        let why = status["why"].as_str().expect("text");
        for part in ["if the leader is lost", "4 of 5 acceptors", "2 can be reached"] {
            assert!(why.contains(part), "no {part}: {why}");
        }
    }

    // Without their leader, neither two nor three nodes can elect another.
    cluster.kill(leader);
    cluster.start_node(others[0]);
    let put = cluster.ssh(left, "paxos put nobody v --timeout 2s");
    assert!([69, 74].contains(&put.code()), "{}", put.output());
    let status = poll_until("it says why nobody leads", || {
        let status = cluster.status(left)?;
        let why = status["why"].as_str()?;
        let said = why.contains("2 of 5 acceptors") && why.contains("require 4");
        (status["health"] == "no_quorum" && said).then_some(status)
    });
    assert!(status["leader"].is_null(), "{status}");
    cluster.start_node(others[1]);
    poll_until("three are there", || {
        cluster.status(left).filter(|status| status["quorum"]["reachable"] == 3)
    });
    let refused = cluster.ssh(left, "paxos put nobody v --timeout 2s").expect(69);
    time_limits::check("the refusal", refused.took, Duration::from_secs(2) + ON_THE_WAY);
    assert_eq!(cluster.ssh(left, "paxos health").code(), 69);

    // Four nodes can elect a leader, and the writes that only two had accepted survive.
    cluster.start_node(others[2]);
    served(cluster, left, "paxos put four v");
    for node in [left, others[0], others[1], others[2]] {
        for key in ["two/0", "two/1", "four"] {
            assert_eq!(served(cluster, node, &format!("paxos get {key}")).stdout(), "v\n");
        }
    }
    start(cluster, &[leader]);
    assert_eq!(served(cluster, leader, "paxos get four").stdout(), "v\n");
}
