//! Names and prunes the backups in a folder. Each file name contains the time of the backup, as in
//! `paxos-20260131T031500Z.snapshot`.

use super::read::check_open;
use paxos_ssh_interface::command::show::snapshot_file::SnapshotFileReport;
use paxos_ssh_server::disk::snapshots::reader::head_in;
use paxos_ssh_server::formats::log::snapshot_head::FileHead;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const PREFIX: &str = "paxos-";
const SUFFIX: &str = ".snapshot";

/// The number of bytes read to parse a backup's header. The header lists the cluster's members, and
/// this is enough for a thousand members.
const HEAD_BYTES_MAX: u64 = 1 << 20;

pub(super) fn name_at(time: SystemTime) -> String {
    let time = humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "");
    format!("{PREFIX}{time}{SUFFIX}")
}

fn is_our_name(name: &str) -> bool {
    let time = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_suffix(SUFFIX));
    let shape = |time: &str| time.replace(|c: char| c.is_ascii_digit(), "0");
    time.is_some_and(|time| shape(time) == "00000000T000000Z")
}

/// Reads the header of the backup at `path`, or returns `None` if it has no valid header.
pub(crate) fn head_of(path: &Path) -> Option<FileHead> {
    let mut start = Vec::new();
    File::open(path).ok()?.take(HEAD_BYTES_MAX).read_to_end(&mut start).ok()?;
    head_in(&start)
}

/// Keeps this cluster's last `keep` valid backups, deletes the older ones, and returns the deleted
/// paths. `newest` is the backup that was just written, and `new` describes its contents.
///
/// These files are never deleted:
///
/// * `newest`, even if its name sorts earlier because the clock was set back.
/// * Backups that have another cluster ID or contain later writes than `newest`. If the cluster was
///   redeployed empty, they may be the only remaining copies of its former data.
pub(super) fn prune(
    newest: &Path,
    new: &SnapshotFileReport,
    keep: u64,
) -> io::Result<Vec<PathBuf>> {
    let is_superseded = |head: FileHead| {
        head.cluster.to_string() == new.cluster_id && head.point.slot.0 <= new.slot
    };
    let mut older = Vec::new();
    for entry in fs::read_dir(newest.parent().unwrap_or(Path::new(".")))? {
        let entry = entry?;
        let is_older_backup = entry.file_name().to_str().is_some_and(is_our_name)
            && newest.file_name() != Some(&entry.file_name())
            && entry.file_type()?.is_file()
            && head_of(&entry.path()).is_some_and(is_superseded);
        if is_older_backup {
            older.push(entry.path());
        }
    }
    older.sort();

    // `newest` counts as the first backup to keep. Damaged backups are kept but not counted.
    let mut kept = 1;
    while kept < keep
        && let Some(path) = older.pop()
    {
        let is_valid = File::open(&path).is_ok_and(|file| check_open(&path, &file).is_ok());
        if is_valid {
            kept += 1;
        }
    }
    older.iter().try_for_each(fs::remove_file)?;
    Ok(older)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_form_are_pruned() {
        let name = name_at(SystemTime::UNIX_EPOCH);
        assert_eq!(name, "paxos-19700101T000000Z.snapshot");
        assert!(is_our_name(&name));
        for other in ["paxos-monday.snapshot", "paxos-19700101T000000Z.snapshot.gz", "paxos-"] {
            assert!(!is_our_name(other), "{other}");
        }
    }
}
