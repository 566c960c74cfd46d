//! Throttles log reads for a peer that is catching up.
//!
//! Catching up at full speed would saturate the CPUs and disks of both nodes, and delay clients.
//! The peer is therefore sent small chunks with pauses in between, provided that it can still catch
//! up at that rate.

use std::time::Duration;

/// The total size of the log commands in one chunk while reads are throttled. The peer can apply a
/// chunk of this size in less than a millisecond.
pub(super) const SMALL_CHUNK_BYTES: usize = 128 << 10;

/// The interval between throttled chunks, which results in about 16 MiB/s.
pub(super) const SMALL_CHUNK_INTERVAL: Duration = Duration::from_millis(8);

/// Reads are throttled only while the log's growth rate, in bytes per second, is within this range.
///
/// Below the range, hardly any clients are writing, so reading at full speed does no harm. Above
/// the range, new entries arrive so fast that a throttled peer would take too long to catch up. The
/// upper bound of 4 MiB/s is a quarter of the throttled read rate.
const THROTTLED_GROWTH: std::ops::Range<f64> = 1024.0..(4 << 20) as f64;

/// The shortest interval over which the log's growth is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// If the previous sample is older than this, the growth since that sample says little about the
/// current load. The growth is then ignored, and reads are throttled.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// Tracks the growth of the log.
#[derive(Debug, Default)]
pub(crate) struct ReaderPace {
    /// The time of the last sample, and the bytes written to the log by then.
    last_sample: (Duration, u64),
    /// Whether reads run at full speed, as decided at the last sample.
    is_fast: bool,
}

impl ReaderPace {
    /// Returns whether to throttle the next chunk. `written` is the total number of bytes written
    /// to the log.
    pub(super) fn should_throttle(&mut self, written: u64, now: Duration) -> bool {
        let (since, before) = self.last_sample;
        let elapsed = now.saturating_sub(since);
        if elapsed >= SAMPLE_INTERVAL {
            let growth = written.saturating_sub(before) as f64 / elapsed.as_secs_f64();
            self.is_fast = elapsed <= STALE_AFTER && !THROTTLED_GROWTH.contains(&growth);
            self.last_sample = (now, written);
        }
        !self.is_fast
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_throttled_while_clients_write_and_it_still_catches_up() {
        let mut pace = ReaderPace::default();
        let mut written = 0;
        let mut now = Duration::ZERO;
        let mut after = |millis, bytes| {
            (written, now) = (written + bytes, now + Duration::from_millis(millis));
            pace.should_throttle(written, now)
        };
        assert!(after(60_000, 1 << 30), "nothing is known yet");
        assert!(after(500, 100_000));
        assert!(after(8, 0), "the interval is too short to measure");
        assert!(!after(500, 0), "no client writes");
        assert!(after(500, 1 << 20));
        assert!(!after(500, 4 << 20), "the peer would barely catch up");
    }
}
