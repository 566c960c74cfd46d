//! `paxos lock NAME -- COMMAND`: runs a command while holding a lock, and stops the command and its
//! descendants before another client can acquire the lock.
//!
//! [`job`] supervises the command. It uses three helper processes, which [`spawn`] starts from the
//! same binary:
//!
//! * The [`guard`] is the command's parent. It kills the command's [`descendants`] if the lock's
//!   lease is about to expire. It does so even if the main `paxos` process has died.
//! * The [`gate`] executes the command. It first waits until the guard has a deadline, so that the
//!   command never runs unguarded.
//! * The [`monitor`] joins the command's process group to observe signals from the terminal.
//!
//! A nested `paxos lock` and its command are descendants like any others.
//!
//! Invariant: `paxos lock` renews the lease, and does not release the lock, for as long as a
//! covered process is running. All descendants are covered, with one exception: if the command
//! exits with 0, those that have left its Unix session may keep running.

mod descendants;
pub(super) mod gate;
pub(super) mod guard;
mod job;
pub(super) mod monitor;
mod processes;
mod spawn;
mod terminal;

use super::paxos::child::Reaper;
use super::paxos::signals::{RELOADING, Signals};
use super::{exit, output};
use job::{Job, asks_to_stop};
use paxos_ssh_interface::command::words::recipe::HoldPlan;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::lease::own_note;
use paxos_ssh_interface::recipes::lock::HeldLock;
use paxos_ssh_interface::wire::error::Failure;
use rustix::process::Signal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Waits for the lock, runs the command, and returns its exit status.
pub(super) async fn run(client: &dyn KvClient, plan: &HoldPlan) -> Result<u8, Failure> {
    let reaper = Reaper::start()?;
    let mut signals = Signals::forwarded()?;
    let mut status = 0;
    let stop = async { status = exit::by_signal(cancel_signal(&mut signals, plan).await.as_raw()) };
    let note = plan.note.clone().unwrap_or_else(|| own_note(OsStr::from_bytes(&plan.command[0])));
    let acquired = HeldLock::acquire(client, &plan.lock, plan.ttl_seconds, &note, stop).await?;
    let Some(mut holder) = acquired else { return Ok(status) };
    // `at_least` is the minimum time for which the lock is held, even if the command exits sooner.
    let (ended, at_least) = match Job::start(&holder, plan, reaper, signals).await {
        Ok(mut job) => {
            let ended = supervise(client, &mut holder, &mut job).await;
            let renewing = async {
                holder.lease.renew(client).await;
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = job.stop(ended.is_err()) => {}
                () = renewing => {}
            }
            (ended, plan.at_least)
        }
        Err(failure) => (Err(failure), Duration::ZERO),
    };
    match holder.release(client, at_least).await {
        Err(failure) if ended.is_ok() => {
            let note = format!(
                "paxos: cannot release the lock, which will expire after its TTL: {}\n",
                failure.message
            );
            output::stderr(note.as_bytes());
        }
        _ => {}
    }
    ended
}

/// Returns the next signal that cancels the wait for the lock.
async fn cancel_signal(signals: &mut Signals, plan: &HoldPlan) -> Signal {
    loop {
        match signals.next_with_sender().await {
            (signal, sender) if asks_to_stop(signal, sender, plan.ignores_reload) => return signal,
            (signal, _) if RELOADING.contains(&signal) && !plan.ignores_reload => return signal,
            _ => {}
        }
    }
}

/// Renews the lock until the job finishes or the lock is lost.
async fn supervise(
    client: &dyn KvClient,
    holder: &mut HeldLock,
    job: &mut Job,
) -> Result<u8, Failure> {
    let ended = tokio::select! {
        biased;
        failure = holder.keep(client) => Err(failure),
        exit = job.wait() => exit,
    };
    ended.map_err(|failure| {
        let message = format!("{}; the command was stopped", failure.message);
        failure.with_message(message)
    })
}
