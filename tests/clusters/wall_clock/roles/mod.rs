//! Tests nodes with a single role or any mix of roles: every node serves clients, the expected
//! failures are tolerated, and no write is lost, duplicated or misreported.
//!
//! A node's name shows its role: `p` for a proposer, `a` for an acceptor, `l` for a learner, and
//! `c` for a client-only node, which has no role.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_TEST_ROLE_SECONDS` | 10 | how long clients write while nodes are killed in turn |
//! | `PAXOS_TEST_DEADLOCKS` | 3 | how often all proposers are restarted at once |
//! | `PAXOS_TEST_HISTORIES` | 1 | how often each fault happens while a history is recorded |

mod flexible_quorums;
mod kills;
mod linearizability;
mod losses;
mod serving;

use crate::permit;
use support::{Cluster, CommandOutput, Quorums, poll_until};

/// Nine nodes with one role each at most, as in `inventory/local-roles.yaml`.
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

const PROPOSERS: [&str; 3] = ["p1", "p2", "p3"];
const ACCEPTORS: [&str; 3] = ["a1", "a2", "a3"];
const LEARNERS: [&str; 2] = ["l1", "l2"];

/// Sends a request and asserts that it succeeds. No client may ever be told "not the leader",
/// because nodes forward requests themselves.
#[track_caller]
fn expect_success(cluster: &Cluster, node: &str, command: &str) -> CommandOutput {
    let result = cluster.ssh(node, &format!("{command} --timeout 20s"));
    assert!(!result.output().to_lowercase().contains("not the leader"), "{}", result.output());
    result.expect(0)
}

/// Starts these stopped nodes and waits until the cluster is healthy.
#[track_caller]
fn restart(cluster: &Cluster, nodes: &[&'static str]) {
    nodes.iter().for_each(|node| cluster.start_node(node));
    cluster.wait_healthy();
}

/// Waits until the node has a pending request.
#[track_caller]
fn wait_for_pending_request(cluster: &Cluster, node: &str) {
    poll_until(&format!("a request is pending at {node}"), || {
        let metrics = cluster.ssh(node, "paxos metrics").stdout();
        let samples = metrics.lines().filter(|line| line.contains("requests_pending"));
        let mut counts = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        counts.any(|count| count > 0).then_some(())
    });
}

#[test]
#[ignore = "long, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn every_node_serves_whatever_its_role() {
    let _permit = permit::timed();
    let cluster = Cluster::start_with(&SEPARATE_ROLES, Quorums::Majority);
    serving::every_node_reports_its_role(&cluster);
    serving::every_node_serves_reads_and_writes(&cluster);
    serving::long_lists_are_complete(&cluster);
    losses::the_loss_of_any_one_node_is_tolerated(&cluster);
    losses::the_loss_of_the_leader_and_an_acceptor_is_tolerated(&cluster);
    losses::without_learners_requests_wait(&cluster);
}
