//! The log and the snapshots on a real directory.

pub mod disk;
pub mod log_truncation;
pub mod restored;
pub mod snapshots;
pub mod sparse;
