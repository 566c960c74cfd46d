//! Records when a client last confirmed a backup, for `paxos status` and the metrics. The time is
//! stored in a file so that it survives restarts.
//!
//! A confirmation is needed because sending a backup does not prove that it was saved: the client's
//! disk may have been full.

use super::access::Access;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::show::fields::Fields;
use paxos_ssh_interface::command::show::last_backup::LastBackupReport;
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::{Code, Failure};
use prometheus_client::metrics::gauge::Gauge;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The file's path within the data directory. Removing a node deletes all of `store/`, so the file
/// is cleaned up even after a downgrade to a release that does not know it.
const FILE: &str = "store/last-backup";

#[derive(Debug)]
pub(super) struct LastBackup {
    file: PathBuf,
    /// The time of the last confirmed backup in Unix seconds, or 0 if there was none.
    seconds: Gauge,
}

impl LastBackup {
    pub(super) fn load(data_dir: &Path, seconds: Gauge) -> LastBackup {
        let file = data_dir.join(FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        seconds.set(text.trim().parse().unwrap_or(0));
        LastBackup { file, seconds }
    }

    pub(super) fn report(&self) -> LastBackupReport {
        report(&self.seconds)
    }

    pub(super) async fn confirm(&self, access: &Access) -> Result<CommandResult, Failure> {
        access.check_backup()?;
        let now = now_seconds();
        self.seconds.set(now.cast_signed());
        info!(principal = access.name(), "a backup was confirmed");
        tokio::fs::write(&self.file, format!("{now}\n")).await.map_err(|error| {
            let message =
                format!("cannot save the time of the backup, so a restart will lose it: {error}");
            Failure::new(Code::Internal, message, "check the node's disk")
        })?;
        Ok(CommandResult::Short(
            Fields::default().with("timestamp_seconds", now),
            "recorded".to_owned(),
        ))
    }
}

/// Builds the report from the timestamp gauge, in which 0 means that no backup has been confirmed.
pub(super) fn report(seconds: &Gauge) -> LastBackupReport {
    let at = u64::try_from(seconds.get()).ok().filter(|at| *at > 0);
    LastBackupReport { age_seconds: at.map(|at| now_seconds().saturating_sub(at)) }
}

fn now_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
