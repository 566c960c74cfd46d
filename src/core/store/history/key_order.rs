//! An index that lets a watch skip the changes to other keys while it catches up on the history.
//!
//! The history is divided into blocks of consecutive changes, and the index sorts the changes of
//! each block by key. A watch then needs only one search per block to find its changes.
//!
//! The index is built lazily by the watches that read it. Indexing of a block starts when the block
//! is scanned for the second time, so neither writes nor a single watch pay for it. The index takes
//! two bytes per change, and is not replicated.
//!
//! One *work unit* is the cost of examining one change. A *miss* is an examined change that does
//! not match the watch.

use super::History;
use crate::store::range::KeyRange;
use std::collections::BTreeMap;
use std::ops::Range;

/// The number of changes in a block. A block's index is a sorted vector, so larger blocks would
/// make each insertion too slow.
const BLOCK_CHANGES: usize = 32 * 1024;

/// The cost of one binary search in a block, in work units.
const SEARCH_WORK: usize = BLOCK_CHANGES.ilog2() as usize + 1;

/// A watch scans the history linearly, and consults the index after every `MISSES_MIN` misses.
const MISSES_MIN: usize = 64;

/// Scanning this many index entries costs one work unit.
const ENTRIES_PER_UNIT: usize = 16;

const WORD_BITS: usize = u64::BITS as usize;

/// The index. It refers to a change in three ways:
///
/// * The *position* counts from the oldest retained change, and so shifts when the history is
///   compacted.
/// * The *sequence number* does not shift.
/// * The *offset* counts from the first change of the block.
#[derive(Debug, Default)]
pub struct KeyOrder {
    /// The blocks, keyed by the sequence number of their first change.
    blocks: BTreeMap<usize, Block>,
    /// A reference point for converting positions to sequence numbers: a recent revision, and the
    /// sequence number of its first change. Subtracting that change's current position from its
    /// sequence number gives the sequence number of position 0.
    anchor: (u64, usize),
}

#[derive(Debug, Default)]
struct Block {
    /// The range of offsets within the block that have been indexed.
    covered: Range<usize>,
    /// The offsets in `covered`, sorted by the keys of their changes.
    sorted: Vec<u16>,
    /// The total misses of all readers in this block.
    misses: usize,
}

impl KeyOrder {
    /// Drops the compacted blocks, and returns the sequence number of the oldest change.
    fn sync_with(&mut self, history: &History) -> usize {
        let (revision, number) = self.anchor;
        let oldest = match number.checked_sub(history.index_of(revision)) {
            Some(oldest) if revision >= history.first() => oldest,
            // The anchor itself has been compacted, so the numbering is lost. Start again at 0.
            _ => {
                self.blocks.clear();
                0
            }
        };
        let newest = history.get(history.len().saturating_sub(1)).map_or(0, |it| it.revision);
        self.anchor = (newest, oldest + history.index_of(newest));
        self.blocks.retain(|start, _| start + BLOCK_CHANGES > oldest);
        oldest
    }
}

impl Block {
    /// Removes the offsets below `first`, whose changes have been compacted.
    fn forget_before(&mut self, first: usize) {
        if !self.covered.contains(&first) {
            // The indexed range must begin at the oldest retained change, so start again there.
            self.covered = first..first;
            self.sorted = Vec::new();
        } else if first > self.covered.start {
            self.sorted.retain(|offset| usize::from(*offset) >= first);
            self.covered.start = first;
        }
    }

    /// Indexes a few more changes, if the block has been scanned more than once. Returns the work
    /// units spent.
    ///
    /// A watch calls this once per `MISSES_MIN` misses, and each call spends at most `MISSES_MIN`
    /// units. Building the index therefore at most doubles the cost of the watch's scan.
    fn grow<'a>(&mut self, key_at: impl Fn(u16) -> Option<&'a [u8]>) -> usize {
        self.misses += MISSES_MIN;
        if self.misses <= BLOCK_CHANGES {
            return 0;
        }
        for offset in (self.covered.end..BLOCK_CHANGES).take(MISSES_MIN / SEARCH_WORK) {
            let key @ Some(_) = key_at(offset as u16) else { break };
            let at = self.sorted.partition_point(|other| key_at(*other) <= key);
            self.sorted.insert(at, offset as u16);
            self.covered.end += 1;
        }
        MISSES_MIN
    }
}

/// The state of the index lookups for one page of watch events.
pub(in crate::store) struct Search<'a> {
    order: &'a mut KeyOrder,
    history: &'a History,
    keys: &'a KeyRange,
    /// The sequence number of the oldest change, computed on first use.
    oldest: Option<usize>,
    misses: usize,
    /// The positions in the history that the last search covered. `found` has one bit for each of
    /// them, which is set if the change matches the watch.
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

    /// Handles a miss at position `index` of the history. Returns the next position that may match,
    /// and the work units spent.
    pub(in crate::store) fn after_miss(&mut self, index: usize) -> (usize, usize) {
        self.misses += 1;
        let is_due = !self.searched.contains(&index) && self.misses.is_multiple_of(MISSES_MIN);
        let work = if is_due { self.search(index) } else { 0 };
        if !self.searched.contains(&index) {
            return (index + 1, work);
        }
        // Find the next set bit in `found`, one word at a time.
        let mut bit = index + 1 - self.searched.start;
        while let Some(word) = self.found.get(bit / WORD_BITS) {
            match word >> (bit % WORD_BITS) {
                0 => bit = (bit + 1).next_multiple_of(WORD_BITS),
                rest => return (self.searched.start + bit + rest.trailing_zeros() as usize, work),
            }
        }
        (self.searched.end, work)
    }

    /// Finds the matching changes from history position `index` to the end of the block's indexed
    /// part. If that position is not indexed yet, indexes more changes instead. Returns the work
    /// units spent.
    fn search(&mut self, index: usize) -> usize {
        let history = self.history;
        let keys = self.keys;
        let oldest = *self.oldest.get_or_insert_with(|| self.order.sync_with(history));
        // `oldest`, `sequence` and `block_start` are sequence numbers.
        let sequence = oldest + index;
        let from_offset = sequence % BLOCK_CHANGES;
        let block_start = sequence - from_offset;
        let key_at = |offset: u16| {
            let position = block_start + usize::from(offset) - oldest;
            Some(&*history.get(position)?.key)
        };
        let block = self.order.blocks.entry(block_start).or_default();
        block.forget_before(oldest.saturating_sub(block_start));
        if !block.covered.contains(&from_offset) {
            return block.grow(key_at);
        }
        // The offsets of the matching changes are adjacent in `sorted`: they are `rest[..count]`.
        let first = block.sorted.partition_point(|it| key_at(*it) < Some(&keys.start()[..]));
        let rest = &block.sorted[first..];
        let count = rest.partition_point(|it| key_at(*it).is_some_and(|key| keys.contains(key)));
        // Bit 0 of `found` stands for the change at position `index`, whose offset is
        // `from_offset`. Matches before that change are skipped.
        self.searched = index..index + block.covered.end - from_offset;
        self.found = vec![0; self.searched.len().div_ceil(WORD_BITS)];
        for bit in rest[..count].iter().filter_map(|it| usize::from(*it).checked_sub(from_offset)) {
            self.found[bit / WORD_BITS] |= 1 << (bit % WORD_BITS);
        }
        2 * SEARCH_WORK + (count + self.found.len()) / ENTRIES_PER_UNIT
    }
}
