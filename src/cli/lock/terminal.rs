//! Gives terminal access to the child command that `paxos lock` runs. To do so, it temporarily
//! makes the command's process group the terminal's foreground group.

use crate::process_group::{is_gone, own_group};
use nix::sys::signal::{self as masks, SigSet};
use paxos_ssh_controller::host::process::is_ignored;
use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use std::fs::File;
use std::io::{self, IsTerminal};

/// The signal that asks `paxos lock` to move its child command to the foreground. For example, a
/// nested `paxos lock` sends it to the outer one. Processes ignore SIGURG by default, so the signal
/// is harmless if it reaches another program.
pub(super) const FOREGROUND_REQUEST: Signal = Signal::URG;

/// The controlling terminal of `paxos lock`.
pub(super) struct Terminal {
    file: File,
    own_group: Pid,
    /// Whether the command should be in the foreground.
    pub(super) is_wanted: bool,
    /// Whether the command has ever been moved to the foreground.
    pub(super) was_lent: bool,
}

impl Terminal {
    /// Opens the controlling terminal, or returns `None` if there is none. Also returns `None` if
    /// our own process group ID is unknown, because we could then never take the foreground back.
    pub(super) fn open() -> Option<Terminal> {
        // If standard input and standard output are both terminals, the command starts in the
        // foreground.
        //
        // In a pipeline, another stage (such as a pager) may need the terminal. The command then
        // stays in the background until SIGTTIN or SIGTTOU shows that it tried to use the terminal.
        //
        // There is one exception. If SIGTTIN is ignored, as it is inside `$(…)` in an interactive
        // bash, an attempt to read the terminal cannot be detected. The command then starts in the
        // foreground whenever standard input is a terminal.
        let is_wanted =
            io::stdin().is_terminal() && (io::stdout().is_terminal() || is_ignored(Signal::TTIN));
        let file = File::open("/dev/tty").ok()?;
        let own_group = own_group()?;
        Some(Terminal { file, own_group, is_wanted, was_lent: false })
    }

    /// Moves `group` to the foreground if it needs the terminal and this process is in the
    /// foreground. Returns whether the group was moved.
    pub(super) fn offer(&mut self, group: Pid) -> bool {
        let has_passed = self.is_wanted && self.pass(self.own_group, group);
        self.was_lent |= has_passed;
        // If an enclosing `paxos lock` still has the terminal, ask it to pass the terminal on.
        let lacks_it = self.is_wanted && !self.was_lent;
        if lacks_it && let Some(lock) = paxos_ssh_controller::ctrl_c::enclosing_lock() {
            let _may_have_ended = kill_process(lock, FOREGROUND_REQUEST);
        }
        has_passed
    }

    /// Moves this process back to the foreground if `group` is in the foreground now.
    ///
    /// It does the same if all processes of the current foreground group have exited. That can
    /// happen when a nested `paxos lock` passes the terminal to its own command and is then killed.
    pub(super) fn take_back(&self, group: Pid) {
        let is_ours = |holder: &Pid| *holder == group || (self.was_lent && is_gone(*holder));
        if let Some(holder) = tcgetpgrp(&self.file).ok().filter(is_ours) {
            self.pass(holder, self.own_group);
        }
    }

    /// Makes `to` the foreground group if `from` is that group now. Returns whether it did.
    fn pass(&self, from: Pid, to: Pid) -> bool {
        if tcgetpgrp(&self.file) != Ok(from) {
            return false;
        }
        // `tcsetpgrp` suspends a background process unless SIGTTOU is blocked.
        let mask = SigSet::from(masks::Signal::SIGTTOU);
        let has_passed = mask.thread_block().is_ok() && tcsetpgrp(&self.file, to).is_ok();
        let _was_blocked = mask.thread_unblock();
        has_passed
    }
}
