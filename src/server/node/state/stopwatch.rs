//! Measures how long a peer has left requests unanswered.

use std::time::Duration;

/// A stopwatch for the time spent waiting for a response. While no request is pending, it pauses
/// instead of resetting. For example, five successive requests that each time out after one second
/// add up to five seconds. An unresponsive peer is therefore detected even if all requests have
/// short timeouts.
#[derive(Default)]
pub(crate) struct Stopwatch {
    /// When the stopwatch was last resumed, or `None` while it is paused.
    since: Option<Duration>,
    /// The time accumulated before the last pause.
    before: Duration,
}

impl Stopwatch {
    pub(crate) fn resume(&mut self, now: Duration) {
        self.since.get_or_insert(now);
    }

    pub(crate) fn pause(&mut self, now: Duration) {
        if let Some(since) = self.since.take() {
            self.before += now.saturating_sub(since);
        }
    }

    /// Resets the stopwatch, and returns the time since it was last resumed.
    pub(crate) fn reset(&mut self, now: Duration) -> Option<Duration> {
        let took = self.since.map(|since| now.saturating_sub(since));
        *self = Stopwatch::default();
        took
    }

    /// Returns the total waiting time.
    pub(crate) fn elapsed(&self, now: Duration) -> Duration {
        self.before + self.since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}
