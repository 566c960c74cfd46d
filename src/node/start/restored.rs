//! Initialises the log of a node whose cluster is restored from a backup.
//!
//! The controller puts the backup beside the genesis file of each node that keeps a store, and the
//! genesis names it. The node makes its first snapshot of the backup's keys, and its log says that
//! this snapshot was installed, as if a peer had sent it. A node without a store needs only what
//! the genesis says.
//!
//! What must never happen: a node of such a cluster begins with nothing. It would vote for slots
//! that the others hold already. So a genesis that names a backup is consumed together with it.

use super::genesis::FoundingError;
use crate::disk::files::Storage;
use crate::disk::snapshots::SnapshotHead;
use crate::disk::snapshots::backup::{BackupFile, restore_at};
use crate::paxos::ballot::{ClusterTime, NodeId, Slot};
use crate::paxos::snapshot::SnapshotPoint;
use crate::wire::log::genesis::{BACKUP_FILE, GenesisFile};
use std::path::Path;
use std::sync::Arc;
use tracing::info;

/// The node's snapshots, in its data directory.
pub const SNAPSHOTS: &str = "store";

/// Makes the first snapshot of a node whose genesis names a backup, and returns its position in the
/// log; none if there is no backup, or the log already exists.
pub(super) fn first_snapshot(
    data_dir: &Path,
    me: NodeId,
    file: &GenesisFile,
    revision: Option<u64>,
    chosen: Slot,
    disk: &Arc<dyn Storage>,
) -> Result<Option<SnapshotPoint>, FoundingError> {
    let Some(restored) = &file.restored else { return Ok(None) };
    let Some(slot) = restored.last_slot().filter(|slot| *slot > chosen) else { return Ok(None) };
    let configuration = &file.genesis.configuration;
    let head = SnapshotHead {
        cluster: file.genesis.cluster,
        point: SnapshotPoint { slot, configurations: vec![(Slot(1), configuration.clone())] },
        time: ClusterTime(restored.time),
        cluster_version: restored.cluster_version,
        bundles: Vec::new(),
        counted: 0,
    };
    let point = head.point.clone();
    let path = data_dir.join(BACKUP_FILE);
    let keeps_store = configuration.learners().any(|id| id == me);
    let backup = keeps_store.then_some(BackupFile { path: &path, digest: &restored.digest });
    restore_at(&data_dir.join(SNAPSHOTS), head, backup, revision, Arc::clone(disk))
        .map_err(FoundingError::Backup)?;
    info!(%slot, keeps_store, "this node begins with a backup");
    Ok(Some(point))
}
