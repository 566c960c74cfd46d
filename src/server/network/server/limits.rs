//! Admission control for incoming connections.
//!
//! Each unauthenticated connection costs memory and a key exchange. The node therefore limits how
//! many there are, both in total and per source address, and how long each may last. When there are
//! too many, the oldest is evicted, because a legitimate client authenticates within milliseconds
//! while an attacker's connections linger. A flood from one address reaches the per-address limit
//! first. Only connections from that address are then evicted, and peers can still connect.
//!
//! The total number of connections is limited too. One user may take all of them, but loses some
//! when other users connect. The user of a new connection is unknown until it has authenticated. If
//! some user holds several connections, a full node therefore lets a few extra clients
//! authenticate. To admit such a client, it may then evict a connection of the user who has the
//! most.

use crate::tenants::activity::Activity;
use crate::tenants::revocable::{RevocablePermit, RevocablePool};
use crate::tenants::{Resource, Tenant};
use arc_swap::ArcSwap;
use paxos_ssh_interface::files::descriptors;
use paxos_ssh_interface::transport::settings::Settings;
use paxos_ssh_interface::transport::socket::SocketControl;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// Selects the /64 prefix of an IPv6 address. A single client typically controls all addresses
/// within that prefix, so they count as one source.
const IPV6_SOURCE_MASK: u128 = !0 << 64;

/// The file descriptors reserved for the log, the store, connections to peers, the local socket,
/// and sending errors to rejected clients.
const FILES_RESERVED: u64 = 128;

/// How many extra connections a full node lets authenticate. This is the only way to find out
/// whether a new client is entitled to evict another user's connection.
const SPARE_LOGINS_MAX: usize = 16;

/// Returns how many connections the open-file limit allows. If the node ran out of file
/// descriptors, it could not even accept further clients in order to reject them. They would wait
/// in the kernel's accept queue and get no error.
pub(super) fn connections_possible() -> usize {
    let files = descriptors::limit();
    let connections = files.saturating_sub(FILES_RESERVED).max(files / 2);
    usize::try_from(connections).unwrap_or(usize::MAX)
}

/// Enforces the connection limits, and evicts unauthenticated connections.
#[derive(Debug)]
pub(crate) struct Admission {
    settings: Arc<ArcSwap<Settings>>,
    /// The number of connections that the open-file limit allows.
    possible: usize,
    state: Mutex<AdmissionState>,
    /// The connections of each user. This pool has no limit of its own. `Admission` enforces the
    /// total, which also includes peers and unauthenticated connections.
    users: Arc<RevocablePool>,
}

#[derive(Debug, Default)]
struct AdmissionState {
    /// The sequence number of the latest connection.
    next: u64,
    connections: usize,
    /// The unauthenticated connections, in order of arrival.
    pending: BTreeMap<u64, PendingLogin>,
    per_source: HashMap<IpAddr, usize>,
}

#[derive(Debug)]
struct PendingLogin {
    source: IpAddr,
    /// Cancelled to evict the connection.
    cut: CancellationToken,
}

/// Counts one connection against the limits until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    admission: Arc<Admission>,
    number: u64,
    cut: CancellationToken,
    /// Whether the connection was admitted beyond the limit.
    is_spare: bool,
    /// The connection's entry in `Admission::users`. Revoking it aborts the connection.
    loan: Option<RevocablePermit>,
}

/// The admission decision for a new connection.
#[derive(Debug)]
pub(crate) enum Entry {
    /// The connection is rejected, because the node is at its connection limit.
    Full,
    /// The connection is admitted. `cut` is the number of unauthenticated connections that were
    /// evicted to make space for it.
    Admitted { permit: ConnectionPermit, cut: usize },
}

impl Admission {
    pub(crate) fn new(settings: Arc<ArcSwap<Settings>>, possible: usize) -> Arc<Admission> {
        let users = RevocablePool::new(Resource::Connections, usize::MAX);
        Arc::new(Admission { settings, possible, state: Mutex::default(), users })
    }

