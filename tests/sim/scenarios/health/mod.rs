//! Scenarios for partial failures, in which a node runs but is degraded, and for heavy loads that
//! resemble such failures.
//!
//! `catalogue` defines the faults, `clients` generates requests, and `judge` compares the clients'
//! results with the health that the nodes report. `scripts/nemesis --health` runs the same checks
//! on real processes. `generated` draws its faults from a seed instead of the catalogue.

mod catalogue;
mod clients;
pub mod generated;
pub mod judge;
pub mod loads;
pub mod probes;
