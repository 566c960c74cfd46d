//! Keeps a record of each node's host and data directory. The records are stored in the
//! controller's keys directory. The controller needs them to find and stop a node that has been
//! removed from the inventory.

use super::homes::recorded_directory;
use super::locate::{Owner, owner};
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::host::connection::Connection;
use crate::host::error::HostError;
use crate::host::{HostState, NodePaths};
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::transport::pki::certify;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::PathBuf;

/// The name of the record file, which is stored in `nodes/NAME/`.
const RECORD_FILE: &str = "host.yaml";

#[derive(Serialize, Deserialize)]
struct HostRecord {
    connection: Connection,
    /// The data directory exactly as written in the inventory. `paths` contains it too, but
    /// deserialising `paths` replaces `~` with the home directory on the controller's machine,
    /// which is wrong for a remote host.
    directory: PathBuf,
    paths: NodePaths,
}

impl HostRecord {
    fn of(node: &NodeSpec) -> HostRecord {
        let connection = node.connection.clone();
        let directory = node.data_dir.clone();
        HostRecord { connection, directory, paths: NodePaths::of(node) }
    }

    fn into_paths(self) -> NodePaths {
        let HostRecord { connection, directory, paths } = self;
        NodePaths { connection, directory, ..paths }
    }
}

fn record_path(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.keys_dir.join("nodes").join(node).join(RECORD_FILE)
}

/// Records the location of every node in the inventory. If a node has no record when it is removed,
/// the operator must stop it manually.
pub(crate) fn record_hosts(cluster: &Cluster) {
    for node in &cluster.topology.nodes {
        let path = record_path(cluster, &node.name);
        if path.parent().is_some_and(|folder| folder.is_dir()) {
            // Update the record only if the node's data exists at the new location, so that a wrong
            // inventory cannot overwrite a correct record.
            record(node, &path, || {
                let found = state_if_owned(cluster, &NodePaths::of(node)).ok().flatten();
                found.is_some_and(|found| found.log || found.genesis)
            });
        }
    }
}

/// Writes the node's record to `path` if it has changed and `is_there` returns true. Errors are
/// ignored.
fn record(node: &NodeSpec, path: &std::path::Path, is_there: impl FnOnce() -> bool) {
    let Ok(text) = serde_saphyr::to_string(&HostRecord::of(node)) else { return };
    if fs::read_to_string(path).ok().as_ref() != Some(&text) && is_there() {
        let _ = certify::write_file(path, text.as_bytes(), 0o600);
    }
}

/// Returns the recorded location of a node's last deployment, if there is a record.
pub(crate) fn recorded_paths(cluster: &Cluster, node: &str) -> Option<NodePaths> {
    let text = fs::read_to_string(record_path(cluster, node)).ok();
    let record = text.and_then(|text| yaml::deserialize::<HostRecord>(&text).ok());
    if let Some(record) = record {
        return Some(record.into_paths());
    }
    // Older versions recorded only the data directories of local nodes.
    Some(NodePaths::local(node, &recorded_directory(cluster, node)?))
}

/// Inspects the data directory and the process of a node, typically one that is being removed.
///
/// Returns `None` if the directory now belongs to a different node, of this or another cluster.
/// That node's process and data must not be touched.
pub(crate) fn state_if_owned(
    cluster: &Cluster,
    paths: &NodePaths,
) -> Result<Option<HostState>, HostError> {
    let (found, owner) = owner(cluster, paths)?;
    Ok((owner == Owner::ThisNode).then_some(found))
}

/// Returns the names of all nodes that have a subdirectory in the keys directory, including former
/// members.
pub(crate) fn recorded_nodes(cluster: &Cluster) -> Vec<String> {
    let entries = fs::read_dir(cluster.keys_dir.join("nodes")).into_iter().flatten().flatten();
    let mut names: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Deletes the record of a node whose data has been removed.
pub(crate) fn forget_host(cluster: &Cluster, node: &str) {
    let _ = fs::remove_file(record_path(cluster, node));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::reach::login::Login;
    use crate::host::reach::login::tests::login;

    #[test]
    fn a_note_records_how_to_reach_the_host() {
        let folder = tempfile::tempdir().unwrap();
        let mut node = crate::plan::planner::tests::three_nodes().nodes.remove(0);
        let key = Some("/keys/id".into());
        node.connection = Connection::Ssh(Login { user: None, key, ..login() });
        // `~` refers to the remote home directory, so it must not be expanded locally.
        node.data_dir = "~/data".into();
        let path = folder.path().join(RECORD_FILE);
        record(&node, &path, || true);
        let text = fs::read_to_string(path).unwrap();
        let record: HostRecord = yaml::deserialize(&text).unwrap();
        assert_eq!(record.into_paths(), NodePaths::of(&node), "{text}");
    }
}
