//! Gives tests access to the controller (`paxos-ctl`): inventories, the data derived from them, and
//! operations on nodes that run on the local machine.

use crate::apply::recover::survivors::{Decision, decide_with};
use crate::desired::groups::Sources;
use crate::desired::problem::InventoryError;
use crate::desired::state_directory;
use crate::desired::{Desired, PlainKey, Topology, files};
use crate::facts::cluster::{Cluster, StepCallback};
use crate::facts::state::ClusterState;
use crate::host::NodePaths;
use crate::host::agent::local::LocalHost;
use crate::host::interface::Host;
use crate::host::remains::Remains;
use crate::keys::signers::nobody;
use crate::keys::{ClusterKeys, KeyFile, KeysError};
use crate::tools::check::preflight;
use crate::tools::check::report::Report;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

impl Topology {
    /// Reads an inventory and the variable files next to it.
    pub fn load(file: &Path) -> Result<Topology, InventoryError> {
        let sources = files::gather(file).map_err(|it| InventoryError { problems: vec![*it] })?;
        Topology::from_sources(&sources, &state_directory())
    }

    /// Parses the text of an inventory.
    pub fn of(text: &str) -> Result<Topology, String> {
        let sources = Sources { file: "i.yaml".into(), text: text.into(), ..Sources::default() };
        let desired = Desired::from_sources(&sources, Path::new("/state"));
        desired.map(|desired| desired.topology).map_err(|error| error.to_string())
    }

    /// See [`Desired::from_sources`].
    pub fn from_sources(sources: &Sources, state_home: &Path) -> Result<Topology, InventoryError> {
        Ok(Desired::from_sources(sources, state_home)?.topology)
    }

    /// Returns the names of the hosts that match a `--limit` pattern.
    pub fn matching(&self, pattern: &str) -> Result<BTreeSet<String>, Failure> {
        self.hosts_matching(&self.sidecars, pattern)
    }
}

/// Returns the certificates and the trust bundle to install on a node.
pub fn credentials(keys: &ClusterKeys, node: &str) -> Result<Vec<KeyFile>, KeysError> {
    keys.credentials(node)
}

/// Formats the key as a line of `people`, a node's file of authorized public keys.
pub fn people_line(key: &PlainKey) -> Result<String, String> {
    key.line()
}

/// Plans a recovery from quorum loss in which no surviving node is given a new role.
pub fn decide(
    state: &ClusterState,
    survivors: &BTreeMap<String, Remains>,
    from: &str,
    lost: &[String],
) -> Result<Decision, String> {
    decide_with(state, survivors, from, lost, &Default::default())
}

/// Runs `paxos-ctl check` for nodes on the local machine. `tool` is the executable that a
/// deployment would install.
pub fn check_locally(
    topology: Topology,
    keys_dir: PathBuf,
    tool: PathBuf,
    progress: StepCallback<'_>,
) -> Result<Report, Failure> {
    let file = topology.file.clone();
    let host = local_host();
    let cluster = Cluster {
        topology,
        file,
        keys_dir,
        own_binary: tool,
        binary: None,
        backup: None,
        host,
        prompt: nobody,
        plain_keys: Vec::new(),
        force: false,
    };
    preflight::check(&cluster, progress)
}

fn local_host() -> Arc<dyn Host> {
    Arc::new(LocalHost::default())
}

/// Creates the key of a local node unless it has one, and returns the public key.
pub fn ensure_local_key(paths: &NodePaths, comment: &str) -> Result<String, Failure> {
    Ok(local_host().ensure_node_key(paths, comment)?)
}

/// Writes a file into the directory of a local node.
pub fn write_local(paths: &NodePaths, name: &str, mode: u32, bytes: &[u8]) -> Result<(), Failure> {
    Ok(local_host().receive(paths, name, mode, bytes)?)
}

/// Stops and removes a local node. Returns the files that were not deleted.
pub fn remove_local(paths: &NodePaths) -> Result<Vec<PathBuf>, Failure> {
    Ok(local_host().remove(paths)?)
}
