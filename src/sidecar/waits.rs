//! Places for waits and streams, which keep their connection for as long as their client likes.
//!
//! They get only a part of a listener's connections. Otherwise the waiters for a lock could take
//! the connection on which its holder would renew or release it.

use crate::tenants::loans::{Loan, Loans};
use crate::tenants::{Resource, Tenant};
use crate::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// One connection in so many is kept for renewals, releases and other short requests.
const KEPT_ONE_IN: usize = 8;

/// At least so many are kept: one may be that of a request which stands by.
const KEPT_MIN: usize = 2;

/// How long a request stands by for a place. Over TCP it takes about a second to notice that the
/// client of a stream is gone, and that client may be the one which comes again.
const STAND_BY_MAX: Duration = Duration::from_secs(2);

/// The places of one listener.
#[derive(Debug)]
pub(super) struct Waits {
    places: Arc<Loans>,
    count: usize,
    kept: usize,
    /// Held by the one request that stands by, for that takes a connection too.
    standing_by: Mutex<()>,
}

impl Waits {
    pub(super) fn within(connections_max: usize) -> Waits {
        let kept = (connections_max / KEPT_ONE_IN).max(KEPT_MIN);
        let count = connections_max.saturating_sub(kept).max(1);
        Waits {
            places: Loans::new(Resource::Waits, count),
            count,
            kept,
            standing_by: Mutex::new(()),
        }
    }

    /// The limit for the listener. It is above the setting only where that allows no wait at all.
    pub(super) fn connections_max(&self) -> usize {
        self.count + self.kept
    }

    /// The connections that users may keep while a new client waits: more than there are waits.
    pub(super) fn connections_of_users(&self) -> usize {
        self.count + self.kept / 2
    }

    /// A place that is free, or that another tenant has to give up.
    pub(super) fn free_place(&self, tenant: &Tenant) -> Option<Loan> {
        self.places.try_take(tenant, CancellationToken::new())
    }

    /// Takes a place, or fails at once with `busy`.
    pub(super) fn try_enter(&self, tenant: &Tenant) -> Result<Loan, Failure> {
        self.places.take(tenant, CancellationToken::new()).ok_or_else(|| self.busy())
    }

    /// Takes a place that is free or about to be. Fails with `busy`.
    pub(super) async fn enter(&self, tenant: &Tenant) -> Result<Loan, Failure> {
        if let Ok(_alone) = self.standing_by.try_lock()
            && let Ok(place) = tokio::time::timeout(STAND_BY_MAX, self.places.wait(tenant)).await
        {
            return Ok(place);
        }
        self.try_enter(tenant)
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
        let (waits, app) = (Waits::within(1), Tenant::default());
        let first = waits.try_enter(&app).unwrap();
        let mut second = Box::pin(waits.enter(&app));
        assert!((&mut second).now_or_never().is_none());
        assert_eq!(waits.enter(&app).now_or_never().unwrap().unwrap_err().code, Code::Busy);
        drop(first);
        assert!(second.await.is_ok());
    }
}
