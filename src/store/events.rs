//! What a watch asks for and gets: the changes of some keys, from a place in the history on.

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

/// A page ends after the revision with which it has so many events, or so many bytes.
const PAGE_EVENTS: usize = 1024;
const PAGE_BYTES: usize = 256 << 10;

/// A revision is cut once its page has so many bytes, so that a page fits into a frame.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// Changes that one page looks at: a fraction of a millisecond. Fewer if the keys are long.
const PAGE_CHANGES_MAX: usize = 16 * 1024;

/// Comparing or sending so many bytes counts as one look at a change.
const LOOK_BYTES: usize = 256;

/// Making an event, and a binary search, in looks at a change.
const EVENT_WORK: usize = 8;
const SEARCH_LOOKS: usize = 32;

/// A shorter run of changes is read faster than it is searched.
const RUN_CHANGES_MIN: u64 = 64;

/// What a comparison with this key costs at most, in looks at a change.
pub(crate) fn key_work(key: &[u8]) -> usize {
    1 + key.len() / LOOK_BYTES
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

/// Long runs of changes of one revision whose keys ascend, as those of a deleted range or lease do.
/// A watch finds its keys in them by a binary search.
#[derive(Debug, Default)]
pub(crate) struct SortedRuns {
    runs: VecDeque<Range<Position>>,
    /// Where the newest run began, which may still be short.
    start: Position,
}

impl SortedRuns {
    /// Takes in the next change, and whether it continues the run of the one before.
    pub(crate) fn note(&mut self, at: Position, ascends: bool) {
        if !ascends {
            self.start = at;
        }
        let end = Position { offset: at.offset + 1, ..at };
        if end.offset - self.start.offset >= RUN_CHANGES_MIN {
            self.runs.pop_back_if(|run| run.start == self.start);
            self.runs.push_back(self.start..end);
        }
    }

    pub(crate) fn forget_before(&mut self, revision: u64) {
        while self.runs.pop_front_if(|run| run.start.revision < revision).is_some() {}
    }

    pub(crate) fn clear(&mut self) {
        self.runs.clear();
    }
}

/// Which page of events is wanted.
pub(crate) struct Reading<'a> {
    pub(crate) keys: &'a KeyRange,
    pub(crate) previous: bool,
    pub(crate) from: Position,
    /// The last revision that is read.
    pub(crate) last: u64,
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

    /// The reverse of [`History::index_at`].
    fn position_of(&self, index: usize) -> Option<Position> {
        let revision = self.get(index)?.revision;
        Some(Position { revision, offset: (index - self.index_of(revision)) as u64 })
    }

    /// One page of events, and its work in looks at a change.
    pub(crate) fn events(
        &self,
        reading: &Reading<'_>,
        SortedRuns { runs, .. }: &SortedRuns,
        order: &mut KeyOrder,
    ) -> Result<(Events, usize), Refusal> {
        let Reading { keys, previous, from, last } = *reading;
        if from.revision < self.first() && !planted!(WatchSkipsCompacted) {
            return Err(Refusal::Compacted { oldest: self.first() });
        }
        let mut runs = runs.range(runs.partition_point(|run| run.end <= from)..).peekable();
        let (mut events, mut bytes, mut looks) = (Vec::new(), 0, 0);
        let (mut index, mut at, look) = (self.index_at(from), from, key_work(keys.start()));
        let mut search = Search::new(order, self, keys);
        let next = loop {
            let Some(change) = self.get(index).filter(|change| change.revision <= last) else {
                let end = if planted!(WatchRepeatsRevision) { last } else { last + 1 };
                break from.max(Position::at(end));
            };
            let is_next = change.revision > at.revision;
            at = if is_next { Position::at(change.revision) } else { at };
            let is_full = events.len() >= PAGE_EVENTS || bytes >= PAGE_BYTES;
            if (is_full && is_next) || bytes >= PAGE_BYTES_MAX || looks >= PAGE_CHANGES_MAX {
                break at;
            }
            while runs.next_if(|run| run.end <= at).is_some() {}
            let mut passed = 1;
            if keys.contains(&change.key) {
                events.push(Event::of(change, previous));
                bytes += events.last().map_or(0, Event::bytes);
            } else if let Some(run) = runs.peek().filter(|run| run.start <= at) {
                let end = index + (run.end.offset - at.offset) as usize;
                passed = self.skip_sorted(index..end, keys) - index;
                looks += SEARCH_LOOKS * look;
            } else if !is_full {
                let (next, searched) = search.after_miss(index);
                looks += searched * look;
                if next - index > SEARCH_LOOKS
                    && let Some(last_passed) = self.position_of(next - 1)
                {
                    (index, at, looks) = (next - 1, last_passed, looks + SEARCH_LOOKS);
                }
            }
            (index, looks) = (index + passed, looks + look);
            at.offset += passed as u64;
        };
        let work = looks + events.len() * EVENT_WORK + bytes / LOOK_BYTES;
        Ok((Events { events, next }, work))
    }

    /// The next index that may have one of the keys, in a sorted run whose first change has none.
    fn skip_sorted(&self, run: Range<usize>, keys: &KeyRange) -> usize {
        let is_before = |change: &KeyChange| *change.key < **keys.start();
        if !self.get(run.start).is_some_and(is_before) {
            return run.end;
        }
        self.partition(|index, change| index <= run.start || (index < run.end && is_before(change)))
    }

    /// Frees some changes of a clone that is not read any more. False if none is left.
    pub(crate) fn free_some(&mut self) -> bool {
        self.compact(u64::MAX - 1, u64::MAX - 1);
        self.free(CHUNKS_FREED_MAX);
        self.has_garbage()
    }
}
