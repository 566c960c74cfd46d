//! Property tests that compare library modules with simple reference models, and tests that pin the
//! encodings and digests which different releases must agree on.
//!
//! These tests have their own binary, because their proptest strategies take longer to compile than
//! all other library tests together.

mod ballots;
mod codecs;
mod log;
mod power_cut_disk;
mod quorums;
mod replica_harness;
mod snapshots;
mod store;
mod store_calls;
mod wire;
