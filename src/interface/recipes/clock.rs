//! The local clock that a lease holder uses to determine when its lease may have expired.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// How often a sleeping task rechecks the clock. Polling is needed because timers do not advance
/// while the machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(target_os = "linux")]
const CLOCKS: [ClockId; 2] = [ClockId::MonotonicRaw, ClockId::Boottime];

/// The two clocks of a `Moment`. On macOS one clock serves as both, because `CLOCK_MONOTONIC` keeps
/// running while the machine sleeps. See clock_gettime(3) on macOS.
#[cfg(not(target_os = "linux"))]
const CLOCKS: [ClockId; 2] = [ClockId::Monotonic; 2];

/// A point in time, measured by two clocks. The first clock is not slewed by NTP, and the second
/// keeps running while the machine is suspended. Values are comparable across all processes on a
/// machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment(pub [Duration; 2]);

impl Moment {
    pub fn now() -> Moment {
        let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
        Moment(CLOCKS.map(read))
    }

    /// Returns the elapsed time according to the clock that has advanced the most.
    pub(crate) fn elapsed(self) -> Duration {
        let [raw, boot] = self.0;
        let [raw_now, boot_now] = Moment::now().0;
        raw_now.saturating_sub(raw).max(boot_now.saturating_sub(boot))
    }

    pub fn plus(self, span: Duration) -> Moment {
        Moment(self.0.map(|time| time.saturating_add(span)))
    }

    /// Rounds this moment down so that the first clock's value is a multiple of `step`.
    pub(crate) fn rounded_down(self, step: Duration) -> Moment {
        let beyond = self.0[0].as_nanos().checked_rem(step.as_nanos()).unwrap_or(0);
        Moment(self.0.map(|time| time.saturating_sub(Duration::from_nanos(beyond as u64))))
    }

    /// Returns the time until either clock reaches this moment.
    pub fn left(self) -> Duration {
        let [raw, boot] = self.0;
        let [raw_now, boot_now] = Moment::now().0;
        raw.saturating_sub(raw_now).min(boot.saturating_sub(boot_now))
    }

    /// Returns the minimum of two moments, taken separately for each clock.
    pub fn earlier(self, other: Moment) -> Moment {
        Moment([0, 1].map(|clock| self.0[clock].min(other.0[clock])))
    }

    /// Sleeps until the time returned by `moment`. The function is called repeatedly, so the
    /// deadline can be extended during the sleep.
    pub async fn sleep_until(moment: impl Fn() -> Moment) {
        loop {
            let left = moment().left();
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
        }
    }
}
