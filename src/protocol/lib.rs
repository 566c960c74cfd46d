//! The code that the client and the server of `paxos-ssh` share: Multi-Paxos, the replicated state
//! machine, the encodings of messages and records, and the SSH transport.
//!
//! **This crate is internal, and may change in any release.** Applications use `paxos-ssh-client`.
//! The documentation of the package `paxos-ssh` (`src/lib.rs`) describes each module.

#![allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::new_without_default,
    reason = "items are `pub` here only to share them with the other crates"
)]

#[macro_use]
pub mod planted;

#[macro_use]
pub mod advice;

pub mod files;
pub mod gossip;
pub mod internal;
pub mod names;
pub mod paxos;
pub mod recipes;
pub mod store;
pub mod telemetry;
pub mod tenants;
pub mod transport;
pub mod wire;
