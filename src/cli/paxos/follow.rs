//! `paxos watch KEY -- COMMAND`: runs a command whenever the watched keys change, passing their
//! latest values on standard input.
//!
//! The command never receives partial input, and values are never passed as command-line arguments.

use super::child::{self, Child, Reaper};
use super::signals::{Signals, TERMINATING};
use crate::exit;
use futures::future::OptionFuture;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::words::recipe::FollowPlan;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::mirror::Mirror;
use paxos_ssh_interface::recipes::transfer::export_lines;
use paxos_ssh_interface::wire::client_request::KeyRange;
use paxos_ssh_interface::wire::error::Failure;
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The delay before a failed command is first retried. It doubles after each further failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Stores the command's input in an unnamed file, so that the input is complete before the command
/// starts. With a pipe, the command would read truncated input if `paxos` were killed while
/// writing.
fn input(bytes: &[u8]) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    let mut file = File::from(rustix::fs::memfd_create("paxos", rustix::fs::MemfdFlags::CLOEXEC)?);
    #[cfg(not(target_os = "linux"))]
    let mut file = tempfile::tempfile()?;
    file.write_all(bytes)?;
    file.rewind()?;
    Ok(file)
}

/// Starts the command. Returns `None` if the key does not exist and `plan.runs_if_absent` is false.
fn start(reaper: &Reaper, plan: &FollowPlan, mirror: &Mirror) -> io::Result<Option<Child>> {
    let mut command = child::command(&plan.command);
    command.env("PAXOS_WATCH_REVISION", mirror.revision.unwrap_or_default().to_string());
    command.env_remove("PAXOS_WATCH_ABSENT");
    let state = match (&plan.keys, mirror.items.values().next()) {
        (KeyRange::Key(_), Some(item)) => input(&item.value),
        (KeyRange::Key(_), None) if !plan.runs_if_absent => return Ok(None),
        (KeyRange::Key(_), None) => {
            command.env("PAXOS_WATCH_ABSENT", "1");
            input(b"")
        }
        _ => input(&export_lines(mirror.items.values())),
    };
    reaper.spawn(command.stdin(state?)).map(Some)
}

/// Watches until a termination signal arrives or the command has succeeded `plan.limit` times.
/// Waits for a running command to exit, then returns the exit status for `paxos`.
pub(super) async fn run(cluster: &dyn KvClient, plan: &FollowPlan) -> Result<u8, Failure> {
    let reaper = Reaper::start()?;
    let mut signals = Signals::forwarded()?;
    let running = RefCell::new(None);
    let terminated = async {
        loop {
            let (signal, sender) = signals.next_with_sender().await;
            child::forward(running.borrow().as_ref(), (signal, sender));
            if TERMINATING.contains(&signal) {
                return exit::by_signal(signal.as_raw());
            }
        }
    };
    let ended = tokio::select! {
        biased;
        status = terminated => Ok(status),
        ended = follow(cluster, plan, &reaper, &running) => ended,
    };
    if let Some(run) = running.into_inner() {
        child::forward_until_exit(&run, &mut signals).await;
    }
    ended
}

/// Runs the command after each change, one run at a time. `running` holds the current run, so that
/// the caller can forward signals to it.
async fn follow(
    cluster: &dyn KvClient,
    plan: &FollowPlan,
    reaper: &Reaper,
    running: &RefCell<Option<Child>>,
) -> Result<u8, Failure> {
    let mut mirror = Mirror::new(plan.keys.clone());
    let mut runs_left = plan.limit.unwrap_or(u64::MAX);
    // When the next run is wanted, or `None` if no run is pending.
    let mut due = None;
    let mut retry_delay = RETRY_DELAY_MIN;
    let mut has_run = false;
    // Enforces the minimum interval between runs.
    let mut not_before = Instant::now();
    while runs_left > 0 {
        let current = running.borrow().clone();
        let next_run = if current.is_none() { due.map(|due| not_before.max(due)) } else { None };
        let timer = OptionFuture::from(next_run.map(sleep_until));
        let status = tokio::select! {
            has_changed = mirror.next(cluster) => {
                if has_changed? {
                    due = due.into_iter().chain([Instant::now()]).min();
                }
                continue;
            }
            Some(status) = OptionFuture::from(current.as_ref().map(Child::wait)) => status,
            Some(()) = timer => {
                due = None;
                let started = start(reaper, plan, &mirror);
                match started.map_err(|it| child::cannot_run(&plan.command[0], &it)) {
                    Ok(run) => {
                        running.replace(run);
                        continue;
                    }
                    // The very first attempt to start the command failed. Its name is probably
                    // mistyped, so do not retry.
                    Err(status) if !has_run => return Ok(status),
                    Err(status) => status,
                }
            }
        };

        running.replace(None);
        has_run = true;
        not_before = Instant::now() + plan.min_interval;
        if status == 0 {
            runs_left -= 1;
            retry_delay = RETRY_DELAY_MIN;
        } else {
            let delay = retry_delay.max(plan.min_interval);
            cluster
                .warn(&format!(
                    "the command failed with {status}; retrying within {}",
                    rounded(delay)
                ))
                .await;
            due = due.or(Some(Instant::now() + retry_delay));
            retry_delay = RETRY_DELAY_MAX.min(retry_delay * 2);
        }
    }
    Ok(0)
}
