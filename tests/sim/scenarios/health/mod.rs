//! Scenarios for partial failures, in which a node runs but is degraded, and for heavy loads that
//! resemble such failures.
//!
//! `partial_failures` injects one of the `faults`, and compares the results of the `clients` with
//! the health that the nodes report. `scripts/nemesis --health` runs the same checks on real
//! processes. `generated` draws its faults from a seed instead of a fixed list.

mod clients;
mod faults;
pub mod generated;
pub mod loads;
pub mod partial_failures;
pub mod probes;
pub mod stalled_leader;
