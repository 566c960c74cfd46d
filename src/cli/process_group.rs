//! Queries about Unix process groups.

use rustix::process::Pid;

/// Returns the group ID of this process, or `None` if the group is outside this PID namespace. The
/// kernel returns 0 in that case. rustix's `getpgrp` assumes a nonzero result, so nix is used.
pub(super) fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

/// Returns whether the group has no members. A zombie counts as a member until it is reaped.
pub(super) fn is_gone(group: Pid) -> bool {
    rustix::process::test_kill_process_group(group) == Err(rustix::io::Errno::SRCH)
}
