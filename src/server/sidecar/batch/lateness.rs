//! Decides when the waiting lines of a batch are too old to run.
//!
//! A client that gets no response may repeat its lines elsewhere, with the same request ids. Once
//! the cluster has forgotten those ids, the lines that still wait here would be applied again.

use paxos_ssh_interface::recipes::clock::Moment;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The longest pause of the sidecar after which a batch continues. It is 20 seconds less than the
/// time for which the cluster keeps a request id.
pub(in crate::sidecar) const PAUSE_MAX: Duration = Duration::from_secs(100);

/// How often a batch records that the sidecar is running.
const TICK: Duration = Duration::from_secs(1);

/// A batch is *late* once a node has refused one of its lines as delayed, or the sidecar has been
/// paused for too long. It then stays late.
pub(in crate::sidecar) struct Lateness {
    pause_max: Duration,
    late_at: Mutex<Moment>,
}

impl Lateness {
    pub(in crate::sidecar) fn new(pause_max: Duration) -> Lateness {
        Lateness { pause_max, late_at: Mutex::new(Moment::now().plus(pause_max)) }
    }

    fn late_at(&self) -> MutexGuard<'_, Moment> {
        self.late_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_late(&self) -> bool {
        self.late_at().left().is_zero()
    }

    pub(super) fn set_late(&self) {
        *self.late_at() = Moment::now();
    }

    /// Keeps the batch from becoming late for as long as the sidecar runs without a long pause.
    pub(in crate::sidecar) async fn follow_clock(&self) -> ! {
        loop {
            tokio::time::sleep(TICK).await;
            self.tick();
        }
    }

    fn tick(&self) {
        let mut late_at = self.late_at();
        if !late_at.left().is_zero() {
            *late_at = Moment::now().plus(self.pause_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_stays_late_after_a_refusal_or_a_pause() {
        let refused = Lateness::new(Duration::from_secs(3600));
        refused.tick();
        assert!(!refused.is_late());
        refused.set_late();
        refused.tick();
        assert!(refused.is_late());

        // The first tick comes after the limit, as it does when the process resumes.
        let paused =
            Lateness { pause_max: Duration::from_secs(3600), ..Lateness::new(Duration::ZERO) };
        paused.tick();
        assert!(paused.is_late());
    }
}
