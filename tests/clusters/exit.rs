//! Names for the exit codes of `paxos`, `paxos-ctl` and `ssh`. `docs/reference/cli.md` lists the
//! codes of the first two.

/// `plan`, or another preview, found changes to make.
pub const CHANGES_PENDING: i32 = 2;
/// `status` found a problem in a cluster that still serves requests.
pub const DEGRADED: i32 = 2;
/// The key, or another object that the request names, does not exist.
pub const NOT_FOUND: i32 = 3;
/// Something that the request names does not exist, or a precondition does not hold.
pub const REJECTED: i32 = 3;
/// Another client held the lock until `--wait` timed out.
pub const NOT_ACQUIRED: i32 = 3;
/// The command line is wrong, or an input exceeds its size limit.
pub const USAGE: i32 = 64;
/// Stored or received data is damaged.
pub const CORRUPT: i32 = 65;
/// No node could serve the request, so it was not applied.
pub const NO_QUORUM: i32 = 69;
/// The request may or may not have been applied.
pub const UNKNOWN_OUTCOME: i32 = 74;
/// The command may succeed later, for example when another operator's command has finished.
pub const BUSY: i32 = 75;
/// A lock was lost while it was held.
pub const LOCK_LOST: i32 = 75;
/// The user lacks a permission.
pub const DENIED: i32 = 77;
/// The inventory, the settings or the keys do not allow the operation.
pub const BAD_SETTINGS: i32 = 78;
/// The command that `paxos` was to run does not exist.
pub const COMMAND_NOT_FOUND: i32 = 127;
/// The command was interrupted (128 + SIGINT).
pub const INTERRUPTED: i32 = 130;
/// 128 + SIGKILL.
pub const KILLED: i32 = 137;
/// 128 + SIGTERM.
pub const TERMINATED: i32 = 143;
/// `ssh` could not log in, or its connection was closed.
pub const SSH_FAILED: i32 = 255;
