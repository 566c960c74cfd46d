//! The processes that serve requests: the node and the sidecar.
//!
//! **This crate is internal, and may change in any release.** The documentation of the package
//! `paxos-ssh` (`src/lib.rs`) describes each module.

#![allow(missing_docs, reason = "items are `pub` here only to share them with the other crates")]

#[macro_use]
extern crate paxos_ssh_protocol;

pub mod api;
pub mod config;
pub mod daemon;
pub mod disk;
pub mod etcd;
pub mod internal;
pub mod logging;
pub mod node;
pub mod sidecar;
pub mod top;

use paxos_ssh_client as client;
use paxos_ssh_protocol::{
    advice, files, gossip, names, paxos, recipes, store, telemetry, tenants, transport, wire,
};
