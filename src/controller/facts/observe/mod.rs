//! Queries running nodes over their own SSH port, and interprets the responses.
//!
//! * [`client`] sends the queries.
//! * [`membership`] represents the members that the nodes report.
//! * `differences` compares those members with the inventory.
//! * `starting` reads a node's startup progress from its log output.

pub mod client;
mod connections;
pub mod differences;
pub(crate) mod faults;
pub mod membership;
pub(crate) mod starting;
