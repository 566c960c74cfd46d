//! Checks a snapshot's file on this machine, for `paxos snapshot info FILE` and for backups.

use crate::disk::files::Kernel;
use crate::disk::snapshots::backup::{digest_text, read_store};
use crate::disk::snapshots::reader::{Checked, SnapshotError, check as check_file};
use crate::store::range::Item;
use crate::wire::build::SNAPSHOTS_VERSION;
use crate::wire::failure::{Code, Failure};
use crate::wire::log::genesis::Restored;
use crate::wire::show::snapshot_file::SnapshotFileReport;
use std::path::Path;

/// What a file holds that is in order.
pub(crate) struct CheckedFile {
    /// For people and programs.
    pub(crate) report: SnapshotFileReport,
    /// What a cluster has to know that is formed from it.
    pub(crate) restored: Restored,
}

/// Reads all of a snapshot's file.
///
/// # Errors
/// `corrupt` with what is damaged, or why it cannot be read.
pub(crate) fn check(path: &Path) -> Result<CheckedFile, Failure> {
    let Checked { head, revision, file_bytes, keys, digest, .. } =
        check_file(path).map_err(|error| failure(path, error))?;
    let members = head.point.configurations.last();
    let members = members.into_iter().flat_map(|(_, newest)| newest.members().values());
    let (slot, digest) = (head.point.slot.0, digest_text(digest));
    let report = SnapshotFileReport {
        cluster_id: head.cluster.to_string(),
        members: members.map(|member| member.name.clone()).collect(),
        cluster_version: head.cluster_version,
        slot,
        revision,
        keys,
        bytes: file_bytes,
        digest: digest.clone(),
    };
    // Only from that version on a log can begin with a snapshot.
    let cluster_version = head.cluster_version.max(SNAPSHOTS_VERSION);
    let restored = Restored { slot, time: head.time.0, cluster_version, digest };
    Ok(CheckedFile { report, restored })
}

/// Gives the keys of a file that start with `prefix`, page by page, while `take` says yes.
pub(super) fn each_page(
    path: &Path,
    prefix: &[u8],
    mut take: impl FnMut(&[Item]) -> bool,
) -> Result<(), Failure> {
    let (store, _) = read_store(path, &Kernel).map_err(|error| failure(path, error))?;
    let (view, mut after) = (store.view(), None);
    loop {
        let mut page = view.page(prefix, after);
        if !take(&page.items) || !page.more {
            return Ok(());
        }
        after = page.items.pop().map(|item| item.key);
    }
}

fn failure(path: &Path, error: SnapshotError) -> Failure {
    let code = match &error {
        SnapshotError::Corrupt { offset, why, .. } => {
            let message = format!("{} is damaged at byte {offset}: {why}", path.display());
            return Failure::new(Code::Corrupt, message, "use another backup");
        }
        SnapshotError::Io { source, .. } => {
            let is_missing = source.kind() == std::io::ErrorKind::NotFound;
            let code = if is_missing { Code::NotFound } else { Code::Internal };
            let message = format!("cannot read {}: {source}", path.display());
            return Failure::new(code, message, "give the path of a backup");
        }
        _ => Code::BadSettings,
    };
    Failure::told(code, &error.to_string(), "use a file of paxos snapshot save")
}
