//! The *guard* is a helper process of `paxos lock NAME -- COMMAND`. It ensures that the command
//! does not outlive the lock, even if `paxos` hangs or dies.
//!
//! `paxos` sends the guard the command's process group ID, and a new deadline after each lease
//! renewal. The guard kills the group at the deadline. If `paxos` dies, the guard starts
//! terminating the group immediately.
//!
//! The command may itself run `paxos lock`, which creates an *inner* lock with its own group and
//! guard. When the command's group and all inner groups have exited, the guard confirms this to
//! `paxos` and exits.

use super::leftovers;
use super::nesting::{InnerGuards, OuterGuard};
use super::spawn::{self, ACK};
use crate::cli::process_group::is_gone;
use crate::recipes::clock::Moment;
use futures::future::OptionFuture;
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::{OsStr, OsString};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;

/// The internal subcommand that starts the guard.
pub(crate) const GUARD: &str = "__lock-guard";

/// The polling interval while waiting for a process group to exit.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long to wait for a group to disappear after SIGKILL. The wait is limited because a process
/// may hang in the kernel or remain a zombie.
pub(super) const KILLED_WAIT_MAX: Duration = Duration::from_secs(1);

/// The message with which `paxos` tells the guard that the command's process group has exited. The
/// guard then sends no more signals, because the kernel may give the group ID to unrelated
/// processes.
const GONE: &str = "gone";

/// The instructions that `paxos` sends to the guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Orders {
    pub(super) group: Pid,
    /// The time at which the guard kills the group.
    pub(super) deadline: Moment,
    /// The maximum time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
}

impl Orders {
    fn to_line(self) -> String {
        let (group, grace) = (self.group.as_raw_pid(), self.grace.as_micros());
        format!("{group} {grace} {}", self.deadline.encode())
    }

    fn parse(line: &str) -> Option<Orders> {
        let mut fields = line.splitn(3, ' ');
        let group = Pid::from_raw(fields.next()?.parse().ok().filter(|group| *group > 1)?)?;
        let grace = Duration::from_micros(fields.next()?.parse().ok()?);
        Some(Orders { group, grace, deadline: Moment::parse(fields.next()?)? })
    }

    /// Returns the orders that apply once the command is being terminated. The new deadline is the
    /// earlier of the current deadline and `now + grace`.
    pub(super) fn ending(self) -> Orders {
        Orders { deadline: self.deadline.earlier(Moment::now().plus(self.grace)), ..self }
    }

    fn terminate(self) {
        for signal in [Signal::TERM, Signal::CONT] {
            let _may_be_gone = kill_process_group(self.group, signal);
        }
    }

    pub(super) fn kill(self) {
        let _may_be_gone = kill_process_group(self.group, Signal::KILL);
    }
}

/// The handle through which `paxos` controls the guard.
pub(super) struct Guard {
    link: UnixStream,
    /// The name of the socket on which the guard accepts connections from inner guards.
    pub(super) name: String,
    /// Whether the guard confirmed that all groups have exited. `None` while the guard is running.
    pub(super) all_exited: Option<bool>,
}

impl Guard {
    /// Starts the guard and waits until it has blocked all signals.
    pub(super) async fn start() -> io::Result<Guard> {
        let name = format!("paxos-lock-{:032x}", rand::random::<u128>());
        let mut command = spawn::command(GUARD)?;
        command.arg(&name);
        Ok(Guard { link: spawn::start(command).await?, name, all_exited: None })
    }

    pub(super) fn send_orders(&self, orders: Orders) -> io::Result<()> {
        self.send(&orders.to_line())
    }

    pub(super) fn report_gone(&self) {
        let _may_have_ended = self.send(GONE);
    }

    /// Sends a line without blocking. Fails if the socket's buffer is full, which happens only if
    /// the guard has stopped reading.
    fn send(&self, line: &str) -> io::Result<()> {
        rustix::io::write(&self.link, format!("{line}\n").as_bytes())?;
        Ok(())
    }

