//! The *guard* is a helper process of `paxos lock NAME -- COMMAND`. It ensures that neither the
//! command nor its descendants outlive the lock, even if `paxos` hangs or dies.
//!
//! The guard is the command's parent, and adopts its orphaned descendants. `paxos` sends the guard
//! a new deadline after each lease renewal, and the guard kills all descendants at that deadline.
//! If `paxos` dies, the guard starts terminating them immediately.
//!
//! The guard starts the command through the [gate](super::gate), a helper that stays suspended
//! until the guard has its first deadline.
//!
//! The guard exits with status 0 when no process that the lock covers is left.

use super::descendants::{self, Descendants, POLL_INTERVAL, Scope};
use super::gate::GATE;
use super::processes::{Birth, Process};
use super::spawn;
use crate::paxos::child::{Child, Reaper};
use crate::paxos::signals::Signals;
use nix::sys::signal::{SIGCHLD, SigSet};
use paxos_ssh_interface::recipes::clock::Moment;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;

/// The internal subcommand that starts the guard.
pub(crate) const GUARD: &str = "__lock-guard";

/// What the guard has to do about the command's processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Let them run until the deadline.
    Running,
    /// The command has exited. Let them run until the deadline, and exit when they are gone.
    Lingering(Scope),
    /// Terminate them now, kill them at the deadline, and exit when they are gone.
    Stopping(Scope),
}

/// The instructions that `paxos` sends to the guard.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Orders {
    pub(super) stage: Stage,
    #[serde(with = "MomentFields")]
    pub(super) deadline: Moment,
    /// The maximum time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Moment")]
struct MomentFields([Duration; 2]);

impl Orders {
    /// Returns the orders to stop the processes of `scope`. The new deadline is the earlier of the
    /// current deadline and `now + grace`.
    pub(super) fn stopping(self, scope: Scope) -> Orders {
        let deadline = self.deadline.earlier(Moment::now().plus(self.grace));
        Orders { stage: Stage::Stopping(scope), deadline, ..self }
    }
}

/// The guard's first report: the gate is waiting to execute the command.
#[derive(Serialize, Deserialize)]
struct Started {
    command: i32,
    guard: Option<Birth>,
}

/// The socket between `paxos` and the guard. Each message is a line of JSON.
///
/// `paxos` sends the command, and then any number of [`Orders`]. The guard sends the result of the
/// start, and then the command's exit status.
struct Link(Lines<BufReader<UnixStream>>);

impl Link {
    fn new(stream: UnixStream) -> Link {
        Link(BufReader::new(stream).lines())
    }

    async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.0.get_mut().write_all(&to_line(message)).await
    }

    /// Returns `None` if the other process has exited. Cancel safe.
    async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

fn to_line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("messages contain no maps");
    line.push(b'\n');
    line
}

/// The handle through which `paxos` controls the guard.
pub(super) struct Guard {
    process: Child,
    link: Link,
    /// The command's exit status, once the guard has reported it.
    pub(super) command_status: Option<u8>,
    /// Whether the covered processes were gone when the guard exited. `None` while it is running.
    pub(super) all_exited: Option<bool>,
}

impl Guard {
    /// Starts the guard, which starts the gate of `command`. The gate is left suspended.
    pub(super) async fn start(
        command: &[Vec<u8>],
        variables: &[(&str, &OsStr)],
        reaper: &Reaper,
    ) -> io::Result<(Guard, Descendants)> {
        let mut guard = spawn::command(GUARD)?;
        guard.envs(variables.iter().copied());
        let (process, stream) = spawn::start(guard, reaper).await?;
        spawn::send_standard_streams(&stream)?;
        let mut link = Link::new(stream);
        // Send the command over the socket instead of passing it as arguments. Otherwise
        // `pkill -f COMMAND` would kill the guard too.
        link.send(&command).await?;
        let reply = tokio::time::timeout(spawn::HELPER_TIMEOUT, link.receive()).await?;
        let reply: Result<Started, String> = reply.ok_or(io::ErrorKind::UnexpectedEof)?;
        let started = reply.map_err(io::Error::other)?;
        let group = Pid::from_raw(started.command).ok_or(io::ErrorKind::InvalidData)?;
        let guard = Guard { process, link, command_status: None, all_exited: None };
        Ok((guard, Descendants::new(group, started.guard)))
    }

    /// Sends orders without blocking. Fails if the guard has exited or has stopped reading.
    pub(super) fn send(&mut self, orders: Orders) -> io::Result<()> {
        rustix::io::write(self.link.0.get_ref().get_ref(), &to_line(&orders))?;
        Ok(())
    }

    /// Resumes the guard, in case someone has suspended it.
    pub(super) fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Waits until `command_status` or `all_exited` is set. Cancel safe.
    pub(super) async fn changed(&mut self) {
        if self.all_exited.is_some() {
            return std::future::pending().await;
        }
        match self.link.receive().await {
            Some(status) => self.command_status = Some(status),
            None => self.all_exited = Some(self.process.wait().await == 0),
        }
    }
}

/// Runs the guard process and returns its exit status.
pub(crate) fn run() -> u8 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve())) {
        Ok(()) => 0,
        Err(_) => 1,
    }
}

