//! Reads key ranges as they were at an earlier point in the history.
//!
//! The storage engine holds only the newest *row* (the value and its metadata) of each key. But
//! every change in the history records the row that it replaced. For example, suppose that a key
//! was written at revisions 3 and 8. A read at revision 5 needs the row written at revision 3,
//! which the change at revision 8 has recorded. A read of a range therefore scans all changes after
//! the requested point, but needs no per-key index.

use super::cost::{Meter, work_of_row};
use super::engine::{ReadEngine, Row, Space};
use super::history::KeyChange;
use super::leases::{self, scope::Scope};
use super::locks::queue_of;
use super::range::{Detail, Item, Items, KeyRange, RangeRead, SortBy};
use super::rows::split_key_value;
use super::txn::compares::Keys;
use super::view::View;
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;

/// These two constants determine how often a [`Selection`] is *trimmed*, which drops the items that
/// do not fit in the response. Trimming requires a sort, so it is done rarely. If the last trim
/// kept `n` items, the next trim runs at `2 * n + SPARE_ITEMS` items. It runs sooner if the size of
/// the newly added keys reaches `SPARE_KEY_BYTES`.
const SPARE_ITEMS: usize = 64;
const SPARE_KEY_BYTES: usize = 4 << 20;

/// A key with more later changes than this is found sooner by scanning the history forwards.
const STEPS_BACK_MAX: usize = 32;

/// The state of the keys at a past revision. `step` adds the changes of the following revision one
/// at a time, so the state can also represent a point in the middle of a transaction.
pub(super) struct Past<'a, S> {
    view: &'a View<S>,
    meter: &'a Meter<'a>,
    revision: u64,
    /// The history index of the first change that this state does not include.
    index: usize,
    /// The keys written by the changes that `step` has included so far.
    changed: BTreeSet<&'a [u8]>,
}

impl<'a, S: ReadEngine> Past<'a, S> {
    /// Returns the state at `revision`. The history must contain all later changes.
    pub(super) fn at(view: &'a View<S>, revision: u64, meter: &'a Meter<'a>) -> Past<'a, S> {
        let index = view.history().index_of(revision.saturating_add(1));
        Past { view, meter, revision, index, changed: BTreeSet::new() }
    }

    /// Advances this state by one change, and returns that change. Returns `None` without advancing
    /// unless the next change belongs to `self.revision + 1` and `fits` returns true for it.
    pub(super) fn step(&mut self, fits: impl Fn(&KeyChange) -> bool) -> Option<&'a KeyChange> {
        let next = self.view.history().get(self.index);
        let change = next.filter(|change| change.revision == self.revision + 1 && fits(change))?;
        if !self.meter.allows(1) {
            return None;
        }
        self.index += 1;
        if change.after.is_some() {
            self.changed.insert(&change.key);
        }
        Some(change)
    }

    /// Returns whether `row` was written at or before the point in history that this state
    /// represents.
    fn has(&self, key: &[u8], row: &[u8]) -> bool {
        let written = split_key_value(row).0.mod_revision;
        written <= self.revision || (written == self.revision + 1 && self.changed.contains(key))
    }

    /// Executes `read`, and subtracts the result's size in bytes from `budget`. The result may
    /// exceed the budget by one item.
    pub(super) fn read(&self, read: &RangeRead, budget: &mut usize) -> Items {
        if let (KeyRange::Key(key), None) = (&read.keys, &read.after) {
            return self.read_key(key, read, budget);
        }
        let count = self.count(read);
        if read.detail == Detail::Count {
            return Items { items: Vec::new(), count, more: false };
        }
        let mut selection = Selection::new(read, *budget);
        // First scan the current rows that already existed in this state, and then add the rows
        // that later changes replaced. `end` is the key at which the response became full.
        let mut end = None;
        self.view.rows().scan(Space::Keys, start(read), |key, row| {
            let proceed = read.keys.contains(key) && self.meter.allows(selection.work_of(key, row));
            if proceed && self.has(key, row) {
                selection.offer(key, row);
            }
            end = selection.is_complete().then(|| key.to_vec());
            proceed && end.is_none()
        });
        for change in self.later(read) {
            if planted!(PastShowsOnlyUnchanged) {
                break;
            }
            let is_before_end = end.as_ref().is_none_or(|end| *change.key < **end);
            if is_before_end
                && let Some(row) = self.replaced(change)
                && self.meter.allows(selection.work_of(&change.key, row))
            {
                selection.offer(&change.key, row);
            }
        }
        let (items, more) = selection.finish(budget);
        Items { items, count, more }
    }

