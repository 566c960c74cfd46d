//! Collects the latencies and timeouts of this node's client requests. They are used to assess the
//! node's health, and to decide which node should be the leader.

use std::time::Duration;

/// The requests that have completed or timed out since the last tick.
///
/// A write is timed from the moment that backpressure lets it be sent to the leader. If a new
/// leader is elected after that, the timer restarts.
#[derive(Default)]
pub(crate) struct Latencies {
    /// The longest time that a write took.
    pub(crate) write: Option<Duration>,
    /// The longest timeout among the writes that timed out.
    ///
    /// Each timeout is capped at twice the write's time in flight, so a write that mostly waited in
    /// the local queue counts for little. A lease renewal that timed out is recorded as zero.
    pub(crate) write_timeout: Option<Duration>,
    /// Whether any linearizable read has completed, including the reads of health checks.
    pub(crate) has_served_read: bool,
    /// Whether a client's linearizable read has completed at this node's store.
    pub(crate) has_served_client_read: bool,
    /// The longest time that a client's linearizable read waited before it timed out.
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
