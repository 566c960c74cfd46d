//! Prepares a node's log at startup: from the file that defines a new cluster (`genesis`), from a
//! backup (`restored`), or by an unsafe recovery after a lost quorum (`unsafe_recovery`). `parts`
//! defines the inputs from which the driver is then built.

pub mod genesis;
pub(crate) mod parts;
pub mod restored;
pub mod unsafe_recovery;
