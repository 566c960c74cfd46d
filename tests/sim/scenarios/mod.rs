//! The simulator's scenarios. `histories` injects random faults, and the other modules set up
//! situations that random faults rarely produce. `catalog.rs` lists all scenarios.

pub mod elections;
pub mod health;
pub mod histories;
pub mod links;
pub mod members;
pub mod requests;
pub mod sites;
pub mod storage;

/// One hour, for a fault that must last until the end of a scenario.
pub const FOREVER_MICROS: u64 = 3_600_000_000;
