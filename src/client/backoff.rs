//! Exponential backoff with jitter for retries.

use rand::RngExt;
use std::time::Duration;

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
}
