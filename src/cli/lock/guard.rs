//! The guard outlives `paxos`. It is told the command's process group, and each new deadline. It
//! kills the group at the deadline, and stops it at once when `paxos` is gone.
//!
//! It ends when the group and those of all inner locks are gone, and says so before.

use super::leftovers;
use super::nesting::{Inners, Outer};
use super::spawn::{self, YES};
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

/// The hidden word that starts it.
pub(crate) const GUARD: &str = "__lock-guard";

/// How often a group that is ending is looked at.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long a killed group is waited for: a process may hang in the kernel, or be left unreaped.
pub(super) const KILLED_WAIT_MAX: Duration = Duration::from_secs(1);

/// Tells the guard that the group is gone, so that its number may soon be another's.
const GONE: &str = "gone";

/// What the guard is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Orders {
    pub(super) group: Pid,
    /// When the group is killed.
    pub(super) deadline: Moment,
    /// The most that it gets between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
}

impl Orders {
    fn to_line(self) -> String {
        let (group, grace) = (self.group.as_raw_pid(), self.grace.as_micros());
        format!("{group} {grace} {}", self.deadline.to_words())
    }

    fn parse(line: &str) -> Option<Orders> {
        let mut words = line.splitn(3, ' ');
        let group = Pid::from_raw(words.next()?.parse().ok().filter(|group| *group > 1)?)?;
        let grace = Duration::from_micros(words.next()?.parse().ok()?);
        Some(Orders { group, grace, deadline: Moment::parse(words.next()?)? })
    }

    /// Those for a group that is asked to end now.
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

/// The guard, as `paxos` sees it.
pub(super) struct Guard {
    link: UnixStream,
    /// Of its socket for inner guards.
    pub(super) name: String,
    /// Once it has ended: whether it has seen all groups go.
    pub(super) verdict: Option<bool>,
}

impl Guard {
    /// Returns once it has blocked its signals.
    pub(super) async fn start() -> io::Result<Guard> {
        let name = format!("paxos-lock-{:032x}", rand::random::<u128>());
        let mut command = spawn::command(GUARD)?;
        command.arg(&name);
        Ok(Guard { link: spawn::start(command).await?, name, verdict: None })
    }

    pub(super) fn tell(&self, orders: Orders) -> io::Result<()> {
        self.send(&orders.to_line())
    }

    pub(super) fn tell_gone(&self) {
        let _may_have_ended = self.send(GONE);
    }

    /// Never waits: a guard whose socket is full does not run.
    fn send(&self, line: &str) -> io::Result<()> {
        rustix::io::write(&self.link, format!("{line}\n").as_bytes())?;
        Ok(())
    }

    /// Resolves once, when it ends. Cancelling is safe.
    pub(super) async fn ended(&mut self) {
        if self.verdict.is_some() {
            return std::future::pending().await;
        }
        self.verdict = Some(spawn::says_yes(&mut self.link).await);
    }
}

/// Is the guard. The word is the name of its socket.
pub(crate) fn run(words: &[OsString]) -> u8 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Ok(runtime), [name]) = (runtime, words) else { return 1 };
    u8::from(runtime.block_on(serve(name)).is_err())
}

async fn serve(name: &OsStr) -> io::Result<()> {
    // What ends `paxos` and the command together must not end it before them.
    SigSet::all().thread_block()?;
    let (inners, outer) = (Inners::listen(name)?, Outer::join().await?);
    let lines = BufReader::new(spawn::for_runtime(spawn::ready()?)?).lines();
    let mut duty = Duty { lines, outer, inners };
    let first = duty.lines.next_line().await.ok().flatten().and_then(|it| Orders::parse(&it));
    let is_all_gone = match first {
        Some(orders) => duty.watch_over(orders).await,
        None => true,
    };
    if is_all_gone {
        if let Some(outer) = &mut duty.outer {
            outer.tell_gone().await;
        }
        duty.lines.get_mut().write_all(YES).await?;
    }
    Ok(())
}

struct Duty {
    /// From `paxos`.
    lines: Lines<BufReader<UnixStream>>,
    outer: Option<Outer>,
    inners: Inners,
}

impl Duty {
    /// Answers whether the group and all inner ones are gone.
    async fn watch_over(&mut self, mut orders: Orders) -> bool {
        let (mut is_orphan, mut was_killed, mut has_gone) = (false, false, false);
        loop {
            let outer = self.outer.as_ref().map_or(orders.deadline, |outer| outer.deadline);
            let deadline = orders.deadline.earlier(outer);
            self.inners.tell(deadline);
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
                Some(()) = OptionFuture::from(self.outer.as_mut().map(Outer::changed)) => {}
                () = self.inners.changed() => {}
                () = Moment::reach(|| deadline), if !was_killed && !has_gone => {}
                () = tokio::time::sleep(LOOK_EVERY), if is_orphan => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_come_back_and_never_name_every_process() {
        let deadline = Moment([Duration::from_secs(7), Duration::from_secs(9)]);
        let orders = Orders { group: Pid::from_raw(42).unwrap(), deadline, grace: LOOK_EVERY };
        assert_eq!(Orders::parse(&orders.to_line()), Some(orders));
        for line in ["1 7 9 1", "0 7 9 1", "-1 7 9 1", "42 7 9"] {
            assert_eq!(Orders::parse(line), None, "{line}");
        }
    }
}
