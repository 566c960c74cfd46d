//! Reads ranges of the keys as they were at a place in the history.
//!
//! The keys hold the newest rows. One that was changed since that place is passed over, and the
//! first change since then has the row that it replaced. So a read costs one look at each later
//! change, and needs no index by key.

use super::engine::{ReadEngine, Space};
use super::history::KeyChange;
use super::range::{ANY_REVISION, Detail, Item, Items, RangeRead, SortBy};
use super::rows::{decode_item, split_key_value};
use super::view::View;
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The keys at a revision, and with the first changes of the next one.
pub(super) struct Past<'a, S> {
    view: &'a View<S>,
    revision: u64,
    /// The first change that has not happened yet.
    index: usize,
    /// The keys that the next revision has changed so far.
    changed: BTreeSet<&'a [u8]>,
}

impl<'a, S: ReadEngine> Past<'a, S> {
    /// The history must have all changes after `revision`.
    pub(super) fn at(view: &'a View<S>, revision: u64) -> Past<'a, S> {
        let index = view.history().index_of(revision.saturating_add(1));
        Past { view, revision, index, changed: BTreeSet::new() }
    }

    /// Lets the next change of the next revision happen, if it fits.
    pub(super) fn step(&mut self, fits: impl Fn(&KeyChange) -> bool) -> Option<&'a KeyChange> {
        let next = self.view.history().get(self.index);
        let change = next.filter(|change| change.revision == self.revision + 1 && fits(change))?;
        self.index += 1;
        if change.after.is_some() {
            self.changed.insert(&change.key);
        }
        Some(change)
    }

    /// Whether this row had been written by now.
    fn has(&self, key: &[u8], row: &[u8]) -> bool {
        let written = split_key_value(row).0.mod_revision;
        written <= self.revision || (written == self.revision + 1 && self.changed.contains(key))
    }

    /// Reads with no more than `room` bytes, but for one key, and takes them from it.
    pub(super) fn read(&self, read: &RangeRead, room: &mut usize) -> Items {
        let count = self.count(read);
        if read.detail == Detail::Count {
            return Items { items: Vec::new(), count, more: false };
        }
        let limit = read.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let is_in_order = read.sort_by == SortBy::Key && !read.descending;
        let is_plain = is_in_order && (read.created, read.changed) == (ANY_REVISION, ANY_REVISION);
        let mut items = self.items(read, if is_plain { (limit, *room) } else { NO_BOUNDS });
        let is_within = |(least, most): (u64, u64), revision| (least..=most).contains(&revision);
        items.retain(|item| {
            is_within(read.created, item.create_revision) && is_within(read.changed, item.revision)
        });
        if !is_in_order {
            sort(&mut items, read);
        }
        let found = if is_plain { count } else { items.len() as u64 };
        let mut taken = 0;
        for item in items.iter_mut().take(limit) {
            if read.detail == Detail::Keys {
                item.value = Bytes::new();
            }
            if *room == 0 {
                break;
            }
            *room = room.saturating_sub(item.bytes());
            taken += 1;
        }
        items.truncate(taken);
        Items { items, count, more: (taken as u64) < found }
    }

    /// The changes that have not happened yet, of the keys that are read.
    fn later(&self, read: &RangeRead) -> impl Iterator<Item = &'a KeyChange> {
        let is_after = |key: &[u8]| read.after.as_ref().is_none_or(|after| *key > **after);
        let changes = self.view.history().from(self.index);
        changes.filter(move |change| read.keys.contains(&change.key) && is_after(&change.key))
    }

    fn count(&self, read: &RangeRead) -> u64 {
        let now = count_now(self.view, read);
        let (created, deleted) = self.later(read).fold((0, 0), |(created, deleted), change| {
            let [is_new, is_gone] = [&change.before, &change.after].map(|row| row.is_none());
            (created + u64::from(is_new), deleted + u64::from(is_gone))
        });
        (now + deleted).saturating_sub(created)
    }

    /// The first keys in order: all up to a number and a size, and perhaps more.
    pub(super) fn items(&self, read: &RangeRead, (limit, room): (usize, usize)) -> Vec<Item> {
        let rows = self.view.rows().range(Space::Keys, start(read));
        let rows = rows.take_while(|(key, _)| read.keys.contains(key));
        let (mut items, mut bytes, mut end) = (Vec::new(), 0_usize, None);
        for (key, row) in rows.filter(|(key, row)| self.has(key, row)) {
            if items.len() >= limit || bytes >= room {
                end = Some(key);
                break;
            }
            let item = decode_item(key, row);
            let left_out = if read.detail == Detail::Keys { item.value.len() } else { 0 };
            bytes += item.bytes() - left_out;
            items.push(item);
        }
        let unchanged = items.len();
        for change in self.later(read).filter(|_| !planted!(PastShowsOnlyUnchanged)) {
            let is_before_end = end.as_ref().is_none_or(|end| *change.key < **end);
            let row = change.before.as_ref();
            let row = row.filter(|row| is_before_end && self.has(&change.key, row));
            items.extend(row.map(|row| Item::of_shared(&change.key, row)));
        }
        if items.len() > unchanged {
            items.sort_by(|one, other| one.key.cmp(&other.key));
        }
        items
    }
}

/// For [`Past::items`]: all of them.
pub(super) const NO_BOUNDS: (usize, usize) = (usize::MAX, usize::MAX);

fn start(read: &RangeRead) -> Bound<&[u8]> {
    match &read.after {
        Some(after) if after >= read.keys.start() => Bound::Excluded(after),
        _ => Bound::Included(read.keys.start()),
    }
}

/// How many keys the range has in the newest state.
fn count_now(view: &View<impl ReadEngine>, read: &RangeRead) -> u64 {
    let before = |key: &[u8]| view.rows().count_before(Space::Keys, key);
    let skipped = match start(read) {
        Bound::Excluded(after) => before(&[after, &[0]].concat()),
        _ => before(read.keys.start()),
    };
    read.keys.end().map_or(view.count(), |end| before(&end)).saturating_sub(skipped)
}

/// Sorts keys that are in order as the read asks.
pub(crate) fn sort(items: &mut [Item], read: &RangeRead) {
    items.sort_by(|one, other| match read.descending {
        false => order(read.sort_by, one, other),
        true => order(read.sort_by, other, one),
    });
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
