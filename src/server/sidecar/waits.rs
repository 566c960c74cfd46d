//! Limits long-lived requests, such as lock waits and streams, which occupy a connection for as
//! long as the client wants. Each needs a wait permit.
//!
//! There are fewer permits than the listener has connections. Otherwise the clients waiting for a
//! lock could use up all connections, and the lock's holder could not renew or release it.

use crate::tenants::revocable::{RevocablePermit, RevocablePool};
use crate::tenants::{Resource, Tenant};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// One in this many connections is reserved for renewals, releases and other short requests.
const RESERVED_ONE_IN: usize = 8;

/// The minimum number of reserved connections. One of them may be occupied by a request that is
/// waiting for a permit, so a second is needed for short requests.
const RESERVED_MIN: usize = 2;

/// How long a request waits for a permit if none is free.
///
/// Waiting helps a client that has just reconnected. Its old connection may still hold the last
/// permit, because the sidecar takes about a second to notice a closed TCP connection.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The wait permits of one listener.
#[derive(Debug)]
pub(super) struct WaitPermits {
    permits: Arc<RevocablePool>,
    /// The number of permits.
    count: usize,
    /// The number of connections that are reserved for short requests.
    reserved: usize,
    /// Ensures that only one request waits for a permit at a time, because waiting also occupies a
    /// connection.
    waiter: Mutex<()>,
}

impl WaitPermits {
    pub(super) fn within(connections_max: usize) -> WaitPermits {
        let reserved = (connections_max / RESERVED_ONE_IN).max(RESERVED_MIN);
        let count = connections_max.saturating_sub(reserved).max(1);
        WaitPermits {
            permits: RevocablePool::new(Resource::Waits, count),
            count,
            reserved,
            waiter: Mutex::new(()),
        }
    }

    /// Returns the listener's connection limit. This is the configured limit, raised if necessary
    /// to fit the reserved connections and one long-lived request.
    pub(super) fn connections_max(&self) -> usize {
        self.count + self.reserved
    }

    /// Returns the number of connections that the logged-in users of the etcd API may keep open in
    /// total. Connections beyond this number are closed when a new client is waiting to connect.
    ///
    /// The number includes half of the reserved connections, so that these users can still send
    /// short requests when all wait permits are taken.
    pub(super) fn connections_of_users(&self) -> usize {
        self.count + self.reserved / 2
    }

    /// Takes a free permit, or reclaims one from a tenant that holds more than its fair share.
    /// Unlike `try_enter`, a failure is not counted as a rejected request in the tenant's
    /// statistics.
    pub(super) fn take_permit(&self, tenant: &Tenant) -> Option<RevocablePermit> {
        self.permits.try_take(tenant, CancellationToken::new())
    }

    /// Takes a permit, or fails immediately with `busy`.
    pub(super) fn try_enter(&self, tenant: &Tenant) -> Result<RevocablePermit, Failure> {
        self.permits.take(tenant, CancellationToken::new()).ok_or_else(|| self.busy())
    }

    /// Takes a permit, waiting briefly if necessary. Fails with `busy` if none becomes free.
    pub(super) async fn enter(&self, tenant: &Tenant) -> Result<RevocablePermit, Failure> {
        if let Ok(_alone) = self.waiter.try_lock()
            && let Ok(permit) =
                tokio::time::timeout(PERMIT_TIMEOUT, self.permits.wait(tenant)).await
        {
            return Ok(permit);
        }
        self.try_enter(tenant)
    }

    fn busy(&self) -> Failure {
        let message = format!(
            "{} connections to this sidecar are already waiting or streaming, and the rest of \
             connections_max is reserved for renewals and releases",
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
            let limits = WaitPermits::within(setting);
            assert_eq!((limits.count, limits.connections_max()), (waits, connections));
        }
    }

    #[tokio::test]
    async fn only_one_request_waits_for_a_permit() {
        let waits = WaitPermits::within(1);
        let app = Tenant::default();
        let first = waits.try_enter(&app).unwrap();
        let mut second = Box::pin(waits.enter(&app));
        assert!((&mut second).now_or_never().is_none());
        assert_eq!(waits.enter(&app).now_or_never().unwrap().unwrap_err().code, Code::Busy);
        drop(first);
        assert!(second.await.is_ok());
    }
}
