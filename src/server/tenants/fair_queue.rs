//! A fair request queue with three levels of round-robin scheduling: among client certificates,
//! among the users of each certificate, and among the connections of each user. Requests from the
//! same connection stay in order.

use super::Tenant;
use paxos_ssh_core::store::leases::scope::LoginName;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

/// Identifies a connection by its tenant (certificate and user) and its connection number.
pub type ConnectionKey<'a> = (&'a Tenant, u64);

/// A map whose members are served round-robin, in key order.
#[derive(Debug)]
struct Ring<K, V> {
    members: BTreeMap<K, V>,
    /// The key of the member that was served last.
    last: Option<K>,
}

impl<K, V> Default for Ring<K, V> {
    fn default() -> Ring<K, V> {
        Ring { members: BTreeMap::new(), last: None }
    }
}

impl<K: Ord + Clone, V: Default> Ring<K, V> {
    /// Iterates over all members, starting after the member that was served last.
    fn round_robin(&self) -> impl Iterator<Item = (&K, &V)> {
        let later = self.members.range((self.last.as_ref().map_or(Unbounded, Excluded), Unbounded));
        later.chain(&self.members).take(self.members.len())
    }

    fn member(&mut self, key: &K) -> &mut V {
        self.members.entry(key.clone()).or_default()
    }

    /// Marks the member as the most recently served, and returns it.
    fn served(&mut self, key: &K) -> &mut V {
        self.last = Some(key.clone());
        self.member(key)
    }

    /// Keeps only the members for which `stays` returns true. Returns whether any members remain.
    fn retain(&mut self, mut stays: impl FnMut(&mut V) -> bool) -> bool {
        self.members.retain(|_, member| stays(member));
        !self.members.is_empty()
    }

    /// Removes a member, and returns whether the ring is now empty.
    fn leave(&mut self, key: &K) -> bool {
        self.members.remove(key);
        self.members.is_empty()
    }
}

/// One user's requests, keyed by connection number and then by request number.
type UserQueue<T> = Ring<u64, BTreeMap<u64, T>>;

/// The fair queue. A certificate, user or connection has an entry only while it has queued
/// requests.
#[derive(Debug)]
pub struct FairQueue<T> {
    certificates: Ring<Arc<str>, Ring<Option<LoginName>, UserQueue<T>>>,
    length: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { certificates: Ring::default(), length: 0 }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Queues a request. `number` must increase with each request on a connection.
    pub fn push(&mut self, (tenant, connection): ConnectionKey<'_>, number: u64, request: T) {
        let user = self.certificates.member(&tenant.certificate).member(&tenant.user);
        if user.member(&connection).insert(number, request).is_none() {
            self.length += 1;
        }
    }

    /// Returns the connection's oldest queued request.
    pub fn first_of(&self, (tenant, connection): ConnectionKey<'_>) -> Option<&T> {
        let user = self.certificates.members.get(&tenant.certificate)?.members.get(&tenant.user)?;
        user.members.get(&connection)?.values().next()
    }

    pub fn remove(&mut self, (tenant, connection): ConnectionKey<'_>, number: u64) -> Option<T> {
        let users = self.certificates.members.get_mut(&tenant.certificate)?;
        let connections = users.members.get_mut(&tenant.user)?;
        let requests = connections.members.get_mut(&connection)?;
        let request = requests.remove(&number)?;
        // Remove each level that has become empty: the connection, the user, the certificate.
        if requests.is_empty() && connections.leave(&connection) && users.leave(&tenant.user) {
            self.certificates.leave(&tenant.certificate);
        }
        self.length -= 1;
        Some(request)
    }

    /// Removes and returns the next request, in round-robin order, for which `is_ready` returns
    /// true. Only the oldest request of each connection is considered. If `is_ready` rejects it,
    /// the search continues with the next connection.
    pub fn pop_if(&mut self, mut is_ready: impl FnMut(&T) -> bool) -> Option<T> {
        let mut first_of = |connections: &UserQueue<T>| {
            connections.round_robin().find_map(|(connection, requests)| {
                let (number, request) = requests.first_key_value()?;
                is_ready(request).then_some((*connection, *number))
            })
        };
        let (tenant, (connection, number)) =
            self.certificates.round_robin().find_map(|(certificate, users)| {
                let (user, first) =
                    users.round_robin().find_map(|(user, it)| Some((user, first_of(it)?)))?;
                Some((Tenant { certificate: Arc::clone(certificate), user: user.clone() }, first))
            })?;
        self.certificates.served(&tenant.certificate).served(&tenant.user).served(&connection);
        self.remove((&tenant, connection), number)
    }

    /// Removes and returns all requests that match the predicate.
    pub fn extract(&mut self, fits: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        let mut stays = |requests: &mut BTreeMap<u64, T>| {
            taken.extend(requests.extract_if(.., |_, it| fits(it)).map(|(_, request)| request));
            !requests.is_empty()
        };
        self.certificates.retain(|users| users.retain(|user| user.retain(&mut stays)));
        self.length -= taken.len();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_take_turns_and_so_do_the_connections_of_each() {
        let [hog, other] = ["hog", "other"].map(Tenant::named);
        let a = (&hog, 1);
        let b = (&hog, 2);
        let c = (&other, 3);
        let mut queue = FairQueue::default();
        let all = [(a, "a1"), (a, "a2"), (a, "a3"), (b, "b1"), (c, "c1"), (c, "c2")];
        (0..).zip(all).for_each(|(number, (key, name))| queue.push(key, number, name));
        assert_eq!(queue.first_of(c), Some(&"c1"));
        assert_eq!(queue.remove(a, 1), Some("a2"));
        assert_eq!(queue.pop_if(|name| *name == "a3"), None, "a connection keeps its order");
        let order: Vec<_> = std::iter::from_fn(|| queue.pop_if(|_| true)).collect();
        assert_eq!((order, queue.len()), (vec!["a1", "c1", "b1", "c2", "a3"], 0));
    }

    #[test]
    fn many_names_give_a_certificate_no_more_turns() {
        let mut queue = FairQueue::default();
        for (number, name) in (0..).zip(["a", "a", "b"]) {
            queue.push((&Tenant::via("hog", name), 0), number, name);
            queue.push((&Tenant::named("other"), 0), number, "-");
        }
        assert_eq!(std::iter::from_fn(|| queue.pop_if(|_| true)).collect::<String>(), "a-b-a-");
        assert!(queue.certificates.members.is_empty());
    }
}
