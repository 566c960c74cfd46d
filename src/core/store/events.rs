//! Watch requests and responses, and the code that reads a page of watch events from the history.
//!
//! The work for a page is limited. One *work unit* is the cost of examining one change in the
//! history.

use super::engine::Row;
use super::history::key_order::{KeyOrder, Search};
use super::history::{CHUNKS_FREED_MAX, History, KeyChange};
use super::outcome::Refusal;
use super::range::{Item, KeyRange};
use super::rows::decode_item;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

pub use super::range::Position;

/// Soft limits on the events and bytes in a page. A page that reaches either limit still includes
/// the remaining events of its last revision.
const PAGE_EVENTS: usize = 1024;
const PAGE_BYTES: usize = 256 << 10;

/// The hard limit on the size of a page, which keeps it within one network frame. At this size, a
/// page ends even in the middle of a revision.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// The maximum number of work units spent on one page. This much work takes a fraction of a
/// millisecond. A change with a long key costs several units.
const PAGE_WORK_MAX: usize = 16 * 1024;

/// Comparing or sending this many bytes costs one work unit.
const BYTES_PER_UNIT: usize = 256;

/// The costs of building an event and of a binary search, in work units.
const EVENT_WORK: usize = 8;
const SEARCH_WORK: usize = 32;

/// The minimum number of consecutive changes with ascending keys that `SortedRuns` indexes. For
/// fewer changes, a scan is faster than a binary search.
const RUN_CHANGES_MIN: u64 = 64;

/// Returns the maximum cost of a comparison with `key`, in work units.
pub fn key_work(key: &[u8]) -> usize {
    1 + key.len() / BYTES_PER_UNIT
}

/// A long-poll request for the next events of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Poll {
    /// A random ID that identifies the watch on a node.
    pub watcher: u64,
    /// The keys to watch.
    pub keys: KeyRange,
    /// The position in the history at which to resume.
    pub from: Position,
    /// Whether events include the key's previous value.
    pub previous: bool,
    /// How long to wait for an event. After that, the response reports only the watch's position.
    pub wait_millis: u64,
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The key.
    pub key: Bytes,
    /// The revision of the change. The changes of one transaction share it.
    pub revision: u64,
    /// The key's new state, or `None` if it was deleted.
    pub item: Option<Item>,
    /// The key's previous state, if it was requested and the key existed.
    pub previous: Option<Item>,
    /// The user who made the change. Empty for a lease expiry, and for a watch's initial listing.
    pub user: Arc<str>,
}

impl Event {
    pub(super) fn of(change: &KeyChange, previous: bool) -> Event {
        let key = Bytes::from_owner(Arc::clone(&change.key));
        let item = |row: &Row| decode_item(key.clone(), Bytes::from_owner(Arc::clone(row)));
        Event {
            revision: change.revision,
            item: change.after.as_ref().map(item),
            previous: if previous { change.before.as_ref().map(item) } else { None },
            user: Arc::clone(&change.user),
            key,
        }
    }

    /// Reconstructs the put event for `item`, without the user or the previous value.
    #[doc(hidden)]
    pub fn put(item: Item) -> Event {
        let key = item.key.clone();
        let revision = item.revision;
        Event { key, revision, item: Some(item), previous: None, user: Arc::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 32;
        let items = self.item.iter().chain(&self.previous).map(Item::bytes).sum::<usize>();
        self.key.len() + self.user.len() + items + NUMBERS_BYTES
    }
}

/// The response to a [`Poll`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Events {
    /// All events from the poll's position up to `next`, in order.
    pub events: Vec<Event>,
    /// The position at which the next poll should resume.
    pub next: Position,
}

/// An index of the long *runs* in the history. A run is a sequence of changes that have the same
/// revision and ascending keys. Deleting a range or revoking a lease produces a run. A watch finds
/// its keys in a run by binary search.
#[derive(Debug, Default)]
pub struct SortedRuns {
    runs: VecDeque<Range<Position>>,
    /// The start of the newest run, which may still be too short to be in `runs`.
    start: Position,
}

impl SortedRuns {
    /// Records the next change. `ascends` is true if the change continues the current run.
    pub fn record(&mut self, at: Position, ascends: bool) {
        if !ascends {
            self.start = at;
        }
        let end = Position { offset: at.offset + 1, ..at };
        if end.offset - self.start.offset >= RUN_CHANGES_MIN {
            self.runs.pop_back_if(|run| run.start == self.start);
            self.runs.push_back(self.start..end);
        }
    }

