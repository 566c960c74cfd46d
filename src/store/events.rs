//! What a watch asks for and gets: the changes of some keys, from a place in the history on.

use super::engine::Row;
use super::history::{History, KeyChange};
use super::range::{Item, KeyRange};
use super::refusal::Refusal;
use super::rows::decode_item;
use bytes::Bytes;
use std::sync::Arc;

/// A page ends after the revision with which it has so many events, or so many bytes.
const PAGE_EVENTS: usize = 1024;
const PAGE_BYTES: usize = 256 << 10;

/// A revision is cut once its page has so many bytes, so that a page fits into a frame.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Changes that one page looks at: a fraction of a millisecond.
const PAGE_CHANGES_MAX: usize = 16 * 1024;

/// A place in the history. It means the same on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The first revision that is not wholly behind it.
    pub revision: u64,
    /// How many changes of that revision are; 0 unless a large one was cut.
    pub offset: u64,
}

impl Position {
    /// Before all changes of this revision.
    pub fn at(revision: u64) -> Position {
        Position { revision, offset: 0 }
    }
}

/// Asks for the next events of a watch, and waits for them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Poll {
    /// Names the watch at a node: a random number.
    pub watcher: u64,
    /// What it follows.
    pub keys: KeyRange,
    /// Where it is.
    pub from: Position,
    /// Whether events have what their key held before.
    pub previous: bool,
    /// After this long without an event, the answer is only how far the watch has come.
    pub wait_millis: u64,
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The key.
    pub key: Bytes,
    /// The revision of the change. The changes of one transaction share it.
    pub revision: u64,
    /// What the key holds since; none if it was deleted.
    pub item: Option<Item>,
    /// What it held before, if that was asked for and it existed.
    pub previous: Option<Item>,
    /// The client that made the change; empty where a lease ran out, and for the first keys.
    pub user: Arc<str>,
}

impl Event {
    pub(super) fn of(change: &KeyChange, previous: bool) -> Event {
        let key = Bytes::from_owner(Arc::clone(&change.key));
        let item = |row: &Row| decode_item(key.clone(), Bytes::from_owner(Arc::clone(row)));
        Event {
            revision: change.revision,
            item: change.after.as_ref().map(item),
            previous: change.before.as_ref().filter(|_| previous).map(item),
            user: Arc::clone(&change.user),
            key,
        }
    }

    /// The put that wrote this item, as far as the item tells.
    pub(crate) fn put(item: Item) -> Event {
        let (key, revision) = (item.key.clone(), item.revision);
        Event { key, revision, item: Some(item), previous: None, user: Arc::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 32;
        let items = self.item.iter().chain(&self.previous).map(Item::bytes).sum::<usize>();
        self.key.len() + self.user.len() + items + NUMBERS_BYTES
    }
}

/// The answer to a [`Poll`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Events {
    /// All events from the poll's position up to `next`, in order.
    pub events: Vec<Event>,
    /// Where to go on.
    pub next: Position,
}

impl History {
    /// The index of the first change from this position on.
    pub(crate) fn index_at(&self, position: Position) -> usize {
        let offset = usize::try_from(position.offset).unwrap_or(usize::MAX);
        let start = self.index_of(position.revision);
        match offset {
            0 => start,
            _ => {
                start.saturating_add(offset).min(self.index_of(position.revision.saturating_add(1)))
            }
        }
    }

    /// One page of the events of these keys, in a store at `revision`.
    pub(crate) fn events(
        &self,
        (keys, previous): (&KeyRange, bool),
        from: Position,
        revision: u64,
    ) -> Result<Events, Refusal> {
        if from.revision < self.first() && !planted!(WatchSkipsCompacted) {
            return Err(Refusal::Compacted { oldest: self.first() });
        }
        let (mut events, mut bytes, mut at) = (Vec::new(), 0, from);
        for (seen, change) in self.from(self.index_at(from)).enumerate() {
            let is_next = change.revision > at.revision;
            at = if is_next { Position::at(change.revision) } else { at };
            let is_full = events.len() >= PAGE_EVENTS || bytes >= PAGE_BYTES;
            if (is_full && is_next) || bytes >= PAGE_BYTES_MAX || seen >= PAGE_CHANGES_MAX {
                return Ok(Events { events, next: at });
            }
            if keys.contains(&change.key) {
                events.push(Event::of(change, previous));
                bytes += events.last().map_or(0, Event::bytes);
            }
            at.offset += 1;
        }
        let end = if planted!(WatchRepeatsRevision) { revision } else { revision + 1 };
        Ok(Events { events, next: from.max(Position::at(end)) })
    }
}
