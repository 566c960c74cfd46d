//! A cluster whose nodes connect through a fault-injecting proxy, and whose disks can be filled.
//!
//! Dropping a [`ProxiedCluster`] cleans up everything, except that a failed test keeps the nodes'
//! directories.

use super::disks::Disks;
use crate::proxy::{Ports, Proxy, inventory};
use support::{Cluster, free_port};

/// Five nodes with all roles, so two may fail.
pub const NODES: [&str; 5] = ["node1", "node2", "node3", "node4", "node5"];

/// The cluster with its proxy and disks.
pub struct ProxiedCluster {
    pub cluster: Cluster,
    pub proxy: Proxy,
    /// The fillable disks, or the reason why there are none.
    pub disks: Result<Disks, String>,
}

impl ProxiedCluster {
    /// Creates the cluster and waits until it is healthy. `fills_disks` is `Ok` to mount fillable
    /// disks, or otherwise the reason for omitting them.
    pub fn start(fills_disks: Result<(), String>) -> ProxiedCluster {
        let mut cluster = Cluster::undeployed(NODES.to_vec());
        cluster.keep_on_failure();
        let ports = NODES.map(|_| Ports { advertised: free_port(), real: free_port() });
        let proxy = Proxy::for_cluster(&cluster, &ports);
        let disks = fills_disks.and_then(|()| Disks::mount(&cluster));
        let fixture = ProxiedCluster { cluster, proxy, disks };
        fixture.cluster.deploy_inventory(&inventory(&ports));
        fixture
    }
}

impl Drop for ProxiedCluster {
    fn drop(&mut self) {
        // Kill the nodes first, because a file system that is in use cannot be unmounted.
        self.cluster.kill_all();
        if let Ok(disks) = &self.disks
            && std::thread::panicking()
        {
            disks.keep_logs();
        }
        // Unmount the disks before the cluster removes its directory.
        self.disks = Err("the disks were unmounted".to_owned());
    }
}
