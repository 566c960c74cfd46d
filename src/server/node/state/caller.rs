//! Identifies the client that sent a request: its user, its connection, and whether it is still
//! connected. Load is tracked per [tenant](crate::tenants).

use crate::tenants::Tenant;
use crate::tenants::activity::Activity;
use crate::tenants::fair_queue::ConnectionKey;
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::leases::holders::Visibility;
use paxos_ssh_core::store::leases::scope::{LoginName, Requester, Scope};
use paxos_ssh_core::store::range::KeyRange;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

/// The next connection number.
///
/// Simulation tests that run in one process share this counter, so the numbers that a simulation
/// gets vary between runs. The simulation is still deterministic, because behaviour depends only on
/// the order of the numbers.
static CONNECTIONS: AtomicU64 = AtomicU64::new(1);

/// One connection of one user. All clones refer to the same connection and share its state.
#[derive(Debug, Clone)]
pub struct Caller(Arc<State>);

#[derive(Debug)]
struct State {
    requester: Requester,
    tenant: Tenant,
    /// The tenant's usage counters, looked up on first use.
    activity: OnceLock<Arc<Activity>>,
    /// How much the caller may see about lease holders.
    visibility: Visibility,
    connection: u64,
    is_gone: AtomicBool,
    renewals: AtomicUsize,
    burst: Mutex<Option<Burst>>,
    /// When the SSH login began and ended, if there was one.
    login_period: OnceLock<Range<Instant>>,
}

/// A series of writes that arrive on one connection in quick succession, and so may all have been
/// waiting for the node. See `arrivals`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Burst {
    /// A replicated time before which none of the writes was sent.
    pub(super) sent_after: ClusterTime,
    /// The tick at which the latest write arrived.
    pub(super) latest: u64,
}

impl Caller {
    /// Creates a caller on a new connection. The user may read and write the keys in `writable`, or
    /// is an admin if `writable` is `None`.
    pub fn new(user: &str, writable: Option<&[KeyRange]>) -> Caller {
        let visibility =
            writable.map_or(Visibility::Admin, |it| Visibility::Reader(Some(Scope::of(it))));
        Caller::with_visibility(user, None, writable, visibility)
    }

    /// Creates a caller for an admin on the node's host. `login` is the Unix login name that the
    /// client reports. It is only displayed, and is not verified.
    pub fn claiming(user: &str, login: &str) -> Caller {
        Caller::with_visibility(user, LoginName::new(login.as_bytes()), None, Visibility::Admin)
    }

    pub(crate) fn with_visibility(
        user: &str,
        login: Option<LoginName>,
        writable: Option<&[KeyRange]>,
        visibility: Visibility,
    ) -> Caller {
        let requester = Requester { user: user.into(), scope: writable.map(Scope::of), login };
        Caller::on(CONNECTIONS.fetch_add(1, Ordering::Relaxed), requester, visibility)
    }

    /// Creates a caller that may write all keys. Its connection number is always 0, so all such
    /// callers of one user are scheduled as if they shared one connection.
    pub(crate) fn named(user: &str) -> Caller {
        Caller::on(0, Requester { user: user.into(), ..Requester::default() }, Visibility::Nothing)
    }

    /// Creates a caller with the given connection number.
    pub(crate) fn on(connection: u64, requester: Requester, visibility: Visibility) -> Caller {
        Caller(Arc::new(State {
            tenant: requester.tenant(),
            requester,
            activity: OnceLock::new(),
            visibility,
            connection,
            is_gone: AtomicBool::new(false),
            renewals: AtomicUsize::new(0),
            burst: Mutex::new(None),
            login_period: OnceLock::new(),
        }))
    }

    pub(crate) fn tenant(&self) -> &Tenant {
        &self.0.tenant
    }

    /// Returns the tenant and connection under which this caller's requests are queued for fair
    /// scheduling.
    pub(crate) fn lane(&self) -> ConnectionKey<'_> {
        (self.tenant(), self.0.connection)
    }

    #[inline]
    pub(crate) fn activity(&self) -> &Arc<Activity> {
        self.0.activity.get_or_init(|| Activity::of(self.tenant()))
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.0.requester
    }

    pub(crate) fn visibility(&self) -> &Visibility {
        &self.0.visibility
    }

    pub(crate) fn user(&self) -> &Arc<str> {
        &self.0.requester.user
    }

    pub(crate) fn connection(&self) -> u64 {
        self.0.connection
    }

    /// Marks the client as disconnected, which cancels its reads.
    pub fn leave(&self) {
        self.0.is_gone.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.0.is_gone.load(Ordering::Relaxed)
    }

    pub(crate) fn set_login_period(&self, period: Range<Instant>) {
        self.0.login_period.get_or_init(|| period);
    }

    pub(super) fn login_period(&self) -> Option<&Range<Instant>> {
        self.0.login_period.get()
    }

    /// Returns the connection's latest burst of writes.
    pub(super) fn burst(&self) -> MutexGuard<'_, Option<Burst>> {
        self.0.burst.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the counter of reserved permits that this connection is using. Each connection has a
    /// few permits reserved for its lease renewals.
    pub(crate) fn renewals(&self) -> &AtomicUsize {
        &self.0.renewals
    }
}
