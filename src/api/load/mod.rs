//! Prevents large requests and responses from blocking other clients.
//!
//! [`workers`] moves long computations off the connection's thread, which may also run the node's
//! event loop. [`size`] and [`frames`] decide which messages count as large. The total memory of
//! all clients is limited by [`crate::tenants::holdings`].

pub(super) mod frames;
pub(super) mod size;
#[cfg(test)]
mod tests;
pub(super) mod workers;

use crate::tenants::holdings::ConnectionBudget;

/// A client channel stops accepting requests when its running requests and unsent responses total
/// this many bytes.
pub(super) const CHANNEL_BYTES_MAX: usize = 8 << 20;

/// The lower limit that replaces `CHANNEL_BYTES_MAX` while the node is short of memory.
const TIGHT_CHANNEL_BYTES_MAX: usize = 256 << 10;

/// The maximum number of concurrent list requests per channel. Each holds a page of keys and a view
/// of the store.
pub(super) const LISTS_MAX: usize = 32;

/// Returns whether a channel that holds `bytes` must send responses before it accepts more
/// requests.
pub(super) fn is_full(bytes: usize, holder: &ConnectionBudget) -> bool {
    bytes >= TIGHT_CHANNEL_BYTES_MAX && (bytes >= CHANNEL_BYTES_MAX || holder.is_tight())
}
