//! A queue in which users take turns, and so do the connections of one user. The requests of one
//! connection keep their order.

use crate::node::state::caller::Caller;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

/// Requests by user, connection and number.
pub(crate) struct Turns<T> {
    users: BTreeMap<Arc<str>, OfUser<T>>,
    last_user: Arc<str>,
    length: usize,
}

/// Never empty.
struct OfUser<T> {
    waiting: BTreeMap<(u64, u64), T>,
    last_connection: u64,
}

impl<T> Default for Turns<T> {
    fn default() -> Turns<T> {
        Turns { users: BTreeMap::new(), last_user: Arc::default(), length: 0 }
    }
}

impl<T> OfUser<T> {
    /// The first request of each connection, in the order of their turns.
    fn firsts(&self) -> impl Iterator<Item = (&(u64, u64), &T)> {
        let after = |connection: u64| {
            let mut later = self.waiting.range((Excluded((connection, u64::MAX)), Unbounded));
            later.next().or_else(|| self.waiting.first_key_value())
        };
        let first = after(self.last_connection);
        std::iter::successors(first, move |((connection, _), _)| {
            after(*connection).filter(|(key, _)| Some(*key) != first.map(|(key, _)| key))
        })
    }
}

impl<T> Turns<T> {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// `number` is higher than those of the connection's earlier requests.
    pub(crate) fn push(&mut self, caller: &Caller, number: u64, request: T) {
        let new = || OfUser { waiting: BTreeMap::new(), last_connection: u64::MAX };
        let user = self.users.entry(Arc::clone(caller.user())).or_insert_with(new);
        self.length +=
            usize::from(user.waiting.insert((caller.connection(), number), request).is_none());
    }

    /// The oldest request of this connection.
    pub(crate) fn first_of(&self, caller: &Caller) -> Option<&T> {
        let numbers = (caller.connection(), 0)..=(caller.connection(), u64::MAX);
        self.users.get(caller.user())?.waiting.range(numbers).next().map(|(_, request)| request)
    }

    pub(crate) fn remove(&mut self, caller: &Caller, number: u64) -> Option<T> {
        self.take(caller.user(), (caller.connection(), number))
    }

    fn take(&mut self, name: &str, key: (u64, u64)) -> Option<T> {
        let user = self.users.get_mut(name)?;
        let request = user.waiting.remove(&key)?;
        if user.waiting.is_empty() {
            self.users.remove(name);
        }
        self.length -= 1;
        Some(request)
    }

    /// The next request that may go. One that may not holds up only its own connection.
    pub(crate) fn pop_if(&mut self, may_go: impl Fn(&T) -> bool) -> Option<T> {
        let last = &*self.last_user;
        let later = self.users.range::<str, _>((Excluded(last), Unbounded));
        let mut users = later.chain(self.users.range::<str, _>((Unbounded, Included(last))));
        let (name, key) = users.find_map(|(name, user)| {
            user.firsts()
                .find(|(_, request)| may_go(request))
                .map(|(key, _)| (Arc::clone(name), *key))
        })?;
        self.users.get_mut(&name)?.last_connection = key.0;
        let request = self.take(&name, key);
        self.last_user = name;
        request
    }

    /// Takes out all requests that fit.
    pub(crate) fn extract(&mut self, fits: impl Fn(&T) -> bool) -> Vec<T> {
        let of_users =
            self.users.values_mut().flat_map(|user| user.waiting.extract_if(.., |_, it| fits(it)));
        let taken: Vec<T> = of_users.map(|(_, request)| request).collect();
        self.users.retain(|_, user| !user.waiting.is_empty());
        self.length -= taken.len();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_take_turns_and_so_do_the_connections_of_each() {
        let [first, second, other] = ["hog", "hog", "other"].map(|user| Caller::new(user, None));
        let mut turns = Turns::default();
        let all = [
            (&first, "a1"),
            (&first, "a2"),
            (&first, "a3"),
            (&second, "b1"),
            (&other, "c1"),
            (&other, "c2"),
        ];
        (0..).zip(all).for_each(|(number, (caller, name))| turns.push(caller, number, name));
        assert_eq!(turns.first_of(&other), Some(&"c1"));
        assert_eq!(turns.remove(&first, 1), Some("a2"));
        assert_eq!(turns.pop_if(|name| *name == "a3"), None, "a connection keeps its order");
        let order: Vec<_> = std::iter::from_fn(|| turns.pop_if(|_| true)).collect();
        assert_eq!((order, turns.len()), (vec!["a1", "c1", "b1", "c2", "a3"], 0));
    }
}
