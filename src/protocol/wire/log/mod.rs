//! The encodings of the data that a node stores on disk.
//!
//! * `record`, `entry`, `configuration`, `command` and `marks` encode the contents of the log.
//! * `value` lets the Paxos core inspect an encoded command.
//! * `snapshot_head` encodes the header of a snapshot file.
//! * `genesis` and `recovery_file` encode the files with which `paxos-ctl` bootstraps and recovers
//!   a cluster. Both use `members` for the member list.

pub mod command;
pub mod configuration;
pub mod entry;
pub mod genesis;
pub mod marks;
mod members;
pub mod record;
pub mod recovery_file;
pub mod snapshot_head;
pub mod value;