    /// Waits for the guard to exit. If an earlier call has already seen the exit, this call never
    /// completes. Cancel safe.
    pub(super) async fn ended(&mut self) {
        if self.all_exited.is_some() {
            return std::future::pending().await;
        }
        self.all_exited = Some(spawn::read_ack(&mut self.link).await);
    }
}

/// Runs the guard process. The only argument is the name of the socket for inner guards.
pub(crate) fn run(args: &[OsString]) -> u8 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Ok(runtime), [name]) = (runtime, args) else { return 1 };
    u8::from(runtime.block_on(serve(name)).is_err())
}

async fn serve(name: &OsStr) -> io::Result<()> {
    // Block all signals, so that the guard survives a signal sent to all of the job's processes.
    SigSet::all().thread_block()?;
    let (inners, outer) = (InnerGuards::listen(name)?, OuterGuard::join().await?);
    let lines = BufReader::new(spawn::for_runtime(spawn::ready()?)?).lines();
    let mut state = GuardState { lines, outer, inners };
    let first = state.lines.next_line().await.ok().flatten().and_then(|it| Orders::parse(&it));
    // If `paxos` sent no orders, it never let the command start.
    let is_all_gone = match first {
        Some(orders) => state.enforce_deadline(orders).await,
        None => true,
    };
    if is_all_gone {
        if let Some(outer) = &mut state.outer {
            outer.report_gone().await;
        }
        state.lines.get_mut().write_all(ACK).await?;
    }
    Ok(())
}

struct GuardState {
    /// The messages from `paxos`.
    lines: Lines<BufReader<UnixStream>>,
    /// The connection to the guard of the enclosing `paxos lock`, if there is one.
    outer: Option<OuterGuard>,
    inners: InnerGuards,
}

impl GuardState {
    /// Enforces the deadline, and returns whether the group and all inner groups have exited.
    async fn enforce_deadline(&mut self, mut orders: Orders) -> bool {
        // `is_orphan`: the connection from `paxos` has closed. `was_killed`: SIGKILL was sent to
        // the command's process group. `has_gone`: that group has exited.
        let (mut is_orphan, mut was_killed, mut has_gone) = (false, false, false);
        loop {
            let outer = self.outer.as_ref().map_or(orders.deadline, |outer| outer.deadline);
            let deadline = orders.deadline.earlier(outer);
            self.inners.set_deadline(deadline);
            has_gone |= is_orphan && is_gone(orders.group);
            if has_gone && self.inners.is_empty() {
                return !self.inners.has_lost_one;
            } else if deadline.left().is_zero() && !was_killed && !has_gone {
                orders.kill();
                was_killed = true;
            } else if is_orphan && deadline.plus(KILLED_WAIT_MAX).left().is_zero() {
                let is_dead = has_gone || leftovers::are_all_dead(orders.group);
                return is_dead && self.inners.are_gone().await;
            }
            tokio::select! {
                line = self.lines.next_line(), if !is_orphan => match line.ok().flatten() {
                    Some(line) if line == GONE => has_gone = true,
                    Some(line) => orders = Orders::parse(&line).unwrap_or(orders),
                    None => {
                        (is_orphan, orders) = (true, orders.ending());
                        if !has_gone {
                            orders.terminate();
                        }
                    }
                },
                Some(()) = OptionFuture::from(self.outer.as_mut().map(OuterGuard::changed)) => {}
                () = self.inners.changed() => {}
                () = Moment::sleep_until(|| deadline), if !was_killed && !has_gone => {}
                () = tokio::time::sleep(POLL_INTERVAL), if is_orphan => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_round_trip_and_reject_unsafe_group_ids() {
        let deadline = Moment([Duration::from_secs(7), Duration::from_secs(9)]);
        let orders = Orders { group: Pid::from_raw(42).unwrap(), deadline, grace: POLL_INTERVAL };
        assert_eq!(Orders::parse(&orders.to_line()), Some(orders));
        for line in ["1 7 9 1", "0 7 9 1", "-1 7 9 1", "42 7 9"] {
            assert_eq!(Orders::parse(line), None, "{line}");
        }
    }
}
