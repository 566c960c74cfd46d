//! Tests `paxos-ctl verify`, which exercises every role of a running cluster and reports eight
//! checks. Two of them make the leader resign, and `--passive` skips those.
//!
//! `verify` must pass on healthy clusters with various mixes of roles. It must fail, and identify
//! the node, when a node is killed or frozen or the caller's key lacks permissions.
//! `tests/library/verify.rs` covers the faults that cannot be induced in a real node.

use crate::keys::fixtures::ctl_with_keys;
use crate::{permit, stable_leader};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::process::Command;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, run};

/// The checks, in the order in which `verify` reports them.
const CHECKS: [&str; 8] = [
    "proposer-reachable",
    "client-request",
    "no-leader",
    "election",
    "proposer-acceptor",
    "leader-knows",
    "acceptor-receives",
    "acceptor-learner",
];

/// A cluster in which each node has a single role. `c1` has none, and only serves clients.
const SEPARATE_ROLES: [(&str, &str); 9] = [
    ("p1", "proposer"),
    ("p2", "proposer"),
    ("p3", "proposer"),
    ("a1", "acceptor"),
    ("a2", "acceptor"),
    ("a3", "acceptor"),
    ("l1", "learner"),
    ("l2", "learner"),
    ("c1", ""),
];

/// Creates a cluster with a stable leader, because an unexpected election makes `verify` fail.
fn start_cluster(nodes: &[(&'static str, &str)]) -> Cluster {
    stable_leader::start(nodes, Quorums::Majority)
}

/// Returns the name of each failed check, with the evidence lines that describe the failure.
/// Asserts that all checks were reported, and that the exit code is 1 exactly if one failed.
#[track_caller]
fn failed_checks(result: &CommandOutput) -> Vec<(String, Vec<String>)> {
    let entries = result.json();
    let entries = entries.as_array().unwrap_or_else(|| panic!("no array: {}", result.output()));
    let names: Vec<&str> = entries.iter().filter_map(|entry| entry["check"].as_str()).collect();
    assert_eq!(names, CHECKS);
    let problems = |entry: &Value| -> Vec<String> {
        let lines = entry["evidence"].as_array().unwrap();
        assert!(!lines.is_empty(), "{entry}");
        let lines = lines.iter().filter_map(Value::as_str);
        lines.filter(|line| line.starts_with("wrong: ")).map(str::to_owned).collect()
    };
    let failures: Vec<(String, Vec<String>)> = entries
        .iter()
        .filter(|entry| entry["pass"] == false)
        .map(|entry| (entry["check"].to_string().replace('"', ""), problems(entry)))
        .collect();
    assert_eq!(result.code(), i32::from(!failures.is_empty()), "{}", result.output());
    failures
}

/// Runs `verify`, and asserts that no check fails.
#[track_caller]
fn assert_passes(cluster: &Cluster) {
    let result = cluster.ctl(&["verify", "-o", "json"]);
    let failed = failed_checks(&result);
    assert!(failed.is_empty(), "{failed:#?}\n{}", result.output());
}

/// Asserts that exactly these checks fail, and that every line of failure evidence mentions `node`.
#[track_caller]
fn assert_fails(result: &CommandOutput, node: &str, checks: &[&str]) {
    let failed = failed_checks(result);
    let names: Vec<&str> = failed.iter().map(|(check, _)| check.as_str()).collect();
    assert_eq!(names, checks, "{}", result.output());
    for (check, lines) in &failed {
        let all_name_node = !lines.is_empty() && lines.iter().all(|line| line.contains(node));
        assert!(all_name_node, "{check}: {node} is not in {lines:#?}");
    }
}

fn skipped_checks(result: &CommandOutput) -> Vec<String> {
    let entries = result.json();
    let entries = entries.as_array().into_iter().flatten();
    let skipped = entries.filter(|entry| entry["skipped"] == true);
    skipped.map(|entry| entry["check"].to_string().replace('"', "")).collect()
}

/// Returns the leader's ballot number, which increases with every election.
fn ballot(cluster: &Cluster) -> u64 {
    let status = cluster.status(cluster.leader()).expect("the leader responds");
    let number = status["ballot"]["number"].as_str().unwrap();
    number.parse().unwrap()
}

/// Returns a proposer that is not the leader.
fn follower(cluster: &Cluster) -> &'static str {
    let leader = cluster.leader();
    ["p1", "p2", "p3"].into_iter().find(|name| *name != leader).unwrap()
}

#[test]
fn a_cluster_with_separate_roles_passes() {
    let _permit = permit::ordinary();
    let cluster = start_cluster(&SEPARATE_ROLES);
    let before = ballot(&cluster);
    assert_passes(&cluster);
    // Compare ballots, because after two transfers the first leader may be the leader again.
    assert!(ballot(&cluster) > before, "there was an election");
    let leftovers = cluster.ssh("l1", "paxos list _verify/ --keys-only").expect(0);
    assert_eq!(leftovers.stdout(), "", "verify deletes its keys");

    let leader = cluster.leader();
    let passive = cluster.ctl(&["verify", "--passive", "-o", "json"]);
    assert_eq!(failed_checks(&passive), [], "{}", passive.output());
    assert_eq!(skipped_checks(&passive), ["no-leader", "election"]);
    assert_eq!(cluster.leader(), leader, "the leader is unchanged");
    let table = cluster.ctl(&["verify", "--passive"]).expect(0).stdout();
    assert!(table.starts_with("CHECK") && table.contains("6 passed, 0 failed, 2 skipped"));
}

#[test]
#[ignore = "slow, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn a_frozen_or_dead_node_is_identified() {
    let _permit = permit::ordinary();
    let cluster = start_cluster(&SEPARATE_ROLES);
    let frozen = follower(&cluster);
    cluster.signal(frozen, Signal::STOP);
    let result = cluster.ctl(&["verify", "--passive", "-o", "json"]);
    cluster.signal(frozen, Signal::CONT);
    assert_fails(&result, frozen, &["proposer-reachable", "client-request"]);
    cluster.wait_healthy();

    cluster.signal("l2", Signal::STOP);
    let result = cluster.ctl(&["verify", "--passive", "-o", "json"]);
    cluster.signal("l2", Signal::CONT);
    assert_fails(&result, "l2", &["acceptor-learner"]);
    cluster.wait_healthy();

    cluster.kill("a3");
    let result = cluster.ctl(&["verify", "--passive", "-o", "json"]);
    assert_fails(&result, "a3", &["proposer-acceptor", "acceptor-receives"]);
}

