//! Layouts of what a node stores.
//!
//! * In the log: `record`, `entry`, `configuration`, and `command` with its `marks`.
//! * In snapshots: `snapshot_head`.
//! * Files from the controller: `genesis` and `recovery_file`, which share `members`.

pub mod command;
pub mod configuration;
pub mod entry;
pub mod genesis;
pub mod marks;
mod members;
pub mod record;
pub mod recovery_file;
pub mod snapshot_head;
