//! Measures this node's disk latency, CPU starvation and incoming bandwidth over the last few
//! seconds.

use std::collections::VecDeque;
use std::time::Duration;

/// The reported sync time is the median of this many recent syncs, so that a single slow sync does
/// not make the disk look faulty.
const SYNCS: usize = 5;

/// Syncs that are older than this are left out of the median. The period is long enough to contain
/// `SYNCS` syncs even if clients write nothing. As long as any client session is open, the leader
/// appends a log entry every few seconds.
const SYNC_SAMPLE_TTL: Duration = Duration::from_secs(20);

/// A gap of at least this length between two ticks of the event loop counts as a *delay*. No
/// iteration of the loop takes this long, so its thread must have been kept from running.
const STALL_MIN: Duration = Duration::from_millis(50);

const WINDOW: Duration = Duration::from_secs(1);

/// The thread's delays are measured in windows of about one second, and this many recent windows
/// are kept. The node is short of CPU if, in most of these windows, the thread was delayed for at
/// least half of the time.
///
/// A window ends only at a tick. A single pause therefore affects only one window, however long it
/// lasts.
const WINDOWS: usize = 9;
const STARVED_PERCENT: u8 = 50;

#[derive(Default)]
pub(super) struct Vitals {
    /// The end time and duration of each recent sync.
    syncs: VecDeque<(Duration, Duration)>,
    last_tick: Duration,
    window_began: Duration,
    /// The total length of the delays in the current window.
    stalled: Duration,
    /// The percentage of each window during which the thread was delayed.
    windows: [u8; WINDOWS],
    /// The total bytes received from peers at the start of the current window.
    received: u64,
    receiving_rate: u64,
}

impl Vitals {
    pub(super) fn synced(&mut self, took: Duration, now: Duration) {
        if self.syncs.len() == SYNCS {
            self.syncs.pop_front();
        }
        self.syncs.push_back((now, took));
    }

    /// Updates the measurements. `received` returns the total bytes received from all peers.
    pub(super) fn tick(&mut self, now: Duration, received: impl FnOnce() -> u64) {
        let gap = now.saturating_sub(std::mem::replace(&mut self.last_tick, now));
        if gap >= STALL_MIN {
            self.stalled += gap;
        }
        let length = now.saturating_sub(self.window_began);
        if length < WINDOW {
            return;
        }
        let percent = self.stalled.as_micros() * 100 / length.as_micros();
        self.windows.rotate_right(1);
        self.windows[0] = u8::try_from(percent).unwrap_or(u8::MAX);
        let before = std::mem::replace(&mut self.received, received());
        let bytes = self.received.saturating_sub(before);
        self.receiving_rate = (bytes as f64 / length.as_secs_f64()) as u64;
        (self.window_began, self.stalled) = (now, Duration::ZERO);
    }

    /// Returns the median sync time, or zero if there were too few recent syncs.
    pub(super) fn sync(&self, now: Duration) -> Duration {
        let mut times = [Duration::ZERO; SYNCS];
        let recent = self.syncs.iter().filter(|(when, _)| now < *when + SYNC_SAMPLE_TTL);
        times.iter_mut().zip(recent).for_each(|(time, (_, took))| *time = *took);
        median(times)
    }

    /// If the node is short of CPU, returns the percentage of time for which its thread is delayed.
    /// Otherwise returns `None`.
    pub(super) fn shortage(&self) -> Option<u8> {
        Some(median(self.windows)).filter(|percent| *percent >= STARVED_PERCENT)
    }

    /// Returns the bytes per second received from peers during the last window.
    pub(super) fn receiving_rate(&self) -> u64 {
        self.receiving_rate
    }
}

fn median<T: Ord + Copy, const N: usize>(mut values: [T; N]) -> T {
    values.sort_unstable();
    values[N / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shortage(gaps: impl IntoIterator<Item = u64>) -> Option<u8> {
        let mut vitals = Vitals::default();
        let mut now = Duration::ZERO;
        for gap in gaps {
            now += Duration::from_millis(gap);
            vitals.tick(now, || 0);
        }
        vitals.shortage()
    }

    #[test]
    fn only_lasting_delays_count_as_cpu_starvation() {
        assert_eq!(shortage([90, 10].repeat(50)), Some(90));
        assert_eq!(shortage([900, 10, 90].repeat(5)), Some(99));
        assert_eq!(shortage([30; 500]), None, "a busy node");
        assert_eq!(shortage([10, 60_000, 10]), None, "one pause");
    }

    #[test]
    fn one_slow_sync_is_not_usual_and_old_ones_are_forgotten() {
        let mut vitals = Vitals::default();
        let slow = Duration::from_millis(900);
        let usual = [1, 2, 3].map(|_| {
            vitals.synced(slow, Duration::ZERO);
            vitals.sync(Duration::ZERO)
        });
        assert_eq!(usual, [Duration::ZERO, Duration::ZERO, slow]);
        assert_eq!(vitals.sync(SYNC_SAMPLE_TTL), Duration::ZERO);
    }
}
