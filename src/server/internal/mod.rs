//! Items that only tests, benchmarks and fuzzers use. They are part of `paxos_ssh::internal`.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

pub mod api;
pub mod fuzzing;
pub mod node;
