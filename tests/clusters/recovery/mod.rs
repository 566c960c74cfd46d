//! Backups, and clusters that lost their quorum or their stores.

pub mod backup;
pub mod losses;
pub mod recover;
