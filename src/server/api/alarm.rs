//! A single timer for all requests on a client channel. It detects requests that the node's event
//! loop (the driver) has failed to complete in time.
//!
//! The timer is set to the earliest deadline of any pending request. It is not updated when that
//! request completes. Instead, it fires anyway and is then set to the next deadline. A new request
//! usually has a later deadline than the timer, so most requests never touch the timer.

use std::pin::Pin;
use std::time::Instant;
use tokio::time::Sleep;

/// The next time at which the channel's task checks for overdue requests.
#[derive(Default, Clone, Copy)]
pub(super) struct Alarm(Option<Instant>);

impl Alarm {
    /// Ensures that the alarm fires no later than `overdue`. Returns true if the time changed, in
    /// which case the caller must wake the channel's task.
    pub(super) fn bring_forward(&mut self, overdue: Instant) -> bool {
        let moves = self.0.is_none_or(|at| overdue < at);
        if moves {
            self.0 = Some(overdue);
        }
        moves
    }

    /// Handles the alarm firing. `calls` yields the pending requests with their deadlines. Returns
    /// the requests that are overdue, and sets the alarm to the earliest deadline of the others.
    pub(super) fn take_overdue<T>(
        &mut self,
        now: Instant,
        calls: impl Iterator<Item = (Instant, T)>,
    ) -> Vec<T> {
        let (late, others): (Vec<_>, Vec<_>) = calls.partition(|(overdue, _)| *overdue <= now);
        self.0 = others.iter().map(|(overdue, _)| *overdue).min();
        late.into_iter().map(|(_, call)| call).collect()
    }

    /// Sets `timer` to the alarm time. Returns false if no alarm is set and the timer should be
    /// ignored.
    pub(super) fn arm(self, timer: Pin<&mut Sleep>) -> bool {
        if let Some(at) = self.0.filter(|at| timer.deadline().into_std() != *at) {
            timer.reset(at.into());
        }
        self.0.is_some()
    }
}
