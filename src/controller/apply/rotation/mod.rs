//! Renews, rotates and revokes the credentials of a running cluster.
//!
//! The commands are implemented in `revoke`, [`renewal`] (which systemd can run on a [`schedule`]),
//! [`rotate`] (CAs), [`rotate_node`] (node keys) and `resume`. The other modules support them:
//!
//! * [`commands`] loads the CA keys that a command needs, and `operation` encodes the command for
//!   the journal.
//! * [`delivery`] sends credentials to all nodes, using `install` for each node. `publish` also
//!   writes the trust bundle to the replicated log.
//! * [`newest`] detects an outdated keys directory, and `clock` detects clock skew.
//! * `proof` checks that no node still needs a CA that is about to be dropped.
//! * `test_cluster` simulates a cluster for unit tests.

pub(crate) mod certified;
mod clock;
pub mod commands;
pub mod delivery;
pub(crate) mod install;
pub mod newest;
pub(crate) mod operation;
mod proof;
mod publish;
pub mod renewal;
mod resume;
pub(crate) mod revoke;
pub mod rotate;
pub mod rotate_node;
pub mod schedule;
pub(crate) mod sidecars;
mod test_cluster;
