//! Stores, snapshots and logs that are damaged, full or far behind.

pub mod damaged_memory;
pub mod log_reads;
#[cfg(not(feature = "planted"))]
pub mod no_room;
pub mod snapshot_installs;
pub mod store_limit;
pub mod stores;
