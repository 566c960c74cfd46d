//! Queries about Unix process groups.

use rustix::process::Pid;

/// Returns the process group ID of this process, or `None` if the group is outside this PID
/// namespace.
///
/// For such a group, the `getpgrp` system call returns 0. This function uses the nix crate, because
/// the wrapper in the rustix crate assumes a nonzero result.
pub(super) fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

/// Returns whether the group has no members. A zombie counts as a member until it is reaped.
pub(super) fn is_gone(group: Pid) -> bool {
    rustix::process::test_kill_process_group(group) == Err(rustix::io::Errno::SRCH)
}
