//! A command that runs beside this program, in its process group.

use super::signals::{STOPPING, Sender, Signals};
use crate::cli::{exit, output};
use crate::wire::show::escape::printable;
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use tokio::process::{Child, Command};

/// `words` are at least one.
pub(super) fn command(words: &[Vec<u8>]) -> Command {
    let mut command = Command::new(OsStr::from_bytes(&words[0]));
    command.args(words[1..].iter().map(|word| OsStr::from_bytes(word)));
    command
}

/// Reports a program that cannot be run, and answers the status that a shell has then.
pub(in crate::cli) fn cannot_run(program: &[u8], error: &io::Error) -> u8 {
    output::stderr(format!("paxos: cannot run \"{}\": {error}\n", printable(program)).as_bytes());
    if error.kind() == io::ErrorKind::NotFound { exit::NOT_FOUND } else { exit::NOT_RUNNABLE }
}

/// Waits for its status, as a shell has it. Cancelling is safe.
pub(super) async fn ended(child: &mut Child) -> u8 {
    let status = child.wait().await.ok();
    let by_exit = status.and_then(|it| u8::try_from(it.code()?).ok());
    by_exit.or_else(|| status?.signal().map(exit::by_signal)).unwrap_or(1)
}

/// None once it is reaped.
pub(super) fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}

/// What a terminal sends, the command has got too; a hangup goes to the session's leader alone.
pub(super) fn pass_on(child: &Child, (signal, sender): (Signal, Sender)) {
    let is_shared = sender == Sender::Terminal
        && !(signal == Signal::HUP && nix::unistd::getsid(None) == Ok(nix::unistd::getpid()));
    if is_shared && STOPPING.contains(&signal) {
        // The command has stopped, and a shell continues only a job that it has seen stop.
        let _is_alive = kill_process(getpid(), Signal::STOP);
    } else if let Some(pid) = pid(child).filter(|_| !is_shared) {
        let _may_have_ended = kill_process(pid, signal);
    }
}

/// Waits for its status, and passes signals on meanwhile.
pub(super) async fn attend(child: &mut Child, signals: &mut Signals) -> u8 {
    loop {
        tokio::select! {
            status = ended(child) => return status,
            signal = signals.next_with_sender() => pass_on(child, signal),
        }
    }
}
