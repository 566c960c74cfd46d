//! Creates a new cluster from a backup.
//!
//! A restore is a first deployment with one extra step: each node that stores data receives the
//! backup before its genesis file (the file from which it creates its log). The state file records
//! the backup's path, so any later deployment can finish an interrupted restore.
//!
//! A backup must never be restored into an existing cluster. Clients would see stale data, and
//! nodes would vote again on slots that were already decided.

use super::destroy_check::check_destroy_target;
use crate::apply::nodes::NodeManager;
use crate::desired::{Connection, NodeSpec};
use crate::facts::cluster::Cluster;
use crate::facts::settings_file::settings_text;
use crate::facts::state::{Backup, ClusterState, Founder, GenesisDelivery};
use crate::host::{NodePaths, names};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::{Environment, Loaded};
use std::fs::File;
use std::io::{self, Read};

/// Chunk size for uploading a backup, well below the maximum message size.
const CHUNK_BYTES: u64 = 4 << 20;

/// Makes the next deployment create the cluster from `backup`. This only sets a field of `cluster`,
/// and writes nothing. Fails if the cluster exists, unless a restore of the same backup is
/// unfinished.
pub fn form_from(cluster: &mut Cluster, backup: Backup) -> Result<(), Failure> {
    if let Some(state) = cluster.state()? {
        let is_same = state.backup.as_ref().is_some_and(|before| before.holds == backup.holds);
        let is_pending = |node: &Founder| node.genesis == GenesisDelivery::Pending;
        if !is_same || !state.nodes.iter().any(is_pending) {
            let name = &cluster.topology.cluster;
            let message = format!(
                "cluster {name} exists, but a backup can only be restored into a new cluster; \
                 nothing was changed"
            );
            // Suggest `destroy` only if the inventory describes the existing cluster. An operator
            // may have copied the inventory to practise a restore elsewhere, and kept the cluster's
            // name. That operator must not be advised to destroy the original cluster.
            let hint = match check_destroy_target(cluster, "") {
                Ok(_) => ctl_hint!(
                    "use an inventory with another paxos_cluster, or destroy this cluster and all \
                     its data first: {}",
                    "destroy --confirm {name}"
                ),
                Err(_) => format!(
                    "this inventory does not describe the existing cluster {name}; give it \
                     another paxos_cluster to restore into a second cluster"
                ),
            };
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
    }
    cluster.backup = Some(backup);
    Ok(())
}

/// Predicts the smallest `store_bytes_max` among the nodes that will store data. The setting's
/// default depends on the host's memory, which is known here only for the local host. A remote node
/// is therefore ignored unless the inventory sets its value explicitly.
pub fn planned_limit(cluster: &Cluster) -> Option<u64> {
    let limit = |node: &NodeSpec| {
        let is_here = node.connection == Connection::Local;
        let memory = Environment::of_process().memory;
        let text = settings_text(&cluster.topology, None, node).ok()?;
        let environment = Environment { memory, ..Environment::default() };
        let settings = Loaded::parse(text.as_bytes(), &environment).ok()?.settings;
        (is_here || settings.is_store_limit_given).then_some(settings.store_bytes_max as u64)
    };
    cluster.topology.nodes.iter().filter(|node| node.learner).filter_map(limit).min()
}

/// Returns the smallest `store_bytes_max` that the running nodes report.
pub fn reported_limit(cluster: &Cluster) -> Option<u64> {
    let responses = NodeManager::of(cluster).ok()?.query_all();
    responses.values().flatten().filter_map(|status| Some(status.store.as_ref()?.bytes_max)).min()
}

/// Returns whether the state file records a restore, finished or not.
pub fn is_begun(cluster: &Cluster) -> Result<bool, Failure> {
    Ok(cluster.state()?.is_some_and(|state| state.backup.is_some()))
}

/// Uploads the backup to `node`. Does nothing if this is not a restore or the node stores no data.
pub(super) fn send_backup(
    cluster: &Cluster,
    state: &ClusterState,
    node: &NodeSpec,
) -> Result<(), Failure> {
    if !node.learner {
        return Ok(());
    }
    let Some(backup) = state.backup.as_ref() else { return Ok(()) };
    let read_error = |error: io::Error| {
        let file = backup.file.display();
        let message = format!("cannot read the backup {file} that is being restored: {error}");
        Failure::new(Code::Internal, message, ctl_hint!("put it back, then continue: {}", "resume"))
    };
    let mut file = File::open(&backup.file).map_err(read_error)?;
    let paths = NodePaths::of(node);
    let mut offset = 0;
    loop {
        let mut chunk = Vec::new();
        let read = file.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(read_error)?;
        if read == 0 {
            return Ok(());
        }
        cluster.host.receive_part(&paths, names::BACKUP, offset, chunk)?;
        offset += read as u64;
    }
}
