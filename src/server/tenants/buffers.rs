//! Limits the total memory that a node uses to buffer its clients' unread input and unsent
//! responses.
//!
//! Above [`BACKPRESSURE_BYTES`], the node applies backpressure: large requests wait, and channels
//! accept less input. This is sufficient for clients that read their responses. It is not a hard
//! limit, however, because a client can still send as much data as its SSH flow-control window
//! already allows. Therefore, above [`HELD_BYTES_MAX`], the node closes a connection of the tenant
//! that uses the most memory.

use super::activity::{Activity, UsageGuard, UsageKind};
use super::memory::{Account, Charge};
use super::shares::Shares;
use super::{Resource, Tenant, lock};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The hard limit for client buffers. It is two thirds of a node's buffer budget, and the rest is
/// for queued writes.
pub(crate) const HELD_BYTES_MAX: usize = 128 << 20;

/// The usage at which backpressure starts. It leaves headroom for requests that are already in
/// flight.
pub(crate) const BACKPRESSURE_BYTES: usize = 48 << 20;

/// A tenant that uses less than this is exempt from backpressure, unless the node's total exceeds
/// twice [`BACKPRESSURE_BYTES`].
const USER_RESERVE_BYTES: usize = 8 << 20;

/// If the users of one certificate together use more than this, they all lose the exemption that
/// `USER_RESERVE_BYTES` describes.
const CERTIFICATE_RESERVE_BYTES: usize = BACKPRESSURE_BYTES + BACKPRESSURE_BYTES / 2;

/// Under backpressure, each tenant may still start one large request per interval of this length.
///
/// If large requests were blocked completely, a client that never reads its responses could keep
/// the node under backpressure forever. Instead, that client's usage keeps growing until the node
/// reaches the hard limit and closes the client's connection.
const BACKPRESSURE_INTERVAL: Duration = Duration::from_millis(250);

/// The initial and maximum polling intervals of a request that waits for memory.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// The longest wait for memory.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// When the node chooses which of a tenant's connections to close, the usage of a stalled
/// connection is multiplied by this factor. A connection is stalled if it has freed no memory since
/// it was last considered for closing.
const STALLED_WEIGHT: usize = 16;

/// Output chunks up to this size are not counted. Their total is negligible, because an SSH channel
/// buffers at most ten chunks.
const UNCOUNTED_BYTES_MAX: usize = 1024;

/// The buffer usage of all clients of a node.
#[derive(Debug, Default)]
pub struct BufferBudget {
    all: Arc<Account>,
    clients: Mutex<Clients>,
}

#[derive(Debug, Default)]
struct Clients {
    users: BTreeMap<Tenant, Weak<User>>,
    connections: Vec<Weak<Connection>>,
    /// The total number of entries in `users` and `connections` after the last `prune`.
    pruned_to: usize,
}

/// The state that all connections of one tenant share.
#[derive(Debug)]
struct User {
    tenant: Tenant,
    /// The tenant's memory usage. A certificate's account includes the usage of its users.
    account: Arc<Account>,
    /// The entry of the sidecar's certificate, if this tenant is a user of a sidecar.
    certificate: Option<Arc<User>>,
    /// The start time of the tenant's last large request.
    began: Mutex<Instant>,
}

#[derive(Debug)]
struct Connection {
    node: Arc<BufferBudget>,
    /// `None` once the connection has been evicted. Its memory is about to be freed, and is
    /// excluded from the totals.
    open: Mutex<Option<Open>>,
    close: CancellationToken,
}

#[derive(Debug)]
struct Open {
    user: Arc<User>,
    charge: Charge,
    /// Whether the connection has freed any memory since it was last considered for eviction. If
    /// not, it counts as stalled.
    has_moved: bool,
    _counted: UsageGuard,
}

/// A handle that charges one connection's buffers to the [`BufferBudget`]. The default handle
/// counts nothing and is used for the local socket.
#[derive(Debug, Clone, Default)]
pub struct ConnectionBudget(Option<Arc<Connection>>);

/// A guard that charges bytes to a connection until it is dropped.
#[derive(Debug, Default)]
pub struct Reservation {
    holder: ConnectionBudget,
    bytes: usize,
}

