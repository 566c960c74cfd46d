//! Finds the work that an interrupted command has left undone.
//!
//! A *run* is one invocation of `paxos-ctl`. Its [journal](crate::facts::journal) records the
//! requested [`operation`], and each step before it starts. Steps are idempotent, so [`resume`]
//! continues a run by repeating its operation. `superseded` decides whether a later run has taken
//! over that work.

pub mod operation;
pub mod resume;
mod superseded;