    /// Executes a contender's `read` of the keys under the lock `name`, but may leave out the keys
    /// that are not in the lock's queue. All keys of the queue have leases, so this scans the keys
    /// with leases instead, if they are fewer.
    pub(super) fn read_queue(&self, name: &[u8], read: &RangeRead, budget: &mut usize) -> Items {
        let rows = self.view.rows();
        if count_now(self.view, read) <= leases::attached_count(rows) {
            return self.read(read, budget);
        }
        let mut selection = Selection::new(read, *budget);
        let mut offer = |key: &[u8], row: &Row| {
            let lease = split_key_value(row).0.lease;
            if lease.and_then(|lease| queue_of(key, lease)) == Some(name) && self.has(key, row) {
                selection.offer(key, row);
            }
        };
        leases::each_attached(rows, |key| {
            if read.keys.contains(key)
                && let Some(row) = rows.shared(Space::Keys, key)
            {
                offer(key, &row);
            }
            self.meter.allows(work_of_row(key.len()))
        });
        for change in self.later(read) {
            change.before.iter().for_each(|row| offer(&change.key, row));
        }
        let (items, more) = selection.finish(budget);
        Items { items, count: self.count(read), more }
    }

    /// Reads one key as it was at the requested revision. If the key has not changed since then,
    /// the current row is the result. Otherwise the key's first later change holds the old row.
    fn read_key(&self, key: &[u8], read: &RangeRead, budget: &mut usize) -> Items {
        let mut current = None;
        self.view.rows().scan(Space::Keys, Bound::Included(key), |found, row| {
            current = (found == key).then(|| Row::clone(row));
            false
        });
        let change = match current.as_ref().map(|row| split_key_value(row).0.mod_revision) {
            Some(written) if written <= self.revision => None,
            written => written
                .and_then(|written| self.follow_rows_back(key, written))
                .or_else(|| self.later(read).next()),
        };
        let row = match change {
            Some(_) if planted!(PastShowsOnlyUnchanged) => None,
            Some(change) => change.before.as_ref(),
            None => current.as_ref(),
        };

        let count = u64::from(row.is_some());
        let mut selection = Selection::new(read, *budget);
        if let Some(row) = row
            && read.detail != Detail::Count
            && self.meter.allows(selection.work_of(key, row))
        {
            selection.offer(key, row);
        }
        let (items, more) = selection.finish(budget);
        Items { items, count, more }
    }