    pub fn forget_before(&mut self, revision: u64) {
        while self.runs.pop_front_if(|run| run.start.revision < revision).is_some() {}
    }

    pub fn clear(&mut self) {
        self.runs.clear();
    }
}

/// The parameters for reading a page of events.
pub struct EventQuery<'a> {
    pub keys: &'a KeyRange,
    pub previous: bool,
    pub from: Position,
    /// The last revision that is read.
    pub last: u64,
}

impl History {
    /// Returns the index of the first change at or after `position`.
    pub fn index_at(&self, position: Position) -> usize {
        let offset = usize::try_from(position.offset).unwrap_or(usize::MAX);
        let start = self.index_of(position.revision);
        match offset {
            0 => start,
            _ => {
                start.saturating_add(offset).min(self.index_of(position.revision.saturating_add(1)))
            }
        }
    }

    /// Converts an index to a position. This is the inverse of [`History::index_at`].
    fn position_of(&self, index: usize) -> Option<Position> {
        let revision = self.get(index)?.revision;
        Some(Position { revision, offset: (index - self.index_of(revision)) as u64 })
    }

    /// Returns one page of events, and the work units spent on it.
    pub fn events(
        &self,
        query: &EventQuery<'_>,
        SortedRuns { runs, .. }: &SortedRuns,
        order: &mut KeyOrder,
    ) -> Result<(Events, usize), Refusal> {
        let EventQuery { keys, previous, from, last } = *query;
        if from.revision < self.first() && !planted!(WatchSkipsCompacted) {
            return Err(Refusal::Compacted { oldest: self.first() });
        }
        let mut runs = runs.range(runs.partition_point(|run| run.end <= from)..).peekable();
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut spent = 0;
        let mut index = self.index_at(from);
        let mut at = from;
        let key_cost = key_work(keys.start());
        let mut search = Search::new(order, self, keys);

        // `index` and `at` both locate the next change to examine.
        let next = loop {
            let Some(change) = self.get(index).filter(|change| change.revision <= last) else {
                let end = if planted!(WatchRepeatsRevision) { last } else { last + 1 };
                break from.max(Position::at(end));
            };
            let starts_revision = change.revision > at.revision;
            if starts_revision {
                at = Position::at(change.revision);
            }
            let is_full = events.len() >= PAGE_EVENTS || bytes >= PAGE_BYTES;
            if (is_full && starts_revision) || bytes >= PAGE_BYTES_MAX || spent >= PAGE_WORK_MAX {
                break at;
            }

            while runs.next_if(|run| run.end <= at).is_some() {}
            // The number of changes to advance by. After a change that does not match, skip ahead
            // by binary search within a run, or else with the `KeyOrder` index.
            let mut advance = 1;
            if keys.contains(&change.key) {
                events.push(Event::of(change, previous));
                bytes += events.last().map_or(0, Event::bytes);
            } else if let Some(run) = runs.peek().filter(|run| run.start <= at) {
                let end = index + (run.end.offset - at.offset) as usize;
                advance = self.skip_sorted(index..end, keys) - index;
                spent += SEARCH_WORK * key_cost;
            } else if !is_full {
                let (candidate, search_work) = search.after_miss(index);
                spent += search_work * key_cost;
                // Finding a position costs a binary search, so skip only if that saves work.
                if candidate - index > SEARCH_WORK
                    && let Some(last_skipped) = self.position_of(candidate - 1)
                {
                    index = candidate - 1;
                    at = last_skipped;
                    spent += SEARCH_WORK;
                }
            }
            index += advance;
            spent += key_cost;
            at.offset += advance as u64;
        };
        let work = spent + events.len() * EVENT_WORK + bytes / BYTES_PER_UNIT;
        Ok((Events { events, next }, work))
    }

    /// Searches `run`, a range of changes that are sorted by key, for the first change that may be
    /// in `keys`, and returns its index. The caller has already found that the change at
    /// `run.start` is not in `keys`.
    fn skip_sorted(&self, run: Range<usize>, keys: &KeyRange) -> usize {
        let is_before = |change: &KeyChange| *change.key < **keys.start();
        if !self.get(run.start).is_some_and(is_before) {
            return run.end;
        }
        self.partition(|index, change| index <= run.start || (index < run.end && is_before(change)))
    }

    /// Frees some of this history's memory, and returns whether more remains to be freed. This
    /// discards all changes, so call it only on a clone that is not needed any more.
    pub fn free_some(&mut self) -> bool {
        self.compact(u64::MAX - 1, u64::MAX - 1);
        self.free(CHUNKS_FREED_MAX);
        self.has_garbage()
    }
}
