//! Point-in-time views of the store, which can be read while the store applies further entries.

use super::engine::{ReadEngine, Space};
use super::history::History;
use super::leases::LeaseTotals;
use super::rows::{Meta, decode_key_value};
use crate::paxos::ballot::{ClusterTime, Slot};
use bytes::Bytes;
use std::ops::Bound;

pub use super::range::KeyValue;

/// A consistent, immutable view of the store at one slot. It is cheap to create and to clone.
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

    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns a copy of this view without the history of past revisions. A slow reader that holds
    /// the copy does not prevent compacted history from being freed.
    pub fn without_history(&self) -> View<S>
    where
        S: Clone,
    {
        View::new(self.snapshot.clone(), self.meta, History::after(self.meta.revision))
    }

    /// Returns a copy with only the history needed to read at `revision` or later.
    pub fn since(&self, revision: u64) -> View<S>
    where
        S: Clone,
    {
        View::new(
            self.snapshot.clone(),
            self.meta,
            self.history.since(revision, self.meta.revision),
        )
    }

    pub fn leases(&self) -> LeaseTotals {
        LeaseTotals::of(&self.snapshot)
    }

    pub fn cluster_version(&self) -> u16 {
        self.meta.cluster_version
    }

    /// Returns the raw rows, for example to write a snapshot to disk.
    pub fn rows(&self) -> &S {
        &self.snapshot
    }

    /// Returns the value and metadata of `key`.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        self.snapshot.get(Space::Keys, key).map(decode_key_value)
    }

    /// Returns up to `limit` keys that start with `prefix` and are greater than `after`, in order.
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

    /// Returns the view's revision, which increases with every write that changes keys.
    pub fn revision(&self) -> u64 {
        self.meta.revision
    }

    /// Returns the last slot that this view includes.
    pub fn applied(&self) -> Slot {
        self.meta.applied
    }

    /// Returns the cluster's time as of the view's last slot. This time comes from the timestamps
    /// in the log, so it is the same on every node.
    pub fn time(&self) -> ClusterTime {
        self.meta.time
    }

    /// Returns the number of keys.
    pub fn count(&self) -> u64 {
        self.meta.keys
    }

    /// Returns the number of open sessions.
    pub fn sessions(&self) -> u64 {
        self.meta.sessions
    }
}
