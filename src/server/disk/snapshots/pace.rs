//! Throttles the writing of a node's own snapshot.
//!
//! Writing a snapshot quickly delays the syncs of the log, and therefore client requests. Writing
//! it slowly has costs too. Until the snapshot is complete, the log cannot be truncated, and the
//! old value of every overwritten row must stay in memory. Both costs rise with the clients' write
//! rate. The snapshot is therefore written slowly by default, and faster if the log grows quickly.
//!
//! The pace depends on the *write ratio*: the snapshot bytes written so far, divided by the bytes
//! appended to the log in the same time. A low ratio means that the snapshot has to speed up.

use std::time::Duration;

/// The size of each write and sync of a throttled snapshot. A sync of the log may have to wait for
/// one such write.
const SMALL_WRITE_BYTES: usize = 128 << 10;

/// The minimum write ratio for the `Hurried` pace. Below it, the pace is `Urgent`, to limit memory
/// usage. At such a low ratio, the old values of overwritten rows could grow to a tenth of the
/// store's size before the snapshot is complete.
const HURRIED_RATIO_MIN: u64 = 16;

/// The minimum write ratio for the `Steady` pace.
const STEADY_RATIO_MIN: u64 = 32;

/// The minimum write ratio for the `Slow` pace.
const SLOW_RATIO_MIN: u64 = 2 * STEADY_RATIO_MIN;

/// The interval between writes at the `Slow` pace, which results in about 16 MiB/s.
const SLOW_WRITE_INTERVAL: Duration = Duration::from_millis(8);

/// The write ratio ignores this many bytes of initial log growth. Otherwise every snapshot would
/// start at the `Urgent` pace, because the log grows a little before the snapshot's first write.
const HEAD_START_BYTES: u64 = 1 << 20;

/// If the snapshot's average throughput falls below this rate, the pace is raised to `Hurried`.
const BYTES_PER_SECOND_MIN: f64 = (4 << 20) as f64;

/// If the log has not grown for this long, no clients are writing, so a faster pace does no harm.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// The longest pause between two writes.
///
/// A pause normally lasts as long as the preceding write, to give other work an equal share of the
/// disk and CPU. A very slow write has mostly been waiting for those resources, so it does not need
/// an equally long pause.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The write size and pause for the next part of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Large writes without pauses.
    Urgent,
    /// Large writes, each followed by a pause as long as the write.
    Hurried,
    /// Small writes, each followed by a pause as long as the write.
    Steady,
    /// Small writes with long pauses.
    Slow,
}

impl Pace {
    /// Returns the maximum number of bytes to write and sync at once.
    pub(super) fn write_bytes(self) -> usize {
        match self {
            Pace::Urgent | Pace::Hurried => usize::MAX,
            Pace::Steady | Pace::Slow => SMALL_WRITE_BYTES,
        }
    }

    /// Returns the pause after a write that lasted `took`. Except at the `Urgent` pace, it aims to
    /// leave at least half of the disk and CPU time for other work.
    pub(crate) fn pause(self, took: Duration) -> Duration {
        let pause = match self {
            Pace::Urgent => Duration::ZERO,
            Pace::Hurried | Pace::Steady => took,
            Pace::Slow => took.max(SLOW_WRITE_INTERVAL.saturating_sub(took)),
        };
        pause.min(PAUSE_MAX)
    }
}

/// Tracks the log's growth while one snapshot is written.
#[derive(Debug)]
pub(crate) struct Pacer {
    begun: Duration,
    /// The number of bytes appended to the log after the snapshot's slot, and the time at which
    /// that number last changed.
    logged: (u64, Duration),
}

impl Pacer {
    pub(crate) fn new(begun: Duration) -> Pacer {
        Pacer { begun, logged: (0, begun) }
    }

    /// Chooses the pace for the next write. `written` is the number of snapshot bytes written so
    /// far. `logged` is the number of bytes appended to the log after the snapshot's slot, or
    /// `None` if the next snapshot is already due.
    pub(crate) fn pace(&mut self, written: u64, logged: Option<u64>, now: Duration) -> Pace {
        let Some(logged) = logged else { return Pace::Urgent };
        if logged != self.logged.0 {
            self.logged = (logged, now);
        }
        let is_quiet = now.saturating_sub(self.logged.1) >= QUIET_AFTER;
        // The bytes that would have been written by now at the minimum throughput.
        let due = now.saturating_sub(self.begun).as_secs_f64() * BYTES_PER_SECOND_MIN;
        // Whether the write ratio is at least `ratio`.
        let is_ahead = |ratio| logged <= HEAD_START_BYTES + written / ratio;
        if !is_ahead(HURRIED_RATIO_MIN) {
            Pace::Urgent
        } else if is_quiet || (written as f64) < due || !is_ahead(STEADY_RATIO_MIN) {
            Pace::Hurried
        } else if is_ahead(SLOW_RATIO_MIN) {
            Pace::Slow
        } else {
            Pace::Steady
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_snapshot_is_as_slow_as_the_log_allows() {
        let second = Duration::from_secs(1);
        let pace = |written, logged| Pacer::new(Duration::ZERO).pace(written, logged, 10 * second);
        assert_eq!(pace(128 * MIB, Some(2 * MIB)), Pace::Slow);
        assert_eq!(pace(128 * MIB, Some(4 * MIB)), Pace::Steady);
        assert_eq!(pace(128 * MIB, Some(6 * MIB)), Pace::Hurried);
        assert_eq!(pace(128 * MIB, Some(10 * MIB)), Pace::Urgent);
        assert_eq!(pace(128 * MIB, None), Pace::Urgent, "the next one is due");
        assert_eq!(pace(128 * MIB, Some(0)), Pace::Hurried, "no client is writing");
        assert_eq!(pace(32 * MIB, Some(100)), Pace::Hurried, "the disk is slow");
    }
}
