//! A fixture of three nodes that can be partitioned, each with a sidecar pinned to it.
//!
//! Normally a sidecar discovers all members and fails over from an unhealthy node, which would hide
//! that node's state. To prevent this, the advertised addresses point to a proxy that resets client
//! connections, and each sidecar is given the real port of its own node.

use super::operations::{call_with_retries, expect_equal_stores, put_op};
use crate::etcd::{Server, block_on};
use crate::permit;
use crate::proxy::{Ports, Proxy, Shape, inventory};
use paxos_ssh_server::etcd::client::Client;
use paxos_ssh_server::etcd::messages::{Done, TxnRequest};
use paxos_ssh_server::etcd::methods::Method;
use std::fs;
use support::{Cluster, NODES, free_port, poll_until};

/// A node takes a snapshot after this many MiB of log entries.
const SNAPSHOT_AFTER_MIB: usize = 64;

/// Three nodes whose links pass through a proxy. Methods identify a node by its index in [`NODES`].
pub(super) struct PartitionableCluster {
    pub(super) cluster: Cluster,
    network: Proxy,
}

/// Returns the settings for a link that delivers nothing. A [`Shape`] describes the faults of one
/// direction of a link.
fn blocked() -> Shape {
    Shape { cut: true, ..Shape::default() }
}

/// Returns the indices of the other two nodes.
fn peers(node: usize) -> [usize; 2] {
    [1, 2].map(|step| (node + step) % NODES.len())
}

/// Runs a test with three clients. Client `i` uses a sidecar that reaches only node `i`. The store
/// is empty, at revision 1.
pub(super) fn with_pinned_sidecars(test: impl AsyncFnOnce(&PartitionableCluster, &[Client])) {
    let _permit = permit::ordinary();
    let fixture = PartitionableCluster::start();
    let sidecars = [0, 1, 2].map(|node| fixture.sidecar(&[node], "--etcd-auth=none"));
    block_on(async {
        let clients = futures::future::join_all(sidecars.iter().map(Server::grpc)).await;
        expect_equal_stores(&clients).await;
        Box::pin(test(&fixture, &clients)).await;
    });
}

impl PartitionableCluster {
    fn start() -> PartitionableCluster {
        let cluster = Cluster::undeployed(NODES.to_vec());
        let ports = NODES.map(|_| Ports { advertised: free_port(), real: free_port() });
        let network = Proxy::for_cluster(&cluster, &ports);
        cluster.deploy_inventory(&inventory(&ports));
        // Point the SSH configuration at the nodes' real ports, and make the proxy reset all
        // clients.
        let mut config = fs::read_to_string(cluster.ssh_config()).unwrap();
        for (node, Ports { advertised, real }) in ports.iter().enumerate() {
            config = config.replace(&format!("Port {advertised}\n"), &format!("Port {real}\n"));
            network.set_shape(
                network.client_index(),
                node,
                Shape { reset_per_mille: 1000, ..Shape::default() },
            );
        }
        fs::write(cluster.ssh_config(), config).unwrap();
        PartitionableCluster { cluster, network }
    }

    /// Starts a sidecar that reaches only these nodes, with one further flag.
    pub(super) fn sidecar(&self, nodes: &[usize], flag: &str) -> Server {
        let config = format!("\n{}", fs::read_to_string(self.cluster.ssh_config()).unwrap());
        let block = |node: &usize| {
            let block = config.split("\nHost ").find(|block| block.starts_with(NODES[*node]));
            format!("Host {}\n", block.unwrap())
        };
        let port = free_port();
        let path = self.cluster.path(&format!("ssh_config.{port}"));
        fs::write(&path, nodes.iter().map(block).collect::<String>()).unwrap();
        let flags = ["--ssh-config", path.to_str().unwrap(), flag];
        Server::sidecar_at(&self.cluster, format!("127.0.0.1:{port}"), &flags)
    }

    /// Sets the faults of the links between `node` and its peers.
    fn shape_links(&self, node: usize, incoming: Shape, outgoing: Shape) {
        for peer in peers(node) {
            self.network.set_shape(peer, node, incoming);
            self.network.set_shape(node, peer, outgoing);
        }
    }

    /// Cuts the node off from its peers, but not from its sidecar.
    pub(super) fn isolate(&self, node: usize) {
        self.shape_links(node, blocked(), blocked());
        self.network.reset(node);
    }

    /// Delays the messages of peers to the node until it rejoins.
    pub(super) fn hold_messages_to(&self, node: usize) {
        self.shape_links(node, blocked(), Shape::default());
    }

    /// Restores the links between the node and its peers.
    pub(super) fn rejoin(&self, node: usize) {
        self.shape_links(node, Shape::default(), Shape::default());
    }

    fn metric(&self, node: usize, name: &str) -> u64 {
        poll_until(name, || {
            let page = self.cluster.ssh(NODES[node], "paxos metrics --format prometheus").stdout();
            page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        })
    }

    /// Makes these nodes take a snapshot and truncate their logs. The revision stays as it is.
    pub(super) async fn truncate_logs(&self, client: &Client, nodes: &[usize]) {
        let first_slot = |node: &usize| self.metric(*node, "paxos_log_first_slot");
        let before = nodes.iter().map(first_slot).max().unwrap();
        // A transaction without comparisons never takes its failure branch, so this 1 MiB value
        // grows the log without changing the store.
        let failure = vec![put_op("padding".to_owned(), 1 << 20)];
        let padding = TxnRequest { failure, ..Default::default() };
        for _ in 0..=SNAPSHOT_AFTER_MIB {
            call_with_retries::<Done>(client, Method::Txn, &padding).await.unwrap();
        }
        for node in nodes {
            poll_until("the log is truncated", || (first_slot(node) > before).then_some(()));
        }
    }

    /// Ends the isolation of a node in such a way that it must install a snapshot of a peer.
    pub(super) async fn rejoin_by_snapshot(&self, node: usize, clients: &[Client]) {
        let installed = || self.metric(node, "paxos_snapshots_installed_total");
        let (before, peers) = (installed(), peers(node));
        self.truncate_logs(&clients[peers[0]], &peers).await;
        self.rejoin(node);
        poll_until("a snapshot is installed", || (installed() > before).then_some(()));
    }
}
