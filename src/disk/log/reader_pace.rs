//! How fast a node reads its log for a peer that is far behind.
//!
//! At full speed that takes the processors and the disks of both nodes, and clients wait. So the
//! peer gets small pieces with pauses, as long as it still catches up.

use std::time::Duration;

/// Bytes of commands in a small piece: a node applies them in less than a millisecond.
pub(super) const SMALL_PIECE_BYTES: usize = 128 << 10;

/// The interval between small pieces: 16 MiB a second.
pub(super) const SMALL_PIECE_EVERY: Duration = Duration::from_millis(8);

/// The growth of the log, in bytes a second, at which peers are throttled. Below it there are no
/// clients to protect. Above it, a quarter of the throttled rate, the peer would lag for too long.
const SPARED_GROWTH: std::ops::Range<f64> = 1024.0..(4 << 20) as f64;

/// The shortest interval over which the log's growth is measured.
const MEASURED_OVER: Duration = Duration::from_millis(250);

/// A measurement over a longer interval is stale.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

/// Tracks the growth of the log.
#[derive(Debug, Default)]
pub(crate) struct ReaderPace {
    /// The time of the last sample, and the bytes written to the log by then.
    looked: (Duration, u64),
    is_fast: bool,
}

impl ReaderPace {
    /// Whether the next piece is a small one, given the bytes written to the log so far.
    pub(super) fn is_slow(&mut self, written: u64, now: Duration) -> bool {
        let (since, before) = self.looked;
        let elapsed = now.saturating_sub(since);
        if elapsed >= MEASURED_OVER {
            let growth = written.saturating_sub(before) as f64 / elapsed.as_secs_f64();
            self.is_fast = elapsed <= FORGOTTEN_AFTER && !SPARED_GROWTH.contains(&growth);
            self.looked = (now, written);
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
        let (mut written, mut now) = (0, Duration::ZERO);
        let mut after = |millis, bytes| {
            (written, now) = (written + bytes, now + Duration::from_millis(millis));
            pace.is_slow(written, now)
        };
        assert!(after(60_000, 1 << 30), "nothing is known yet");
        assert!(after(500, 100_000));
        assert!(after(8, 0), "that is too short to tell");
        assert!(!after(500, 0), "no client writes");
        assert!(after(500, 1 << 20));
        assert!(!after(500, 4 << 20), "the peer would hardly gain");
    }
}
