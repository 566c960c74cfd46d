//! Types used in [`HostState`](super::HostState) to describe file comparisons and port conflicts.

use paxos_ssh_interface::wire::build::Build;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The result of comparing a file on a host with the desired file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FileState {
    /// The file does not exist.
    #[default]
    Absent,
    /// The file differs from the desired file.
    Differs,
    /// The file equals the desired file.
    Same,
}

/// Describes an installed binary that differs from the desired one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherBinary {
    /// The release version.
    pub version: String,
    /// The oldest and the newest cluster version that the binary supports.
    pub cluster_versions: (u16, u16),
}

impl OtherBinary {
    pub(crate) fn build(&self) -> Build {
        Build { version: self.version.clone(), cluster_versions: self.cluster_versions }
    }
}

/// A process that is using one of a node's listen addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortHolder {
    /// The address, as `ip:port`.
    pub address: String,
    /// The pid and name of the process, if they could be determined.
    pub process: Option<(u32, String)>,
    /// The node's details, if the process is itself a `paxos` node.
    #[serde(default)]
    pub node: Option<OtherNode>,
}

/// A running `paxos` node that was discovered by inspecting its process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherNode {
    /// The name of the node's cluster.
    pub cluster: String,
    /// The node's name.
    pub name: String,
    /// The node's data directory.
    pub directory: PathBuf,
    /// The user that the node runs as.
    pub user: String,
}
