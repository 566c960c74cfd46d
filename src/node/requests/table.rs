//! The table in which requests wait at a node: writes, look-ups, changes of the members, transfers
//! of leadership and traces. It gives each kind a bound, a depth and an end by the deadline.

use crate::paxos::depths::Depth;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

/// A kind of request that waits.
pub(crate) trait Waits {
    /// What its queue is called.
    const NAME: &'static str;

    /// So many may wait.
    const WAITING_MAX: usize;

    /// Whether it is to be answered now, without what it waits for.
    fn is_over(&self, now: Duration) -> bool;
}

/// Requests by their tokens. It can be read as a map. They are boxed, because a tree moves
/// the neighbours of each row that leaves.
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

impl<T: Waits> Table<T> {
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= T::WAITING_MAX
    }

    pub(crate) fn depth(&self) -> Depth {
        Depth::new(T::NAME, self.0.len(), T::WAITING_MAX)
    }

    /// # Panics
    /// When it is full: the caller refuses the request then, in its own words.
    pub(crate) fn insert(&mut self, token: u64, request: T) {
        assert!(!self.is_full(), "there is no room for more {}", T::NAME);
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

    /// The tokens of the requests that fit, in order.
    pub(crate) fn tokens(&self, fits: impl Fn(&T) -> bool) -> Vec<u64> {
        self.0.iter().filter(|(_, request)| fits(request)).map(|(token, _)| *token).collect()
    }

    /// Takes out the requests that fit; the caller answers them.
    pub(crate) fn take(&mut self, fits: impl Fn(&T) -> bool) -> Vec<T> {
        self.0.extract_if(.., |_, request| fits(request)).map(|(_, request)| *request).collect()
    }

    /// Takes out the requests whose time is up; the caller answers them.
    pub(crate) fn take_overdue(&mut self, now: Duration) -> Vec<T> {
        self.take(|request| request.is_over(now))
    }
}
