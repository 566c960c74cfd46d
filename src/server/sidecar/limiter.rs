//! Limits the number of concurrent requests across all of the sidecar's interfaces. Each request
//! holds a permit.
//!
//! Lease renewals need no permit. Requests that may release a lock or a lease have a separate pool
//! of permits. Other traffic therefore cannot make a client lose its lease or prevent it from
//! releasing a lock. During a shutdown, only these two kinds of requests are admitted. The etcd API
//! is the exception, because it turns its clients away in another way: see [`Drain`].

use super::budget::Budget;
use crate::tenants::pool::{Permit, Pool};
use crate::tenants::{Resource, Tenant};
use paxos_ssh_interface::wire::client_request::{KeyRange, Op, Request};
use paxos_ssh_interface::wire::error::{Code, Failure};
use prometheus_client::metrics::gauge::Gauge;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The number of permits reserved for requests that release a lock or a lease. It equals a
/// listener's default connection limit, so that every connection can get one.
const RELEASES_MAX: usize = 256;

/// Counts work in progress, so that a shutdown can wait for it.
#[derive(Debug, Clone, Default)]
pub(super) struct InProgress(watch::Sender<()>);

impl InProgress {
    /// Counts one piece of work until the returned guard is dropped.
    pub(super) fn begin(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }

    async fn finished(&self) {
        self.0.closed().await;
    }
}

/// The graceful shutdown of the etcd API.
///
/// etcd's Go client does not retry a rejected write, so the API rejects no call because of a
/// shutdown. Instead, it closes its listeners and sends GOAWAY, which makes clients send new calls
/// elsewhere. Every call that still arrives is served.
#[derive(Clone)]
pub(super) struct Drain {
    pub(super) begun: CancellationToken,
    /// The unary calls.
    pub(super) calls: InProgress,
}

impl Drain {
    /// Creates a drain that begins no later than `stop` is cancelled.
    pub(super) fn before(stop: &CancellationToken) -> Drain {
        Drain { begun: stop.child_token(), calls: InProgress::default() }
    }

    /// Begins the drain, and waits for the calls in progress.
    pub(super) async fn run(&self) {
        self.begun.cancel();
        self.calls.finished().await;
    }
}

/// The concurrency limiter for requests.
#[derive(Debug)]
pub struct RequestLimiter {
    permits: Arc<Pool>,
    releases: Arc<Pool>,
    taken: Gauge,
    /// The requests of all interfaces except the etcd API.
    in_progress: InProgress,
    /// The memory limits for requests and responses. The etcd API has separate limits.
    pub(super) budget: Budget,
    /// Cancelled when the shutdown begins. Streams end at that moment.
    pub(super) closing: CancellationToken,
}

/// A permit for one request, released on drop.
#[derive(Debug)]
pub struct RequestPermit<'a> {
    /// `None` for a lease renewal. Renewals are limited per connection instead.
    _permit: Option<Permit>,
    taken: &'a Gauge,
    /// `None` for a request of the etcd API, whose calls the [`Drain`] counts.
    in_progress: Option<watch::Receiver<()>>,
}

impl RequestLimiter {
    /// Creates a limiter that allows a single user up to `count` concurrent requests. All users
    /// together can have 25% more. The gauge `taken` tracks the permits in use.
    pub fn new(count: usize, taken: Gauge) -> RequestLimiter {
        RequestLimiter {
            permits: Pool::new(Resource::Requests, count.min(usize::MAX / 2)),
            releases: Pool::new(Resource::Requests, RELEASES_MAX),
            taken,
            in_progress: InProgress::default(),
            budget: Budget::default(),
            closing: CancellationToken::new(),
        }
    }

