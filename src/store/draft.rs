//! The changes that one slot makes, before the engine has them.

use super::bundles::EarlyBundles;
use super::digest::Digest;
use super::engine::{Batch, Change, ReadEngine, Space};
use super::leases::{LeaseTotals, TOTALS_KEY};
use super::range::KeyRange;
use super::rows::{META_KEY, Meta};
use crate::paxos::ballot::Slot;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// An engine with changes on top. Reads see the changes.
pub(super) struct Draft<'a, E> {
    engine: &'a E,
    /// Most slots make a dozen at most, so searching it from the end is quicker than any index.
    changes: Vec<Change>,
    /// For slots that may make many: the last change of each row, by space.
    index: Vec<BTreeMap<Bytes, usize>>,
    /// The sums as they will be.
    pub meta: Meta,
    pub leases: LeaseTotals,
    leases_before: LeaseTotals,
    /// The oldest revision that can be read.
    pub oldest: u64,
    pub edits: HistoryEdits,
    /// Trust bundles that are in no row yet.
    pub early_bundles: &'a mut EarlyBundles,
}

/// What a slot does to the history beside adding its changes of keys.
#[derive(Debug, Default)]
pub(super) struct HistoryEdits {
    /// Revisions of leases that ran out, each with the number of keys changed by its end. The
    /// other changes are the command's.
    pub own_revisions: Vec<(usize, u64)>,
    /// Changes of keys so far.
    key_changes: usize,
    /// The changes before this revision are dropped.
    pub keep_from: u64,
}

impl<'a, E: ReadEngine> Draft<'a, E> {
    pub(super) fn new(
        engine: &'a E,
        (meta, leases, oldest): (Meta, LeaseTotals, u64),
        early_bundles: &'a mut EarlyBundles,
    ) -> Draft<'a, E> {
        let (changes, index, edits) = (Vec::with_capacity(8), Vec::new(), HistoryEdits::default());
        let leases_before = leases;
        Draft { engine, changes, index, meta, leases, leases_before, oldest, edits, early_bundles }
    }

    /// Many changes may follow.
    pub(super) fn index_changes(&mut self) {
        if self.index.is_empty() {
            self.index.resize_with(Space::COUNT, BTreeMap::new);
            for (at, change) in self.changes.iter().enumerate() {
                self.index[change.space as usize].insert(change.key.clone(), at);
            }
        }
    }

    fn drafted(&self, space: Space, key: &[u8]) -> Option<&Change> {
        match self.index.get(space as usize) {
            Some(index) => index.get(key).map(|at| &self.changes[*at]),
            None => self.changes.iter().rfind(|change| change.space == space && change.key == key),
        }
    }

    /// The rows in a range, in order. The changes must have their index.
    pub(super) fn rows(&self, space: Space, keys: &KeyRange) -> Vec<(Bytes, Bytes)> {
        if let KeyRange::Key(key) = keys {
            return self.get(space, key).map(|row| (key.clone(), row)).into_iter().collect();
        }
        let index = &self.index[space as usize];
        let before = self.engine.range(space, Bound::Included(keys.start()));
        let before = before.take_while(|(key, _)| keys.contains(key));
        let mut rows: Vec<_> = before.filter(|(key, _)| !index.contains_key(key)).collect();
        let drafted = index.range::<Bytes, _>(keys.start()..);
        for (key, at) in drafted.take_while(|(key, _)| keys.contains(key)) {
            rows.extend(self.changes[*at].value.clone().map(|row| (key.clone(), row)));
        }
        rows.sort_by(|(one, _), (other, _)| one.cmp(other));
        rows
    }

    pub(super) fn changed_rows(&self) -> usize {
        self.changes.len()
    }

    /// The keys that were changed so far belong to no client.
    pub(super) fn end_own_revision(&mut self) {
        self.edits.own_revisions.push((self.edits.key_changes, self.meta.revision));
    }

    /// Drops the history before this revision; with the next revision, all of it.
    pub(super) fn compact(&mut self, keep_from: u64) {
        let keep_from = keep_from.min(self.meta.revision.saturating_add(1));
        self.edits.keep_from = self.edits.keep_from.max(keep_from);
        self.oldest = self.oldest.max(keep_from.min(self.meta.revision));
    }

    /// Whether this slot wrote or deleted the row.
    pub(super) fn has_changed(&self, space: Space, key: &[u8]) -> bool {
        self.drafted(space, key).is_some()
    }

    /// The rows as they were before the slot.
    pub(super) fn before(&self) -> &'a E {
        self.engine
    }

    pub(super) fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        match self.drafted(space, key) {
            Some(change) => change.value.clone(),
            None => self.engine.get(space, key),
        }
    }

    /// As [`ReadEngine::peek`].
    pub(super) fn peek<T>(
        &self,
        space: Space,
        key: &[u8],
        look: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        match self.drafted(space, key) {
            Some(change) => change.value.as_deref().map(look),
            None => self.engine.peek(space, key, look),
        }
    }

    /// As [`ReadEngine::peek_first`], before the slot.
    pub(super) fn peek_first_before<T>(
        &self,
        space: Space,
        look: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        self.engine.peek_first(space, look)
    }

    /// The rows from `from` on as they were before the slot; see [`Draft::get`] for whether one is
    /// still there.
    pub(super) fn range_before(
        &self,
        space: Space,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.engine.range(space, from)
    }

    fn push(&mut self, change: Change) {
        if let Some(index) = self.index.get_mut(change.space as usize) {
            index.insert(change.key.clone(), self.changes.len());
        }
        self.edits.key_changes += usize::from(change.space == Space::Keys);
        self.changes.push(change);
    }

    pub(super) fn put(&mut self, space: Space, key: Bytes, value: Bytes) {
        self.push(Change { space, key, value: Some(value) });
    }

    pub(super) fn delete(&mut self, space: Space, key: Bytes) {
        self.push(Change { space, key, value: None });
    }

    fn write_lease_totals(&mut self) {
        if self.leases != self.leases_before {
            self.put(Space::Meta, TOTALS_KEY, self.leases.encode());
        }
    }

    /// All changes, for a store that is changed between two slots.
    pub(super) fn into_changes(mut self) -> Vec<Change> {
        self.write_lease_totals();
        self.changes
    }

    /// All changes, with the digest and the sums brought up to `slot`.
    pub(super) fn finish(mut self, slot: Slot) -> (Batch, (Meta, LeaseTotals), HistoryEdits) {
        self.write_lease_totals();
        let mut digest = Digest(self.meta.digest);
        digest.word(slot.0);
        digest.word(self.meta.time.0);
        self.changes.iter().for_each(|change| digest.change(change));
        self.meta.digest = digest.0;
        self.meta.applied = slot;
        self.put(Space::Meta, META_KEY, self.meta.encode());
        (Batch { applied: slot, changes: self.changes }, (self.meta, self.leases), self.edits)
    }
}
