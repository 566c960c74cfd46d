//! Initializes the log of a node whose cluster is restored from a backup.
//!
//! The genesis file, which defines the new cluster, refers to the backup. `paxos-ctl` copies the
//! backup next to that file on each node with a store. The node converts the backup into its first
//! snapshot, and records it in the log as if a peer had sent it. A node without a store needs only
//! the genesis file.
//!
//! A node of a restored cluster must never start with an empty log, because it would vote on slots
//! that the other nodes already hold. The genesis file and its backup are therefore always applied
//! together.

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

/// The subdirectory of the data directory that holds the snapshots.
pub const SNAPSHOTS: &str = "store";

/// Creates the first snapshot from the backup, and returns its position in the log. Returns `None`
/// if the genesis refers to no backup, or if the backup has already been restored.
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