impl Clients {
    fn user(&mut self, tenant: &Tenant, all: &Arc<Account>) -> Arc<User> {
        if let Some(user) = self.users.get(tenant).and_then(Weak::upgrade) {
            return user;
        }
        let whole = Tenant { user: None, ..tenant.clone() };
        let certificate = tenant.user.is_some().then(|| self.user(&whole, all));
        let account = certificate.as_ref().map_or(all, |it| &it.account).child(usize::MAX, 0);
        let began = Mutex::new(Instant::now());
        let user = Arc::new(User { tenant: tenant.clone(), account, certificate, began });
        self.users.insert(tenant.clone(), Arc::downgrade(&user));
        user
    }

    /// Removes the entries of closed connections. It does so only when the number of entries has
    /// doubled, so the amortized cost is constant.
    fn prune(&mut self) {
        if self.users.len() + self.connections.len() > 2 * self.pruned_to {
            self.users.retain(|_, user| user.strong_count() > 0);
            self.connections.retain(|connection| connection.strong_count() > 0);
            self.pruned_to = self.users.len() + self.connections.len();
        }
    }
}

impl BufferBudget {
    /// Registers a connection of the user `name`. Cancelling `close` must close the connection.
    pub fn register(
        self: &Arc<BufferBudget>,
        name: &str,
        close: CancellationToken,
    ) -> ConnectionBudget {
        let open = Mutex::new(Some(self.open(&Tenant::named(name))));
        let connection = Arc::new(Connection { node: Arc::clone(self), open, close });
        lock(&self.clients).connections.push(Arc::downgrade(&connection));
        ConnectionBudget(Some(connection))
    }

    fn open(&self, tenant: &Tenant) -> Open {
        let mut clients = lock(&self.clients);
        clients.prune();
        let user = clients.user(tenant, &self.all);
        let _counted = Activity::of(tenant).hold(UsageKind::Connection);
        Open { charge: user.account.charge(0), user, has_moved: true, _counted }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.all.used()
    }

    /// Evicts connections until the total usage is within the hard limit.
    fn evict_to_limit(&self) {
        let clients = lock(&self.clients);
        while self.bytes() > HELD_BYTES_MAX {
            let mut shares = Shares::default();
            let connections = clients.connections.iter().filter_map(Weak::upgrade);
            for connection in connections.clone() {
                if let Some(open) = &*lock(&connection.open) {
                    shares.add(&open.user.tenant, open.charge.bytes());
                }
            }
            let Some(tenant) = shares.largest() else { return };
            let Some(heaviest) = connections.max_by_key(|it| it.eviction_score(&tenant)) else {
                return;
            };
            *lock(&heaviest.open) = None;
            heaviest.close.cancel();
            Activity::of(&tenant).evicted(Resource::Buffers);
        }
    }
}

impl Connection {
    /// Resizes one reservation from `from` to `to` bytes, and enforces the hard limit.
    fn change(&self, from: usize, to: usize) {
        match &mut *lock(&self.open) {
            Some(Open { charge, has_moved, .. }) if to < from => {
                charge.lower_by(from - to);
                *has_moved = true;
            }
            Some(Open { charge, .. }) => charge.raise_to(charge.bytes() + to - from),
            None => return,
        }
        if to > from && self.node.bytes() > HELD_BYTES_MAX {
            self.node.evict_to_limit();
        }
    }

    /// Returns this connection's eviction score, or `None` if it is not an open connection of
    /// `tenant`. The connection with the highest score is closed.
    fn eviction_score(&self, tenant: &Tenant) -> Option<usize> {
        let mut open = lock(&self.open);
        let open = open.as_mut().filter(|open| open.user.tenant == *tenant)?;
        let times = if std::mem::take(&mut open.has_moved) { 1 } else { STALLED_WEIGHT };
        Some(open.charge.bytes() * times)
    }

    fn user(&self) -> Option<Arc<User>> {
        lock(&self.open).as_ref().map(|open| Arc::clone(&open.user))
    }
}

