//! Lets the command of `paxos lock` use the terminal, by temporarily making the command's process
//! group the foreground group.

use crate::cli::paxos::signals::is_ignored;
use crate::cli::process_group::{is_gone, own_group};
use nix::sys::signal::{self as masks, SigSet};
use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use std::fs::File;
use std::io::{self, IsTerminal};

/// The signal that asks `paxos lock` to move its command to the foreground. SIGURG is ignored by
/// default, so it is harmless if it reaches another program.
pub(super) const WANTED: Signal = Signal::URG;

pub(super) struct Terminal {
    file: File,
    own_group: Pid,
    /// Whether the command should be in the foreground.
    pub(super) is_wanted: bool,
    pub(super) was_lent: bool,
}

impl Terminal {
    /// Opens the controlling terminal, or returns `None` if there is none. Also returns `None` if
    /// our own process group ID is unknown, because we could then never take the foreground back.
    pub(super) fn open() -> Option<Terminal> {
        // If both input and output are the terminal, the command starts in the foreground.
        //
        // In a pipeline, another stage (such as a pager) may need the terminal. The command then
        // stays in the background until SIGTTIN or SIGTTOU shows that it tried to use the terminal.
        //
        // Inside `$(…)`, an interactive bash ignores SIGTTIN, so that signal would never arrive. In
        // this case too, the command starts in the foreground.
        let is_wanted =
            io::stdin().is_terminal() && (io::stdout().is_terminal() || is_ignored(Signal::TTIN));
        let (file, own_group) = (File::open("/dev/tty").ok()?, own_group()?);
        Some(Terminal { file, own_group, is_wanted, was_lent: false })
    }

    /// Moves `group` to the foreground if it needs the terminal and this process is in the
    /// foreground. Returns whether the group was moved.
    pub(super) fn offer(&mut self, group: Pid) -> bool {
        let has_passed = self.is_wanted && self.pass(self.own_group, group);
        self.was_lent |= has_passed;
        let lacks_it = self.is_wanted && !self.was_lent;
        if let Some(lock) = crate::ctrl_c::enclosing_lock().filter(|_| lacks_it) {
            let _may_have_ended = kill_process(lock, WANTED);
        }
        has_passed
    }

    /// Takes the foreground back from `group`. Also takes it back if the current foreground group
    /// has exited, which can happen when a nested `paxos lock` is killed.
    pub(super) fn take_back(&self, group: Pid) {
        let is_ours = |holder: &Pid| *holder == group || (self.was_lent && is_gone(*holder));
        if let Some(holder) = tcgetpgrp(&self.file).ok().filter(is_ours) {
            self.pass(holder, self.own_group);
        }
    }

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
