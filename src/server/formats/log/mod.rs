//! The encodings of the data that a node stores on disk.
//!
//! * `record`, `entry` and `configuration` encode the contents of the log.
//! * `snapshot_head` encodes the header of a snapshot file.
//! * `genesis` and `recovery_file` encode the files with which `paxos-ctl` bootstraps and recovers
//!   a cluster. Both use `members` for the member list.

pub mod configuration;
pub mod entry;
pub mod genesis;
mod members;
pub mod record;
pub mod recovery_file;
pub mod snapshot_head;
