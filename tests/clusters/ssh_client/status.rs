//! Checks what nodes report about the cluster, in their status and in their log.

use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use support::{Cluster, NODES, poll_until};

pub fn all_nodes_are_healthy_and_agree_on_the_leader(cluster: &Cluster) {
    let mut leaders = Vec::new();
    for node in NODES {
        assert!(cluster.ssh(node, "paxos status").expect(0).stdout().contains("healthy"));
        let status = cluster.ssh(node, "paxos status -o json").expect(0).json();
        assert_eq!(status["node"], node);
        assert_eq!(status["quorum"]["reachable"], 3, "{status}");
        leaders.push(status["leader"].clone());
        assert_eq!(cluster.ssh(node, "paxos health").expect(0).stdout().trim(), "healthy");
    }
    assert!(leaders.iter().all(|leader| leader.is_string() && *leader == leaders[0]));
    let overview = cluster.ctl(&["status", "-o", "json"]).expect(0).json();
    assert_eq!(overview["leader"], leaders[0]);
    assert_eq!(overview["nodes"].as_array().map(Vec::len), Some(3));
}

pub fn the_log_identifies_peers_by_name(cluster: &Cluster) {
    for node in NODES {
        let log = fs::read_to_string(cluster.directory(node).join("paxos.log")).unwrap();
        let link_events: Vec<&str> = log.lines().filter(|line| line.contains(": link ")).collect();
        assert!(!link_events.is_empty(), "no link is mentioned in:\n{log}");
        for line in link_events {
            let mut peers = line.split(' ').filter_map(|word| word.strip_prefix("peer="));
            assert!(peers.any(|peer| NODES.contains(&peer)), "no peer is named in: {line}");
        }
    }
}

/// A frozen process keeps its connections open, so peers can detect it only by its silence.
pub fn frozen_peers_are_reported_as_unreachable(cluster: &Cluster) {
    cluster.wait_healthy();
    let leader = cluster.leader();
    let followers: Vec<&str> = NODES.into_iter().filter(|node| *node != leader).collect();
    followers.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    let status = poll_until("the leader can reach only itself", || {
        cluster.status(leader).filter(|status| status["quorum"]["reachable"] == 1)
    });
    let no_quorum = poll_until("the leader reports that it has no quorum", || {
        cluster.status(leader).filter(|status| status["health"] == "no_quorum")
    });
    followers.iter().for_each(|node| cluster.signal(node, Signal::CONT));
    for member in status["quorum"]["unreachable_members"].as_array().unwrap() {
        assert_eq!(member["error"], Value::Null, "a link broke instead of going silent: {status}");
    }
    // The explanation ("why") and the advice ("next") both name the frozen nodes.
    let text = |field: &str| no_quorum[field].as_str().unwrap_or_default().to_owned();
    for node in followers {
        assert!(text("why").contains(node) && text("next").contains(node), "{no_quorum}");
    }
    assert!(text("next").contains("are connected but not responding"), "{no_quorum}");
    let members = no_quorum["members"].as_array().expect("the field is an array");
    for member in members {
        // The node reports the applied slot only for itself.
        assert_eq!(member["applied_slot"].is_number(), member["name"] == leader, "{no_quorum}");
        assert!(member["id"].is_string() && member["chosen_slot"].is_number(), "{no_quorum}");
    }
    cluster.wait_healthy();
}
