//! The age of the last backup, as shown by `paxos status` and `paxos top`.

use super::coordination::age;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A node's record of the last backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackupReport {
    /// The time since the last backup, or `None` if the node knows of no backup. The client that
    /// makes a backup notifies the nodes when the backup is complete.
    pub age_seconds: Option<u64>,
}

impl LastBackupReport {
    /// Returns the report with the most recent backup. The nodes' reports can differ, because a
    /// node that was down during a backup is not notified of it.
    pub fn newest(reports: impl Iterator<Item = Self>) -> Option<Self> {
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
