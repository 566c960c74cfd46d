//! Everything of `paxos-ssh` except for the controller and the command line.

#![allow(missing_docs, reason = "items are `pub` here only to share them with the other crates")]

#[macro_use]
pub mod planted;

#[macro_use]
pub mod advice;

pub mod api;
pub mod client;
pub mod config;
pub mod daemon;
pub mod disk;
pub mod etcd;
pub mod files;
pub mod gossip;
pub mod internal;
pub mod names;
pub mod node;
pub mod paxos;
pub mod recipes;
pub mod released;
pub mod sidecar;
pub mod store;
pub mod telemetry;
pub mod tenants;
pub mod top;
pub mod transport;
pub mod wire;
