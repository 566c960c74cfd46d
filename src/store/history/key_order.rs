//! The changes of the history in the order of their keys, block by block. A watch that catches up
//! makes one search in each block, and does not look at the changes of other keys.
//!
//! Watches build it as they read, so writes pay nothing, and neither does a watch that reads alone.
//! It takes two bytes for each change, and is no replicated state.

use super::History;
use crate::store::range::KeyRange;
use std::collections::BTreeMap;
use std::ops::Range;

/// Changes of one block. In a longer one an insertion would move too many places.
const BLOCK_CHANGES: usize = 32 * 1024;

/// One binary search in a block, in looks at a change.
const SEARCH_LOOKS: usize = BLOCK_CHANGES.ilog2() as usize + 1;

/// A reader asks for help after so many changes of other keys.
const MISSES_MIN: usize = 64;

/// Going through so many places of a block counts as one look at a change.
const PLACES_PER_LOOK: usize = 16;

const WORD_BITS: usize = u64::BITS as usize;

/// Changes have numbers here which, unlike their indexes, outlast a compaction.
#[derive(Debug, Default)]
pub(crate) struct KeyOrder {
    /// By the number of their first change.
    blocks: BTreeMap<usize, Block>,
    /// A revision, and the number of its first change.
    anchor: (u64, usize),
}

#[derive(Debug, Default)]
struct Block {
    /// The places in the block that are sorted.
    covered: Range<usize>,
    /// The same places, in the order of their keys.
    sorted: Vec<u16>,
    /// Changes that readers have looked at in vain.
    misses: usize,
}

impl KeyOrder {
    /// Forgets the blocks that are compacted, and returns the number of the oldest change.
    fn follow(&mut self, history: &History) -> usize {
        let (revision, number) = self.anchor;
        let oldest = number.checked_sub(history.index_of(revision));
        let oldest = oldest.filter(|_| revision >= history.first()).unwrap_or_else(|| {
            self.blocks.clear();
            0
        });
        let newest = history.get(history.len().saturating_sub(1)).map_or(0, |it| it.revision);
        self.anchor = (newest, oldest + history.index_of(newest));
        self.blocks.retain(|start, _| start + BLOCK_CHANGES > oldest);
        oldest
    }
}

impl Block {
    fn forget_before(&mut self, first: usize) {
        if first < self.covered.start || first >= self.covered.end {
            (self.covered, self.sorted) = (first..first, Vec::new());
        } else if first > self.covered.start {
            self.sorted.retain(|place| usize::from(*place) >= first);
            self.covered.start = first;
        }
    }

    /// From the second reading on, sorts for as long as the reader has looked in vain. Returns the
    /// looks of that.
    fn grow<'a>(&mut self, key_at: impl Fn(u16) -> Option<&'a [u8]>) -> usize {
        self.misses += MISSES_MIN;
        if self.misses <= BLOCK_CHANGES {
            return 0;
        }
        for place in (self.covered.end..BLOCK_CHANGES).take(MISSES_MIN / SEARCH_LOOKS) {
            let key @ Some(_) = key_at(place as u16) else { break };
            let at = self.sorted.partition_point(|other| key_at(*other) <= key);
            self.sorted.insert(at, place as u16);
            self.covered.end += 1;
        }
        MISSES_MIN
    }
}

/// The use of the order for one page of events.
pub(in crate::store) struct Search<'a> {
    order: &'a mut KeyOrder,
    history: &'a History,
    keys: &'a KeyRange,
    /// The number of the oldest change, once it was needed.
    oldest: Option<usize>,
    misses: usize,
    /// The indexes that were searched last, and a bit for each one that has one of the keys.
    searched: Range<usize>,
    found: Vec<u64>,
}

impl<'a> Search<'a> {
    pub(in crate::store) fn new(
        order: &'a mut KeyOrder,
        history: &'a History,
        keys: &'a KeyRange,
    ) -> Search<'a> {
        Search { order, history, keys, oldest: None, misses: 0, searched: 0..0, found: Vec::new() }
    }

    /// The change at `index` has none of the keys. Returns the next index that may have one, and
    /// the looks that it took to find it.
    pub(in crate::store) fn after_miss(&mut self, index: usize) -> (usize, usize) {
        self.misses += 1;
        let is_due = !self.searched.contains(&index) && self.misses.is_multiple_of(MISSES_MIN);
        let looks = if is_due { self.search(index) } else { 0 };
        if !self.searched.contains(&index) {
            return (index + 1, looks);
        }
        let mut bit = index + 1 - self.searched.start;
        while let Some(word) = self.found.get(bit / WORD_BITS) {
            match word >> (bit % WORD_BITS) {
                0 => bit = (bit + 1).next_multiple_of(WORD_BITS),
                rest => return (self.searched.start + bit + rest.trailing_zeros() as usize, looks),
            }
        }
        (self.searched.end, looks)
    }

    /// Searches the block from this index on, or else sorts some more of it. Returns the looks.
    fn search(&mut self, index: usize) -> usize {
        let (history, keys) = (self.history, self.keys);
        let oldest = *self.oldest.get_or_insert_with(|| self.order.follow(history));
        let place = (oldest + index) % BLOCK_CHANGES;
        let start = oldest + index - place;
        let key_at = |place: u16| Some(&*history.get(start + usize::from(place) - oldest)?.key);
        let block = self.order.blocks.entry(start).or_default();
        block.forget_before(oldest.saturating_sub(start));
        if !block.covered.contains(&place) {
            return block.grow(key_at);
        }
        let first = block.sorted.partition_point(|it| key_at(*it) < Some(&keys.start()[..]));
        let rest = &block.sorted[first..];
        let count = rest.partition_point(|it| key_at(*it).is_some_and(|key| keys.contains(key)));
        self.searched = index..index + block.covered.end - place;
        self.found = vec![0; self.searched.len().div_ceil(WORD_BITS)];
        for bit in rest[..count].iter().filter_map(|it| usize::from(*it).checked_sub(place)) {
            self.found[bit / WORD_BITS] |= 1 << (bit % WORD_BITS);
        }
        2 * SEARCH_LOOKS + (count + self.found.len()) / PLACES_PER_LOOK
    }
}
