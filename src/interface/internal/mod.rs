//! Helpers that only tests, benchmarks and fuzzers use.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

pub mod status;
pub mod wire;
