//! The ear is a member of the command's process group, and hears what the terminal signals there.
//!
//! `paxos` sees only what becomes of the group's leader, and many programs catch these signals.
//!
//! | signal | the ear |
//! |---|---|
//! | SIGINT | tells at the end that Ctrl-C was pressed |
//! | SIGTTIN, SIGTTOU | asks `paxos` for the terminal |
//! | SIGTSTP | continues the group: suspended, it would hold the lock and the terminal for ever |

use super::spawn::{self, ANSWER_LIMIT, YES};
use super::terminal::WANTED;
use crate::ctrl_c::Interrupts;
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{self, Pid, getppid, kill_current_process_group, kill_process};
use signal_hook::iterator::Signals;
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
    let (Some(parent), stops) = (getppid(), [Signal::SIGTTIN, Signal::SIGTTOU, Signal::SIGTSTP])
    else {
        return Err(io::ErrorKind::NotFound.into());
    };
    let mut interrupts = Interrupts::new([Signal::SIGINT as i32])?;
    let mut stopped = Signals::new(stops.map(|signal| signal as i32))?;
    // Each thread takes only its own signals, so a SIGINT is noted before the answer is given.
    SigSet::all().thread_block()?;
    std::thread::Builder::new().spawn(move || {
        let _never_fails = stops.into_iter().collect::<SigSet>().thread_unblock();
        for signal in &mut stopped {
            let _may_be_gone = if signal == Signal::SIGTSTP as i32 {
                kill_current_process_group(process::Signal::CONT)
            } else {
                kill_process(parent, WANTED)
            };
        }
    })?;
    SigSet::from(Signal::SIGINT).thread_unblock()?;
    let parent = parent.as_raw_pid();
    let mut link = spawn::ready()?;
    io::copy(&mut link, &mut io::sink())?;
    // `paxos` passes on signals that it gets itself. An inner `paxos lock` passes on a Ctrl-C.
    if interrupts.pending().any(|origin| origin.process.is_none_or(|from| from.pid != parent)) {
        link.write_all(YES)?;
    }
    Ok(())
}