    /// Finds the first later change of a key whose current row was `written` at a later revision.
    /// Each replaced row tells the revision of the change before it, so other changes are skipped.
    /// Returns `None` if the key was created in the meantime, or has changed too often.
    fn follow_rows_back(&self, key: &[u8], mut written: u64) -> Option<&'a KeyChange> {
        let history = self.view.history();
        for _ in 0..STEPS_BACK_MAX {
            let later = history.from(history.index_of(written).max(self.index));
            let change = later
                .take_while(|it| it.revision == written && self.meter.allows(1))
                .find(|it| *it.key == *key)?;
            written = split_key_value(change.before.as_ref()?).0.mod_revision;
            if written <= self.revision {
                return Some(change);
            }
        }
        None
    }

    /// Returns the row that `change` replaced, provided that this row already existed at the point
    /// in history that this state represents.
    fn replaced(&self, change: &'a KeyChange) -> Option<&'a Row> {
        change.before.as_ref().filter(|row| self.has(&change.key, row))
    }

    /// Returns the changes that come after this state.
    fn later_changes(&self) -> impl Iterator<Item = &'a KeyChange> {
        let changes = self.view.history().from(self.index);
        changes.take_while(|change| self.meter.allows(work_of_row(change.key.len())))
    }

    /// Returns the later changes to the keys that `read` covers.
    fn later(&self, read: &RangeRead) -> impl Iterator<Item = &'a KeyChange> {
        let is_after = |key: &[u8]| read.after.as_ref().is_none_or(|after| *key > **after);
        let is_read = move |key: &[u8]| read.keys.contains(key) && is_after(key);
        self.later_changes().filter(move |change| is_read(&change.key))
    }

    /// Counts the keys in the read's range, by reverting later changes in the current count.
    fn count(&self, read: &RangeRead) -> u64 {
        let now = count_now(self.view, read);
        let mut created: u64 = 0;
        let mut deleted: u64 = 0;
        for change in self.later(read) {
            if change.before.is_none() {
                created += 1;
            }
            if change.after.is_none() {
                deleted += 1;
            }
        }
        (now + deleted).saturating_sub(created)
    }

    /// Gives access to the keys in `ranges` as of this state, for evaluating the comparisons of a
    /// transaction. Scans the history only once for all ranges.
    pub(super) fn within<'r>(
        &self,
        ranges: impl ExactSizeIterator<Item = &'r KeyRange>,
    ) -> PastKeys<'_, S> {
        let mut replaced = Vec::new();
        if ranges.len() > 0 && self.index < self.view.history().len() {
            let scope = Scope::of(ranges);
            let changes = self.later_changes().filter(|change| scope.contains(&change.key));
            replaced.extend(changes.filter_map(|it| Some((&*it.key, &**self.replaced(it)?))));
            replaced.sort_unstable_by_key(|(key, _)| *key);
        }
        PastKeys { past: self, replaced }
    }
}

/// Ordered access to selected key ranges of a [`Past`].
pub(super) struct PastKeys<'a, S> {
    past: &'a Past<'a, S>,
    /// The rows that later changes replaced, sorted by key.
    replaced: Vec<(&'a [u8], &'a [u8])>,
}

impl<S: ReadEngine> Keys for PastKeys<'_, S> {
    fn row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if let Ok(at) = self.replaced.binary_search_by_key(&key, |(key, _)| key) {
            return Some(read(self.replaced[at].1));
        }
        let read = |row: &[u8]| self.past.has(key, row).then(|| read(row));
        self.past.view.rows().peek(Space::Keys, key, read).flatten()
    }

    fn rows_from(&self, start: &[u8], mut visit: impl FnMut(&[u8], Option<&[u8]>) -> bool) {
        let first = self.replaced.partition_point(|(key, _)| *key < start);
        let mut replaced = self.replaced[first..].iter().peekable();
        // Merge the replaced rows with the current rows, in key order.
        let mut proceed = true;
        self.past.view.rows().scan(Space::Keys, Bound::Included(start), |key, row| {
            while let Some((earlier, row)) = replaced.next_if(|(it, _)| proceed && *it <= key) {
                proceed = visit(earlier, Some(row));
            }
            proceed = proceed && visit(key, Some(&**row).filter(|row| self.past.has(key, row)));
            proceed
        });
        // Visit the replaced rows that sort after the last current key.
        replaced.all(|(key, row)| proceed && visit(key, Some(row)));
    }
}

/// Collects the results of a read, and keeps those that come first in the requested sort order. It
/// periodically drops the items that cannot fit in the response. Its memory use therefore stays
/// close to the size of the response, no matter how many keys are scanned.
struct Selection<'a> {
    read: &'a RangeRead,
    limit: usize,
    budget: usize,
    items: Vec<Item>,
    /// The size of `items` in a response.
    bytes: usize,
    /// The number of items that the last call to `trim` kept.
    kept: usize,
    /// The total size of the keys added since the last call to `trim`.
    new_key_bytes: usize,
    /// Whether any matching keys were dropped because they do not fit in the response.
    more: bool,
}

