//! Cleans up a directory by deleting the files that `paxos-ctl` or a node created there. All other
//! files are kept.

use super::unless_missing;
use paxos_ssh_interface::transport::pki::no_follow::Confined;
use paxos_ssh_server::telemetry::log_file::{NODE_LOG, SIDECAR_LOG, rotated_names};
use std::fs::{self, DirEntry};
use std::io;
use std::path::PathBuf;

/// Removes the entries `names` from `directory`, in that order, together with their temporary files
/// and rotated logs. Then removes the directory if it is empty.
///
/// Returns the paths that remain. Symlinks are removed without being followed.
pub(crate) fn remove_known(
    directory: io::Result<Confined>,
    names: &[&str],
) -> io::Result<Vec<PathBuf>> {
    let mut left = Vec::new();
    let Some(directory) = unless_missing(directory)? else { return Ok(left) };
    let entries = fs::read_dir(directory.held_path())?;
    let mut ours: Vec<(usize, DirEntry)> = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        // The temporary file for `NAME` is called `.NAME.SUFFIX`.
        let is_temporary = |known: &str| {
            name.strip_prefix('.').is_some_and(|base| base.starts_with(&format!("{known}.")))
        };
        let is_rotated = |known: &str| {
            [NODE_LOG, SIDECAR_LOG].contains(&known)
                && rotated_names(known).iter().any(|n| *n == name)
        };
        match names
            .iter()
            .position(|known| *known == name || is_temporary(known) || is_rotated(known))
        {
            Some(position) => ours.push((position, entry)),
            None => left.push(directory.path().join(entry.file_name())),
        }
    }
    ours.sort_by_key(|(position, _)| *position);
    for (_, entry) in ours {
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?
        } else {
            fs::remove_file(entry.path())?
        }
    }
    if left.is_empty() {
        fs::remove_dir(directory.path())?;
    }
    left.sort();
    Ok(left)
}
