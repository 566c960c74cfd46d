//! Tracks the recent latencies of one kind of probe, and decides whether they make this node
//! degraded. A *probe* is a test read or write that a node issues in order to measure its own
//! service. A probe is *slow* if it takes at least `bound`, which the caller supplies.

use std::time::Duration;

/// A probe counts as failed once it has been in flight for this long. This is the default timeout
/// of a client's request.
pub(crate) const FAILS_AFTER: Duration = Duration::from_secs(5);

/// If a client's request times out after waiting at least this long, it counts as a failure of this
/// node's service. This is a little less than the default request timeout, because the request may
/// have used part of its time on the way to this node.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_millis(4_500);

/// How long a client's slow or failed request continues to affect this node's health status. This
/// is longer than the default request timeout, so that the node does not appear healthy between two
/// consecutive timeouts of a retrying client.
pub(super) const CLIENT_RESULT_TTL: Duration = Duration::from_secs(7);

/// The number of recent probes whose results are kept. The node stops being degraded when all of
/// these probes were fast.
pub(super) const RESULTS: usize = 3;

/// The node becomes degraded when this many of the recent probes were slow, or when a single probe
/// fails. One slow probe is normal, for example after a lost packet.
const SLOW_RESULTS_MIN: usize = 2;

#[derive(Default)]
pub(super) struct Series {
    /// When the probe in flight was started.
    started: Option<Duration>,
    /// When the leader last changed, if that happened while the probe was in flight.
    leader_changed: Option<Duration>,
    /// The results of the recent probes, newest first: the duration of a slow probe, or `None` for
    /// a fast probe.
    slow: [Option<Duration>; RESULTS],
    is_degraded: bool,
    /// The duration of the last completed probe.
    last: Duration,
}

impl Series {
    pub(super) fn start(&mut self, now: Duration) {
        self.started.get_or_insert(now);
    }

    /// Returns how long the current probe has been in flight.
    pub(super) fn in_flight(&self, now: Duration) -> Option<Duration> {
        self.started.map(|started| now.saturating_sub(started))
    }

    /// Returns how long the current probe has been in flight under the current leader.
    pub(super) fn waited(&self, now: Duration) -> Duration {
        now.saturating_sub(self.leader_changed.or(self.started).unwrap_or(now))
    }

    /// Returns whether the probe in flight or a recent one has taken [`FAILS_AFTER`] or longer.
    pub(super) fn has_failure(&self, now: Duration) -> bool {
        self.slow.into_iter().chain([self.in_flight(now)]).flatten().max() >= Some(FAILS_AFTER)
    }

    /// Completes the probe in flight, and returns whether it was fast.
    pub(super) fn finish(&mut self, now: Duration, bound: Duration) -> bool {
        let took = self.waited(now);
        (self.started, self.leader_changed) = (None, None);
        self.record(took, bound);
        took < bound
    }

    pub(super) fn record(&mut self, took: Duration, bound: Duration) {
        self.slow.rotate_right(1);
        (self.slow[0], self.last) = ((took >= bound).then_some(took), took);
        let slow = self.slow.iter().flatten().count();
        self.is_degraded |= slow >= SLOW_RESULTS_MIN || took >= FAILS_AFTER;
        self.is_degraded &= slow > 0;
    }

    /// Discards the results that were measured under the previous leader. The probe in flight keeps
    /// its start time, and so still fails after `FAILS_AFTER`. Otherwise a cluster whose leader
    /// keeps changing would appear healthy.
    pub(super) fn change_leader(&mut self, now: Duration) {
        let started = self.started;
        let leader_changed = self.started.map(|_| now);
        *self = Series { started, leader_changed, last: self.last, ..Series::default() };
    }

    /// Returns whether a recent probe was slow.
    pub(super) fn has_slow_result(&self) -> bool {
        self.slow.iter().any(Option::is_some)
    }

    /// Returns whether the results agree: either all recent probes were fast, or the last
    /// `SLOW_RESULTS_MIN` probes were all slow.
    pub(super) fn is_steady(&self) -> bool {
        !self.has_slow_result() || self.slow[..SLOW_RESULTS_MIN].iter().all(Option::is_some)
    }

    /// Returns the duration of the last completed probe, if it took [`FAILS_AFTER`] or longer.
    pub(super) fn failed_result(&self) -> Option<Duration> {
        self.slow[0].filter(|took| *took >= FAILS_AFTER)
    }

    /// Returns the duration of the last completed probe or the age of the probe in flight,
    /// whichever is longer.
    pub(super) fn time(&self, now: Duration) -> Duration {
        self.last.max(self.in_flight(now).unwrap_or_default())
    }

    /// If the probes make this node degraded, returns the longest duration among the recent probes
    /// and the probe in flight. Otherwise returns `None`.
    pub(super) fn degraded_time(&self, now: Duration, bound: Duration) -> Option<Duration> {
        // Count the probe in flight as if it completed now, which would displace the oldest result.
        let earlier = self.slow[..RESULTS - 1].iter().flatten().count();
        let is_slow_again = self.waited(now) >= bound && earlier + 1 >= SLOW_RESULTS_MIN;
        let has_failed = self.in_flight(now) >= Some(FAILS_AFTER);
        let longest = self.slow.into_iter().chain([self.in_flight(now)]).flatten().max();
        if self.is_degraded || is_slow_again || has_failed { longest } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_millis(1_500);

    #[test]
    fn every_sequence_of_seven_probes_follows_the_rule() {
        let kinds = [('f', BOUND / 2), ('s', BOUND), ('x', FAILS_AFTER)];
        for number in 0..3_usize.pow(7) {
            let mut series = Series::default();
            let mut now = Duration::ZERO;
            let mut history = String::new();
            for (letter, took) in (0..7).map(|digit| kinds[number / 3_usize.pow(digit) % 3]) {
                history.push(letter);
                let since_recovery = history.rsplit("fff").next().unwrap();
                let expected = ["x", "ss", "sfs"].iter().any(|it| since_recovery.contains(it));
                series.start(now);
                now += took;
                let in_flight = series.degraded_time(now, BOUND).is_some();
                assert!(letter == 'f' || in_flight == expected, "{history}, before it completes");
                series.finish(now, BOUND);
                assert_eq!(series.degraded_time(now, BOUND).is_some(), expected, "{history}");
            }
        }
    }

    #[test]
    fn new_leaders_clear_a_failure_only_when_one_of_them_serves() {
        let mut series = Series::default();
        series.start(Duration::ZERO);
        for now in (1..=9).map(Duration::from_secs) {
            series.change_leader(now);
            assert_eq!(series.degraded_time(now, BOUND).is_some(), now >= FAILS_AFTER);
        }
        let now = Duration::from_secs(10);
        assert!(series.finish(now, BOUND));
        assert_eq!(series.degraded_time(now, BOUND), None);
    }
}
