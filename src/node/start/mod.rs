//! How a node's log begins: from a genesis file (`genesis`), a backup (`restored`) or an unsafe
//! recovery (`unsafe_recovery`). `parts` is what the driver is then given.

pub mod genesis;
pub(crate) mod parts;
pub mod restored;
pub mod unsafe_recovery;
