//! The part of `paxos-ctl` that modifies hosts. From the inventory, this code sees only where nodes
//! and sidecars run. Permissions and settings reach it only through the steps of a deployment plan.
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
