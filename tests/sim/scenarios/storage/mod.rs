//! Scenarios in which stores, snapshots or logs are damaged, full or far behind.

pub mod damaged_memory;
pub mod follower_disks;
pub mod log_reads;
pub mod no_room;
pub mod snapshot_installs;
pub mod store_limit;
pub mod stores;
