//! A bounded table of pending requests with deadlines. A node has a separate table for each kind of
//! request: writes, lookups, membership changes, leadership transfers and traces.

use paxos_ssh_core::paxos::depths::Depth;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

/// A kind of request that can be stored in a `Table`.
pub(crate) trait Expiring {
    /// The name of the queue in diagnostics.
    const NAME: &'static str;

    /// The maximum number of pending requests.
    const WAITING_MAX: usize;

    /// Returns whether the request should stop waiting, usually because its deadline has passed.
    fn is_expired(&self, now: Duration) -> bool;
}

/// Pending requests, keyed by a *token* (a number that identifies the request). Dereferences to a
/// read-only map.
///
/// Removing an entry from a B-tree shifts the neighbouring values in memory. The requests are
/// therefore boxed, so that only pointers have to be shifted.
pub(crate) struct Table<T>(BTreeMap<u64, Box<T>>);

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table(BTreeMap::new())
    }
}

impl<T> Deref for Table<T> {
    type Target = BTreeMap<u64, Box<T>>;

    fn deref(&self) -> &BTreeMap<u64, Box<T>> {
        &self.0
    }
}

impl<T: Expiring> Table<T> {
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= T::WAITING_MAX
    }

    pub(crate) fn depth(&self) -> Depth {
        Depth::new(T::NAME, self.0.len(), T::WAITING_MAX)
    }

    /// Adds a request.
    ///
    /// # Panics
    /// Panics if the table is full. The caller must check that first, and refuse the request.
    pub(crate) fn insert(&mut self, token: u64, request: T) {
        assert!(!self.is_full(), "too many {}", T::NAME);
        self.0.insert(token, Box::new(request));
    }

    pub(crate) fn get_mut(&mut self, token: &u64) -> Option<&mut T> {
        self.0.get_mut(token).map(|request| &mut **request)
    }

    pub(crate) fn rows_mut(&mut self) -> impl Iterator<Item = (&u64, &mut T)> {
        self.0.iter_mut().map(|(token, request)| (token, &mut **request))
    }

    pub(crate) fn remove(&mut self, token: &u64) -> Option<T> {
        self.0.remove(token).map(|request| *request)
    }

    /// Returns the tokens of the requests that match the predicate, in ascending order.
    pub(crate) fn tokens(&self, fits: impl Fn(&T) -> bool) -> Vec<u64> {
        self.0.iter().filter(|(_, request)| fits(request)).map(|(token, _)| *token).collect()
    }

    /// Removes the requests that match the predicate. The caller must reply to them.
    pub(crate) fn take(&mut self, fits: impl Fn(&T) -> bool) -> Vec<T> {
        self.0.extract_if(.., |_, request| fits(request)).map(|(_, request)| *request).collect()
    }

    /// Removes the requests that have expired. The caller must reply to them.
    pub(crate) fn take_overdue(&mut self, now: Duration) -> Vec<T> {
        self.take(|request| request.is_expired(now))
    }
}