impl<'a> Selection<'a> {
    fn new(read: &'a RangeRead, budget: usize) -> Selection<'a> {
        let limit = read.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let items = Vec::new();
        Selection { read, limit, budget, items, bytes: 0, kept: 0, new_key_bytes: 0, more: false }
    }

    fn work_of(&self, key: &[u8], row: &[u8]) -> u64 {
        work_of_row(key.len() + if self.read.sort_by == SortBy::Value { row.len() } else { 0 })
    }

    fn bytes_of(&self, item: &Item) -> usize {
        item.bytes() - if self.read.detail == Detail::Keys { item.value.len() } else { 0 }
    }

    /// Returns whether the scan can stop, because no later key can be part of the response.
    fn is_complete(&self) -> bool {
        self.more && self.read.sort_by == SortBy::Key && !self.read.descending
    }

    /// Adds a key if it passes the read's revision filters. A later trim may drop it again.
    fn offer(&mut self, key: &[u8], row: &Row) {
        let is_within = |(least, most): (u64, u64), revision| (least..=most).contains(&revision);
        let (numbers, _) = split_key_value(row);
        if !is_within(self.read.created, numbers.create_revision)
            || !is_within(self.read.changed, numbers.mod_revision)
        {
            return;
        }
        let is_full = self.items.len() >= self.limit || self.bytes >= self.budget;
        let item = Item::of_shared(key, row);
        self.bytes += self.bytes_of(&item);
        self.new_key_bytes += key.len();
        self.items.push(item);
        let is_trim_due = self.items.len() >= 2 * self.kept + SPARE_ITEMS
            || self.new_key_bytes >= SPARE_KEY_BYTES;
        // The first trim (`kept == 0`) runs as soon as the response overflows. It sets `more`,
        // which lets a scan in key order stop early.
        if is_full && (is_trim_due || self.kept == 0) {
            self.trim();
        }
    }

    /// Sorts the items, and drops those that do not fit.
    fn trim(&mut self) {
        let read = self.read;
        self.items
            .sort_by(|one, other| order_in(read, one, other).then_with(|| one.key.cmp(&other.key)));
        self.kept = 0;
        self.bytes = 0;
        self.new_key_bytes = 0;
        while self.kept < self.items.len().min(self.limit) && self.bytes < self.budget {
            self.bytes += self.bytes_of(&self.items[self.kept]);
            self.kept += 1;
        }
        self.more |= self.kept < self.items.len();
        self.items.truncate(self.kept);
    }

    /// Returns the items and whether any were left out. Subtracts their size from `budget`.
    fn finish(mut self, budget: &mut usize) -> (Vec<Item>, bool) {
        self.trim();
        *budget = budget.saturating_sub(self.bytes);
        if self.read.detail == Detail::Keys {
            self.items.iter_mut().for_each(|item| item.value = Bytes::new());
        }
        self.items.shrink_to_fit();
        (self.items, self.more)
    }
}

fn start(read: &RangeRead) -> Bound<&[u8]> {
    match &read.after {
        Some(after) if after >= read.keys.start() => Bound::Excluded(after),
        _ => Bound::Included(read.keys.start()),
    }
}

/// Returns the number of keys in the read's range at the newest revision.
fn count_now(view: &View<impl ReadEngine>, read: &RangeRead) -> u64 {
    let before = |key: &[u8]| view.rows().count_before(Space::Keys, key);
    let skipped = match start(read) {
        Bound::Excluded(after) => before(&[after, &[0]].concat()),
        _ => before(read.keys.start()),
    };
    read.keys.end().map_or(view.count(), |end| before(&end)).saturating_sub(skipped)
}

/// Sorts `items`, which must be in key order, into the order that `read` requests.
pub fn sort(items: &mut [Item], read: &RangeRead) {
    items.sort_by(|one, other| order_in(read, one, other));
}

fn order_in(read: &RangeRead, one: &Item, other: &Item) -> Ordering {
    if read.descending { order(read.sort_by, other, one) } else { order(read.sort_by, one, other) }
}

fn order(by: SortBy, one: &Item, other: &Item) -> Ordering {
    match by {
        SortBy::Key => one.key.cmp(&other.key),
        SortBy::Version => one.version.cmp(&other.version),
        SortBy::CreateRevision => one.create_revision.cmp(&other.create_revision),
        SortBy::Revision => one.revision.cmp(&other.revision),
        SortBy::Value => one.value.cmp(&other.value),
    }
}
