//! The processes that serve requests: the node and the sidecar.
//!
//! **This crate is internal, and may change in any release.** The documentation of the package
//! `paxos-ssh` (`src/lib.rs`) describes each module.

#![allow(missing_docs, reason = "items are `pub` here only to share them with the other crates")]

#[macro_use]
extern crate paxos_ssh_core;
#[macro_use]
extern crate paxos_ssh_interface;

pub mod api;
pub mod config;
pub mod daemon;
pub mod disk;
pub mod etcd;
pub mod formats;
pub mod internal;
pub mod logging;
pub mod network;
pub mod node;
pub mod sidecar;
pub mod telemetry;
pub mod tenants;
pub mod top;
