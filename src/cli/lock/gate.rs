//! The *gate* is the helper process that executes the command of `paxos lock NAME -- COMMAND`.
//!
//! Another helper, the *guard*, starts the gate, and kills the command before the lock expires. The
//! gate ensures that the command cannot start before the guard and the terminal are ready:
//!
//! 1. The gate suspends itself.
//! 2. `paxos` sends the first deadline to the guard, and gives the terminal to the gate's group.
//! 3. `paxos` resumes the gate, which calls `exec`.

use crate::exit::{NOT_FOUND, NOT_RUNNABLE};
use crate::paxos::child::cannot_run;
use rustix::process::{Signal, getpid, kill_process};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The internal subcommand that starts the gate.
pub(crate) const GATE: &str = "__lock-gate";

/// Runs the gate process. Returns only if the command cannot be executed, with status 126 or 127 as
/// in a shell.
pub(crate) fn run(command: &[OsString]) -> u8 {
    let Some((program, arguments)) = command.split_first() else { return NOT_FOUND };
    // After waking up, check that the guard is still the parent, because the command must not run
    // without it. If the guard dies while the gate is suspended, the kernel may wake the gate with
    // SIGHUP and SIGCONT. It sends these signals whenever a process group with a stopped member
    // becomes orphaned.
    let parent = rustix::process::getppid();
    if kill_process(getpid(), Signal::STOP).is_err() || rustix::process::getppid() != parent {
        return NOT_RUNNABLE;
    }
    let error = Command::new(program).args(arguments).exec();
    cannot_run(program.as_bytes(), &error)
}
