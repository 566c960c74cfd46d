//! Summarizes how the requests of this node's clients have ended, for the health probes and for
//! leader placement.

use std::time::Duration;

/// The requests that have ended since the last tick. Times count from when a write entered the
/// write window, or from the election of the current leader if that was later.
#[derive(Default)]
pub(crate) struct Latencies {
    /// The longest time that a write took.
    pub(crate) write: Option<Duration>,
    /// The longest timeout that a write exceeded. It is reduced if the write spent less than half
    /// of it in the window. A lease renewal counts as zero.
    pub(crate) write_timeout: Option<Duration>,
    /// Whether a linearizable read has completed, which may have been a probe.
    pub(crate) has_served_read: bool,
    /// Whether a client's linearizable read has completed at this node's store.
    pub(crate) has_served_client_read: bool,
    /// The longest time that such a read waited before it timed out.
    pub(crate) read_timeout: Duration,
    pub(crate) has_read_timeout: bool,
}

/// How many requests that need the leader have arrived since the counts were last reset.
#[derive(Default)]
pub(crate) struct Arrived {
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    pub(crate) write_times: MeanLatency,
    pub(crate) expensive_write_times: MeanLatency,
    pub(crate) read_times: MeanLatency,
}

/// The latencies of finished requests, measured from their first submission to the leader.
#[derive(Default)]
pub(crate) struct MeanLatency {
    count: u32,
    total: Duration,
}

impl MeanLatency {
    pub(crate) fn add(&mut self, took: Duration) {
        (self.count, self.total) = (self.count.saturating_add(1), self.total.saturating_add(took));
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.into()
    }

    pub(crate) fn mean(&self) -> Option<Duration> {
        self.total.checked_div(self.count)
    }
}