    /// Acquires a permit for a client that has no user identity of its own, and so uses the
    /// sidecar's permissions.
    ///
    /// # Errors
    /// Fails with `busy` if no permit is free, and with `no_quorum` during a shutdown.
    pub fn enter(&self) -> Result<RequestPermit<'_>, Failure> {
        if self.closing.is_cancelled() {
            return Err(shutting_down());
        }
        self.or_busy(self.permits.take(&Tenant::default(), 1))
    }

    /// Counts work that a shutdown must wait for, but that is limited in another way.
    pub(super) fn enter_unlimited(&self) -> Result<RequestPermit<'_>, Failure> {
        if self.closing.is_cancelled() { Err(shutting_down()) } else { Ok(self.permit(None)) }
    }

    /// Like `enter`, with two exceptions. A lease renewal is always admitted. A request that
    /// releases a lock or a lease takes a reserved permit if one is free, and an ordinary permit
    /// otherwise.
    pub(super) fn enter_for(&self, request: &Request) -> Result<RequestPermit<'_>, Failure> {
        self.priority_permit(&Tenant::default(), request).map_or_else(|| self.enter(), Ok)
    }

    fn priority_permit(&self, tenant: &Tenant, request: &Request) -> Option<RequestPermit<'_>> {
        if matches!(request, Request::RenewLease(_)) {
            return Some(self.permit(None));
        }
        let permit = may_release(request).then(|| self.releases.try_take(tenant, 1))?;
        permit.map(|permit| self.permit(Some(permit)))
    }

    /// Waits up to `limit` for a permit for a request of the etcd API, even during a shutdown.
    pub(super) async fn wait(
        &self,
        tenant: &Tenant,
        request: &Request,
        limit: Duration,
    ) -> Result<RequestPermit<'_>, Failure> {
        let mut permit = match self.priority_permit(tenant, request) {
            Some(permit) => permit,
            None => self.or_busy(self.permits.wait_for(tenant, limit).await)?,
        };
        permit.in_progress = None;
        Ok(permit)
    }

    /// Waits up to `limit` for an ordinary permit, for a line of a batch.
    pub(super) async fn wait_for_line(
        &self,
        limit: Duration,
    ) -> Result<RequestPermit<'_>, Failure> {
        let tenant = Tenant::default();
        self.or_busy(self.permits.wait_for(&tenant, limit).await)
    }

    fn permit(&self, _permit: Option<Permit>) -> RequestPermit<'_> {
        self.taken.inc();
        RequestPermit { _permit, taken: &self.taken, in_progress: Some(self.in_progress.begin()) }
    }

    /// Returns the permit, or the error for a missing permit.
    fn or_busy(&self, permit: Option<Permit>) -> Result<RequestPermit<'_>, Failure> {
        permit.map(|permit| self.permit(Some(permit))).ok_or_else(|| {
            let count = self.permits.limit();
            Failure::new(
                Code::Busy,
                format!("{count} requests are already in progress at this sidecar"),
                "nothing was changed; retry in a second, or raise requests_max",
            )
        })
    }

    /// Waits until no request is in progress, apart from those of the etcd API.
    pub async fn emptied(&self) {
        self.in_progress.finished().await;
    }
}

/// Returns whether a request may release a lease or a lock, that is, whether it only revokes a
/// lease or deletes one key. The key's name is not checked, because any key may serve as a lock.
fn may_release(request: &Request) -> bool {
    match request {
        Request::RevokeLease(_) | Request::Delete { .. } => true,
        Request::Txn { txn, .. } => {
            matches!(txn.then[..], [Op::Delete { keys: KeyRange::Key(_), previous: false }])
                && txn.otherwise.is_empty()
                && txn.compares.len() <= 1
                && txn.compares.iter().all(|compare| matches!(compare.keys, KeyRange::Key(_)))
        }
        _ => false,
    }
}

pub(super) fn shutting_down() -> Failure {
    let hint = "nothing was changed; try again when it has restarted";
    Failure::new(Code::NoQuorum, "the sidecar is shutting down", hint)
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.taken.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::wire::client_request::LeaseId;

    #[tokio::test]
    async fn a_full_limiter_rejects_requests_and_can_be_drained() {
        let limiter = RequestLimiter::new(2, Gauge::default());
        let first = limiter.enter().unwrap();
        let second = limiter.enter().unwrap();
        assert_eq!(limiter.enter().unwrap_err().code, Code::Busy);
        assert_eq!(limiter.taken.get(), 2);
        drop(first);
        assert!(limiter.enter().is_ok());
        drop(second);
        limiter.emptied().await;
        assert_eq!(limiter.taken.get(), 0);
    }

    #[test]
    fn only_renewals_and_releases_are_admitted_during_a_shutdown() {
        let limiter = RequestLimiter::new(2, Gauge::default());
        let lease = LeaseId(7);
        limiter.closing.cancel();
        let requests =
            [Request::RenewLease(lease), Request::RevokeLease(lease), Request::ListLeases];
        let errors = requests.map(|request| limiter.enter_for(&request).err().map(|it| it.code));
        assert_eq!(errors, [None, None, Some(Code::NoQuorum)]);
    }
}
