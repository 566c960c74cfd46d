//! The in-memory storage engine of the key-value store.
//!
//! The store's rows are divided into *spaces* (tables), each of which is a copy-on-write ordered
//! map. The engine shares tree nodes with its snapshots, so taking a snapshot only increments a few
//! reference counts. All data must fit in memory. See `docs/decisions/0002-engine.md` for the
//! rationale and measurements.
//!
//! `tree` implements the map, and `tree_keys` defines the layout of its keys. The *outcomes* space,
//! which caches command results for clients that retry, uses `queues` instead.
//!
//! While a slow reader holds an old snapshot, the rows that have since been replaced cannot be
//! freed. [`old_views`] limits this memory.

pub(crate) mod old_views;
mod queues;
pub(crate) mod tree;
pub(crate) mod tree_keys;

use bytes::Bytes;
use old_views::{Age, OldViews, ViewOrigin};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::store::engine::{Batch, Change, Engine, ReadEngine, Row, Space};
use queues::Queues;
use std::ops::Bound;
use std::sync::Arc;
use tree::{ComputedValue, Tree, Value};
use tree_keys::TreeKey;

/// All data of a store. A snapshot has the same type.
#[derive(Debug, Clone, Default)]
pub struct MemoryEngine {
    /// One tree per space. The tree for `Space::Outcomes` stays empty, because those rows are in
    /// `outcomes`.
    spaces: [Tree; Space::COUNT],
    outcomes: Queues,
    applied: Slot,
    /// Size of the keys and values of each space.
    bytes: [u64; Space::COUNT],
    rows: u64,
    /// A running total of the memory of all rows that were replaced or deleted. Its increase since
    /// a snapshot was taken estimates how much memory that snapshot keeps alive.
    replaced: u64,
    old_views: Arc<OldViews>,
}

impl MemoryEngine {
    /// Creates an empty engine.
    pub fn new() -> MemoryEngine {
        MemoryEngine::default()
    }

    /// Identifies the store and the point in its history from which this snapshot was taken.
    pub(crate) fn origin(&self) -> ViewOrigin {
        let memory = self.bytes() + self.rows * MemoryEngine::ROW_OVERHEAD;
        let age = Age { replaced: self.replaced, memory };
        ViewOrigin { views: Arc::clone(&self.old_views), age }
    }

    fn space(&self, space: Space) -> &Tree {
        &self.spaces[space as usize]
    }

    /// Converts the engine into one tree per space, indexed by space number.
    pub(super) fn into_spaces(mut self) -> [Tree; Space::COUNT] {
        let outcomes: Vec<_> = self.outcomes.range(Bound::Unbounded).collect();
        self.spaces[Space::Outcomes as usize].append(&outcomes);
        self.spaces
    }

    /// Iterates over `outcomes` starting at `from` if `space` is `Space::Outcomes`. Yields nothing
    /// for other spaces.
    fn queued<'a>(
        &'a self,
        space: Space,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        (space == Space::Outcomes).then(|| self.outcomes.range(from)).into_iter().flatten()
    }

    /// Appends rows read from a snapshot file. They must be sorted by key.
    pub(super) fn load(&mut self, space: Space, rows: &[(&[u8], &[u8])]) {
        self.rows += rows.len() as u64;
        self.bytes[space as usize] +=
            rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        if space != Space::Outcomes {
            return self.spaces[space as usize].append(rows);
        }
        for (key, value) in rows {
            self.outcomes.insert(key, value);
        }
    }

    /// Updates the size counters for one changed row, given the lengths of its key, old value and
    /// new value.
    #[inline]
    fn count_change(&mut self, space: Space, key: usize, [before, after]: [Option<usize>; 2]) {
        if let Some(after) = after {
            self.rows += 1;
            self.bytes[space as usize] += (key + after) as u64;
        }
        if let Some(before) = before {
            self.rows -= 1;
            self.bytes[space as usize] -= (key + before) as u64;
            self.replaced += (key + before) as u64 + MemoryEngine::ROW_OVERHEAD;
        }
    }

    /// Finishes loading a snapshot whose last applied slot is `applied`.
    pub(super) fn loaded(self, applied: Slot) -> MemoryEngine {
        MemoryEngine { applied, ..self }
    }
}

