//! How many writes a node has on their way to the leader at once.
//!
//! A write that has left the node can only end with its outcome or as "unknown". So under overload
//! writes wait here, where they can still be refused with `busy`, and the leader's queue stays
//! short. The window grows while outcomes come early and shrinks while they come late.

use crate::paxos::proposer::BATCHES_IN_FLIGHT_MAX;
use std::time::Duration;

/// What the leader's pipeline holds: a smaller window would leave it idle.
const WINDOW_BYTES_MIN: u64 = BATCHES_IN_FLIGHT_MAX as u64 * (256 << 10);

/// Timeouts count up to the default one, or a patient client would fill the leader's queue for
/// longer than the others wait.
const TIMEOUT_COUNTED_MAX: Duration = Duration::from_secs(5);

/// An outcome is early within one part in so many of the timeout. The window doubles before the
/// first late outcome shows it, so this leaves room for that.
const EARLY_PART: u32 = 8;

/// It is late beyond one part in so many.
const LATE_PART: u32 = 4;

/// Late outcomes shrink the window towards one part in so many, between early and late.
const AIM_PART: u32 = 5;

/// What a write of so many bytes takes of the window, where the leader may propose `alpha` slots.
pub(crate) fn cost(bytes: usize, alpha: u64) -> u64 {
    bytes as u64 + WINDOW_BYTES_MIN / alpha.max(1)
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct WriteWindow {
    size: u64,
    used: u64,
    /// From leaving this node to the outcome, of the last write.
    latency: Duration,
}

impl Default for WriteWindow {
    fn default() -> WriteWindow {
        WriteWindow { size: WINDOW_BYTES_MIN, used: 0, latency: Duration::ZERO }
    }
}

impl WriteWindow {
    /// Whether one more write may leave, whatever its size.
    pub(crate) fn has_room(&self) -> bool {
        self.used < self.size || planted!(OverloadQueued)
    }

    pub(super) fn enter(&mut self, cost: u64) {
        self.used += cost;
    }

    pub(crate) fn leave(&mut self, cost: u64) {
        self.used -= cost;
    }

    /// A write that is still in the window ends after `took`, with or without its outcome.
    pub(crate) fn measure(&mut self, cost: u64, took: Duration, timeout: Duration) {
        self.latency = took;
        let timeout = timeout.min(TIMEOUT_COUNTED_MAX);
        if took > timeout / LATE_PART {
            // Over one window of writes, it shrinks to what would have taken the aim.
            let kept = u128::from(cost) * (timeout / AIM_PART).as_nanos() / took.as_nanos();
            self.size = self.size.saturating_sub(cost - kept as u64).max(WINDOW_BYTES_MIN);
        } else if took <= timeout / EARLY_PART && 2 * self.used >= self.size {
            self.size += cost;
        }
    }

    /// Another leader has the writes: what was measured before says nothing of it.
    pub(super) fn forget_latency(&mut self) {
        self.latency = Duration::ZERO;
    }

    /// The time that a write needs once it leaves, with half as much to spare.
    pub(crate) fn needed(&self) -> Duration {
        self.latency + self.latency / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the window full for a cluster that takes `rate` writes of 64 KiB a second, and gives
    /// the last latency.
    fn saturate(window: &mut WriteWindow, rate: u32, timeout: Duration) -> Duration {
        let cost = cost(64 << 10, 4096);
        let (mut now, mut took) = (Duration::ZERO, Duration::ZERO);
        let mut left = std::collections::VecDeque::new();
        for _ in 0..20_000 {
            while window.has_room() {
                window.enter(cost);
                left.push_back(now);
            }
            now += Duration::from_secs(1) / rate;
            took = now - left.pop_front().unwrap();
            window.measure(cost, took, timeout);
            window.leave(cost);
        }
        left.iter().for_each(|_| window.leave(cost));
        took
    }

    #[test]
    fn the_window_follows_what_the_cluster_takes_whatever_the_timeout() {
        for timeout in [TIMEOUT_COUNTED_MAX, Duration::from_secs(3_600)] {
            let mut window = WriteWindow::default();
            for rate in [1_000, 50, 400] {
                let took = saturate(&mut window, rate, timeout);
                let bounds = TIMEOUT_COUNTED_MAX / EARLY_PART..=TIMEOUT_COUNTED_MAX / LATE_PART;
                assert!(bounds.contains(&took), "{took:?} at {rate} writes a second");
            }
        }
    }

    #[test]
    fn a_light_load_does_not_widen_it() {
        let mut window = WriteWindow::default();
        for _ in 0..100_000 {
            window.enter(500);
            window.measure(500, Duration::from_millis(1), TIMEOUT_COUNTED_MAX);
            window.leave(500);
        }
        assert_eq!(window.size, WINDOW_BYTES_MIN);
    }
}
