//! How fast a node writes its own snapshot.
//!
//! Each write of the snapshot holds up the syncs of the log, and so the clients. But while it is
//! incomplete the log is not truncated, and rows that are replaced take memory twice. So it is
//! written as slowly as the growth of the log allows.

use std::time::Duration;

/// A throttled snapshot is synced after this many bytes: a sync of the log waits for them.
const SMALL_WRITE_BYTES: usize = 128 << 10;

/// The writer makes no pauses unless the snapshot grows this many times as fast as the log: the
/// rows that are held twice would come to a tenth of the store or more.
const HURRIED_TIMES: u64 = 16;

/// The writer hurries unless the snapshot grows this many times as fast as the log.
const STEADY_TIMES: u64 = 32;

/// The writer makes long pauses while the snapshot grows this many times as fast as the log.
const SLOW_TIMES: u64 = 2 * STEADY_TIMES;

/// The interval between small writes at the slow pace: 16 MiB a second.
const SLOW_WRITE_EVERY: Duration = Duration::from_millis(8);

/// Up to this much log growth from before the snapshot began is not counted.
const HEAD_START_BYTES: u64 = 1 << 20;

/// Small writes are given up on a disk where they achieve less than this.
const BYTES_PER_SECOND_MIN: f64 = (4 << 20) as f64;

/// When the log has not grown for this long, there are no clients to protect.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// The longest pause between two writes. A write that took longer was waiting for the disk, so a
/// longer pause would not help.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// How the next bytes are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// A whole part at once, without pauses.
    Urgent,
    /// A whole part at once.
    Hurried,
    /// In small writes.
    Steady,
    /// In small writes with long pauses.
    Slow,
}

impl Pace {
    /// The most bytes that are written and synced at once.
    pub(super) fn write_bytes(self) -> usize {
        match self {
            Pace::Urgent | Pace::Hurried => usize::MAX,
            Pace::Steady | Pace::Slow => SMALL_WRITE_BYTES,
        }
    }

    /// The pause after a write of this duration. A pause leaves at least half of the time to other
    /// users of the disk and the processor.
    pub(crate) fn pause(self, took: Duration) -> Duration {
        let pause = match self {
            Pace::Urgent => Duration::ZERO,
            Pace::Hurried | Pace::Steady => took,
            Pace::Slow => took.max(SLOW_WRITE_EVERY.saturating_sub(took)),
        };
        pause.min(PAUSE_MAX)
    }
}

/// Tracks the log's growth while one snapshot is written.
#[derive(Debug)]
pub(crate) struct Pacer {
    begun: Duration,
    /// Bytes of entries since the snapshot's slot, and when that number last changed.
    logged: (u64, Duration),
}

impl Pacer {
    pub(crate) fn new(begun: Duration) -> Pacer {
        Pacer { begun, logged: (0, begun) }
    }

    /// The pace, given the snapshot bytes `written` and the entry bytes `logged` since its slot.
    /// `logged` is none if the next snapshot is already due.
    pub(crate) fn pace(&mut self, written: u64, logged: Option<u64>, now: Duration) -> Pace {
        let Some(logged) = logged else { return Pace::Urgent };
        if logged != self.logged.0 {
            self.logged = (logged, now);
        }
        let is_quiet = now.saturating_sub(self.logged.1) >= QUIET_AFTER;
        let due = now.saturating_sub(self.begun).as_secs_f64() * BYTES_PER_SECOND_MIN;
        let is_ahead = |times| logged <= HEAD_START_BYTES + written / times;
        if !is_ahead(HURRIED_TIMES) {
            Pace::Urgent
        } else if is_quiet || (written as f64) < due || !is_ahead(STEADY_TIMES) {
            Pace::Hurried
        } else if is_ahead(SLOW_TIMES) {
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
