//! Exit statuses of `paxos` and `paxos-ctl`. The mapping from error codes to exit statuses is in
//! `wire/error/`.

use paxos_ssh_interface::wire::error::Code;

/// Success.
pub const DONE: u8 = 0;

/// Converts a remote command's exit status into an exit status for this process. Values of 255 and
/// above become the status of an internal error: 255 would look like a failure of `ssh` itself, and
/// larger values do not fit.
pub fn from_remote(status: u32) -> u8 {
    match u8::try_from(status) {
        Ok(255) | Err(_) => Code::Internal.exit(),
        Ok(status) => status,
    }
}

/// Returns the status that a shell reports for a process killed by `signal`.
pub(super) fn by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(Code::Internal.exit())
}

/// The shell's conventional statuses: 127 if a command is not found, and 126 if it cannot be
/// executed.
pub(super) const NOT_FOUND: u8 = 127;
pub(super) const NOT_RUNNABLE: u8 = 126;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_s_own_status_is_never_passed_on() {
        assert_eq!(from_remote(0), DONE);
        assert_eq!(from_remote(69), 69);
        assert_eq!(from_remote(255), 1);
        assert_eq!(from_remote(256), 1);
        assert!(Code::GENERAL.iter().all(|code| code.exit() != 255));
    }
}
