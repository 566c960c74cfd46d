//! The part of `paxos-ctl` that modifies hosts.
//!
//! This code uses the inventory only to locate nodes and sidecars. Permissions and settings come
//! from the steps of a deployment plan, so that only what the plan contains can be applied.
//!
//! [`deploy`] executes plans. [`nodes`] locks hosts, and stops and restarts nodes. [`rotation`]
//! delivers keys, and [`recover`] recovers from quorum loss. [`kubernetes`] writes manifests and
//! Secrets, and [`left_to_kubernetes`] rejects the commands that do not apply to pods.
//! `credentials_folder` writes the files with which a client logs in. [`runs`] finds the work that
//! an interrupted command has left undone.

pub mod credentials_folder;
pub mod deploy;
pub mod kubernetes;
pub mod left_to_kubernetes;
pub mod nodes;
pub mod recover;
pub mod rotation;
pub mod runs;
