//! What the store needs of whatever holds its data: ordered spaces, atomic batches, cheap
//! snapshots.
//!
//! An engine knows nothing of sessions or revisions. It must be deterministic, which ordered maps
//! are, and it must keep a batch whole: either all of its changes and its slot are there, or
//! nothing of it. An engine in memory is rebuilt from a snapshot and the log; one on disk opens
//! where [`Engine::applied`] says.

use crate::paxos::ballot::Slot;
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// The value of a row, in memory that the history may share.
pub type Row = Arc<[u8]>;

/// An ordered map of its own from bytes to bytes. The numbers are for engines that keep all in one
/// map, and for snapshots: they never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Space {
    /// How far the store is, and from cluster version 4 on the leases.
    Meta = 0,
    /// What clients put: key to its newest version.
    Keys = 1,
    /// Session to what is known of it.
    Sessions = 2,
    /// Session and sequence number to the outcome.
    Outcomes = 3,
    /// Nonce and principal to the session that was opened with them.
    Nonces = 4,
    /// Time of expiry and session to nothing.
    Expiries = 5,
    /// Principal and request id to the slot and the outcome.
    Requests = 6,
    /// Slot, and from cluster version 2 on time, to the row of [`Space::Requests`] that was made
    /// then.
    RequestAges = 7,
    /// Slot to the trust bundle that was published then, from cluster version 3 on.
    Bundles = 8,
}

impl Space {
    /// How many spaces there are; they are numbered from 0.
    pub const COUNT: usize = 9;

    /// All of them, in the order of their numbers.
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

/// One change to one space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Where.
    pub space: Space,
    /// Which row.
    pub key: Bytes,
    /// What it holds from now on; none if it goes.
    pub value: Option<Bytes>,
}

/// All that one slot changes. Later changes of a row replace earlier ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The slot.
    pub applied: Slot,
    /// Its changes, in order.
    pub changes: Vec<Change>,
}

/// Something that can be read: an engine, or a snapshot of one.
pub trait ReadEngine {
    /// The value of one row.
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes>;

    /// What `look` makes of the value of one row. Cheaper than [`ReadEngine::get`], for nothing
    /// keeps the row.
    fn peek<T>(&self, space: Space, key: &[u8], look: impl FnOnce(&[u8]) -> T) -> Option<T>;

    /// What `look` makes of the smallest key.
    fn peek_first<T>(&self, space: Space, look: impl FnOnce(&[u8]) -> T) -> Option<T>;

    /// What `look` makes of the smallest key from `from` on.
    fn peek_from<T>(&self, space: Space, from: &[u8], look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.keys(space, Bound::Included(from)).next().map(|key| look(&key))
    }

    /// The rows from `from` on, in the order of their keys.
    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_;

    /// The same without the values.
    fn keys(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = Bytes> + '_ {
        self.range(space, from).map(|(key, _)| key)
    }

    /// The value of one row, without a copy where the engine can.
    fn shared(&self, space: Space, key: &[u8]) -> Option<Row> {
        self.peek(space, key, |row| row.into())
    }

    /// How many rows come before this key.
    fn count_before(&self, space: Space, key: &[u8]) -> u64 {
        self.range(space, Bound::Unbounded).take_while(|(row, _)| **row < *key).count() as u64
    }

    /// How many rows there are from `start` up to `end`, or to the last one.
    fn count_between(&self, space: Space, start: &[u8], end: Option<&[u8]>) -> u64 {
        let keys = self.keys(space, Bound::Included(start));
        keys.take_while(|key| end.is_none_or(|end| **key < *end)).count() as u64
    }

    /// Shows `visit` the rows from `from` on, in order, until it answers false. Cheaper than
    /// [`ReadEngine::range`], for nothing keeps a row that `visit` does not.
    fn scan(&self, space: Space, from: Bound<&[u8]>, mut visit: impl FnMut(&[u8], &Row) -> bool) {
        self.range(space, from).all(|(key, row)| visit(&key, &Row::from(&*row)));
    }
}

/// Holds the store's data.
pub trait Engine: ReadEngine {
    /// Memory that a row takes beside its key and its value, in bytes.
    const ROW_OVERHEAD: u64;

    /// Whether it takes the changes of a slot one by one, by [`Engine::write`] and
    /// [`Engine::write_key`], before an empty batch ends the slot. Only an engine that is lost with
    /// its process may do so.
    const WRITES_IN_PLACE: bool = false;

    /// What the data was at one moment: does not change, takes no copy of it, and holds up no
    /// writer.
    type Snapshot: ReadEngine + Clone + Send + Sync + 'static;

    /// The slot of the last batch; 0 before the first.
    fn applied(&self) -> Slot;

    /// How many bytes the keys and the values of all rows have. Equal engines answer the same.
    fn bytes(&self) -> u64;

    /// How many rows there are.
    fn count(&self) -> u64;

    /// How many bytes the keys and the values of one space have.
    fn bytes_of(&self, space: Space) -> u64 {
        self.range(space, Bound::Unbounded)
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }

    /// A hint that these rows are needed next. It changes nothing.
    fn prefetch(&self, _space: Space, _keys: &[&[u8]]) {}

    /// Makes all changes of the batch, or, if the process ends meanwhile, none. Keys and values may
    /// share memory with larger buffers: an engine that keeps them copies them.
    fn commit(&mut self, batch: Batch);

    /// Changes one row, or deletes it.
    fn write(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) {
        let (key, value) = (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
        self.commit(Batch { applied: self.applied(), changes: vec![Change { space, key, value }] });
    }

    /// Gives a key of [`Space::Keys`] the row that `make` makes of its present one, and returns
    /// both rows.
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

    /// The data as it is now.
    fn snapshot(&self) -> Self::Snapshot;
}
