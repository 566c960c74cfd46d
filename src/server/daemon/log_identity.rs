//! Keeps the file `log/identity` up to date while the node runs. At the next start, that file lets
//! the node detect that its log may have been replaced by an older copy. See
//! [`crate::node::rollback::identity`].

use crate::disk::Log;
use crate::node::driver::Driver;
use crate::node::rollback::LogDoubts;
use crate::node::rollback::identity::{Recorder, warn_of_missing_evidence};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_interface::command::show::report::BOOT_WAIT_MAX;
use paxos_ssh_interface::log::warn;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;

/// How often `log/identity` is refreshed. The file describes the log's newest segment, so it
/// becomes outdated as the log grows. A failed write is repeated at the same interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Tells the driver of any signs found at startup that its log cannot be trusted (`doubts`), and
/// starts the task that records the log's identity.
pub(super) fn check_and_record(
    driver: &mut Driver<impl Log, impl Peers, impl World>,
    doubts: LogDoubts,
    directory: PathBuf,
) {
    warn_of_missing_evidence(&directory);
    driver.distrust_log(doubts, BOOT_WAIT_MAX);
    tokio::spawn(keep_recorded(directory, driver.log_doubts()));
}

/// Records the identity of the log in `directory`, except while the log is suspected of being an
/// old copy. Returns when the node's thread exits.
async fn keep_recorded(directory: PathBuf, mut doubts: watch::Receiver<LogDoubts>) {
    let mut recorder = Recorder::new(directory);
    let mut has_failed = false;
    loop {
        let LogDoubts { risk, diverged_at } = *doubts.borrow_and_update();
        // While `risk` is set, leave the file alone, so that a restart still finds the log suspect.
        // The exception is a log that has *diverged*: it contradicts the majority's history. That
        // fact must be saved, and the risk no longer matters, because such a node never votes
        // again.
        if risk.is_none() || diverged_at.is_some() {
            let record = move || (recorder.record(diverged_at), recorder);
            let Ok((recorded, returned)) = tokio::task::spawn_blocking(record).await else {
                return;
            };
            recorder = returned;
            if let Err(error) = &recorded
                && !has_failed
            {
                warn!(%error, "cannot write the file log/identity; trying again later");
            }
            has_failed = recorded.is_err();
        }
        if let Ok(Err(_closed)) = tokio::time::timeout(REFRESH_INTERVAL, doubts.changed()).await {
            return;
        }
    }
}
