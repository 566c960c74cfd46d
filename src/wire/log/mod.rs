//! Layouts of what a node stores: records, entries, commands, and the files that begin a log.

pub mod command;
pub mod configuration;
pub mod entry;
pub mod genesis;
pub mod marks;
mod members;
pub mod record;
pub mod recovery_file;
pub mod snapshot_head;
