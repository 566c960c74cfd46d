//! The storage engine interface: ordered maps (*spaces*), atomic batches and cheap snapshots.
//!
//! An engine stores *rows*, which are key-value pairs of byte strings. It does not interpret the
//! rows, and must be deterministic. A *batch* holds the changes made by one log slot. A durable
//! engine must commit those changes atomically, together with the slot's number.
//!
//! After a restart, an in-memory engine is rebuilt from a snapshot and the log, while an on-disk
//! engine resumes from [`Engine::applied`].

use crate::paxos::ballot::Slot;
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// The value of a row. It is reference-counted, so that the history of changes can share it.
pub type Row = Arc<[u8]>;

/// Identifies one of the engine's ordered maps. The numeric values must never change. Snapshots
/// contain them, and an engine that keeps all spaces in one map uses them to tell the spaces apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Space {
    /// Metadata such as the applied slot. At cluster version 4 and later, it also holds the leases.
    Meta = 0,
    /// Maps each client key to its newest version.
    Keys = 1,
    /// Maps a session ID to the session's state.
    Sessions = 2,
    /// Maps a session ID and a sequence number to the command's outcome.
    Outcomes = 3,
    /// Maps a session's owner and nonce to the session's ID. The nonce is a random number in the
    /// request that opened the session.
    Nonces = 4,
    /// Indexes the sessions by expiry time. The values are empty.
    Expiries = 5,
    /// Maps a user's request ID to the outcome and the digest of the request.
    Requests = 6,
    /// Indexes [`Space::Requests`] by the slot in which each request was applied. At cluster
    /// version 2 and later, the index key also includes the time at which the request was applied.
    RequestAges = 7,
    /// Maps a slot to the trust bundle (the list of trusted CAs and revocations) that was published
    /// in that slot. Used at cluster version 3 and later.
    Bundles = 8,
}

impl Space {
    /// How many spaces there are; they are numbered from 0.
    pub const COUNT: usize = 9;

    /// All spaces, in numerical order.
    pub const ALL: [Space; Space::COUNT] = [
        Space::Meta,
        Space::Keys,
        Space::Sessions,
        Space::Outcomes,
        Space::Nonces,
        Space::Expiries,
        Space::Requests,
        Space::RequestAges,
        Space::Bundles,
    ];
}

/// A change to one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The space that contains the row.
    pub space: Space,
    /// The row's key.
    pub key: Bytes,
    /// The row's new value, or `None` to delete the row.
    pub value: Option<Bytes>,
}

/// All changes made by one log slot. Later changes to a row override earlier ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The slot that was applied.
    pub applied: Slot,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

/// Read access to an engine or to one of its snapshots.
pub trait ReadEngine {
    /// Returns the value of a row.
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes>;

    /// Calls `read` with the value of a row, and returns the result. This is cheaper than
    /// [`ReadEngine::get`], because the value is only borrowed.
    fn peek<T>(&self, space: Space, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T>;

    /// Calls `read` with the smallest key, and returns the result.
    fn peek_first<T>(&self, space: Space, read: impl FnOnce(&[u8]) -> T) -> Option<T>;

    /// Calls `read` with the smallest key at or after `from`, and returns the result.
    fn peek_from<T>(&self, space: Space, from: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.keys(space, Bound::Included(from)).next().map(|key| read(&key))
    }

    /// Returns the rows starting at `from`, in key order.
    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_;

    /// Returns the keys starting at `from`, in order.
    fn keys(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = Bytes> + '_ {
        self.range(space, from).map(|(key, _)| key)
    }

    /// Returns the value of a row, without copying it if the engine supports that.
    fn shared(&self, space: Space, key: &[u8]) -> Option<Row> {
        self.peek(space, key, |row| row.into())
    }

    /// Returns the number of rows before `key`.
    fn count_before(&self, space: Space, key: &[u8]) -> u64 {
        self.range(space, Bound::Unbounded).take_while(|(row, _)| **row < *key).count() as u64
    }

    /// Returns the number of rows in `start..end`. If `end` is `None`, counts through the last row.
    fn count_between(&self, space: Space, start: &[u8], end: Option<&[u8]>) -> u64 {
        let keys = self.keys(space, Bound::Included(start));
        keys.take_while(|key| end.is_none_or(|end| **key < *end)).count() as u64
    }

    /// Calls `visit` for each row starting at `from`, in order, until it returns false. This is
    /// cheaper than [`ReadEngine::range`], because the rows are only borrowed.
    fn scan(&self, space: Space, from: Bound<&[u8]>, mut visit: impl FnMut(&[u8], &Row) -> bool) {
        self.range(space, from).all(|(key, row)| visit(&key, &Row::from(&*row)));
    }
}

/// Holds the store's data.
pub trait Engine: ReadEngine {
    /// The memory that a row uses in addition to its key and value, in bytes.
    const ROW_OVERHEAD: u64;

    /// Whether the engine receives a slot's changes one at a time, instead of in one batch. If
    /// true, the store calls [`Engine::write`] or [`Engine::write_key`] for each change, and then
    /// commits an empty batch to record the slot as applied. A crash could leave a slot partly
    /// applied, so this is allowed only for engines whose data does not survive a crash.
    const WRITES_IN_PLACE: bool = false;

    /// An immutable, point-in-time view of the data. It must not copy the data or block writers.
    type Snapshot: ReadEngine + Clone + Send + Sync + 'static;

    /// Returns the slot of the last batch, or 0 before the first batch.
    fn applied(&self) -> Slot;

    /// Returns the total size of all keys and values. Engines with the same rows return the same
    /// size.
    fn bytes(&self) -> u64;

    /// Returns the number of rows.
    fn count(&self) -> u64;

    /// Returns the total size of the keys and values in one space.
    fn bytes_of(&self, space: Space) -> u64 {
        self.range(space, Bound::Unbounded)
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }

    /// Hints that these rows will be accessed soon. This does not change any data.
    fn prefetch(&self, _space: Space, _keys: &[&[u8]]) {}

    /// Applies the batch atomically, even across a crash. Keys and values may be slices of larger
    /// buffers, so an engine must copy those that it keeps.
    fn commit(&mut self, batch: Batch);

    /// Changes one row, or deletes it.
    fn write(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) {
        let key = Bytes::copy_from_slice(key);
        let value = value.map(Bytes::copy_from_slice);
        self.commit(Batch { applied: self.applied(), changes: vec![Change { space, key, value }] });
    }

    /// Replaces a row of [`Space::Keys`] with the result of calling `make` on its current value.
    /// Returns the old and the new value.
    fn write_key(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&[u8]>) -> Row,
    ) -> (Option<Row>, Row) {
        let before = self.shared(Space::Keys, key);
        let after = make(before.as_deref());
        self.write(Space::Keys, key, Some(&after));
        (before, after)
    }

    /// Returns a snapshot of the current data.
    fn snapshot(&self) -> Self::Snapshot;
}