impl ConnectionBudget {
    /// Moves the connection's current and future usage to `tenant`. Called when a sidecar reports
    /// which of its users the connection serves.
    pub fn charge_to(&self, tenant: &Tenant) {
        let Some(own) = &self.0 else { return };
        let moved = own.node.open(tenant);
        if let Some(open) = &mut *lock(&own.open) {
            let bytes = std::mem::replace(open, moved).charge.bytes();
            open.charge.raise_to(bytes);
        }
    }

    /// Returns whether backpressure currently applies to this connection's tenant.
    pub fn has_backpressure(&self) -> bool {
        let holds_much = |user: Arc<User>| {
            let of_certificate = user.certificate.as_ref().map_or(0, |it| it.account.used());
            user.account.used() > USER_RESERVE_BYTES || of_certificate > CERTIFICATE_RESERVE_BYTES
        };
        self.0.as_ref().is_some_and(|own| {
            let all = own.node.bytes();
            all > BACKPRESSURE_BYTES
                && (all > 2 * BACKPRESSURE_BYTES || own.user().is_some_and(holds_much))
        })
    }

    /// Charges `bytes` to this connection at once, even under backpressure.
    pub fn hold(&self, bytes: usize) -> Reservation {
        let mut held = Reservation { holder: self.clone(), bytes: 0 };
        held.set(bytes);
        held
    }

    /// Reserves memory for a large request, waiting first if backpressure applies. Each waiter
    /// checks periodically instead of joining a queue, so a suspended waiter cannot block the
    /// others.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        if let Some(user) = self.0.as_ref().and_then(|own| own.user()) {
            let since = Instant::now();
            let (mut pause, longest) = POLL_INTERVAL;
            let is_due = || lock(&user.began).elapsed() >= BACKPRESSURE_INTERVAL;
            if self.has_backpressure() {
                Resource::Buffers.count_full();
            }
            while self.has_backpressure() && !is_due() && since.elapsed() < WAIT_MAX {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(longest);
            }
            *lock(&user.began) = Instant::now();
        }
        self.hold(bytes)
    }

    /// Wraps `bytes` so that the buffer is charged to this connection until its last slice is
    /// dropped.
    pub(crate) fn count(&self, bytes: Bytes) -> Bytes {
        if bytes.len() <= UNCOUNTED_BYTES_MAX || self.0.is_none() {
            return bytes;
        }
        Bytes::from_owner(Counted { _held: self.hold(bytes.len()), bytes })
    }
}

struct Counted {
    bytes: Bytes,
    _held: Reservation,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes
            && let Some(connection) = &self.holder.0
        {
            connection.change(self.bytes, bytes);
        }
        self.bytes = bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const MIB: usize = 1 << 20;

    fn connect(node: &Arc<BufferBudget>, user: &str) -> (ConnectionBudget, CancellationToken) {
        let close = CancellationToken::new();
        (node.register(user, close.clone()), close)
    }

    #[test]
    fn the_user_that_holds_most_loses_connections_until_the_rest_fits() {
        let node = Arc::default();
        let (modest, modest_close) = connect(&node, "modest");
        let mut held = vec![modest.hold(30 * MIB)];
        let many: Vec<_> = (0..100).map(|_| connect(&node, "greedy")).collect();
        for (holder, _) in &many {
            held.push(holder.hold(8 * MIB));
            assert!(node.bytes() <= HELD_BYTES_MAX);
        }
        assert_eq!(many.iter().filter(|(_, close)| !close.is_cancelled()).count(), 12);
        assert!(!modest_close.is_cancelled());
        drop(held);
        assert_eq!(node.bytes(), 0);
    }

    #[tokio::test]
    async fn large_work_waits_for_memory_but_not_for_that_of_another_user() {
        let node = Arc::default();
        let since = Instant::now();
        let [(greedy, _), (other, _)] = ["greedy", "other"].map(|user| connect(&node, user));
        let unread = greedy.count(vec![0; BACKPRESSURE_BYTES + 1].into()).slice(..1);
        assert!(other.reserve(MIB).now_or_never().is_some());
        drop(greedy.reserve(MIB).await);
        assert!(since.elapsed() >= BACKPRESSURE_INTERVAL);
        drop(unread);
        assert!(greedy.reserve(MIB).now_or_never().is_some());
    }
}
