//! Checks and reads a backup on this machine.

use super::unpack::{self, Unpacked, read_error};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_core::store::engine::Engine;
use paxos_ssh_core::store::range::Item;
use paxos_ssh_core::store::versions::SNAPSHOTS_VERSION;
use paxos_ssh_interface::command::show::snapshot_file::SnapshotFileReport;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::snapshots::backup::{digest_text, store_in};
use paxos_ssh_server::disk::snapshots::reader::{Contents, Purpose, SnapshotError, read_whole};
use paxos_ssh_server::formats::log::genesis::Restored;
use serde_json::{Value, json};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A backup that passed verification.
pub(crate) struct CheckedFile {
    pub(crate) report: SnapshotFileReport,
    /// The metadata needed to form a new cluster from this backup.
    pub(crate) restored: Restored,
    /// When the backup was taken, according to the source node's clock. `None` for backups in older
    /// formats (cluster version below 4), which do not record the time.
    pub(crate) taken: Option<SystemTime>,
    /// The memory that the data needs once it is loaded into a store.
    pub(crate) memory_bytes: u64,
    /// The ID of the cluster that the backup was taken from.
    pub(crate) cluster: ClusterId,
    /// The trust bundles in the backup, unverified, each with the epoch that it claims.
    pub(crate) bundles: Vec<(u64, Bytes)>,
    /// A temporary, uncompressed copy of the backup, if the source is a pipe or a compressed file.
    pub(crate) copy: Option<File>,
}

impl CheckedFile {
    pub(crate) fn time(&self) -> Option<String> {
        self.taken.map(|time| humantime::format_rfc3339_seconds(time).to_string())
    }

    pub(crate) fn to_text(&self) -> String {
        let time = self.time().unwrap_or_else(|| "not recorded in this file".to_owned());
        format!("{:<9}{time}\n{}", "time", self.report.to_text())
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut json = json!(self.report);
        json["time"] = json!(self.time());
        json
    }
}

/// Reads and verifies a whole backup. `path` may be a compressed file or a pipe.
///
/// # Errors
/// Fails with `corrupt` if the backup is damaged. Also fails if the backup cannot be read.
pub(crate) fn check(path: &Path) -> Result<CheckedFile, Failure> {
    let Unpacked { file, is_copy } = unpack::open(path)?;
    let checked = check_open(path, &file)?;
    Ok(CheckedFile { copy: is_copy.then_some(file), ..checked })
}

/// Reads and verifies a backup in an open, uncompressed file.
pub(super) fn check_open(path: &Path, file: &File) -> Result<CheckedFile, Failure> {
    let file = file.try_clone().map_err(|error| read_error(path, &error))?;
    let bytes = file.metadata().map_err(|error| read_error(path, &error))?.len();
    let Contents { loaded, revision, totals, taken } =
        read_whole(path, Arc::new(file), Purpose::Check).map_err(|error| failure(path, error))?;
    let head = loaded.head;
    let members = head.point.configurations.last();
    let members = members.into_iter().flat_map(|(_, newest)| newest.members().values());
    let slot = head.point.slot.0;
    let digest = digest_text(loaded.digest);
    let report = SnapshotFileReport {
        cluster_id: head.cluster.to_string(),
        members: members.map(|member| member.name.clone()).collect(),
        cluster_version: head.cluster_version,
        slot,
        revision,
        keys: totals.keys,
        bytes,
        digest: digest.clone(),
    };
    // A restored cluster loads the backup as its first snapshot, and snapshots are supported only
    // from cluster version `SNAPSHOTS_VERSION` on. If the backup has a lower cluster version, the
    // restored cluster therefore starts at `SNAPSHOTS_VERSION`.
    let cluster_version = head.cluster_version.max(SNAPSHOTS_VERSION);
    let restored = Restored { slot, time: head.time.0, cluster_version, digest };
    let taken = taken.map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds));
    let memory_bytes = totals.bytes + totals.rows * MemoryEngine::ROW_OVERHEAD;
    let cluster = head.cluster;
    let bundles = head.bundles;
    Ok(CheckedFile { report, restored, taken, memory_bytes, cluster, bundles, copy: None })
}

/// Reads the keys that start with `prefix` from the backup, and passes them to `take` one page at a
/// time. Stops early if `take` returns false.
pub(crate) fn each_page(
    path: &Path,
    prefix: &[u8],
    mut take: impl FnMut(&[Item]) -> bool,
) -> Result<(), Failure> {
    let file = Arc::new(unpack::open(path)?.file);
    let (store, _) = store_in(path, file).map_err(|error| failure(path, error))?;
    let view = store.view();
    let mut after = None;
    loop {
        let mut page = view.page(prefix, after);
        if !take(&page.items) || !page.more {
            return Ok(());
        }
        after = page.items.pop().map(|item| item.key);
    }
}

fn failure(path: &Path, error: SnapshotError) -> Failure {
    match &error {
        SnapshotError::Corrupt { offset, why, .. } => {
            let message = format!("{} is damaged at byte {offset}: {why}", path.display());
            Failure::new(Code::Corrupt, message, "use another backup")
        }
        SnapshotError::Io { source, .. } => read_error(path, source),
        _ => Failure::of(Code::BadSettings, &error),
    }
}
