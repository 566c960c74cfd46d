//! Runs a child process in the same process group as `paxos`, and forwards signals to it.

use super::signals::{STOPPING, Sender, Signals};
use crate::cli::{exit, output};
use crate::wire::show::escape::printable;
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use tokio::process::{Child, Command};

/// Builds a command from a program name and its arguments. `words` must not be empty.
pub(super) fn command(words: &[Vec<u8>]) -> Command {
    let mut command = Command::new(OsStr::from_bytes(&words[0]));
    command.args(words[1..].iter().map(|word| OsStr::from_bytes(word)));
    command
}

/// Reports that `program` could not be executed, and returns status 126 or 127 as a shell would.
pub(in crate::cli) fn cannot_run(program: &[u8], error: &io::Error) -> u8 {
    output::stderr(format!("paxos: cannot run \"{}\": {error}\n", printable(program)).as_bytes());
    if error.kind() == io::ErrorKind::NotFound { exit::NOT_FOUND } else { exit::NOT_RUNNABLE }
}

/// Waits for the child, and returns its exit code, or 128 plus the signal number if it was killed.
/// Cancel safe.
pub(super) async fn ended(child: &mut Child) -> u8 {
    let status = child.wait().await.ok();
    let by_exit = status.and_then(|it| u8::try_from(it.code()?).ok());
    by_exit.or_else(|| status?.signal().map(exit::by_signal)).unwrap_or(1)
}

/// Returns the child's PID, or `None` if the child has been reaped.
pub(super) fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}

/// Forwards a signal unless the child has already received it. The terminal sends signals to the
/// whole process group, except that a hangup goes only to the session leader.
pub(super) fn pass_on(child: &Child, (signal, sender): (Signal, Sender)) {
    let is_shared = sender == Sender::Terminal
        && !(signal == Signal::HUP && nix::unistd::getsid(None) == Ok(nix::unistd::getpid()));
    if is_shared && STOPPING.contains(&signal) {
        // The signal suspended the child. Suspend this process too, so that the shell sees a
        // stopped job and can resume it.
        let _is_alive = kill_process(getpid(), Signal::STOP);
    } else if let Some(pid) = pid(child).filter(|_| !is_shared) {
        let _may_have_ended = kill_process(pid, signal);
    }
}

/// Forwards signals until the child exits, and returns its exit status.
pub(super) async fn attend(child: &mut Child, signals: &mut Signals) -> u8 {
    loop {
        tokio::select! {
            status = ended(child) => return status,
            signal = signals.next_with_sender() => pass_on(child, signal),
        }
    }
}
