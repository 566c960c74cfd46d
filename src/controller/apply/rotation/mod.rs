//! Renews, rotates and revokes the credentials of a running cluster.
//!
//! The commands are implemented in `revoke`, [`renewal`], [`rotate`] (for CAs), [`rotate_node`]
//! (for node keys), [`rotate_all`], `resume` and `repair`. The other modules support them:
//!
//! * [`schedule`] lets systemd run the renewal periodically.
//! * [`commands`] loads the CA keys that a command needs.
//! * [`delivery`] sends credentials to all nodes, using `install` for each node.
//! * `publish` writes the trust bundle (the signed list of trusted CAs and revocations) to the
//!   replicated log.
//! * `catch_up` brings the local keys directory up to date before a command signs or delivers
//!   anything. Each operator may have a separate copy of that directory, so the local copy can be
//!   outdated.
//! * `sidecars` renews and delivers the sidecars' credentials.
//! * `names` finds the keys that are revoked together with a name.
//! * `holders` lists the users whose credentials a change of CAs would invalidate.
//! * `clock` detects clock skew.
//! * `proof` checks that no node still needs a CA that is about to be dropped.
//! * `test_cluster` simulates a cluster for unit tests.

mod ca_step;
pub mod catch_up;
pub(crate) mod certified;
mod clock;
pub mod commands;
pub mod delivery;
pub(crate) mod holders;
pub(crate) mod install;
mod names;
mod proof;
mod publish;
pub mod renewal;
pub mod repair;
mod resume;
pub(crate) mod revoke;
pub mod rotate;
pub mod rotate_all;
pub mod rotate_node;
pub mod schedule;
pub mod sidecars;
pub(crate) mod test_cluster;
