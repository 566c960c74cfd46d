//! Tracks the acknowledgements (*receipts*) on one connection to a peer. The `writer` module
//! requests a receipt after sending data, and the receipt confirms that the data has arrived.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A receipt is overdue after `ROUND_TRIPS * rtt + SLACK`, where `rtt` is the shortest round-trip
/// time measured on the connection.
const ROUND_TRIPS: u32 = 2;

/// Extra time that a receipt may take because of scheduling delays.
///
/// This must be less than the leader's shortest timeout for resending a proposal. On a congested
/// connection, the receipt is then already overdue when that timeout expires. The leader skips the
/// resend in that case, because the first copy is probably still queued.
const SLACK: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// The number of receipts so far, across reconnects.
    pub(super) count: u64,
    /// When each outstanding receipt was requested, oldest first. The list is bounded, because SSH
    /// flow control limits how much data can be in flight.
    outstanding: VecDeque<Instant>,
    /// The shortest time that a receipt has taken on the current connection.
    quickest: Option<Duration>,
}

impl Receipts {
    pub(super) fn requested(&mut self, now: Instant) {
        self.outstanding.push_back(now);
    }

    pub(super) fn received(&mut self, now: Instant) {
        let Some(requested) = self.outstanding.pop_front() else { return };
        let took = now - requested;
        self.count += 1;
        self.quickest = Some(took.min(self.quickest.unwrap_or(took)));
    }

    /// Resets everything except `count`. Called when the connection has closed or was replaced.
    pub(super) fn reset(&mut self) {
        *self = Receipts { count: self.count, ..Receipts::default() };
    }

    /// Returns whether a receipt is outstanding. Also returns `true` on a new connection until its
    /// first receipt arrives.
    pub(super) fn is_waiting(&self) -> bool {
        self.quickest.is_none() || !self.outstanding.is_empty()
    }

    /// Returns whether the oldest outstanding receipt is taking much longer than a round trip,
    /// which suggests that data is queued on the way to the peer.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        let expected = self.quickest.unwrap_or_default() * ROUND_TRIPS + SLACK;
        self.outstanding.front().is_some_and(|requested| now > *requested + expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_makes_receipts_overdue_and_distance_does_not() {
        for round_trip in [0, 1, 40, 400].map(Duration::from_millis) {
            let mut receipts = Receipts::default();
            let start = Instant::now();
            receipts.requested(start);
            receipts.received(start + round_trip);
            assert!(!receipts.is_waiting());
            let sent = start + round_trip;
            receipts.requested(sent);
            assert!(!receipts.is_overdue(sent + round_trip));
            let late = sent + Duration::from_secs(1);
            assert!(receipts.is_overdue(late));
            receipts.reset();
            assert!(receipts.is_waiting() && !receipts.is_overdue(late), "nothing is queued");
        }
    }
}
