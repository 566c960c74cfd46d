//! Initializes the log of a node whose cluster is restored from a backup.
//!
//! The *genesis file* defines the new cluster, and refers to the backup. On each node that stores
//! data, `paxos-ctl` places the backup next to the genesis file. The node converts the backup into
//! its first snapshot, and records that snapshot in the log as if a peer had sent it. A node that
//! stores no data needs only the genesis file.
//!
//! The slots that the backup covers are already chosen. A node that started with an empty log would
//! not know this, and would vote on those slots again. The genesis file and its backup are
//! therefore always applied together.

use super::genesis::FoundingError;
use crate::disk::files::Storage;
use crate::disk::snapshots::SnapshotHead;
use crate::disk::snapshots::backup::{BackupFile, restore};
use crate::formats::log::genesis::{BACKUP_FILE, GenesisFile};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_interface::log::info;
use std::path::Path;
use std::sync::Arc;

/// The subdirectory of the data directory that holds the snapshots.
pub const SNAPSHOTS: &str = "store";

/// Creates the first snapshot from the backup, and returns its position in the log. Returns `None`
/// if the genesis refers to no backup, or if the backup has already been restored, in which case
/// `chosen`, the log's last chosen slot, covers it.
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
        // No entry precedes the backup. A checksum that all nodes share stands in for one, so that
        // they can compare their histories from the start.
        entry_checksums: Bytes::copy_from_slice(
            &crc32c::crc32c(restored.digest.as_bytes()).to_le_bytes(),
        ),
    };
    let point = head.point.clone();
    let path = data_dir.join(BACKUP_FILE);
    let keeps_store = configuration.learners().any(|id| id == me);
    let backup = keeps_store.then_some(BackupFile { path: &path, digest: &restored.digest });
    restore(&data_dir.join(SNAPSHOTS), head, backup, revision, Arc::clone(disk))
        .map_err(FoundingError::Backup)?;
    info!(%slot, keeps_store, "initialized this node from a backup");
    Ok(Some(point))
}
