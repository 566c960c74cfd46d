//! A cluster whose nodes connect through a fault-injecting proxy, and whose disks can be filled.
//!
//! Dropping the [`Rig`] cleans up everything, except that a failed test keeps the nodes'
//! directories.

use super::disks::Disks;
use super::proxy::{Network, Ports};
use std::fmt::Write;
use support::{CLUSTER, Cluster, free_port};

/// Five nodes with all roles, so two may fail.
pub const NODES: [&str; 5] = ["node1", "node2", "node3", "node4", "node5"];

/// The cluster with its proxy and disks.
pub struct Rig {
    pub cluster: Cluster,
    pub network: Network,
    /// The fillable disks, or the reason why there are none.
    pub disks: Result<Disks, String>,
}

impl Rig {
    /// Creates the cluster and waits until it is healthy. `fills_disks` is `Ok` to mount fillable
    /// disks, or otherwise the reason for omitting them.
    pub fn found(fills_disks: Result<(), String>) -> Rig {
        let mut cluster = Cluster::undeployed(NODES.to_vec());
        cluster.keep_on_failure();
        let ports = NODES.map(|_| Ports { known: free_port(), own: free_port() });
        let network = Network::around(&cluster, &ports);
        let disks = fills_disks.and_then(|()| Disks::mount(&cluster));
        let rig = Rig { cluster, network, disks };
        rig.cluster.deploy_inventory(&inventory(&ports));
        rig
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        // Disks must be unused when they are unmounted; the cluster's directory is removed last.
        self.cluster.kill_all();
        if let Ok(disks) = &self.disks
            && std::thread::panicking()
        {
            disks.keep();
        }
        self.disks = Err("it is over".to_owned());
    }
}

/// Builds an inventory with one node for each entry of `ports`.
pub fn inventory(ports: &[Ports]) -> String {
    let mut text = format!(
        "all:\n  vars:\n    paxos_cluster: {CLUSTER}\n    ansible_connection: local\n    \
         paxos_address: 127.0.0.1\n  hosts:\n"
    );
    for (at, (node, Ports { known, own })) in NODES.iter().zip(ports).enumerate() {
        let id = at + 1;
        let _infallible = writeln!(
            text,
            "    {node}: {{paxos_id: {id}, paxos_port: {known}, paxos_listen: \"127.0.0.1:{own}\"}}"
        );
    }
    text
}
