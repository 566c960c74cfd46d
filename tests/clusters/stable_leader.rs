//! Clusters for tests that need a stable leader. A busy machine can stall a leader for longer than
//! the default election timeout, which causes a legitimate election.

use support::{Cluster, Quorums};

/// Gives an inventory a longer election timeout, and keeps the default interval of heartbeats.
pub fn inventory(text: &str) -> String {
    let settings = "{election_timeout: {min: 1s}, heartbeat_interval: 50ms}";
    text.replacen("  vars:\n", &format!("  vars:\n    paxos_settings: {settings}\n"), 1)
}

/// Creates a cluster of these nodes and roles, with the longer election timeout.
pub fn start(nodes: &[(&'static str, &str)], quorums: Quorums) -> Cluster {
    let cluster = Cluster::undeployed(nodes.iter().map(|(name, _)| *name).collect());
    let ports: Vec<u16> = nodes.iter().map(|_| support::free_port()).collect();
    cluster.deploy_inventory(&inventory(&support::inventory(nodes, &ports, quorums)));
    cluster
}

/// Creates a cluster of three nodes with all roles and the longer election timeout.
pub fn three_nodes() -> Cluster {
    start(&support::NODES.map(|node| (node, support::ALL_ROLES)), Quorums::Majority)
}

/// Asserts that no node has started an election because its leader was silent or down. An election
/// after a leadership transfer does not count.
#[track_caller]
pub fn assert_no_leader_was_lost(cluster: &Cluster, nodes: &[&str]) {
    for node in nodes {
        let metrics = cluster.ssh(node, "paxos metrics").expect(0).stdout();
        for cause in ["leader_silent", "leader_down"] {
            let series = format!("paxos_campaigns_total{{cause=\"{cause}\"}} ");
            let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
            assert_eq!(count, Some("0"), "campaigns of {node} with the cause {cause}");
        }
    }
}
