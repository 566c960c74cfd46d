//! Exit statuses of both programs; the table is in `wire/error/`, beside the codes that they go
//! with.

use crate::wire::error::Code;

/// Success.
pub const DONE: u8 = 0;

/// The exit status of a command on a node, as this program's own. What does not fit, and 255, which
/// a reader would take for ssh's own failure, become "internal".
pub fn from_remote(status: u32) -> u8 {
    match u8::try_from(status) {
        Ok(255) | Err(_) => Code::Internal.exit(),
        Ok(status) => status,
    }
}

/// As a shell reports a program that the signal has ended.
pub(super) fn by_signal(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(Code::Internal.exit())
}

/// As in a shell, for a command that is not found, and for one that cannot be run.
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
