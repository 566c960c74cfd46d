//! The store as it was at one slot, for readers that do not wait for it.

use super::engine::{ReadEngine, Space};
use super::history::History;
use super::leases::LeaseTotals;
use super::rows::{Meta, decode_key_value};
use crate::paxos::ballot::{ClusterTime, Slot};
use bytes::Bytes;
use std::ops::Bound;

pub use super::range::KeyValue;

/// An immutable state of the store. Cheap to make and to clone, and as consistent as the slot it
/// was made at.
#[derive(Debug, Clone)]
pub struct View<S> {
    snapshot: S,
    meta: Meta,
    history: History,
}

impl<S: ReadEngine> View<S> {
    pub(super) fn new(snapshot: S, meta: Meta, history: History) -> View<S> {
        View { snapshot, meta, history }
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The same keys, for a reader that may be slow and has no use for their history.
    pub(crate) fn without_history(&self) -> View<S>
    where
        S: Clone,
    {
        View::new(self.snapshot.clone(), self.meta, History::after(self.meta.revision))
    }

    /// The same keys, with only the history that a read at this revision or a later one needs.
    pub(crate) fn since(&self, revision: u64) -> View<S>
    where
        S: Clone,
    {
        View::new(
            self.snapshot.clone(),
            self.meta,
            self.history.since(revision, self.meta.revision),
        )
    }

    pub(crate) fn leases(&self) -> LeaseTotals {
        LeaseTotals::of(&self.snapshot)
    }

    pub(crate) fn cluster_version(&self) -> u16 {
        self.meta.cluster_version
    }

    /// The rows, for a snapshot on disk.
    pub fn rows(&self) -> &S {
        &self.snapshot
    }

    /// What the key holds.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        self.snapshot.get(Space::Keys, key).map(decode_key_value)
    }

    /// The keys that begin with `prefix` and come after `after`, in order, at most `limit` of them.
    pub fn list(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Vec<(Bytes, KeyValue)> {
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let rows = self.snapshot.range(Space::Keys, from);
        rows.take_while(|(key, _)| key.starts_with(prefix))
            .take(limit)
            .map(|(key, row)| (key, decode_key_value(row)))
            .collect()
    }

    /// How many changes to keys were made since genesis.
    pub fn revision(&self) -> u64 {
        self.meta.revision
    }

    /// The last slot that this state includes.
    pub fn applied(&self) -> Slot {
        self.meta.applied
    }

    /// The replicated time at that slot.
    pub fn time(&self) -> ClusterTime {
        self.meta.time
    }

    /// How many keys there are.
    pub fn count(&self) -> u64 {
        self.meta.keys
    }

    /// How many sessions are open.
    pub fn sessions(&self) -> u64 {
        self.meta.sessions
    }
}
