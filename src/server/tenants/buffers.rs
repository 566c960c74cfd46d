//! Limits the total memory that a node uses to buffer its clients' unread input and unsent
//! responses. Each connection has an [`Account`], whose ancestors are the accounts of its tenant
//! and of the node.
//!
//! Above [`BACKPRESSURE_BYTES`], the node applies backpressure: large requests wait, and channels
//! accept less input. This is sufficient for clients that read their responses. It is not a hard
//! limit, however, because a client can still send as much data as its SSH flow-control window
//! already allows. Therefore, above [`HELD_BYTES_MAX`], the node closes a connection of the tenant
//! that uses the most memory.

use super::activity::{Activity, UsageGuard, UsageKind};
use super::memory::{Account, Charge, Evictor};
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
    users: Mutex<BTreeMap<Tenant, Weak<User>>>,
    connections: Mutex<Vec<Weak<Connection>>>,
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

#[derive(Debug, Default)]
struct Connection {
    node: Arc<BufferBudget>,
    account: Arc<Account>,
    /// `None` once the connection has been evicted. Its memory is about to be freed, and is
    /// excluded from the totals.
    open: Mutex<Option<Open>>,
    close: CancellationToken,
}

#[derive(Debug)]
struct Open {
    user: Arc<User>,
    /// How much memory the connection had freed when it was last considered for eviction. If it has
    /// freed no more since then, it counts as stalled.
    released: Option<usize>,
    _counted: UsageGuard,
}

/// A handle that charges one connection's buffers to the [`BufferBudget`]. The default handle
/// belongs to no node, so it has no limits. It is used for the local socket.
#[derive(Debug, Clone, Default)]
pub struct ConnectionBudget(Arc<Connection>);

impl BufferBudget {
    /// Registers a connection of the user `name`. Cancelling `close` must close the connection.
    pub fn register(
        self: &Arc<BufferBudget>,
        name: &str,
        close: CancellationToken,
    ) -> ConnectionBudget {
        let open = self.open(&Tenant::named(name));
        let account = Account::evictable(Arc::<BufferBudget>::downgrade(self));
        account.move_to(Some(&open.user.account));
        let open = Mutex::new(Some(open));
        let connection = Arc::new(Connection { node: Arc::clone(self), account, open, close });
        let mut connections = lock(&self.connections);
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        ConnectionBudget(connection)
    }

    fn open(&self, tenant: &Tenant) -> Open {
        let user = self.user(tenant, &mut lock(&self.users));
        Open { user, released: None, _counted: Activity::of(tenant).hold(UsageKind::Connection) }
    }

    fn user(&self, tenant: &Tenant, users: &mut BTreeMap<Tenant, Weak<User>>) -> Arc<User> {
        if let Some(user) = users.get(tenant).and_then(Weak::upgrade) {
            return user;
        }
        let whole = Tenant { user: None, ..tenant.clone() };
        let certificate = tenant.user.is_some().then(|| self.user(&whole, users));
        let account = certificate.as_ref().map_or(&self.all, |it| &it.account).child(usize::MAX, 0);
        let began = Mutex::new(Instant::now());
        let user = Arc::new(User { tenant: tenant.clone(), account, certificate, began });
        users.retain(|_, user| user.strong_count() > 0);
        users.insert(tenant.clone(), Arc::downgrade(&user));
        user
    }

    pub(crate) fn bytes(&self) -> usize {
        self.all.used()
    }
}

impl Evictor for BufferBudget {
    fn evict_to_limit(&self) {
        if self.bytes() <= HELD_BYTES_MAX {
            return;
        }
        let registered = lock(&self.connections);
        while self.bytes() > HELD_BYTES_MAX {
            let mut shares = Shares::default();
            let connections = registered.iter().filter_map(Weak::upgrade);
            for connection in connections.clone() {
                if let Some(user) = connection.user() {
                    shares.add(&user.tenant, connection.account.used());
                }
            }
            let Some(tenant) = shares.largest() else { return };
            let Some(heaviest) = connections.max_by_key(|it| it.eviction_score(&tenant)) else {
                return;
            };
            *lock(&heaviest.open) = None;
            heaviest.account.move_to(None);
            heaviest.close.cancel();
            Activity::of(&tenant).evicted(Resource::Buffers);
        }
    }
}

impl Connection {
    /// Returns this connection's eviction score, or `None` if it is not an open connection of
    /// `tenant`. The connection with the highest score is closed.
    fn eviction_score(&self, tenant: &Tenant) -> Option<usize> {
        let mut open = lock(&self.open);
        let open = open.as_mut().filter(|open| open.user.tenant == *tenant)?;
        let released = self.account.released();
        let is_stalled = open.released.replace(released) == Some(released);
        Some(self.account.used() * if is_stalled { STALLED_WEIGHT } else { 1 })
    }

    fn user(&self) -> Option<Arc<User>> {
        lock(&self.open).as_ref().map(|open| Arc::clone(&open.user))
    }
}

impl ConnectionBudget {
    /// Moves the connection's current and future usage to `tenant`. Called when a sidecar reports
    /// which of its users the connection serves.
    pub fn charge_to(&self, tenant: &Tenant) {
        let moved = self.0.node.open(tenant);
        if let Some(open) = &mut *lock(&self.0.open) {
            self.0.account.move_to(Some(&moved.user.account));
            *open = moved;
        }
    }

    /// Returns whether backpressure currently applies to this connection's tenant.
    pub fn has_backpressure(&self) -> bool {
        let holds_much = |user: Arc<User>| {
            let of_certificate = user.certificate.as_ref().map_or(0, |it| it.account.used());
            user.account.used() > USER_RESERVE_BYTES || of_certificate > CERTIFICATE_RESERVE_BYTES
        };
        let all = self.0.node.bytes();
        all > BACKPRESSURE_BYTES
            && (all > 2 * BACKPRESSURE_BYTES || self.0.user().is_some_and(holds_much))
    }

    /// Charges `bytes` to this connection at once, even under backpressure.
    pub fn hold(&self, bytes: usize) -> Charge {
        self.0.account.charge(bytes)
    }

    /// Reserves memory for a large request, waiting first if backpressure applies. Each waiter
    /// checks periodically instead of joining a queue, so a suspended waiter cannot block the
    /// others.
    pub async fn reserve(&self, bytes: usize) -> Charge {
        if let Some(user) = self.0.user() {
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
        if bytes.len() <= UNCOUNTED_BYTES_MAX {
            return bytes;
        }
        self.hold(bytes.len()).attach(bytes)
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

    #[test]
    fn a_connection_takes_its_usage_to_the_user_of_a_sidecar() {
        let node = Arc::default();
        let [(greedy, _), (modest, _)] = ["sidecar"; 2].map(|name| connect(&node, name));
        let held = greedy.hold(BACKPRESSURE_BYTES + 1);
        greedy.charge_to(&Tenant::via("sidecar", "greedy"));
        modest.charge_to(&Tenant::via("sidecar", "modest"));
        assert_eq!(node.bytes(), held.bytes());
        assert!(greedy.has_backpressure() && !modest.has_backpressure());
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
