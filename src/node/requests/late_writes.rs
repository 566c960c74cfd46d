//! Tells the leader of an overload that it cannot see.
//!
//! The leader finds itself overloaded when a command runs out of time in its queue. Behind a long
//! line, or with a slow clock, it takes clients to have more time than they have, and may choose
//! write after write whose client has just given up. So for each such write, the next one leaves
//! with less time. If the leader drops it, it is sent again with all the time that it has left.

use std::time::Duration;

#[derive(Default)]
pub(super) struct LateWrites {
    /// The number and the timeout of the last write that ran out of time on its way.
    given_up: Option<(u64, Duration)>,
    /// What the next write keeps back. A client with a short timeout takes little from others.
    margin: Duration,
}

impl LateWrites {
    pub(super) fn give_up(&mut self, sequence: u64, timeout: Duration) {
        self.given_up = Some((sequence, timeout));
    }

    /// A write was applied for which no client waits.
    pub(super) fn applied(&mut self, sequence: u64) {
        if let Some((_, timeout)) = self.given_up.take_if(|(last, _)| sequence <= *last) {
            self.margin = timeout / 2;
        }
    }

    /// The time to name for a write that leaves for the first time.
    pub(super) fn shorten(&mut self, left: Duration) -> Duration {
        let margin = std::mem::take(&mut self.margin);
        if margin.is_zero() { left } else { left - margin.min(left / 2) }
    }
}
