//! What the simulator runs: histories under random faults, and situations that are set up on
//! purpose because random faults rarely produce them. `catalog` lists them all.

pub mod elections;
pub mod health;
pub mod histories;
pub mod links;
pub mod members;
pub mod requests;
pub mod sites;
pub mod storage;
