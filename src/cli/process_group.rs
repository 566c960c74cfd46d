//! Process groups.

use rustix::process::Pid;

/// That of this program. None if it is outside of this pid namespace, where rustix's own function
/// must not be called.
pub(super) fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

/// A process that has ended counts until it is reaped.
pub(super) fn is_gone(group: Pid) -> bool {
    rustix::process::test_kill_process_group(group) == Err(rustix::io::Errno::SRCH)
}
