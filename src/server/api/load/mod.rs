//! Prevents large requests and responses from blocking other clients.
//!
//! The thread that serves a connection may also run the node's event loop, so [`workers`] moves
//! long computations to other threads. [`size`] and [`frames`] decide which messages count as
//! large. The total memory of all clients is limited by [`crate::tenants::buffers`].

pub(super) mod frames;
pub(super) mod size;
#[cfg(test)]
mod tests;
pub(super) mod workers;

use crate::tenants::buffers::ConnectionBudget;

/// A client channel stops accepting requests when its running requests and unsent responses total
/// this many bytes.
pub(super) const CHANNEL_BYTES_MAX: usize = 8 << 20;

/// The lower limit that replaces `CHANNEL_BYTES_MAX` while the node is short of memory.
const TIGHT_CHANNEL_BYTES_MAX: usize = 256 << 10;

/// The maximum number of concurrent list requests per channel. Each holds a page of keys and a view
/// of the store.
pub(super) const LISTS_MAX: usize = 32;

/// Returns whether a channel must stop accepting requests until it has sent some responses. `bytes`
/// is the total size of the channel's running requests and unsent responses.
pub(super) fn is_full(bytes: usize, budget: &ConnectionBudget) -> bool {
    bytes >= TIGHT_CHANNEL_BYTES_MAX && (bytes >= CHANNEL_BYTES_MAX || budget.has_backpressure())
}
