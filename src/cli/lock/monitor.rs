//! The *signal monitor* is a helper process of `paxos lock NAME -- COMMAND`. It joins the command's
//! process group to observe the signals that the terminal sends to that group.
//!
//! `paxos` cannot observe these signals itself. It only sees the command's wait status, which
//! reveals nothing if the command catches the signal.
//!
//! * On SIGINT, the monitor records that Ctrl-C was pressed, and reports this before it exits.
//! * On SIGTTIN or SIGTTOU, the monitor asks `paxos` to move the group to the foreground.
//! * On SIGTSTP, the monitor resumes the group, because a suspended command would hold the lock and
//!   the terminal forever.

use super::spawn::{self, ACK, HELPER_TIMEOUT};
use super::terminal::FOREGROUND_REQUEST;
use crate::paxos::child::Reaper;
use nix::sys::signal::{SigSet, Signal};
use paxos_ssh_controller::ctrl_c::Interrupts;
use rustix::process::{self, Pid, getppid, kill_current_process_group, kill_process};
use signal_hook::iterator::Signals;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

/// The internal subcommand that starts the monitor.
pub(crate) const MONITOR: &str = "__lock-ear";

/// The handle through which `paxos` controls the monitor.
pub(super) struct SignalMonitor(UnixStream);

impl SignalMonitor {
    pub(super) async fn start(group: Pid, reaper: &Reaper) -> io::Result<SignalMonitor> {
        let mut command = spawn::command(MONITOR)?;
        command.process_group(group.as_raw_pid());
        let (_process, link) = spawn::start(command, reaper).await?;
        Ok(SignalMonitor(link))
    }

    /// Tells the monitor to exit, and returns whether it observed Ctrl-C.
    pub(super) async fn saw_ctrl_c(mut self) -> bool {
        let query = async { self.0.shutdown().await.is_ok() && spawn::read_ack(&mut self.0).await };
        tokio::time::timeout(HELPER_TIMEOUT, query).await.unwrap_or(false)
    }
}

/// Runs the monitor process and returns its exit status.
pub(crate) fn run() -> u8 {
    if listen().is_ok() { 0 } else { 1 }
}

fn listen() -> io::Result<()> {
    let Some(parent) = getppid() else { return Err(io::ErrorKind::NotFound.into()) };
    let stop_signals = [Signal::SIGTTIN, Signal::SIGTTOU, Signal::SIGTSTP];
    let mut interrupts = Interrupts::new([Signal::SIGINT as i32])?;
    let mut received_stops = Signals::new(stop_signals.map(|signal| signal as i32))?;

    // Only the main thread may handle SIGINT. If another thread handled it, the main thread could
    // send its final report before that handler had recorded the Ctrl-C. Therefore block all
    // signals before spawning the thread below, which inherits the mask.
    SigSet::all().thread_block()?;
    std::thread::Builder::new().spawn(move || {
        let _never_fails = stop_signals.into_iter().collect::<SigSet>().thread_unblock();
        for signal in &mut received_stops {
            let _may_be_gone = if signal == Signal::SIGTSTP as i32 {
                kill_current_process_group(process::Signal::CONT)
            } else {
                kill_process(parent, FOREGROUND_REQUEST)
            };
        }
    })?;
    SigSet::from(Signal::SIGINT).thread_unblock()?;

    let parent = parent.as_raw_pid();
    let mut link = spawn::ready()?;
    // Wait until `paxos` shuts down its end of the socket.
    io::copy(&mut link, &mut io::sink())?;
    // Report to the parent (`paxos`) whether Ctrl-C was pressed. Every SIGINT counts as Ctrl-C,
    // unless the parent sent it. Counting only signals from the terminal would not be enough: the
    // command may be a nested `paxos lock`, which receives the Ctrl-C and forwards it to this
    // process group.
    if interrupts.pending().any(|origin| origin.process.is_none_or(|from| from.pid != parent)) {
        link.write_all(ACK)?;
    }
    Ok(())
}
