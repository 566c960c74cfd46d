//! The process group of this program.

use rustix::process::Pid;

/// None if it is outside of this pid namespace, where rustix's own function must not be called.
pub(super) fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}
