//! Multi-Paxos, gossip and the replicated store, as state machines without I/O.
//!
//! The same input gives the same output in production, in the simulator and in the model checker.
//! This crate therefore has no dependency that performs I/O, and its `.clippy.toml` bans the
//! clocks, files, threads and hash maps of the standard library. The modules are described in the
//! root package's `src/lib.rs`.

#![allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::new_without_default,
    reason = "items are `pub` here only to share them with the other crates"
)]

#[macro_use]
pub mod planted;

pub mod codec;
pub mod gossip;
pub mod internal;
pub mod paxos;
pub mod store;
