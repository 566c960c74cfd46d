//! Parts of a [`HostState`](super::HostState): how a file compares, and which process holds a port.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// How a file on a host compares with what it should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum FileState {
    /// There is none.
    #[default]
    Absent,
    /// It differs from the desired file.
    Differs,
    /// It equals the desired file.
    Same,
}

/// An address of a node that another process has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortHolder {
    /// `ip:port`.
    pub address: String,
    /// Its pid and name, as far as we may see them.
    pub process: Option<(u32, String)>,
    /// The node, if the process is one of ours.
    #[serde(default)]
    pub node: Option<OtherNode>,
}

/// A node of paxos that runs on a host, by what its process shows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherNode {
    /// Its cluster.
    pub cluster: String,
    /// Its name.
    pub name: String,
    /// Its data directory.
    pub directory: PathBuf,
    /// The user that it runs as.
    pub user: String,
}
