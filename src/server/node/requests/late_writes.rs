//! Helps the leader to detect that it is overloaded.
//!
//! When this node forwards a write to the leader, it includes the time that remains until the
//! client's deadline. The leader considers itself overloaded if that time runs out while the write
//! is still in the leader's queue.
//!
//! The leader can overestimate the remaining time, because part of it has passed in transit or
//! because the leader's clock is slow. The leader may then keep committing writes just after their
//! clients have timed out, and never detect the overload.
//!
//! This node notices when a write is applied after its client has timed out. It then deliberately
//! understates the remaining time of the next write that it forwards. If the leader is overloaded,
//! that write expires in the leader's queue, and the leader detects the overload. The write is not
//! lost, because this node resends it with the true remaining time.

use std::time::Duration;

#[derive(Default)]
pub(super) struct LateWrites {
    /// The sequence number and timeout of the last write that timed out while in flight.
    timed_out: Option<(u64, Duration)>,
    /// How much to subtract from the next write's remaining time. This is half the timeout of the
    /// write that was applied late, so a client with a very short timeout has little effect on
    /// other clients' writes.
    margin: Duration,
}

impl LateWrites {
    pub(super) fn on_timeout(&mut self, sequence: u64, timeout: Duration) {
        self.timed_out = Some((sequence, timeout));
    }

    /// Records that a write was applied after its client had stopped waiting.
    pub(super) fn applied(&mut self, sequence: u64) {
        // A write with a lower sequence number than the last timed-out write counts as late too.
        if let Some((_, timeout)) = self.timed_out.take_if(|(last, _)| sequence <= *last) {
            self.margin = timeout / 2;
        }
    }

    /// Returns the remaining time to send with the first attempt of a write.
    pub(super) fn shorten(&mut self, left: Duration) -> Duration {
        let margin = std::mem::take(&mut self.margin);
        if margin.is_zero() { left } else { left - margin.min(left / 2) }
    }
}
