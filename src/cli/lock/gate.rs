//! The gate becomes the command. It first stops itself, so that nothing runs before the guard knows
//! the process group.

use crate::cli::exit::{NOT_FOUND, NOT_RUNNABLE};
use crate::cli::paxos::child::cannot_run;
use rustix::process::{Signal, getpid, kill_process};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The hidden word that starts it.
pub(crate) const GATE: &str = "__lock-gate";

/// Is the gate. Returns only if the command cannot be run, with the status that a shell has then.
pub(crate) fn run(command: &[OsString]) -> u8 {
    let Some((program, arguments)) = command.split_first() else { return NOT_FOUND };
    // If `paxos` dies meanwhile, the kernel ends this orphaned, stopped group by SIGHUP.
    let parent = rustix::process::getppid();
    if kill_process(getpid(), Signal::STOP).is_err() || rustix::process::getppid() != parent {
        return NOT_RUNNABLE;
    }
    let error = Command::new(program).args(arguments).exec();
    cannot_run(program.as_bytes(), &error)
}
