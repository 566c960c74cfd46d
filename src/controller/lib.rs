//! The controller (`paxos-ctl`), which deploys a cluster from an inventory and operates it.
//!
//! It has six layers, listed from the bottom up. A layer may import only from the layers listed
//! before it. `tests/tidy/main.rs` enforces this rule.
//!
//! 1. [`host`] performs operations on the machines that run nodes and sidecars.
//! 2. [`desired`] parses and validates the whole inventory once. [`keys`], in the same layer,
//!    manages the directory of CAs and certificates.
//! 3. [`facts`] reads the current state from the hosts, the nodes and the controller's records.
//! 4. [`plan`] computes the steps of a deployment, as a pure function of the desired and the
//!    current state. Each step contains the data that it installs.
//! 5. [`apply`] executes the steps, and the commands for keys, restarts and recovery. It takes the
//!    data to install from the steps, and has no access to the full inventory.
//! 6. [`tools`] implements `status`, `check`, `verify`, `bench` and `backup`.
//!
//! Invariants:
//!
//! * Gathering facts changes nothing.
//! * A cluster is initialised only once.
//! * A node that is missing from the inventory is removed only at the operator's explicit request.
//! * Processes and files that do not belong to the cluster are never touched.

#![allow(missing_docs, reason = "items are `pub` here only to share them with the other crates")]

#[macro_use]
extern crate paxos_ssh_core;
#[macro_use]
extern crate paxos_ssh_interface;

pub mod apply;
pub mod ctrl_c;
pub mod desired;
pub mod facts;
pub mod host;
pub mod internal;
pub mod keys;
pub mod plan;
pub mod tools;
