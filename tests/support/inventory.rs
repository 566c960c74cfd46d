//! Writes the inventories of test clusters.

use crate::cluster::CLUSTER;
use std::fmt::Write as _;

/// All roles on one node.
pub const ALL_ROLES: &str = "proposer acceptor learner";

/// How many acceptors must agree.
#[derive(Debug, Clone, Copy)]
pub enum Quorums {
    /// A majority, in both phases.
    Majority,
    /// A separate size for each phase.
    Sizes {
        /// The promises that a leader needs.
        phase1: usize,
        /// The votes that a value needs.
        phase2: usize,
    },
}

/// Builds an inventory in the usual handwritten style: one line per host, grouped by role.
pub fn inventory(nodes: &[(&str, &str)], ports: &[u16], quorums: Quorums) -> String {
    let mut text = format!(
        "all:\n  vars:\n    paxos_cluster: {CLUSTER}\n    ansible_connection: local\n    \
         paxos_address: 127.0.0.1\n"
    );
    if let Quorums::Sizes { phase1, phase2 } = quorums {
        let _infallible =
            write!(text, "    paxos_quorum_phase1: {phase1}\n    paxos_quorum_phase2: {phase2}\n");
    }
    text.push_str("  hosts:\n");
    for (index, ((name, _), port)) in nodes.iter().zip(ports).enumerate() {
        let id = index + 1;
        let _infallible = writeln!(text, "    {name}: {{paxos_id: {id}, paxos_port: {port}}}");
    }
    if nodes.iter().all(|(_, roles)| *roles == ALL_ROLES) {
        return text;
    }
    text.push_str("  children:\n");
    for group in ["proposer", "acceptor", "learner", "client"] {
        let is_in_group = |roles: &str| {
            let roles = if roles.is_empty() { "client" } else { roles };
            roles.split(' ').any(|role| role == group)
        };
        let hosts: Vec<&str> =
            nodes.iter().filter(|(_, roles)| is_in_group(roles)).map(|(name, _)| *name).collect();
        if !hosts.is_empty() {
            let hosts = hosts.join(":\n        ");
            let _infallible = write!(text, "    paxos_{group}s:\n      hosts:\n        {hosts}:\n");
        }
    }
    text
}
