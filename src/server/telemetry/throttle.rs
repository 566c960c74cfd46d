//! Rate-limits log lines that any client can trigger, so that a flood of failed logins does not
//! push everything else out of the log. Metrics still count every event.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The number of lines allowed in a burst. It is high enough that no line is suppressed when a
/// person retries by hand to debug a problem.
const BURST: u32 = 50;

/// The interval between lines once the burst is used up. This rate produces about three megabytes
/// per day.
const PAUSE: Duration = Duration::from_secs(6);

/// The rate limiter for one log statement.
pub struct Throttle(Mutex<Budget>);

struct Budget {
    /// The limiter is a token bucket that holds `BURST` tokens. This is the time at which the
    /// bucket will be full again. Each logged line moves that time later by `PAUSE`.
    full_at: Option<Instant>,
    suppressed: u64,
}

impl Throttle {
    #[expect(clippy::new_without_default, reason = "only a static is ever created")]
    pub const fn new() -> Throttle {
        Throttle(Mutex::new(Budget { full_at: None, suppressed: 0 }))
    }

    /// Returns `None` if this line must be suppressed. Otherwise returns the number of lines
    /// suppressed since the last logged line.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut budget = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let full_at = budget.full_at.map_or(now, |at| at.max(now)) + PAUSE;
        if full_at > now + PAUSE * BURST {
            budget.suppressed += 1;
            return None;
        }
        budget.full_at = Some(full_at);
        Some(std::mem::take(&mut budget.suppressed))
    }
}

/// `throttled!(warn, …)` is like `warn!(…)`, but with a rate limit per call site. Lines over the
/// limit are demoted to `debug` level. The next allowed line reports how many were demoted in its
/// `suppressed` field.
#[macro_export]
macro_rules! throttled {
    ($level:ident, $($line:tt)+) => {{
        static THROTTLE: $crate::telemetry::throttle::Throttle =
            $crate::telemetry::throttle::Throttle::new();
        match THROTTLE.admit(std::time::Instant::now()) {
            Some(count) => paxos_ssh_interface::log::$level!(
                suppressed = (count > 0).then_some(count),
                $($line)+
            ),
            None => paxos_ssh_interface::log::debug!($($line)+),
        }
    }};
}

pub use throttled;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_gets_a_burst_and_then_one_line_in_each_pause() {
        let throttle = Throttle::new();
        let begun = Instant::now();
        let admitted = |at| (0..1000).filter_map(|_| throttle.admit(at)).collect::<Vec<_>>();
        assert_eq!(admitted(begun), [0; BURST as usize]);
        assert_eq!(admitted(begun + PAUSE), [1000 - u64::from(BURST)]);
        assert_eq!(admitted(begun + PAUSE * 3), [999, 0]);
        assert_eq!(admitted(begun + PAUSE * 1000).len(), BURST as usize);
    }
}
