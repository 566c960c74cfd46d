//! Places for waits and streams, which keep their connection for as long as their client likes.
//!
//! They get only a part of a listener's connections. Otherwise the waiters for a lock could take
//! the connection on which its holder would renew or release it.

use crate::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// One connection in so many is kept for renewals, releases and other short requests.
const KEPT_ONE_IN: usize = 8;

/// At least so many are kept: one may be that of a request which stands by.
const KEPT_MIN: usize = 2;

/// How long a request stands by for a place. Over TCP it takes about a second to notice that the
/// client of a stream is gone, and that client may be the one which comes again.
const STAND_BY_MAX: Duration = Duration::from_secs(2);

/// A place; free again when it is dropped.
pub(super) type WaitPermit = OwnedSemaphorePermit;

/// The places of one listener.
#[derive(Debug)]
pub(super) struct Waits {
    places: Arc<Semaphore>,
    count: usize,
    kept: usize,
    /// Held by the one request that stands by, for that takes a connection too.
    standing_by: Mutex<()>,
}

impl Waits {
    pub(super) fn within(connections_max: usize) -> Waits {
        let kept = (connections_max / KEPT_ONE_IN).max(KEPT_MIN);
        let count = connections_max.saturating_sub(kept).clamp(1, Semaphore::MAX_PERMITS);
        Waits { places: Arc::new(Semaphore::new(count)), count, kept, standing_by: Mutex::new(()) }
    }

    /// The limit for the listener. It is above the setting only where that allows no wait at all.
    pub(super) fn connections_max(&self) -> usize {
        self.count + self.kept
    }

    /// Takes a place, or fails at once with `busy`.
    pub(super) fn try_enter(&self) -> Result<WaitPermit, Failure> {
        Arc::clone(&self.places).try_acquire_owned().map_err(|_| self.busy())
    }

    /// Takes a place that is free or about to be. Fails with `busy`.
    pub(super) async fn enter(&self) -> Result<WaitPermit, Failure> {
        if let Ok(place) = self.try_enter() {
            return Ok(place);
        }
        let _alone = self.standing_by.try_lock().map_err(|_| self.busy())?;
        let freed = tokio::time::timeout(STAND_BY_MAX, Arc::clone(&self.places).acquire_owned());
        freed.await.ok().and_then(Result::ok).ok_or_else(|| self.busy())
    }

    fn busy(&self) -> Failure {
        let message = format!(
            "{} connections to this sidecar wait or stream already, and the rest of its \
             connections_max is kept for renewals and releases",
            self.count
        );
        Failure::new(
            Code::Busy,
            message,
            "nothing was changed; try later, or raise connections_max",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn every_limit_has_room_for_a_wait_and_for_a_renewal() {
        for (setting, waits, connections) in [(1, 1, 3), (3, 1, 3), (16, 14, 16), (256, 224, 256)] {
            let limits = Waits::within(setting);
            assert_eq!((limits.count, limits.connections_max()), (waits, connections));
        }
    }

    #[tokio::test]
    async fn only_one_request_stands_by_for_a_place() {
        let waits = Waits::within(1);
        let first = waits.try_enter().unwrap();
        let mut second = Box::pin(waits.enter());
        assert!((&mut second).now_or_never().is_none());
        assert_eq!(waits.enter().now_or_never().unwrap().unwrap_err().code, Code::Busy);
        drop(first);
        assert!(second.await.is_ok());
    }
}
