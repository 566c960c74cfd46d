//! Summarizes how the requests of this node's clients have ended, for the health probes.

use std::time::Duration;

/// The requests that have ended since the last tick. Times count from when a write entered the
/// write window, or from the election of the current leader if that was later.
#[derive(Default)]
pub(crate) struct Latencies {
    /// The longest time that a write took.
    pub(crate) write: Option<Duration>,
    /// The longest time that a write waited before it timed out. A lease renewal counts as zero.
    pub(crate) write_timeout: Option<Duration>,
    pub(crate) has_served_read: bool,
    pub(crate) has_read_timeout: bool,
}
