//! `paxos config`: shows, explains, compares and reloads the node's settings.

use super::access::Access;
use crate::config::live::{Change, LiveSettings};
use crate::config::{SettingsError, report};
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_interface::command::show::answer::CommandResult;
use paxos_ssh_interface::command::words::verb::ConfigVerb;
use paxos_ssh_interface::log::info;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// Runs a `config` subcommand. `lock` allows only one read of the settings file at a time, so that
/// a hung disk cannot block many threads.
pub(super) async fn run(
    live: Option<Arc<LiveSettings>>,
    lock: &Arc<Mutex<()>>,
    access: &Access,
    verb: ConfigVerb,
    deadline: Instant,
) -> Result<CommandResult, Failure> {
    let live = live.ok_or_else(|| {
        let message = "this node has no settings file";
        Failure::new(Code::NotFound, message, "connect to a node that was started with --config")
    })?;
    let is_admin = *access.caller().visibility() == Visibility::Admin;
    let is_reload = match verb {
        ConfigVerb::Show => {
            return Ok(CommandResult::Settings(Box::new(report::show(&live, is_admin))));
        }
        ConfigVerb::Explain { key } => {
            return Ok(CommandResult::SettingHelp(Box::new(report::explain(&key)?)));
        }
        ConfigVerb::Check { .. } => {
            let message = "config check reads a local file, so it cannot run remotely";
            let hint = "run it without ssh: paxos config check FILE";
            return Err(Failure::usage(message, hint));
        }
        ConfigVerb::Diff => false,
        ConfigVerb::Reload => {
            access.check_admin("reload the settings")?;
            info!(principal = access.name(), "settings reload requested");
            true
        }
    };
    let file = Arc::clone(&live);
    let read = move || if is_reload { file.reload() } else { file.compare() };
    // A timeout does not cancel a reload, which still takes effect if the disk responds later. So
    // report a reload that timed out as having an unknown outcome.
    let timeout_code = if is_reload { Code::UnknownOutcome } else { Code::Busy };
    let changes = read_exclusively(lock, deadline, timeout_code, read).await?;
    // An error in the rate limits may quote user names, which only admins may see.
    let changes = changes.map_err(|error| match error.without_tenants() {
        Some(hidden) if !is_admin => Failure::from(&hidden),
        _ => Failure::from(&error),
    })?;
    let report = report::changes(&live, &changes, is_reload, is_admin);
    Ok(CommandResult::SettingChanges { report, was_reloaded: is_reload })
}

type Read = Result<Vec<Change>, SettingsError>;

async fn read_exclusively(
    lock: &Arc<Mutex<()>>,
    deadline: Instant,
    timeout_code: Code,
    read: impl FnOnce() -> Read + Send + 'static,
) -> Result<Read, Failure> {
    let lock = Arc::clone(lock);
    let reading = async move {
        let lock = lock.lock_owned().await;
        let read = move || {
            let changes = read();
            drop(lock);
            changes
        };
        tokio::task::spawn_blocking(read).await
    };
    // Acquire the lock in a separate task, which always makes progress. The current future may be
    // paused indefinitely, because `paxos batch` stops polling it while the client is not reading
    // output. If a paused future held the lock, it would block all other clients.
    let task = tokio::spawn(tokio::time::timeout_at(deadline.into(), reading));
    match task.await.unwrap_or_else(|error| Ok(Err(error))) {
        Ok(Ok(changes)) => Ok(changes),
        Ok(Err(error)) => {
            let message = format!("cannot read the settings: {error}");
            Err(Failure::new(Code::Internal, message, "see \"paxos logs\""))
        }
        Err(_elapsed) => {
            let message = "timed out reading the settings file";
            let hint = "check the file's disk; \"paxos config show\" shows the active settings";
            Err(Failure::new(timeout_code, message, hint))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn a_request_that_is_not_polled_holds_up_no_other() {
        let lock = Arc::new(Mutex::new(()));
        let deadline = Instant::now() + Duration::from_secs(20);
        let request = || Box::pin(read_exclusively(&lock, deadline, Code::Busy, || Ok(Vec::new())));
        let busy = lock.lock().await;
        let mut parked = request();
        assert!(futures::poll!(&mut parked).is_pending());
        drop(busy);
        assert!(request().await.is_ok());
    }
}
