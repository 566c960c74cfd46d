//! The age of the last backup, in `status` and `top`.

use super::coordination::age;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a node knows of backups. Older programs report none of this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastBackupReport {
    /// Since a backup was last confirmed to it; none if that never happened.
    pub(crate) age_seconds: Option<u64>,
}

impl LastBackupReport {
    /// The newest that some nodes know of: one of them may have been down.
    pub(crate) fn newest(reports: impl Iterator<Item = Self>) -> Option<Self> {
        reports.min_by_key(|report| report.age_seconds.unwrap_or(u64::MAX))
    }
}

impl fmt::Display for LastBackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.age_seconds {
            Some(seconds) => write!(f, "last backup {} ago", age(seconds)),
            None => f.write_str("no backup yet"),
        }
    }
}
