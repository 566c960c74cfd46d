//! Changes to the keys of a running cluster.
//!
//! [`commands`] says which CAs each command needs. [`delivery`] brings keys to all nodes and
//! `install` to one, and `publish` puts the bundle into their log as well. [`newest`] recognises an
//! old copy of the keys.
//!
//! The commands are `revoke`, [`renewal`], which [`schedule`] has systemd run, [`rotate`] for a CA,
//! [`rotate_node`] for the key of a node, and `resume`. `proof` shows that no node needs what is
//! about to be dropped.

mod clock;
pub mod commands;
pub mod delivery;
pub(crate) mod install;
pub mod newest;
mod proof;
mod publish;
pub mod renewal;
mod resume;
mod revoke;
pub mod rotate;
pub mod rotate_node;
pub mod schedule;
mod test_cluster;