async fn serve() -> io::Result<()> {
    let socket = spawn::ready()?;
    let [stdin, stdout, stderr] = spawn::receive_standard_streams(&socket)?;
    let mut link = Link::new(spawn::for_runtime(socket)?);
    let words: Vec<Vec<u8>> = link.receive().await.ok_or(io::ErrorKind::UnexpectedEof)?;
    let reaper = Reaper::start().map_err(|it| io::Error::other(it.message))?;
    let exits = Signals::of(&[Signal::CHILD]).map_err(|it| io::Error::other(it.message))?;
    let adopts = descendants::adopt_orphans();

    let mut gate = spawn::command(GATE)?;
    gate.args(words.iter().map(|word| OsStr::from_bytes(word)));
    gate.stdin(stdin).stdout(stdout).stderr(stderr.try_clone()?);
    let command = match start_gate(gate, &reaper) {
        Ok(command) => command,
        Err(error) => return link.send(&Err::<Started, _>(error.to_string())).await,
    };
    let birth = Process::current().map(|process| process.birth);
    let started = Started { command: command.pid.as_raw_pid(), guard: birth };
    let _paxos_may_be_gone = link.send(&Ok::<_, String>(started)).await;
    // If `paxos` sends no orders, it never lets the command start.
    let Some(orders) = link.receive().await else {
        command.signal(Signal::KILL);
        return Ok(());
    };
    let descendants = Descendants::new(command.pid, birth);
    let state = GuardState {
        link: Some(link),
        stderr: Some(stderr.into()),
        command: Some(command),
        descendants,
        reaper,
        exits,
        adopts,
    };
    state.enforce(orders).await;
    Ok(())
}

/// Starts the gate, and waits until it has suspended itself.
fn start_gate(mut gate: std::process::Command, reaper: &Reaper) -> io::Result<Child> {
    let command = reaper.spawn(&mut gate)?;
    // Block signals, so that the guard survives a signal sent to all of the job's processes. Do so
    // only now, because the command would inherit the mask.
    let mut blocked = SigSet::all();
    blocked.remove(SIGCHLD);
    blocked.thread_block()?;
    if !waitpid(Some(command.pid), WaitOptions::UNTRACED)?.is_some_and(|(_, it)| it.stopped()) {
        return Err(io::Error::other("its process exited during startup"));
    }
    Ok(command)
}

struct GuardState {
    /// `None` once `paxos` has died.
    link: Option<Link>,
    /// The standard error of `paxos`. `None` once the guard has used it to report survivors.
    stderr: Option<File>,
    /// `None` once the command has exited.
    command: Option<Child>,
    descendants: Descendants,
    reaper: Reaper,
    exits: Signals,
    /// Whether the guard adopts orphans. It then has a child for as long as it has any descendant.
    adopts: bool,
}

impl GuardState {
    /// Follows the orders of `paxos` until the covered processes have exited.
    async fn enforce(mut self, mut orders: Orders) {
        loop {
            let is_due = orders.deadline.left().is_zero();
            if is_due && !matches!(orders.stage, Stage::Stopping(_)) {
                orders = orders.stopping(Scope::All);
            }
            if self.is_over(orders.stage).await {
                return;
            }
            let pause = match orders.stage {
                Stage::Running => Duration::MAX,
                Stage::Lingering(_) => POLL_INTERVAL,
                Stage::Stopping(scope) => {
                    if is_due && scope == Scope::All {
                        descendants::kill_own_descendants();
                    }
                    self.descendants.stop(scope, orders.deadline);
                    self.report_survivors(orders.deadline);
                    descendants::stop_interval(orders.deadline)
                }
            };
            let deadline = orders.deadline;
            tokio::select! {
                biased;
                next = next_orders(&mut self.link) => orders = match next {
                    // A renewal that arrives after the deadline cannot revive the command.
                    Some(_) if orders.stage == Stage::Stopping(Scope::All) => orders,
                    Some(next) => next,
                    None => orders.stopping(Scope::All),
                },
                _ = self.exits.next() => {}
                () = Moment::sleep_until(|| deadline), if !is_due => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Reaps, reports the command's exit, and returns whether the covered processes are gone.
    async fn is_over(&mut self, stage: Stage) -> bool {
        self.reaper.reap();
        if let Some(command) = &self.command {
            let Some(status) = command.status() else { return false };
            self.command = None;
            if let Some(link) = &mut self.link {
                let _paxos_may_be_gone = link.send(&status).await;
            }
        }
        match stage {
            _ if self.adopts && !self.reaper.has_children() => true,
            Stage::Running => false,
            // The guard still has a child, and `Scope::All` covers every child.
            Stage::Lingering(Scope::All) | Stage::Stopping(Scope::All) if self.adopts => false,
            Stage::Lingering(scope) | Stage::Stopping(scope) => self.descendants.are_gone(scope),
        }
    }

    /// Reports processes that have survived SIGKILL, if `paxos` is no longer there to do so.
    fn report_survivors(&mut self, deadline: Moment) {
        if self.link.is_none()
            && descendants::is_overdue(deadline)
            && let Some(mut stderr) = self.stderr.take()
        {
            let note = format!(
                "paxos: cannot stop {}, and the lock expires because paxos was killed; stop \
                 them as root\n",
                self.descendants.describe(Scope::All)
            );
            let _unreportable = stderr.write_all(note.as_bytes());
        }
    }
}

/// Returns the next orders, or `None` when `paxos` dies. Later calls never complete. Cancel safe.
async fn next_orders(link: &mut Option<Link>) -> Option<Orders> {
    let Some(open) = link else { return std::future::pending().await };
    let orders = open.receive().await;
    if orders.is_none() {
        *link = None;
    }
    orders
}
