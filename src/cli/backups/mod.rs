//! Handles local backup files for `paxos snapshot`, `paxos-ctl backup` and `paxos-ctl restore`.
//!
//! * `unpack` opens a backup that is compressed or comes from a pipe.
//! * [`read`] verifies a backup.
//! * [`write`](mod@write) saves a new backup to its destination.
//! * `folder` chooses the file names in a backup folder, and deletes old backups.
//! * `schedules` prevents conflicts between several backup schedules of one cluster.
//!
//! Invariants:
//!
//! * A backup reaches its destination only after it has been verified.
//! * Only the file's owner can read a backup.
//! * An existing backup is never overwritten if it is known to contain data that the new backup
//!   lacks.

pub(super) mod folder;
pub(super) mod read;
pub(crate) mod schedules;
mod unpack;
pub(super) mod write;
