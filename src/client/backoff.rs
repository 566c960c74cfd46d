//! Exponential backoff for the retries of a request, and for the dials of a connection.

use rand::RngExt;
use std::time::{Duration, Instant};

/// The upper bound of the first delay. It is about one network round trip between two data centres.
const FIRST: Duration = Duration::from_millis(20);

/// The maximum delay. It is long enough for a leader election to finish. With a much longer delay,
/// a request could sleep until its deadline instead of making another attempt.
const LONGEST: Duration = Duration::from_secs(1);

/// The retry delays of one request. Each delay is chosen randomly between zero and an upper bound
/// ("full jitter"), and the bound doubles after every failure. The randomness keeps clients that
/// failed at the same time from retrying at the same time.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Returns the delay before the next attempt.
    pub fn next_wait(&mut self) -> Duration {
        let bound = Backoff::bound(self.failures);
        self.failures = self.failures.saturating_add(1);
        bound.mul_f64(rand::rng().random::<f64>())
    }

    fn bound(failures: u32) -> Duration {
        FIRST.saturating_mul(1_u32.checked_shl(failures).unwrap_or(u32::MAX)).min(LONGEST)
    }
}

/// The first and the longest interval between two dials of a connection. They limit the dial rate
/// when many requests are waiting for the connection. They are shorter than a request's average
/// retry delays, so that they do not slow down a request that waits alone.
const DIAL_INTERVAL_FIRST: Duration = Duration::from_millis(5);
const DIAL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Spaces out the dials of one connection, however many requests are waiting for it. A successful
/// dial counts too, because a node may accept the connection and then refuse every request.
#[derive(Debug, Default)]
pub(super) struct DialBackoff {
    /// When the latest dial began.
    latest: Option<Instant>,
    interval: Duration,
}

impl DialBackoff {
    /// Returns the earliest time for the next dial.
    pub(super) fn next_dial(&self, now: Instant) -> Instant {
        self.latest.map_or(now, |latest| now.max(latest + self.interval))
    }

    /// Records that a dial begins. The interval starts short again after a quiet period.
    pub(super) fn record_dial(&mut self, now: Instant) {
        let is_repeated = self.latest.is_some_and(|latest| now < latest + LONGEST);
        self.interval = if is_repeated {
            (self.interval * 2).min(DIAL_INTERVAL_MAX)
        } else {
            DIAL_INTERVAL_FIRST
        };
        self.latest = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_double_and_stop() {
        let bounds: Vec<u128> = (0..9).map(|n| Backoff::bound(n).as_millis()).collect();
        assert_eq!(bounds, [20, 40, 80, 160, 320, 640, 1000, 1000, 1000]);
        assert_eq!(Backoff::bound(u32::MAX), LONGEST);
        let mut backoff = Backoff::default();
        assert!((0..100).all(|_| backoff.next_wait() <= LONGEST));
    }

    #[test]
    fn dials_slow_down_and_start_fast_again_after_a_quiet_period() {
        let mut backoff = DialBackoff::default();
        let mut now = Instant::now();
        for _outage in 0..2 {
            assert_eq!(backoff.next_dial(now), now);
            let intervals = [(); 8].map(|()| {
                backoff.record_dial(now);
                let interval = backoff.next_dial(now) - now;
                now += interval;
                interval.as_millis()
            });
            assert_eq!(intervals, [5, 10, 20, 40, 80, 160, 250, 250]);
            now += LONGEST;
        }
    }
}
