//! One timer for all requests of a channel, to notice a driver that is stuck.
//!
//! The alarm is not moved when a request ends, so most requests never touch the timer.

use std::pin::Pin;
use std::time::Instant;
use tokio::time::Sleep;

/// When the channel's task looks for overdue requests next.
#[derive(Default, Clone, Copy)]
pub(super) struct Alarm(Option<Instant>);

impl Alarm {
    /// Makes it ring at `overdue` or earlier. Says whether it moved; the task must be woken then.
    pub(super) fn bring_forward(&mut self, overdue: Instant) -> bool {
        let moves = self.0.is_none_or(|at| overdue < at);
        if moves {
            self.0 = Some(overdue);
        }
        moves
    }

    /// Gives the calls that are overdue, and is set for the first of the others.
    pub(super) fn ring<T>(
        &mut self,
        now: Instant,
        calls: impl Iterator<Item = (Instant, T)>,
    ) -> Vec<T> {
        let (late, others): (Vec<_>, Vec<_>) = calls.partition(|(overdue, _)| *overdue <= now);
        self.0 = others.iter().map(|(overdue, _)| *overdue).min();
        late.into_iter().map(|(_, call)| call).collect()
    }

    /// Sets the task's timer, and says whether to wait for it.
    pub(super) fn arm(self, timer: Pin<&mut Sleep>) -> bool {
        if let Some(at) = self.0.filter(|at| timer.deadline().into_std() != *at) {
            timer.reset(at.into());
        }
        self.0.is_some()
    }
}
