//! Lends the controlling terminal to the command's process group.

use crate::cli::paxos::signals::is_ignored;
use crate::cli::process_group::{is_gone, own_group};
use nix::sys::signal::{self as masks, SigSet};
use rustix::process::{Pid, Signal, kill_process};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use std::fs::File;
use std::io::{self, IsTerminal};

/// Asks `paxos lock` for the terminal. Other programs ignore it.
pub(super) const WANTED: Signal = Signal::URG;

pub(super) struct Terminal {
    file: File,
    own_group: Pid,
    /// Whether the command is to have it.
    pub(super) is_wanted: bool,
    pub(super) was_lent: bool,
}

impl Terminal {
    /// None if there is none, or if it could not be taken back.
    pub(super) fn open() -> Option<Terminal> {
        // In a pipeline another program may need it; the command gets it when it asks. It cannot
        // ask where the signal for that is ignored, as in the `$(…)` of an interactive bash.
        let is_wanted =
            io::stdin().is_terminal() && (io::stdout().is_terminal() || is_ignored(Signal::TTIN));
        let (file, own_group) = (File::open("/dev/tty").ok()?, own_group()?);
        Some(Terminal { file, own_group, is_wanted, was_lent: false })
    }

    /// Lends it, if it is wanted and we are in the foreground. Answers whether that happened.
    pub(super) fn offer(&mut self, group: Pid) -> bool {
        let has_passed = self.is_wanted && self.pass(self.own_group, group);
        self.was_lent |= has_passed;
        let lacks_it = self.is_wanted && !self.was_lent;
        if let Some(lock) = crate::ctrl_c::enclosing_lock().filter(|_| lacks_it) {
            let _may_have_ended = kill_process(lock, WANTED);
        }
        has_passed
    }

    /// Also from a group that has ended, such as that of an inner lock whose `paxos` was killed.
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
        // A process in the background is stopped by this call, unless it blocks the signal.
        let mask = SigSet::from(masks::Signal::SIGTTOU);
        let has_passed = mask.thread_block().is_ok() && tcsetpgrp(&self.file, to).is_ok();
        let _was_blocked = mask.thread_unblock();
        has_passed
    }
}
