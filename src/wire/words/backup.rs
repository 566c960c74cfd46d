//! The forms of `paxos snapshot` that are newer than the released type `SnapshotVerb`.

use super::grammar::Sorted;
use super::operands::{parse_consistency, parse_number};
use super::verb::Consistency;
use crate::wire::error::Failure;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

#[derive(Debug)]
pub(crate) enum BackupVerb {
    /// `snapshot save FILE`, which the local program runs.
    SaveTo(SaveTo),
    /// `snapshot confirm`: a backup was checked and stored just now.
    Confirm,
}

#[derive(Debug)]
pub(crate) struct SaveTo {
    pub(crate) path: PathBuf,
    pub(crate) keep: Option<u64>,
    pub(crate) consistency: Consistency,
}

/// None for the other forms.
pub(super) fn parse(sorted: &Sorted) -> Result<Option<BackupVerb>, Failure> {
    match &sorted.operands[..] {
        [word, path] if word == b"save" => Ok(Some(BackupVerb::SaveTo(SaveTo {
            path: OsStr::from_bytes(path).into(),
            keep: parse_number(sorted, "--keep", 1, u64::MAX)?,
            consistency: parse_consistency(sorted)?,
        }))),
        _ if sorted.has("--keep") => {
            Err(Failure::usage("--keep is for snapshot save FOLDER/", "name a folder"))
        }
        [word] if word == b"confirm" && !sorted.has("--consistency") => {
            Ok(Some(BackupVerb::Confirm))
        }
        _ => Ok(None),
    }
}
