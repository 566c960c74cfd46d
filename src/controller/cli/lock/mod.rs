//! `paxos lock NAME -- COMMAND`: runs a command while holding a lock, and terminates the command's
//! whole process group before another client can acquire the lock.
//!
//! [`job`] supervises the command. It uses three helper processes, which [`spawn`] starts from the
//! same binary:
//!
//! * The [`guard`] kills the process group if the lock's lease is about to expire. It does so even
//!   if the main `paxos` process has died.
//! * The [`gate`] executes the command. It first waits until the process group ID has been sent to
//!   the guard, so that the command never runs unguarded.
//! * The [`monitor`] joins the command's process group to observe signals from the terminal.
//!
//! The command may itself run `paxos lock`, which creates a second process group with its own
//! guard. [`nesting`] forwards the outer lock's deadline to that inner guard.
//!
//! Invariant: `paxos lock` never releases the lock while a process is still running in the
//! command's group or in the group of a nested lock. If a process survives SIGKILL, the lock is
//! left to expire.

pub(super) mod gate;
pub(super) mod guard;
mod job;
mod leftovers;
pub(super) mod monitor;
mod nesting;
mod spawn;
mod terminal;

use super::paxos::child::Reaper;
use super::paxos::signals::{RELOADING, Sender, Signals, TERMINATING};
use super::{exit, output};
use crate::recipes::KvClient;
use crate::recipes::lease::own_note;
use crate::recipes::lock::HeldLock;
use crate::wire::error::Failure;
use crate::wire::words::recipe::HoldPlan;
use job::Job;
use rustix::process::Signal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Waits for the lock, runs the command, and returns its exit status.
pub(super) async fn run(client: &dyn KvClient, plan: &HoldPlan) -> Result<u8, Failure> {
    let (reaper, mut signals) = (Reaper::start()?, Signals::forwarded()?);
    let mut status = 0;
    let stop = async { status = exit::by_signal(cancel_signal(&mut signals, plan).await.as_raw()) };
    let note = plan.note.clone().unwrap_or_else(|| own_note(OsStr::from_bytes(&plan.command[0])));
    let acquired = HeldLock::acquire(client, &plan.lock, plan.ttl_seconds, &note, stop).await?;
    let Some(mut holder) = acquired else { return Ok(status) };
    // `at_least` is the minimum time for which the lock is held, even if the command exits sooner.
    let (ended, at_least) = match Job::start(&holder, plan, reaper, signals).await {
        Ok(mut job) => {
            let ended = supervise(client, &mut holder, &mut job).await;
            if !job.stop().await {
                let note = "paxos: the command's processes may have survived SIGKILL; the lock \
                    will expire after its TTL\n";
                output::stderr(note.as_bytes());
                return ended;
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
            // With `ignores_reload`, SIGHUP counts as a request to reload, unless the terminal has
            // hung up.
            (Signal::HUP, sender) if plan.ignores_reload && sender != Sender::Terminal => {}
            (signal, _) if RELOADING.contains(&signal) && !plan.ignores_reload => return signal,
            (signal, _) if TERMINATING.contains(&signal) => return signal,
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
