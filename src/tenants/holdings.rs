//! Bounds the memory that a node holds for all its clients together: input that is not read yet,
//! and answers that are not sent yet.
//!
//! From [`TIGHT_BYTES`] on, large work waits and channels take in less. That is enough for clients
//! that read their answers. It cannot stop what SSH has already allowed them to send, so at
//! [`HELD_BYTES_MAX`] the user that holds most loses a connection.

use super::activity::{Activity, Held, Holding};
use super::memory::{Account, Charge};
use super::shares::Shares;
use super::{Resource, Tenant, lock};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Two thirds of what a node keeps for buffers; the rest is for writes that wait.
pub(crate) const HELD_BYTES_MAX: usize = 128 << 20;

/// Leaves room for what is under way when it is reached.
pub(crate) const TIGHT_BYTES: usize = 48 << 20;

/// A user that holds less does not wait for others, unless the node holds twice [`TIGHT_BYTES`].
const USER_RESERVE_BYTES: usize = 8 << 20;

/// The same for all users of one certificate together.
const CERTIFICATE_RESERVE_BYTES: usize = TIGHT_BYTES + TIGHT_BYTES / 2;

/// While memory is tight, each user begins one large piece of work in this time. So memory that is
/// never given back stops no work for good: it reaches the limit, and its connection is closed.
const TIGHT_PACE: Duration = Duration::from_millis(250);

/// The first and the longest pause of work that waits for memory.
const LOOK_AGAIN: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// The longest wait for memory.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A connection that has given nothing back counts so many times when one must be closed.
const STALLED_WEIGHT: usize = 16;

/// Shorter output is not counted: a channel has ten pieces of it at most.
const UNCOUNTED_BYTES_MAX: usize = 1024;

/// What all clients of a node hold.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    all: Arc<Account>,
    clients: Mutex<Clients>,
}

#[derive(Debug, Default)]
struct Clients {
    users: BTreeMap<Tenant, Weak<User>>,
    connections: Vec<Weak<Connection>>,
    /// How many entries there were when those of closed connections were last removed.
    pruned_to: usize,
}

#[derive(Debug)]
struct User {
    tenant: Tenant,
    /// That of a certificate includes its users.
    account: Arc<Account>,
    /// For a user of a sidecar.
    certificate: Option<Arc<User>>,
    /// When its last large work began.
    began: Mutex<Instant>,
}

#[derive(Debug)]
struct Connection {
    node: Arc<Holdings>,
    /// None once it is closed: its memory is about to be freed.
    open: Mutex<Option<Open>>,
    cut: CancellationToken,
}

#[derive(Debug)]
struct Open {
    user: Arc<User>,
    charge: Charge,
    /// Whether it has given anything back since a connection was last closed.
    has_moved: bool,
    _counted: Holding,
}

/// One connection's part in the [`Holdings`]. The default counts nothing, for the local socket.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionBudget(Option<Arc<Connection>>);

/// Bytes that count until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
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
        let account = certificate.as_ref().map_or(all, |it| &it.account).part(usize::MAX, 0);
        let began = Mutex::new(Instant::now());
        let user = Arc::new(User { tenant: tenant.clone(), account, certificate, began });
        self.users.insert(tenant.clone(), Arc::downgrade(&user));
        user
    }

    /// Only when the entries have doubled, so that it costs the same for any number of them.
    fn prune(&mut self) {
        if self.users.len() + self.connections.len() > 2 * self.pruned_to {
            self.users.retain(|_, user| user.strong_count() > 0);
            self.connections.retain(|connection| connection.strong_count() > 0);
            self.pruned_to = self.users.len() + self.connections.len();
        }
    }
}

impl Holdings {
    /// Takes in a connection of this user, which `cut` closes.
    pub(crate) fn enter(
        self: &Arc<Holdings>,
        name: &str,
        cut: CancellationToken,
    ) -> ConnectionBudget {
        let open = Mutex::new(Some(self.open(&Tenant::named(name))));
        let connection = Arc::new(Connection { node: Arc::clone(self), open, cut });
        lock(&self.clients).connections.push(Arc::downgrade(&connection));
        ConnectionBudget(Some(connection))
    }

    fn open(&self, tenant: &Tenant) -> Open {
        let mut clients = lock(&self.clients);
        clients.prune();
        let user = clients.user(tenant, &self.all);
        let _counted = Activity::of(tenant).hold(Held::Connection);
        Open { charge: user.account.charge(0), user, has_moved: true, _counted }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.all.used()
    }

