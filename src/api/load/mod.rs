//! Keeps large requests and answers from stopping the others.
//!
//! [`workers`] runs long computations off the connection's thread, which the driver may share.
//! [`size`] and [`frames`] say what is large.
//! The memory of all clients together is bounded by [`crate::tenants::holdings`].

pub(super) mod frames;
pub(super) mod size;
#[cfg(test)]
mod tests;
pub(super) mod workers;

use crate::tenants::holdings::ConnectionBudget;

/// Bytes of one channel's requests and unsent answers from which on it takes in no more.
pub(super) const CHANNEL_BYTES_MAX: usize = 8 << 20;

/// The same while the node is short of memory.
const TIGHT_CHANNEL_BYTES_MAX: usize = 256 << 10;

/// Lists that one channel reads at once; each keeps a page and a view of the store.
pub(super) const LISTS_MAX: usize = 32;

/// Whether a channel that holds so many bytes must send answers before it takes in more.
pub(super) fn is_full(bytes: usize, holder: &ConnectionBudget) -> bool {
    bytes >= TIGHT_CHANNEL_BYTES_MAX && (bytes >= CHANNEL_BYTES_MAX || holder.is_tight())
}
