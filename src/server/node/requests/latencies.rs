//! Collects the latencies and timeouts of this node's client requests. They are used to assess the
//! node's health, and to decide which node should be the leader.

use std::time::Duration;

/// A summary of the requests that have completed or timed out since the last tick.
///
/// Backpressure may hold a write in a local queue before it is sent to the leader. A write's
/// latency excludes that time. If a new leader is elected while the write is in flight, the
/// measurement restarts.
#[derive(Default)]
pub(crate) struct Latencies {
    /// The longest time that a write took.
    pub(crate) write: Option<Duration>,
    /// The longest wait among the writes that timed out, or `None` if no write timed out.
    ///
    /// A write's wait is recorded as its timeout or twice its time in flight, whichever is less.
    /// For example, a write with a 10 s timeout that was in flight for 1 s is recorded as 2 s. The
    /// cap is needed because time in the local queue says little about the speed of the cluster.
    ///
    /// A lease renewal that timed out is recorded as a write with a wait of zero.
    pub(crate) write_timeout: Option<Duration>,
    /// Whether any linearizable read has completed, including the reads of health checks.
    pub(crate) has_served_read: bool,
    /// Whether this node has served a client's linearizable read from its own store.
    pub(crate) has_served_client_read: bool,
    /// The longest time that a client's linearizable read waited before it timed out.
    pub(crate) read_timeout: Duration,
    /// Whether a client's linearizable read has timed out.
    pub(crate) has_read_timeout: bool,
}

/// The counts and latencies of writes and linearizable reads, which are the requests that involve
/// the leader. They cover the time since the last reset.
#[derive(Default)]
pub(crate) struct RequestStats {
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
        self.count = self.count.saturating_add(1);
        self.total = self.total.saturating_add(took);
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.into()
    }

    pub(crate) fn mean(&self) -> Option<Duration> {
        self.total.checked_div(self.count)
    }
}