    fn lock(&self) -> MutexGuard<'_, AdmissionState> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Returns the effective limit on the total number of connections.
    pub(crate) fn connections_max(&self) -> usize {
        self.settings.load().connections_max.min(self.possible)
    }

    pub(super) fn enter(self: &Arc<Admission>, address: IpAddr) -> Entry {
        let source = source_of(address);
        let limits = self.settings.load();
        let per_source_max = limits.unauthenticated_per_source_max;
        let mut state = self.lock();
        let mut cut = 0;
        if state.per_source.get(&source).is_some_and(|count| *count >= per_source_max) {
            cut += state.evict_oldest(|login| login.source == source);
        }
        if state.pending.len() >= limits.unauthenticated_max {
            cut += state.evict_oldest(|_| true);
        }

        let limit = self.connections_max();
        let is_spare = state.connections >= limit;
        // A spare login is useful only if some user has several connections (`is_uneven`).
        if is_spare && (state.connections >= limit + SPARE_LOGINS_MAX || !self.users.is_uneven()) {
            return Entry::Full;
        }

        state.connections += 1;
        state.next += 1;
        let number = state.next;
        let token = CancellationToken::new();
        state.pending.insert(number, PendingLogin { source, cut: token.clone() });
        *state.per_source.entry(source).or_default() += 1;
        drop(state);
        Entry::Admitted {
            permit: ConnectionPermit {
                admission: self.clone(),
                number,
                cut: token,
                is_spare,
                loan: None,
            },
            cut,
        }
    }

    /// Returns the total number of connections and the number of unauthenticated connections.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.lock();
        (state.connections, state.pending.len())
    }
}

impl AdmissionState {
    /// Evicts the oldest eligible unauthenticated connection. Returns the number evicted, 0 or 1.
    fn evict_oldest(&mut self, eligible: impl Fn(&PendingLogin) -> bool) -> usize {
        let oldest = self.pending.iter().find(|(_, login)| eligible(login));
        let Some(number) = oldest.map(|(number, _)| *number) else { return 0 };
        if let Some(login) = self.forget(number) {
            login.cut.cancel();
        }
        1
    }

    fn forget(&mut self, number: u64) -> Option<PendingLogin> {
        let login = self.pending.remove(&number)?;
        if let Some(count) = self.per_source.get_mut(&login.source) {
            *count -= 1;
            if *count == 0 {
                self.per_source.remove(&login.source);
            }
        }
        Some(login)
    }
}

impl ConnectionPermit {
    /// Records that the connection has authenticated as `user`, or as a node if `user` is `None`.
    /// This exempts it from the limits on unauthenticated connections. Fails if the node is full
    /// and no other connection can be evicted.
    pub(crate) fn authenticated(
        &mut self,
        user: Option<&str>,
        control: &SocketControl,
    ) -> Result<(), String> {
        let limit = self.admission.connections_max();
        let mut state = self.admission.lock();
        state.forget(self.number);
        let users = &self.admission.users;
        let tenant = Tenant::named(user.unwrap_or_default());
        // A spare connection needs an eviction if the authenticated ones now exceed the limit.
        let is_over = self.is_spare && state.connections - state.pending.len() > limit;
        if is_over && !users.evict_for(&tenant) {
            Activity::of(&tenant).refused(Resource::Connections);
            return Err(full_message(limit));
        }
        self.loan = user.and_then(|_| users.try_take(&tenant, control.abort_token()));
        Ok(())
    }

    /// Returns a token that is cancelled if the connection is evicted before it authenticates.
    pub(crate) fn cut(&self) -> CancellationToken {
        self.cut.clone()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut state = self.admission.lock();
        state.forget(self.number);
        state.connections -= 1;
    }
}

/// Returns the error message for a client that is rejected because the node is full.
pub(super) fn full_message(limit: usize) -> String {
    format!(
        "this node has reached its limit of {limit} connections; use another node, or close \
         connections"
    )
}

