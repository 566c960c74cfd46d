//! Tracks the memory and permits that one user holds on one connection to the etcd API. Most
//! connections have a single user, but a proxy's connection can have many.
//!
//! There are two kinds of permits, and the sidecar divides each kind fairly among users:
//!
//! * A *wait permit* is required for long-lived calls, such as watches and lock requests.
//! * A *connection permit* protects the connection from being evicted (closed to make room for a
//!   new client).

use super::Etcd;
use super::memory::{Account, LEASE_RESERVES, REQUESTS, RESPONSES, reserve_bytes};
use super::server::{Connection, ListenerState};
use crate::etcd::status::{Status, UNAVAILABLE};
use crate::sidecar::waits::WaitPermits;
use crate::tenants::Resource;
use crate::tenants::activity::Activity;
use crate::tenants::revocable::RevocablePermit;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// A client counts as stalled if it reads less than 1 MiB in this time. When the sidecar runs out
/// of memory for unread responses, it disconnects stalled clients. It spares a client whose unread
/// responses fit in the small reserve that each connection has.
const STALL_MAX: Duration = Duration::from_secs(2);

/// The gRPC status for a stream that is closed to free its permit for another user. Clients retry
/// after this status. etcd's `no leader` error is not used for this purpose, because it would make
/// the official etcd client give up.
pub(super) const EVICTED: Status = Status::fixed(
    UNAVAILABLE,
    "paxos: the sidecar is at capacity, and this user has used up its share",
);

/// The memory accounts and permits of one user on one connection.
pub(super) struct UserResources {
    pub(super) etcd: Arc<Etcd>,
    pub(super) requests: Arc<Account>,
    /// The part of `requests` that is set aside for lease renewals and lock releases.
    pub(super) lease_requests: Arc<Account>,
    pub(super) responses: Arc<Account>,
    /// The single wait permit that all of the user's long-lived calls on this connection share.
    waiting: Mutex<Weak<RevocablePermit>>,
    /// Signals that the user has renewed a lease or requested a lock on this connection. The token
    /// serves only as a flag that tasks can wait for: cancelling it sets the flag, and aborts
    /// nothing.
    protected: CancellationToken,
    /// Stops the background tasks that `new` spawns, when this value is dropped.
    _watched: DropGuard,
}

impl UserResources {
    pub(super) fn new(etcd: Arc<Etcd>, connection: &Connection) -> UserResources {
        let Connection { listener, closing, abort, .. } = connection;
        let reserve = reserve_bytes(listener.waits.connections_max());
        let requests = etcd.requests.child(REQUESTS.connection, reserve);
        let responses = etcd.responses.child(RESPONSES.connection, reserve);
        let watched = CancellationToken::new();
        let protected = CancellationToken::new();
        // Close the connection gracefully if its user is removed, or it is evicted.
        if etcd.user.is_some() {
            let keeping = hold_permit(Arc::clone(listener), Arc::clone(&etcd), protected.clone());
            let closing = closing.clone();
            let removed = etcd.removed.clone();
            tokio::spawn(watched.clone().run_until_cancelled_owned(async move {
                removed.run_until_cancelled(keeping).await;
                closing.cancel();
            }));
        }
        // Abort the connection if its client stalls while the sidecar is out of response memory.
        let unread = Arc::clone(&responses);
        let all = Arc::clone(&listener.etcd.responses);
        let tenant = etcd.tenant.clone();
        let abort = abort.clone();
        tokio::spawn(watched.clone().run_until_cancelled_owned(async move {
            unread.stalled(reserve, STALL_MAX, || !all.has_capacity()).await;
            Activity::of(&tenant).evicted(Resource::Buffers);
            abort.cancel();
        }));
        UserResources {
            etcd,
            lease_requests: requests.child(REQUESTS.connection, LEASE_RESERVES * reserve),
            requests,
            responses,
            waiting: Mutex::default(),
            protected,
            _watched: watched.drop_guard(),
        }
    }

    /// Returns the existing wait permit, or acquires one if that is possible without waiting.
    pub(super) fn try_wait(&self, waits: &WaitPermits) -> Option<Arc<RevocablePermit>> {
        self.own_permit_or(|| waits.take_permit(&self.etcd.tenant))
    }

    /// Like `try_wait`, but waits briefly for a permit to become free.
    pub(super) async fn wait(&self, waits: &WaitPermits) -> Result<Arc<RevocablePermit>, Status> {
        if let Some(permit) = self.try_wait(waits) {
            return Ok(permit);
        }
        let entered = waits.enter(&self.etcd.tenant).await.ok();
        // Choose the error to return if no permit became free. A logged-in user may be reopening a
        // stream that the sidecar evicted earlier, and must keep retrying. Such a user therefore
        // gets `EVICTED` again.
        let refusal = if self.etcd.user.is_some() { EVICTED } else { Status::TOO_MANY_REQUESTS };
        self.own_permit_or(|| entered).ok_or(refusal)
    }

    fn own_permit_or(
        &self,
        enter: impl FnOnce() -> Option<RevocablePermit>,
    ) -> Option<Arc<RevocablePermit>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = waiting.upgrade().filter(|permit| !permit.lost.is_cancelled());
        let permit = kept.or_else(|| enter().map(Arc::new))?;
        *waiting = Arc::downgrade(&permit);
        Some(permit)
    }

    /// Marks this connection as used for a lease or a lock, so that the user's other connections
    /// are evicted first.
    pub(super) fn protect(&self, waiting: Option<&RevocablePermit>) {
        self.protected.cancel();
        if let Some(permit) = waiting {
            permit.protect();
        }
    }
}

/// Holds a connection permit for `user`, and returns when the connection should be closed.
///
/// If the user already has a fair share of the connections, this connection may get no permit. A
/// connection without a permit is still served. It is closed only when the listener is at its
/// connection limit and a new client is waiting.
async fn hold_permit(listener: Arc<ListenerState>, user: Arc<Etcd>, protected: CancellationToken) {
    let mut permit = listener.user_permits.try_take(&user.tenant, CancellationToken::new());
    loop {
        match &permit {
            Some(permit) => {
                // Protect the permit once the connection is used for a lease or a lock, and then
                // wait until the permit is lost.
                permit.lost.run_until_cancelled(protected.cancelled()).await;
                permit.protect();
                permit.lost.cancelled().await;
            }
            None => Resource::Connections.count_full(),
        }
        listener.connections.contended().await;
        permit = listener.user_permits.take(&user.tenant, CancellationToken::new());
        if permit.is_none() {
            return;
        }
    }
}
