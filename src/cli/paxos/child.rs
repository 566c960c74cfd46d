//! Supervises the child processes of `lock`, `elect`, `register` and `watch`: starts them, forwards
//! signals to them, and collects their exit statuses.
//!
//! This code must run on a single-threaded runtime. Otherwise, another thread could reap a child
//! just before we signal it, and the signal could reach an unrelated process that reused the PID.

use super::signals::{SUSPENDING, Sender, Signals, TERMINATING};
use crate::{exit, output};
use nix::sys::signal::{SIGCHLD, SigSet};
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus};
use rustix::process::{getpid, kill_process, wait, waitid};
use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

/// Reaps every child of this process, including the orphans that it inherits as PID 1 in a
/// container.
///
/// The reaper consumes the exit statuses of all children. A process must therefore have only one
/// reaper, and must use [`Reaper::spawn`] for any child whose status it needs.
#[derive(Clone)]
pub(crate) struct Reaper {
    running: Arc<Mutex<HashMap<Pid, watch::Sender<Option<WaitStatus>>>>>,
}

impl Reaper {
    /// Starts a task that reaps children until the runtime shuts down.
    pub(crate) fn start() -> Result<Reaper, Failure> {
        let mut exits = Signals::of(&[Signal::CHILD])?;
        // The signal mask is inherited, and the parent process may have blocked SIGCHLD.
        let _never_fails = SigSet::from(SIGCHLD).thread_unblock();
        let reaper = Reaper { running: Arc::default() };
        let in_task = reaper.clone();
        tokio::spawn(async move {
            loop {
                in_task.reap();
                exits.next().await;
            }
        });
        Ok(reaper)
    }

    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let pid = Pid::from_child(&command.spawn()?);
        let (sender, status) = watch::channel(None);
        self.running.lock().unwrap_or_else(PoisonError::into_inner).insert(pid, sender);
        Ok(Child { pid, status })
    }

    /// Reaps the children that have already exited, without blocking.
    pub(crate) fn reap(&self) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if let Some(sender) = running.remove(&pid) {
                sender.send_replace(Some(status));
            }
        }
    }

    /// Returns whether this process has a child, whether it is running or has not been reaped yet.
    pub(crate) fn has_children(&self) -> bool {
        let only_peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::All, only_peek), Err(Errno::CHILD))
    }
}

/// Returns the exit code, or 128 plus the signal number if the process was killed.
fn shell_status(status: WaitStatus) -> u8 {
    let by_exit = status.exit_status().and_then(|code| u8::try_from(code).ok());
    by_exit.or(status.terminating_signal().map(exit::by_signal)).unwrap_or(Code::Internal.exit())
}

/// A handle to a child process. Dropping the handle does not affect the process.
#[derive(Clone)]
pub(crate) struct Child {
    pub(crate) pid: Pid,
    status: watch::Receiver<Option<WaitStatus>>,
}

impl Child {
    /// Returns the exit status as a shell reports it, or `None` until the child has been reaped.
    pub(crate) fn status(&self) -> Option<u8> {
        self.status.borrow().map(shell_status)
    }

    /// Waits for the child to exit, and returns its status. Cancel safe.
    pub(crate) async fn wait(&self) -> u8 {
        // This fails only if the reaper is gone, in which case the status below is `None`.
        let _ = self.status.clone().wait_for(Option::is_some).await.is_ok();
        self.status().unwrap_or(Code::Internal.exit())
    }

    /// Sends a signal to the child. Does nothing if the child has been reaped, because another
    /// process may have its PID by now.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.status().is_none() {
            let _may_have_exited = kill_process(self.pid, signal);
        }
    }
}

/// Builds a command from a program name and its arguments. `args` must not be empty.
pub(super) fn command(args: &[Vec<u8>]) -> Command {
    let mut command = Command::new(OsStr::from_bytes(&args[0]));
    command.args(args[1..].iter().map(|word| OsStr::from_bytes(word)));
    command
}

/// Reports that `program` could not be executed, and returns status 126 or 127 as a shell would.
pub(crate) fn cannot_run(program: &[u8], error: &io::Error) -> u8 {
    let program = printable(program);
    let hint = "check the program's path and its permissions";
    output::stderr(format!("paxos: cannot run \"{program}\": {error}; {hint}\n").as_bytes());
    if error.kind() == io::ErrorKind::NotFound { exit::NOT_FOUND } else { exit::NOT_RUNNABLE }
}

/// Forwards a signal to a child that shares our process group.
///
/// Signals from the terminal are not forwarded, because the terminal sends them to the whole group,
/// including the child. The exception is SIGHUP when this process is the session leader. A terminal
/// hangup signals only the session leader, so that SIGHUP must be forwarded.
pub(super) fn forward(child: Option<&Child>, (signal, sender): (Signal, Sender)) {
    let went_to_group = sender == Sender::Terminal
        && !(signal == Signal::HUP && nix::unistd::getsid(None) == Ok(nix::unistd::getpid()));
    if went_to_group && SUSPENDING.contains(&signal) {
        // The terminal sent SIGTTIN or SIGTTOU to the whole group, for example because the child
        // tried to read from the terminal while in the background. This process is still running,
        // because it has a handler for that signal. Suspend it explicitly, so that the shell sees a
        // stopped job and can resume it.
        let _ = kill_process(getpid(), Signal::STOP);
    }
    let Some(child) = child else { return };
    if !went_to_group {
        child.signal(signal);
    }
    // A suspended child must be resumed to handle the signal.
    if TERMINATING.contains(&signal) {
        child.signal(Signal::CONT);
    }
}

/// Forwards signals until one of `wanted` arrives, and returns that signal without forwarding it.
/// Cancel safe.
pub(super) async fn forward_until(
    child: Option<&Child>,
    signals: &mut Signals,
    wanted: &[Signal],
) -> (Signal, Sender) {
    loop {
        match signals.next_with_sender().await {
            received if wanted.contains(&received.0) => return received,
            received => forward(child, received),
        }
    }
}

/// Forwards signals until the child exits.
pub(super) async fn forward_until_exit(child: &Child, signals: &mut Signals) {
    tokio::select! {
        _ = child.wait() => {}
        _ = forward_until(Some(child), signals, &[]) => {}
    }
}