    /// Closes connections until the rest is within the limit.
    fn make_room(&self) {
        let clients = lock(&self.clients);
        while self.bytes() > HELD_BYTES_MAX {
            let (mut shares, connections) =
                (Shares::default(), clients.connections.iter().filter_map(Weak::upgrade));
            for connection in connections.clone() {
                if let Some(open) = &*lock(&connection.open) {
                    shares.add(&open.user.tenant, open.charge.bytes());
                }
            }
            let Some(tenant) = shares.largest() else { return };
            let Some(heaviest) = connections.max_by_key(|it| it.weigh(&tenant)) else { return };
            *lock(&heaviest.open) = None;
            heaviest.cut.cancel();
            Activity::of(&tenant).displaced(Resource::Buffers);
        }
    }
}

impl Connection {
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
            self.node.make_room();
        }
    }

    /// How much it counts when a connection of this tenant must be closed.
    fn weigh(&self, tenant: &Tenant) -> Option<usize> {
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
    /// The connection of a sidecar serves this user from now on.
    pub(crate) fn count_for(&self, tenant: &Tenant) {
        let Some(own) = &self.0 else { return };
        let moved = own.node.open(tenant);
        if let Some(open) = &mut *lock(&own.open) {
            let bytes = std::mem::replace(open, moved).charge.bytes();
            open.charge.raise_to(bytes);
        }
    }

    /// Whether the node is short of memory, and this tenant must help.
    pub(crate) fn is_tight(&self) -> bool {
        let holds_much = |user: Arc<User>| {
            let of_certificate = user.certificate.as_ref().map_or(0, |it| it.account.used());
            user.account.used() > USER_RESERVE_BYTES || of_certificate > CERTIFICATE_RESERVE_BYTES
        };
        self.0.as_ref().is_some_and(|own| {
            let all = own.node.bytes();
            all > TIGHT_BYTES && (all > 2 * TIGHT_BYTES || own.user().is_some_and(holds_much))
        })
    }

    pub(crate) fn hold(&self, bytes: usize) -> Reservation {
        let mut held = Reservation { holder: self.clone(), bytes: 0 };
        held.set(bytes);
        held
    }

    /// Holds the bytes of large work, once there is room for it. A future that waits here and is
    /// not polled delays no other.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        if let Some(user) = self.0.as_ref().and_then(|own| own.user()) {
            let (since, (mut pause, longest)) = (Instant::now(), LOOK_AGAIN);
            let is_due = || lock(&user.began).elapsed() >= TIGHT_PACE;
            if self.is_tight() {
                Resource::Buffers.count_full();
            }
            while self.is_tight() && !is_due() && since.elapsed() < WAIT_MAX {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(longest);
            }
            *lock(&user.began) = Instant::now();
        }
        self.hold(bytes)
    }

    /// The same bytes, which count until the last slice of them is dropped.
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
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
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

    fn connect(node: &Arc<Holdings>, user: &str) -> (ConnectionBudget, CancellationToken) {
        let cut = CancellationToken::new();
        (node.enter(user, cut.clone()), cut)
    }

    #[test]
    fn the_user_that_holds_most_loses_connections_until_the_rest_fits() {
        let node = Arc::default();
        let (modest, modest_cut) = connect(&node, "modest");
        let mut held = vec![modest.hold(30 * MIB)];
        let many: Vec<_> = (0..100).map(|_| connect(&node, "greedy")).collect();
        for (holder, _) in &many {
            held.push(holder.hold(8 * MIB));
            assert!(node.bytes() <= HELD_BYTES_MAX);
        }
        assert_eq!(many.iter().filter(|(_, cut)| !cut.is_cancelled()).count(), 12);
        assert!(!modest_cut.is_cancelled());
        drop(held);
        assert_eq!(node.bytes(), 0);
    }

    #[tokio::test]
    async fn large_work_waits_for_memory_but_not_for_that_of_another_user() {
        let (node, since) = (Arc::default(), Instant::now());
        let [(greedy, _), (other, _)] = ["greedy", "other"].map(|user| connect(&node, user));
        let unread = greedy.count(vec![0; TIGHT_BYTES + 1].into()).slice(..1);
        assert!(other.reserve(MIB).now_or_never().is_some());
        drop(greedy.reserve(MIB).await);
        assert!(since.elapsed() >= TIGHT_PACE);
        drop(unread);
        assert!(greedy.reserve(MIB).now_or_never().is_some());
    }
}
