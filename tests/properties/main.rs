//! Property tests that compare library modules with simple reference models.
//!
//! These tests have their own binary, because their proptest strategies take longer to compile than
//! all other library tests together.

mod ballots;
mod codecs;
mod engines;
mod log;
mod power_disk;
mod quorums;
mod replicas;
mod snapshots;
mod store;
mod store_calls;
mod wire;
