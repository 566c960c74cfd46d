//! The gate becomes the command. It first stops itself, so that nothing runs before the guard knows
//! the process group.

use crate::cli::output;
use crate::wire::show::escape::printable;
use rustix::process::{Signal, getpid, kill_process};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The hidden word that starts it.
pub(crate) const GATE: &str = "__lock-gate";

/// Is the gate. Returns only if the command cannot be run, with the status that a shell has then.
pub(crate) fn run(command: &[OsString]) -> u8 {
    const NOT_FOUND: u8 = 127;
    const NOT_RUNNABLE: u8 = 126;
    let Some((program, arguments)) = command.split_first() else { return NOT_FOUND };
    // If `paxos` dies meanwhile, the kernel ends this orphaned, stopped group by SIGHUP.
    let parent = rustix::process::getppid();
    if kill_process(getpid(), Signal::STOP).is_err() || rustix::process::getppid() != parent {
        return NOT_RUNNABLE;
    }
    let error = Command::new(program).args(arguments).exec();
    let program = printable(program.as_bytes());
    output::stderr(format!("paxos: cannot run \"{program}\": {error}\n").as_bytes());
    if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE }
}