impl ReadEngine for MemoryEngine {
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        match space {
            Space::Outcomes => self.outcomes.get(key).map(Bytes::copy_from_slice),
            _ => self.space(space).get(key).cloned().map(Bytes::from_owner),
        }
    }

    #[inline]
    fn peek<T>(&self, space: Space, key: &[u8], inspect: impl FnOnce(&[u8]) -> T) -> Option<T> {
        match space {
            Space::Outcomes => self.outcomes.get(key).map(inspect),
            _ => self.space(space).get(key).map(|value| inspect(value)),
        }
    }

    fn peek_first<T>(&self, space: Space, inspect: impl FnOnce(&[u8]) -> T) -> Option<T> {
        match space {
            Space::Outcomes => {
                self.outcomes.range(Bound::Unbounded).next().map(|row| inspect(row.0))
            }
            _ => self.space(space).first_key().map(|key| key.with_whole(inspect)),
        }
    }

    fn peek_from<T>(
        &self,
        space: Space,
        from: &[u8],
        inspect: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        match space {
            Space::Outcomes => self.outcomes.first_from(from).map(inspect),
            _ => self
                .space(space)
                .range(Bound::Included(from))
                .next()
                .map(|(key, _)| key.with_whole(inspect)),
        }
    }

    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        let rows = self.space(space).range(from).map(|(key, value)| {
            (Bytes::from(key.whole().into_owned()), Bytes::from_owner(Value::clone(value)))
        });
        let copy = Bytes::copy_from_slice;
        rows.chain(self.queued(space, from).map(move |(key, value)| (copy(key), copy(value))))
    }

    fn keys(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = Bytes> + '_ {
        let keys = self.space(space).range(from).map(|(key, _)| key.whole().into_owned().into());
        keys.chain(self.queued(space, from).map(|(key, _)| Bytes::copy_from_slice(key)))
    }

    fn shared(&self, space: Space, key: &[u8]) -> Option<Row> {
        match space {
            Space::Outcomes => self.peek(space, key, |row| row.into()),
            _ => self.space(space).get(key).cloned(),
        }
    }

    fn count_before(&self, space: Space, key: &[u8]) -> u64 {
        let queued = self.queued(space, Bound::Unbounded).take_while(|(row, _)| *row < key);
        (self.space(space).count_before(key) + queued.count()) as u64
    }

    fn count_between(&self, space: Space, start: &[u8], end: Option<&[u8]>) -> u64 {
        let all = || self.space(space).len() + self.queued(space, Bound::Unbounded).count();
        let before_end = end.map_or_else(|| all() as u64, |end| self.count_before(space, end));
        before_end.saturating_sub(self.count_before(space, start))
    }

    fn scan(&self, space: Space, from: Bound<&[u8]>, mut visit: impl FnMut(&[u8], &Row) -> bool) {
        let mut whole = Vec::new();
        // `all` is used only to stop as soon as `visit` returns false.
        self.space(space).range(from).all(|(TreeKey(prefix, suffix), row)| {
            whole.clear();
            whole.extend_from_slice(prefix);
            whole.extend_from_slice(suffix);
            visit(&whole, row)
        });
        self.queued(space, from).all(|(key, row)| visit(key, &Row::from(row)));
    }
}

impl Engine for MemoryEngine {
    /// The memory that a row needs in addition to its key and value: two reference counts, an entry
    /// in a tree node, and allocator overhead including fragmentation.
    /// `cargo bench --bench snapshots` measures it.
    const ROW_OVERHEAD: u64 = 136;

    const WRITES_IN_PLACE: bool = true;

    type Snapshot = MemoryEngine;

    fn applied(&self) -> Slot {
        self.applied
    }

    #[inline]
    fn bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }

    fn bytes_of(&self, space: Space) -> u64 {
        self.bytes[space as usize]
    }

    fn count(&self) -> u64 {
        self.rows
    }

    fn prefetch(&self, space: Space, keys: &[&[u8]]) {
        self.space(space).prefetch(keys);
    }

    #[inline]
    fn commit(&mut self, batch: Batch) {
        for Change { space, key, value } in batch.changes {
            self.write(space, &key, value.as_deref());
        }
        self.applied = batch.applied;
    }

    fn write(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) {
        let tree = &mut self.spaces[space as usize];
        let before = match (space, value) {
            (Space::Outcomes, Some(value)) => self.outcomes.insert(key, value).map(|old| old.len()),
            (Space::Outcomes, None) => self.outcomes.remove(key).map(|old| old.len()),
            (_, Some(value)) => tree.insert(key, value),
            (_, None) => tree.remove(key).map(|old| old.len()),
        };
        self.count_change(space, key.len(), [before, value.map(<[u8]>::len)]);
    }

    fn write_key(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&[u8]>) -> Row,
    ) -> (Option<Row>, Row) {
        let mut after = None;
        let computed = ComputedValue(|row: Option<&[u8]>| Row::clone(after.insert(make(row))));
        let before = self.spaces[Space::Keys as usize].insert(key, computed);
        let after = after.expect("insert always computes the value");
        let lengths = [before.as_ref().map(|row| row.len()), Some(after.len())];
        self.count_change(Space::Keys, key.len(), lengths);
        (before, after)
    }

    fn snapshot(&self) -> MemoryEngine {
        self.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::ClusterTime;
    use paxos_ssh_core::store::Store;
    use paxos_ssh_core::store::command::{Condition, SessionId};
    use paxos_ssh_core::store::machine::Contents;
    use paxos_ssh_core::store::operation::{Command, Operation};

    #[test]
    fn a_store_grows_by_the_predicted_amount() {
        let mut store = Store::new(MemoryEngine::new());
        let mut apply = |operation| {
            let slot = store.applied().next();
            let session = SessionId(slot.0.min(2) - 1);
            let sequence = slot.0;
            let principal = "operator".to_owned();
            let acknowledged_below = sequence;
            let request_id = None;
            let command = Command {
                session,
                sequence,
                acknowledged_below,
                principal,
                requester: None,
                request_id,
                operation,
            };
            let contents = Contents { command: Some(command), ..Contents::default() };
            store.apply_slot(slot, ClusterTime(9), &contents);
            (store.memory(), [10, 30, 5].map(|bytes| store.growth(b"key", &vec![0; bytes])))
        };
        let put = |bytes: usize| {
            Operation::put(Bytes::from_static(b"key"), vec![1; bytes].into(), Condition::Always)
        };
        apply(Operation::OpenSession { nonce: 7 });
        // The store also caches the result of the latest command. Run a deletion that changes
        // nothing, so that the baseline size already includes one cached result. Later sizes then
        // differ only by the key's row.
        let delete = || Operation::delete(Bytes::new(), Condition::Always);
        let (empty, growth) = apply(delete());
        let row = |bytes: u64| 3 + 24 + bytes + MemoryEngine::ROW_OVERHEAD;
        assert_eq!(growth, [10, 30, 5].map(row));
        let (with_key, growth) = apply(put(10));
        assert_eq!((with_key - empty, growth), (row(10), [0, 20, 0]));
        assert_eq!(apply(put(30)), (with_key + 20, [0, 0, 0]));
    }
}
