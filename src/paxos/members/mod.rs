//! Changing the members: one change ([`change`]), how the log carries it out ([`reconfiguration`]),
//! and the way out when a quorum is lost ([`unsafe_recovery`]).

pub mod change;
pub mod reconfiguration;
pub mod unsafe_recovery;
