//! Scenarios that test membership changes, and members that lose their data.

pub mod addresses;
pub mod adopted_votes;
pub mod amnesia;
pub mod changes;
pub mod restores;
pub mod survivors;
pub mod voters;
