//! `paxos register KEY VALUE -- COMMAND`: runs a service, and keeps a key in the store so that
//! clients can discover the service. The key exists while `COMMAND` is running and its optional
//! health check succeeds.
//!
//! The key is removed as soon as a shutdown signal arrives. Clients then stop sending new requests
//! while the service *drains* (finishes its current requests). `COMMAND` is never stopped because
//! of a cluster failure.

use super::child::{self, Child, Reaper};
use super::signals::{Sender, Signals, TERMINATING};
use crate::exit;
use futures::FutureExt;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::command::words::recipe::RegisterPlan;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::lease::own_note;
use paxos_ssh_interface::recipes::register::Registrar;
use paxos_ssh_interface::wire::error::Failure;
use rustix::process::{Signal, kill_process_group};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The signals that ask a service to shut down.
const SHUTDOWN: [Signal; 2] = [Signal::TERM, Signal::INT];

/// How long to wait for the key's removal before forwarding a shutdown signal. The value is just
/// under a second, so that the command receives the signal within one second.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(900);

/// The delay between attempts to remove the key while the service drains.
const WITHDRAW_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A running health check. Dropping it kills the check's process group, unless the check has
/// finished.
struct Check(Child);

impl Drop for Check {
    fn drop(&mut self) {
        if self.0.status().is_none() {
            let _may_be_gone = kill_process_group(self.0.pid, Signal::KILL);
        }
    }
}

/// Runs the health check once. `line` is its shell command. The error describes how it failed.
async fn check(reaper: &Reaper, line: &[u8]) -> Result<(), String> {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(OsStr::from_bytes(line)).process_group(0);
    let spawned = reaper.spawn(shell.stdin(Stdio::null()).stdout(Stdio::null()));
    let run = Check(spawned.map_err(|error| format!("cannot be run ({error})"))?);
    match run.0.wait().await {
        0 => Ok(()),
        status => Err(format!("failed with {status}")),
    }
}

/// Runs the command and returns its exit status.
pub(super) async fn run(cluster: &dyn KvClient, plan: &RegisterPlan) -> Result<u8, Failure> {
    let note = own_note(OsStr::from_bytes(&plan.command[0]));
    let mut registrar =
        Registrar::new(plan.key.clone(), plan.value.clone(), plan.ttl_seconds, note);
    let reaper = Reaper::start()?;
    let mut signals = Signals::forwarded()?;
    tokio::select! {
        biased;
        (signal, _) = child::forward_until(None, &mut signals, &TERMINATING) => {
            return Ok(exit::by_signal(signal.as_raw()));
        }
        allowed = registrar.check_permissions(cluster) => allowed?,
    }
    let command = match reaper.spawn(&mut child::command(&plan.command)) {
        Ok(command) => command,
        Err(error) => return Ok(child::cannot_run(&plan.command[0], &error)),
    };
    let supervise = async {
        let shutdown = if plan.keeps_until_exit { &[] } else { &SHUTDOWN[..] };
        loop {
            let signal = tokio::select! {
                signal = child::forward_until(Some(&command), &mut signals, shutdown) => signal,
                never = keep(cluster, plan, &reaper, &mut registrar) => return never,
            };
            drain(cluster, plan, &mut registrar, &command, &mut signals, signal).await;
        }
    };
    let status = tokio::select! {
        biased;
        status = command.wait() => status,
        never = supervise => match never {},
    };
    registrar.withdraw_or_notify(cluster).await;
    Ok(status)
}

/// Removes the key, and forwards the shutdown signal `first` to the command.
///
/// If the command has not exited within `plan.drain_time` of the latest shutdown signal, this
/// function returns, and the caller registers the key again.
async fn drain(
    cluster: &dyn KvClient,
    plan: &RegisterPlan,
    registrar: &mut Registrar,
    command: &Child,
    signals: &mut Signals,
    first: (Signal, Sender),
) {
    // Only the first attempt reports its failure to the user. If that attempt succeeds, the next
    // call has nothing to remove and succeeds at once.
    let removal = async {
        registrar.withdraw_or_notify(cluster).await;
        while registrar.withdraw(cluster).await.is_err() {
            sleep(WITHDRAW_RETRY_DELAY).await;
        }
    };
    let mut removal = pin!(removal.fuse());
    // If this times out, the loop below continues the removal.
    let _ = timeout(SIGNAL_DELAY_MAX, &mut removal).await;
    child::forward(Some(command), first);
    let mut deadline = Instant::now() + plan.drain_time;
    loop {
        tokio::select! {
            () = &mut removal => {}
            signal = child::forward_until(Some(command), signals, &SHUTDOWN) => {
                child::forward(Some(command), signal);
                deadline = Instant::now() + plan.drain_time;
            }
            () = sleep_until(deadline) => break,
        }
    }
    let message = format!(
        "the command is still running {} after the signal to stop; resuming its registration",
        rounded(plan.drain_time)
    );
    cluster.notify(&message).await;
}

/// Keeps the key registered while the health check, if any, succeeds. Never returns.
async fn keep(
    cluster: &dyn KvClient,
    plan: &RegisterPlan,
    reaper: &Reaper,
    registrar: &mut Registrar,
) -> ! {
    let Some((line, schedule)) = &plan.check else { registrar.keep(cluster).await };
    registrar.keep_while_healthy(cluster, &|| check(reaper, line).boxed(), *schedule).await
}
