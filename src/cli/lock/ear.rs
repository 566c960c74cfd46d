//! The ear tells whether Ctrl-C was pressed while the command had the terminal.
//!
//! The terminal then signals only the command's process group. The command's exit status does not
//! show it, for many programs catch the signal. So the ear is a member of that group.

use super::spawn::{self, ANSWER_LIMIT, YES};
use crate::ctrl_c::Interrupts;
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, getppid};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

/// The hidden word that starts it.
pub(crate) const EAR: &str = "__lock-ear";

/// The ear, as `paxos` sees it.
pub(super) struct Ear(UnixStream);

impl Ear {
    pub(super) async fn start(group: Pid) -> io::Result<Ear> {
        let mut command = spawn::command(EAR)?;
        command.process_group(group.as_raw_pid());
        spawn::start(command).await.map(Ear)
    }

    /// Ends it, and answers whether it has heard Ctrl-C.
    pub(super) async fn has_heard(mut self) -> bool {
        let asking =
            async { self.0.shutdown().await.is_ok() && spawn::says_yes(&mut self.0).await };
        tokio::time::timeout(ANSWER_LIMIT, asking).await.unwrap_or(false)
    }
}

/// Is the ear.
pub(crate) fn run() -> u8 {
    u8::from(listen().is_err())
}

fn listen() -> io::Result<()> {
    let (parent, mut others) = (Pid::as_raw(getppid()), SigSet::all());
    let mut interrupts = Interrupts::new([Signal::SIGINT as i32])?;
    others.remove(Signal::SIGINT);
    others.thread_block()?;
    let mut link = spawn::ready()?;
    io::copy(&mut link, &mut io::sink())?;
    // `paxos` passes on signals that it gets itself. An inner `paxos lock` passes on a Ctrl-C.
    if interrupts.pending().any(|origin| origin.process.is_none_or(|from| from.pid != parent)) {
        link.write_all(YES)?;
    }
    Ok(())
}
