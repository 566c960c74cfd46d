//! The parsed Ansible inventory, in the form that the public API of earlier releases exposes. It
//! lacks the newer fields for sidecars, Unix accounts and external CAs.

use crate::desired::{self, Desired, Topology};
use crate::facts::observe::membership::Membership;
use crate::facts::state::ClusterState;
use crate::paxos::ballot::ClusterId;
use crate::paxos::quorum::QuorumSystem;
use crate::released::wire_failure::Failure;
use groups::Sources;
use problem::InventoryError;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub use desired::{
    Connection, NodeSpec, PORT_DEFAULT, PlainKey, files, groups, problem, state_directory, tuning,
    yaml,
};

/// A cluster as the inventory describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    /// The inventory's file.
    pub file: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// The nodes, in file order. There is at least one.
    pub nodes: Vec<NodeSpec>,
    /// The quorum system, which defines how many acceptors form a quorum.
    pub quorums: QuorumSystem,
    /// The quorum sizes for phases 1 and 2, if the inventory sets them.
    pub sizes: [Option<u64>; 2],
    /// The users and applications that log in with a plain public key instead of a certificate.
    pub people: Vec<PlainKey>,
    /// Warnings for the operator, with file names and line numbers.
    pub notes: Vec<String>,
}

impl Inventory {
    /// Reads an inventory and its variable files.
    pub fn load(file: &Path) -> Result<Inventory, InventoryError> {
        let sources = files::gather(file).map_err(|p| InventoryError { problems: vec![*p] })?;
        Inventory::from_sources(&sources, &state_directory())
    }

    /// Like [`Inventory::load`], but parses files that have already been read. `state_home` is the
    /// directory under which local nodes store their data.
    pub fn from_sources(sources: &Sources, state_home: &Path) -> Result<Inventory, InventoryError> {
        let Desired { topology, people, .. } = Desired::from_sources(sources, state_home)?;
        let Topology { file, cluster, nodes, quorums, sizes, warnings: notes, .. } = topology;
        Ok(Inventory { file, cluster, nodes, quorums, sizes, people, notes })
    }

    /// Returns whether the inventory uses groups to assign Paxos roles to nodes.
    pub fn has_role_groups(&self) -> bool {
        self.topology().has_role_groups()
    }

    /// Returns the node called `name`.
    pub fn node(&self, name: &str) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the names of the nodes that match `pattern`.
    pub fn matching(&self, pattern: &str) -> Result<BTreeSet<String>, Failure> {
        Ok(self.topology().hosts_matching(&[], pattern)?)
    }

    pub(super) fn topology(&self) -> Topology {
        let Inventory { file, cluster, nodes, quorums, sizes, notes, .. } = self.clone();
        Topology { file, cluster, nodes, sidecars: Vec::new(), quorums, sizes, warnings: notes }
    }
}

impl From<&Inventory> for Membership {
    fn from(inventory: &Inventory) -> Membership {
        Membership::from(&inventory.topology())
    }
}

impl ClusterState {
    /// Creates the initial state of a new cluster from its inventory.
    pub fn form(inventory: &Inventory, id: ClusterId, draw: impl FnMut() -> u64) -> ClusterState {
        ClusterState::founded(&inventory.topology(), id, draw)
    }
}

/// Generates a new inventory.
pub mod init {
    use super::*;

    pub use desired::init::CLUSTER_DEFAULT;

    /// Returns the text of an inventory for the hosts in `words`, each written as
    /// `[USER@]HOST[:PORT]`. Node ids are assigned in the order of the hosts.
    pub fn inventory_text(cluster: &str, words: &[String]) -> Result<String, Failure> {
        Ok(desired::init::new_inventory(cluster, words)?)
    }
}

/// The settings file of a node.
pub mod settings {
    use super::*;

    /// Returns the contents of the node's `config.yaml`.
    pub fn settings_text(
        inventory: &Inventory,
        state: Option<&ClusterState>,
        node: &NodeSpec,
    ) -> Result<String, String> {
        crate::facts::settings_file::settings_text(&inventory.topology(), state, node)
    }
}