#[test]
#[ignore = "long, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn a_cluster_passes_again_when_its_lost_proposer_is_back() {
    let _permit = permit::ordinary();
    let cluster = start_cluster(&SEPARATE_ROLES);
    let killed = follower(&cluster);
    cluster.kill(killed);
    let result = cluster.ctl(&["verify", "-o", "json"]);
    let checks = ["proposer-reachable", "client-request", "no-leader", "election"];
    assert_fails(&result, killed, &checks);
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    assert_passes(&cluster);
}

#[test]
#[ignore = "long, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn verify_fails_without_the_permission_to_read_logs() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let operator_keys = cluster.path("keys");
    ctl_with_keys(&cluster, &operator_keys, &["keys", "issue", "clerk", "--role", "read,write"])
        .expect(0);
    let (keys, people) = (cluster.path("clerks-keys"), cluster.path("clerks-keys/people"));
    // In a copy of the keys directory, the clerk's key replaces the operator's.
    run(Command::new("cp").arg("-a").arg(&operator_keys).arg(&keys), b"").expect(0);
    for suffix in ["", ".pub", "-cert.pub"] {
        let (from, to) = (format!("clerk{suffix}"), format!("operator{suffix}"));
        fs::rename(people.join(from), people.join(to)).unwrap();
    }
    let result = ctl_with_keys(&cluster, &keys, &["verify", "-o", "json"]);
    let failed = failed_checks(&result);
    let (check, lines) = &failed[0];
    assert_eq!(check, "proposer-reachable", "{}", result.output());
    for node in support::NODES {
        let is_denied = lines.iter().any(|line| line.contains(node) && line.contains("(denied)"));
        assert!(is_denied, "{node}: {lines:#?}");
    }
}

/// With a phase 1 quorum of 4 and a phase 2 quorum of 2, a leader can keep writing even when no
/// successor could be elected.
#[test]
#[ignore = "long, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn verify_keeps_the_leader_if_no_other_could_be_elected() {
    let _permit = permit::ordinary();
    const FIVE: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
    let quorums = Quorums::Sizes { phase1: 4, phase2: 2 };
    let cluster = stable_leader::start(&FIVE.map(|node| (node, ALL_ROLES)), quorums);
    let leader = cluster.leader();
    FIVE.into_iter().filter(|node| *node != leader).take(3).for_each(|node| cluster.kill(node));
    support::poll_until("the leader has noticed the three failures", || {
        let status = cluster.status(leader)?;
        (status["quorum"]["reachable"] == 2).then_some(())
    });
    let result = cluster.ctl(&["verify", "-o", "json"]);
    let failed = failed_checks(&result);
    for check in ["no-leader", "election"] {
        let lines = failed.iter().find(|(name, _)| name == check).map(|(_, lines)| &lines[..]);
        let [line] = lines.unwrap_or_default() else { panic!("{check}: {}", result.output()) };
        assert!(line.contains(leader) && line.contains("reaches 2 of 5 acceptors"), "{line}");
    }
    assert_eq!(cluster.leader(), leader);
    cluster.ssh(leader, "paxos put still written").expect(0);
}

#[test]
#[ignore = "slow, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn any_mix_of_roles_passes() {
    let _permit = permit::ordinary();
    let single_node = [("node1", ALL_ROLES)];
    let witness = [("node1", ALL_ROLES), ("node2", ALL_ROLES), ("node3", "acceptor")];
    let one_per_role = [("p1", "proposer"), ("a1", "acceptor"), ("l1", "learner")];
    let three_nodes = support::NODES.map(|node| (node, ALL_ROLES));
    for nodes in [&single_node[..], &witness, &one_per_role, &three_nodes] {
        let cluster = start_cluster(nodes);
        assert_passes(&cluster);
    }
}

#[test]
fn concurrent_runs_do_not_disturb_each_other() {
    let _permit = permit::ordinary();
    let cluster = start_cluster(&support::NODES.map(|node| (node, ALL_ROLES)));
    std::thread::scope(|scope| {
        let verify = || assert_eq!(failed_checks(&cluster.ctl(&["verify", "-o", "json"])), []);
        (0..3).for_each(|_| _ = scope.spawn(verify));
    });
    assert_eq!(cluster.ssh("node1", "paxos list --count").expect(0).stdout(), "0\n");
}
