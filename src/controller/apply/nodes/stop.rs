//! Stops nodes. A process is signalled only after verifying that it is the node, and not an
//! unrelated program.

use super::exclusive::ClusterLock;
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::placement::homes::{must_be_here, must_not_be_elsewhere};
use crate::host::wait::in_parallel;
use crate::host::{Halt, Halted, NodePaths};
use paxos_ssh_interface::wire::error::{Code, Failure};

/// The result of halting one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedNode {
    pub node: String,
    /// The node's pid, or `None` if it was not running.
    pub pid: Option<u32>,
}

/// Stops the nodes gracefully, in parallel. Holds the host locks meanwhile, which keep other
/// `paxos-ctl` processes from changing the same hosts.
pub fn stop(cluster: &Cluster, nodes: &[&NodeSpec]) -> Result<Vec<StoppedNode>, Failure> {
    must_not_be_elsewhere(cluster, nodes)?;
    let _exclusive = ClusterLock::of_installed_unchecked(cluster, "stop", false)?;
    halt(cluster, nodes, Halt::Gently)
}

/// Stops nodes in parallel, without taking the host locks. Fails if a node cannot be signalled,
/// does not exit, or is not installed where the inventory says. A failure for one node does not
/// prevent stopping the others.
pub fn halt(
    cluster: &Cluster,
    nodes: &[&NodeSpec],
    how: Halt,
) -> Result<Vec<StoppedNode>, Failure> {
    let results = in_parallel(nodes, |node| cluster.host.halt(&NodePaths::of(node), how));
    let mut halted = Vec::new();
    let mut missing = Vec::new();
    let mut failure = None;
    for (spec, result) in nodes.iter().zip(results) {
        let node = spec.name.clone();
        match result {
            Ok(Halted::WasNotRunning) => {
                missing.push(*spec);
                halted.push(StoppedNode { node, pid: None });
            }
            Ok(Halted::Stopped(pid)) => halted.push(StoppedNode { node, pid: Some(pid) }),
            Ok(Halted::StillRunning(pid)) => failure = Some(still_running(&node, pid)),
            Err(error) => failure = Some(Failure::from(error)),
        }
    }
    // A node that appears to be stopped may in fact be installed in a different directory. The
    // check for this reads files and would block on a hung disk, so it runs only after the other
    // nodes have been stopped.
    failure.map_or_else(|| must_be_here(cluster, &missing), Err)?;
    Ok(halted)
}

/// Stops one node gracefully. The caller must hold the host locks.
pub(crate) fn stop_node(cluster: &Cluster, paths: &NodePaths) -> Result<(), Failure> {
    match cluster.host.halt(paths, Halt::Gently)? {
        Halted::StillRunning(pid) => Err(still_running(&paths.node, pid)),
        Halted::WasNotRunning | Halted::Stopped(_) => Ok(()),
    }
}

/// Returns the failure for a node that did not stop.
fn still_running(node: &str, pid: u32) -> Failure {
    let message = format!("{node} (pid {pid}) was asked to stop but is still running");
    Failure::new(Code::Internal, message, ctl_hint!("see its log, or kill it: {}", "kill {node}"))
}
