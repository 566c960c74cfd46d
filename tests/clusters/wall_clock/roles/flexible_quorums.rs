//! Tests flexible quorums, as in `inventory/local-five.yaml`. Of five nodes, a write needs only two
//! (phase 2), but an election needs four (phase 1).

use super::{expect_success, restart};
use crate::exit::{NO_QUORUM, UNKNOWN_OUTCOME};
use crate::wall_clock::ROUND_TRIP_MAX;
use crate::{permit, stable_leader};
use std::time::Duration;
use support::{ALL_ROLES, Quorums, poll_until, time_limits};

#[test]
#[ignore = "long, so .ci/run runs it; see the flexible quorums of the model checker"]
fn a_small_quorum_keeps_writing_but_cannot_elect_a_leader() {
    let _permit = permit::timed();
    let nodes = ["node1", "node2", "node3", "node4", "node5"].map(|node| (node, ALL_ROLES));
    let cluster = &stable_leader::start(&nodes, Quorums::Sizes { phase1: 4, phase2: 2 });

    // The leader and one follower keep serving, but warn that they could not hold an election.
    let leader = cluster.leader();
    let mut killed: Vec<&'static str> =
        cluster.nodes.iter().copied().filter(|node| *node != leader).collect();
    let follower = killed.remove(0);
    killed.iter().for_each(|node| cluster.kill(node));
    for (number, node) in [leader, follower].into_iter().enumerate() {
        expect_success(cluster, node, &format!("paxos put two/{number} v"));
        assert_eq!(
            expect_success(cluster, node, &format!("paxos get two/{number}")).stdout(),
            "v\n"
        );
    }
    for node in [leader, follower] {
        let status = poll_until("the node can reach only two acceptors", || {
            cluster.status(node).filter(|status| status["quorum"]["reachable"] == 2)
        });
        assert_eq!(status["state"] == "leader", node == leader, "{status}");
        assert_eq!(status["health"], "degraded", "{status}");
        let why = status["why"].as_str().expect("the field is a string");
        for part in ["if the leader is lost", "4 of 5 acceptors", "2 can be reached"] {
            assert!(why.contains(part), "{part:?} is missing from: {why}");
        }
    }

    // Without their leader, neither two nor three nodes can elect another.
    cluster.kill(leader);
    cluster.start_node(killed[0]);
    let put = cluster.ssh(follower, "paxos put nobody v --timeout 2s");
    assert!([NO_QUORUM, UNKNOWN_OUTCOME].contains(&put.code()), "{}", put.output());
    let status = poll_until("the node explains why there is no leader", || {
        let status = cluster.status(follower)?;
        let why = status["why"].as_str()?;
        let is_explained = why.contains("2 of 5 acceptors") && why.contains("require 4");
        (status["health"] == "no_quorum" && is_explained).then_some(status)
    });
    assert!(status["leader"].is_null(), "{status}");
    cluster.start_node(killed[1]);
    poll_until("the node can reach three acceptors", || {
        cluster.status(follower).filter(|status| status["quorum"]["reachable"] == 3)
    });
    let refused = cluster.ssh(follower, "paxos put nobody v --timeout 2s").expect(NO_QUORUM);
    time_limits::check("the refusal", refused.took, Duration::from_secs(2) + ROUND_TRIP_MAX);
    assert_eq!(cluster.ssh(follower, "paxos health").code(), NO_QUORUM);

    // Four nodes can elect a leader, and the writes that only two had accepted survive.
    cluster.start_node(killed[2]);
    expect_success(cluster, follower, "paxos put four v");
    for node in [follower, killed[0], killed[1], killed[2]] {
        for key in ["two/0", "two/1", "four"] {
            assert_eq!(expect_success(cluster, node, &format!("paxos get {key}")).stdout(), "v\n");
        }
    }
    restart(cluster, &[leader]);
    assert_eq!(expect_success(cluster, leader, "paxos get four").stdout(), "v\n");
}
