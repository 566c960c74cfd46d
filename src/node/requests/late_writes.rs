//! Makes the leader notice an overload that it would otherwise miss.
//!
//! Each forwarded write carries the time left until its deadline. The leader detects overload when
//! that time runs out while the write is in its queue. With high network latency or a slow clock,
//! the leader believes that more time is left than really is. It may then keep committing writes
//! whose clients have just timed out, without ever detecting the overload.
//!
//! So when a write is applied after its client has timed out, this node sends its next write with a
//! shortened time. If the leader is overloaded, that write expires in its queue. This node then
//! resends the write with its true remaining time.

use std::time::Duration;

#[derive(Default)]
pub(super) struct LateWrites {
    /// The sequence number and timeout of the last write that timed out while in flight.
    given_up: Option<(u64, Duration)>,
    /// How much to subtract from the next write's remaining time. It is proportional to the late
    /// write's timeout, so that a client with a short timeout has little effect on others.
    margin: Duration,
}

impl LateWrites {
    pub(super) fn give_up(&mut self, sequence: u64, timeout: Duration) {
        self.given_up = Some((sequence, timeout));
    }

    /// Records that a write was applied after its client had stopped waiting.
    pub(super) fn applied(&mut self, sequence: u64) {
        if let Some((_, timeout)) = self.given_up.take_if(|(last, _)| sequence <= *last) {
            self.margin = timeout / 2;
        }
    }

    /// Returns the remaining time to send with the first attempt of a write.
    pub(super) fn shorten(&mut self, left: Duration) -> Duration {
        let margin = std::mem::take(&mut self.margin);
        if margin.is_zero() { left } else { left - margin.min(left / 2) }
    }
}
