//! How a node's log begins: from a genesis file, a backup or an unsafe recovery.

pub mod genesis;
pub(crate) mod parts;
pub mod restored;
pub mod unsafe_recovery;
