//! Membership changes. [`change`] computes the new configuration, [`reconfiguration`] puts it into
//! effect through the log, and [`unsafe_recovery`] restores a cluster that has lost its quorum.

pub mod change;
pub mod reconfiguration;
pub mod unsafe_recovery;
