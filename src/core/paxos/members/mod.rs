//! Membership changes. [`change`] computes the new configuration, [`reconfiguration`] puts it into
//! effect through the log, and [`unsafe_recovery`] restores a cluster that has lost its quorum.
//! `margin` computes how many members the cluster can lose.

pub mod change;
pub mod margin;
pub mod reconfiguration;
pub mod unsafe_recovery;
