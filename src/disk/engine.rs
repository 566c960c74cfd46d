//! The store's engine: persistent maps in memory.
//!
//! Each space is an ordered map whose nodes are shared between the engine and its snapshots and
//! copied when one of the two changes, so a snapshot is a handful of reference counts. Why this
//! one, with figures: `docs/decisions/0002-engine.md`.
//!
//! A row is one allocation that holds key and value; that is less memory than two, and one
//! reference to count when a node is copied. A row looks the same in a snapshot's file, so that a
//! start copies it once. The cost: everything must fit in memory.

use crate::paxos::ballot::Slot;
use crate::store::engine::{Batch, Engine, ReadEngine, Space};
use bytes::{Buf, Bytes};
use imbl::OrdSet;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

/// All data, and what a snapshot of it is.
#[derive(Debug, Clone, Default)]
pub struct MemoryEngine {
    spaces: [OrdSet<Row>; Space::COUNT],
    applied: Slot,
    /// Of all keys and values.
    bytes: u64,
}

/// Bytes of the number at the start of a row that says how long its key is.
const KEY_LENGTH_BYTES: usize = 4;

/// The key's length, the key, the value. Compared by key alone.
#[derive(Debug, Clone)]
struct Row(Arc<[u8]>);

/// Takes a row apart into key and value; none if it is shorter than it says.
pub(super) fn split_row(row: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = row.split_first_chunk::<KEY_LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

impl Row {
    fn new(key: &[u8], value: &[u8]) -> Row {
        let length = u32::try_from(key.len()).expect("keys are far shorter than 4 GiB");
        let key_end = KEY_LENGTH_BYTES + key.len();
        // Made in its place: from a vector it would be allocated and copied twice.
        let mut row: Arc<[u8]> = std::iter::repeat_n(0, key_end + value.len()).collect();
        let bytes = Arc::get_mut(&mut row).expect("it is not shared yet");
        bytes[..KEY_LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        bytes[KEY_LENGTH_BYTES..key_end].copy_from_slice(key);
        bytes[key_end..].copy_from_slice(value);
        Row(row)
    }

    fn key_end(&self) -> usize {
        let length = self.0.first_chunk().expect("every row begins with its key's length");
        KEY_LENGTH_BYTES + u32::from_le_bytes(*length) as usize
    }

    fn key(&self) -> &[u8] {
        &self.0[KEY_LENGTH_BYTES..self.key_end()]
    }

    /// Of key and value.
    fn bytes(&self) -> u64 {
        (self.0.len() - KEY_LENGTH_BYTES) as u64
    }

    fn shared(&self) -> (Bytes, Bytes) {
        let mut row = self.shared_from(KEY_LENGTH_BYTES);
        (row.split_to(self.key().len()), row)
    }

    fn shared_from(&self, start: usize) -> Bytes {
        let mut row = Bytes::from_owner(self.clone());
        row.advance(start);
        row
    }
}

impl AsRef<[u8]> for Row {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Row {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Row) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Row {}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Row) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Row {
    fn cmp(&self, other: &Row) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl MemoryEngine {
    /// An empty one.
    pub fn new() -> MemoryEngine {
        MemoryEngine::default()
    }

    fn space(&self, space: Space) -> &OrdSet<Row> {
        &self.spaces[space as usize]
    }

    fn insert(&mut self, space: Space, row: Row) {
        self.bytes += row.bytes();
        let before = self.spaces[space as usize].insert(row);
        self.bytes -= before.map_or(0, |before| before.bytes());
    }

    fn remove(&mut self, space: Space, key: &[u8]) {
        let before = self.spaces[space as usize].remove(key);
        self.bytes -= before.map_or(0, |before| before.bytes());
    }

    /// The rows from `from` on in the order of their keys, each in one piece; see [`split_row`].
    pub(super) fn rows(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = &[u8]> {
        self.space(space).range::<_, [u8]>((from, Bound::Unbounded)).map(|row| &*row.0)
    }

    /// Adds a row that a snapshot holds. Rows that come in the order of their keys are quickest.
    ///
    /// # Panics
    /// When [`split_row`] cannot take it apart.
    pub(super) fn load(&mut self, space: Space, row: &[u8]) {
        assert!(split_row(row).is_some(), "a row is shorter than it says");
        self.insert(space, Row(row.into()));
    }

    /// All rows of a snapshot that ends with this slot are loaded.
    pub(super) fn loaded(self, applied: Slot) -> MemoryEngine {
        MemoryEngine { applied, ..self }
    }
}

impl ReadEngine for MemoryEngine {
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.space(space).get(key).map(|row| row.shared_from(row.key_end()))
    }

    fn peek<T>(&self, space: Space, key: &[u8], look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.space(space).get(key).map(|row| look(&row.0[row.key_end()..]))
    }

    fn peek_first<T>(&self, space: Space, look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.space(space).get_min().map(|row| look(row.key()))
    }

    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.space(space).range::<_, [u8]>((from, Bound::Unbounded)).map(Row::shared)
    }
}

impl Engine for MemoryEngine {
    /// One million keys of 24 bytes with values of 256, written in random order, take 440 bytes
    /// each (`cargo bench --bench store`), of which their rows have 304. The types account for some
    /// 75 bytes of the rest: two counters and a length, a place in a node of the tree that is two
    /// thirds full, and what the allocator adds. The others are gaps in memory that many changes
    /// leave behind; a store that was loaded from a snapshot has none.
    const ROW_OVERHEAD: u64 = 136;

    type Snapshot = MemoryEngine;

    fn applied(&self) -> Slot {
        self.applied
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn count(&self) -> u64 {
        self.spaces.iter().map(|space| space.len() as u64).sum()
    }

    fn commit(&mut self, batch: Batch) {
        for change in batch.changes {
            match change.value {
                Some(value) => self.insert(change.space, Row::new(&change.key, &value)),
                None => self.remove(change.space, &change.key),
            }
        }
        self.applied = batch.applied;
    }

    fn snapshot(&self) -> MemoryEngine {
        self.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::ClusterTime;
    use crate::store::Store;
    use crate::store::command::{Command, Condition, Operation, SessionId};

    #[test]
    fn a_store_grows_by_as_much_as_it_says_before() {
        let mut store = Store::new(MemoryEngine::new());
        let mut apply = |operation| {
            let slot = store.applied().next();
            let (session, sequence) = (SessionId(slot.0.min(2) - 1), slot.0);
            let principal = "operator".to_owned();
            let (acknowledged_below, request_id) = (sequence, None);
            let command =
                Command { session, sequence, acknowledged_below, principal, request_id, operation };
            store.apply(slot, ClusterTime(9), Some(&command));
            (store.memory(), [10, 30, 5].map(|bytes| store.growth(b"key", &vec![0; bytes])))
        };
        let put = |bytes: usize| Operation::Put {
            key: Bytes::from_static(b"key"),
            value: vec![1; bytes].into(),
            condition: Condition::Always,
        };
        apply(Operation::OpenSession { nonce: 7 });
        // From here on each command leaves one outcome, and drops the one before.
        let delete = || Operation::Delete { key: Bytes::new(), condition: Condition::Always };
        let (empty, growth) = apply(delete());
        let row = |bytes: u64| 3 + 24 + bytes + MemoryEngine::ROW_OVERHEAD;
        assert_eq!(growth, [10, 30, 5].map(row));
        let (with_key, growth) = apply(put(10));
        assert_eq!((with_key - empty, growth), (row(10), [0, 20, 0]));
        assert_eq!(apply(put(30)), (with_key + 20, [0, 0, 0]));
    }
}