/// Returns the key for per-source limits: the IPv4 address, or the /64 prefix of an IPv6 address.
pub fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & IPV6_SOURCE_MASK)),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn admission(
        unauthenticated_max: usize,
        unauthenticated_per_source_max: usize,
        connections_max: usize,
    ) -> Arc<Admission> {
        let settings = Settings {
            unauthenticated_max,
            unauthenticated_per_source_max,
            connections_max,
            ..Settings::default()
        };
        Admission::new(Arc::new(ArcSwap::from_pointee(settings)), usize::MAX)
    }

    fn enter(admission: &Arc<Admission>, from: IpAddr) -> (ConnectionPermit, usize) {
        match admission.enter(from) {
            Entry::Admitted { permit, cut } => (permit, cut),
            Entry::Full => panic!("full"),
        }
    }

    #[test]
    fn the_oldest_pending_login_is_evicted_first() {
        let admission = admission(2, 10, 100);
        let (first, _) = enter(&admission, address(1));
        let (second, _) = enter(&admission, address(2));
        let (third, cut) = enter(&admission, address(3));
        assert_eq!(cut, 1);
        assert!(first.cut.is_cancelled());
        assert!(!second.cut.is_cancelled() && !third.cut.is_cancelled());
    }

    #[test]
    fn one_source_cuts_only_its_own() {
        let admission = admission(10, 2, 100);
        let (other, _) = enter(&admission, address(9));
        let permits: Vec<_> = (0..5).map(|_| enter(&admission, address(1)).0).collect();
        let cut: Vec<_> = permits.iter().map(|permit| permit.cut.is_cancelled()).collect();
        assert_eq!(cut, [true, true, true, false, false]);
        assert!(!other.cut.is_cancelled());
    }

    #[test]
    fn authenticated_connections_stay_and_permits_are_returned() {
        let admission = admission(1, 1, 2);
        let (mut known, _) = enter(&admission, address(1));
        known.authenticated(Some("alice"), &SocketControl::default()).unwrap();
        let (login, cut) = enter(&admission, address(1));
        assert_eq!(cut, 0);
        assert_eq!(admission.counts(), (2, 1));
        assert!(matches!(admission.enter(address(2)), Entry::Full));
        drop(login);
        drop(known);
        assert_eq!(admission.counts(), (0, 0));
        assert!(admission.lock().per_source.is_empty());
    }

    #[test]
    fn one_user_has_all_connections_until_others_want_their_half() {
        let admission = admission(100, 100, 8);
        let log_in = |user| {
            let (mut permit, _) = enter(&admission, address(1));
            permit.authenticated(user, &SocketControl::default()).map(|()| permit)
        };
        let mut greedy: Vec<_> = (0..8).map(|_| log_in(Some("greedy")).unwrap()).collect();
        assert_eq!(log_in(Some("greedy")).unwrap_err(), full_message(8));
        let mut others = Vec::new();
        for user in [Some("bob"), None, Some("bob"), Some("carol")] {
            others.push(log_in(user).unwrap());
            let newest = greedy.pop().unwrap();
            assert!(newest.loan.as_ref().unwrap().lost.is_cancelled());
        }
        assert_eq!(log_in(Some("greedy")).unwrap_err(), full_message(8));
        drop((greedy, others));
        assert!(admission.users.is_unused());
    }

    #[test]
    fn other_limits_hold_for_the_next_connection() {
        let admission = admission(10, 10, 1);
        let (_first, _) = enter(&admission, address(1));
        assert!(matches!(admission.enter(address(2)), Entry::Full));
        let more = Settings { connections_max: 2, ..Settings::default() };
        admission.settings.store(Arc::new(more));
        let (_second, _) = enter(&admission, address(2));
        assert!(matches!(admission.enter(address(3)), Entry::Full));
    }

    #[test]
    fn one_ipv6_network_is_one_source() {
        let a: IpAddr = "2001:db8::1".parse().unwrap();
        let b: IpAddr = "2001:db8::ffff:2".parse().unwrap();
        let c: IpAddr = "2001:db8:0:1::1".parse().unwrap();
        let mapped: IpAddr = "::ffff:10.0.0.1".parse().unwrap();
        assert_eq!(source_of(a), source_of(b));
        assert_ne!(source_of(a), source_of(c));
        assert_eq!(source_of(mapped), address(1));
    }
}
