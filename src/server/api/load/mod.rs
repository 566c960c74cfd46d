//! Prevents large requests and responses from blocking other clients.
//!
//! The thread that serves a connection may also run the node's event loop, so [`workers`] moves
//! long computations to other threads. [`size`] and [`frames`] decide which messages count as
//! large. The total memory of all clients is limited by [`crate::tenants::buffers`].
//!
//! A full batch or RPC channel starts no further requests ([`is_full`]). That alone does not limit
//! its memory, because the size of a response is unknown until its request has run. A full channel
//! therefore also drops the large responses of reads ([`must_drop`]), and repeats those reads once
//! the client has read the earlier responses.

pub(super) mod frames;
pub(super) mod size;
#[cfg(test)]
mod tests;
pub(super) mod workers;

use crate::network::server::session::Output;
use crate::tenants::buffers::ConnectionBudget;
use paxos_ssh_interface::transport::shortcut::SHORTCUT_BYTES_MAX;
use size::Size;

/// A client channel stops accepting requests when its running requests and unsent responses total
/// this many bytes.
pub(super) const CHANNEL_BYTES_MAX: usize = 8 << 20;

/// The lower limit that replaces `CHANNEL_BYTES_MAX` while the node is short of memory.
const TIGHT_CHANNEL_BYTES_MAX: usize = 256 << 10;

/// A channel has a limited number of requests in progress, so requests and responses up to this
/// size cannot add up to much memory.
pub(super) const SMALL_BYTES: usize = 1024;

/// Completed responses are combined into writes of about this many bytes.
pub(super) const OUTPUT_BYTES: usize = 64 << 10;

/// The maximum number of concurrent list requests per channel. Each holds a page of keys and a view
/// of the store.
pub(super) const LISTS_MAX: usize = 32;

/// Returns whether a channel must stop accepting requests until it has sent some responses. `bytes`
/// is the total size of the channel's running requests and unsent responses.
pub(super) fn is_full(bytes: usize, budget: &ConnectionBudget) -> bool {
    bytes >= TIGHT_CHANNEL_BYTES_MAX && (bytes >= CHANNEL_BYTES_MAX || budget.has_backpressure())
}

/// Returns whether a channel that holds `unsent_bytes` of responses must drop a read's response.
pub(super) fn must_drop(response: Size, unsent_bytes: usize, budget: &ConnectionBudget) -> bool {
    response.total() > SMALL_BYTES && is_full(unsent_bytes, budget)
}

/// Tries to send a response of about `bytes` bytes directly from the calling thread, which saves
/// waking the task that normally writes the channel's output. Returns whether the response was
/// sent.
#[inline]
pub(super) fn try_send(output: &Output, bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
    if !output.has_shortcut() || bytes > SHORTCUT_BYTES_MAX {
        return false;
    }
    let mut out = Vec::with_capacity(bytes);
    encode(&mut out);
    out.len() <= SHORTCUT_BYTES_MAX && output.try_stdout(out.into())
}
