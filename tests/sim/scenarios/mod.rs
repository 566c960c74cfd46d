//! Scenarios: situations that are set up on purpose, because random faults rarely produce them.

pub mod elections;
pub mod links;
pub mod members;
pub mod requests;
pub mod storage;
