//! The part of `paxos-ctl` that modifies hosts.
//!
//! This code reads only the locations of nodes and sidecars from the inventory. It gets permissions
//! and settings from the steps of a deployment plan, so it can only apply what the plan contains.
//!
//! [`deploy`] executes plans. [`nodes`] locks hosts, and stops and restarts nodes. [`rotation`]
//! delivers keys, and [`recover`] recovers from quorum loss. [`kubernetes`] writes manifests and
//! Secrets, and [`left_to_kubernetes`] rejects the commands that do not apply to pods.

pub mod deploy;
pub mod kubernetes;
pub(crate) mod left_to_kubernetes;
pub mod nodes;
pub mod recover;
pub mod rotation;
