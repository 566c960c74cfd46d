//! The snapshot file format and its encoder.
//!
//! ```text
//! file      "PAXOSNAP" | layout version u32 | zero u32 | block | block | …
//! block     length u32 | crc32c u32 | kind u8 | body        length and CRC cover kind and body
//!   head    metadata; see `formats::log::snapshot_head`
//!   rows    row | row | …           from one space; the block's kind is the space's number
//!   history length u32 | row | …    see `store::history`; cluster version 4 and later
//!   time    seconds since 1970 u64  only in a backup; cluster version 4 and later
//!   end     rows u64 | keys u64 | bytes u64 | digest u64
//! row       length u32 | key's length u32 | key | value     length covers the rest of the row
//! ```
//!
//! All integers are little-endian. A *space* is one of the store's tables. Rows are ordered by
//! [`SPACES`] and then by key, and block boundaries depend only on the rows. Equal stores therefore
//! produce identical files, so an interrupted transfer can resume from another node.
//!
//! A node that stores no data uses the same format, but its only rows are the trust bundles (the
//! signed lists of CAs). These rows come first in every file, so such a node only needs the
//! beginning of another node's snapshot.

use super::{Snapshot, StoreView};
use crate::disk::engine::MemoryEngine;
use crate::disk::engine::tree::Tree;
use crate::disk::engine::tree_keys::TreeKey;
use crate::formats::log::snapshot_head::{FileHead, encode_head};
use paxos_ssh_core::store::RowsDigest;
use paxos_ssh_core::store::bundles::rows_of;
use paxos_ssh_core::store::engine::{Batch, Engine, Space};
use paxos_ssh_core::store::history::History;
use paxos_ssh_core::store::versions::HISTORY_VERSION;
use std::ops::Bound;

/// The version of the file format.
pub(super) const LAYOUT_VERSION: u32 = 1;

pub const MAGIC: [u8; 8] = *b"PAXOSNAP";

/// The size of the file header: the magic number, the version and four zero bytes.
pub(super) const START_BYTES: usize = 16;

/// The size of a block's length and checksum.
pub(crate) const BLOCK_HEADER_BYTES: usize = 8;

/// The maximum size of a valid block. The encoder ends a block of rows at about 1 MiB, but the last
/// row can add a value of 1.5 MiB. The limit allows for such a block, and also for a head block
/// that lists a few hundred members.
pub(crate) const BLOCK_BYTES_MAX: usize = 4 << 20;

/// Size of the length before each row.
pub(super) const ROW_LENGTH_BYTES: usize = 4;

// Block kinds. They must not collide with the space numbers, which are also used as block kinds.
pub(super) const HISTORY: u8 = 0xe0;
pub(super) const TIME: u8 = 0xe1;
pub(super) const HEAD: u8 = 0xf0;
pub(super) const END: u8 = 0xff;

/// The order of the spaces in a file: trust bundles first, then by number.
pub(super) const SPACES: [Space; Space::COUNT] = [
    Space::Bundles,
    Space::Meta,
    Space::Keys,
    Space::Sessions,
    Space::Outcomes,
    Space::Nonces,
    Space::Expiries,
    Space::Requests,
    Space::RequestAges,
];

/// Returns the file header for the format version `layout`.
pub(super) fn file_start(layout: u32) -> [u8; START_BYTES] {
    let mut start = [0; START_BYTES];
    start[..MAGIC.len()].copy_from_slice(&MAGIC);
    start[MAGIC.len()..MAGIC.len() + 4].copy_from_slice(&layout.to_le_bytes());
    start
}

/// Splits a length-prefixed row or key from the start of `bytes`. Returns `None` if `bytes` is too
/// short.
pub(crate) fn split_first(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<ROW_LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

/// Totals over the rows of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// Rows in all spaces.
    pub rows: u64,
    /// The number of keys that are visible to clients.
    pub keys: u64,
    /// Size of keys and values.
    pub bytes: u64,
    pub digest: RowsDigest,
}

impl Totals {
    /// Adds the next row.
    pub(crate) fn add(&mut self, space: Space, row: &[u8]) {
        self.rows += 1;
        self.keys += u64::from(space == Space::Keys);
        self.bytes += split_first(row).map_or(0, |(key, value)| key.len() + value.len()) as u64;
        self.digest.add(space, row);
    }

    /// Adds the next row of the history.
    pub(super) fn add_history(&mut self, row: &[u8]) {
        self.digest.add_history(row);
    }

    /// Encodes the totals for the last block.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [self.rows, self.keys, self.bytes, self.digest.value()];
        numbers.map(u64::to_le_bytes).concat()
    }
}

/// Encodes a snapshot file incrementally.
pub(crate) struct Encoder {
    head: FileHead,
    /// The rows that remain to be encoded. They share memory with the live store, so they keep a
    /// value alive even after the store has overwritten it. Rows are therefore dropped as soon as
    /// they are encoded.
    rows: [Tree; Space::COUNT],
    history: Option<History>,
    /// When a backup was taken, in seconds since 1970.
    taken: Option<u64>,
    next: Next,
    totals: Totals,
    /// The buffer for the part of the file that was encoded last.
    part: Vec<u8>,
    /// The target block size. The encoder adds rows to a block until the block reaches or exceeds
    /// this size. This bounds the work per block.
    block_bytes: usize,
}

/// Which part comes next.
enum Next {
    Head,
    /// More rows. The fields are the space's index in [`SPACES`] and the last key that was encoded.
    Rows(usize, Option<Vec<u8>>),
    /// More history rows, starting at this index.
    History(usize),
    Nothing,
}

impl Encoder {
    pub(crate) fn new(snapshot: Snapshot, block_bytes: usize) -> Encoder {
        let Snapshot { head, store } = snapshot;
        let has_store = store.is_some();
        let history = store.as_ref().and_then(history_to_write).cloned();
        let rows = store.map_or_else(
            || {
                let mut rows = MemoryEngine::new();
                let changes = rows_of(&head.bundles);
                rows.commit(Batch { applied: head.point.slot, changes });
                rows
            },
            |view| view.rows().clone(),
        );
        let head = FileHead {
            cluster: head.cluster,
            time: head.time,
            cluster_version: head.cluster_version,
            has_store,
            point: head.point,
            counted: head.counted,
        };
        let next = Next::Head;
        let totals = Totals::default();
        let part = Vec::new();
        let rows = rows.into_spaces();
        Encoder { head, rows, history, taken: None, next, totals, part, block_bytes }
    }

    /// Sets the time of a backup. Below cluster version 4, the time is omitted, because the cluster
    /// may still run older releases that cannot read a time block.
    pub(super) fn set_time(&mut self, seconds: u64) {
        self.taken =
            if self.head.cluster_version >= HISTORY_VERSION { Some(seconds) } else { None };
    }

    /// Returns the next part of the file, about 1 MiB, or `None` when the file is complete.
    pub(crate) fn next(&mut self) -> Option<&[u8]> {
        self.part.clear();
        match std::mem::replace(&mut self.next, Next::Nothing) {
            Next::Head => {
                self.part.extend(file_start(LAYOUT_VERSION));
                let begin = begin_block(HEAD, &mut self.part);
                encode_head(&self.head, &mut self.part);
                finish_block(begin, &mut self.part);
                self.next = Next::Rows(0, None);
            }
            Next::Rows(index, after) => self.add_rows(index, after),
            Next::History(first) => self.add_history(first),
            Next::Nothing => return None,
        }
        Some(&self.part)
    }

    /// Returns the last result of [`Encoder::next`] again.
    pub(crate) fn part(&self) -> &[u8] {
        &self.part
    }

    /// Encodes the next block of rows. If no rows remain, continues with the history.
    fn add_rows(&mut self, first: usize, mut after: Option<Vec<u8>>) {
        let Encoder { rows, totals, part, block_bytes, .. } = self;
        for (index, space) in SPACES.into_iter().enumerate().skip(first) {
            let is_of_sessions = matches!(space, Space::Sessions | Space::Outcomes | Space::Nonces);
            if is_of_sessions && planted!(SnapshotWithoutSessions) {
                continue;
            }
            let key = after.take();
            let from = key.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut last = None;
            let begin = begin_block(space as u8, part);
            let tree = &mut rows[space as usize];
            for (key, value) in tree.range(from) {
                part.extend([0; ROW_LENGTH_BYTES]);
                let row = part.len();
                let TreeKey(prefix, suffix) = key;
                part.extend(((prefix.len() + suffix.len()) as u32).to_le_bytes());
                part.extend_from_slice(prefix);
                part.extend_from_slice(suffix);
                part.extend_from_slice(value);
                let length = (part.len() - row) as u32;
                part[row - ROW_LENGTH_BYTES..row].copy_from_slice(&length.to_le_bytes());
                totals.add(space, &part[row..]);
                last = Some(key);
                if part.len() >= *block_bytes {
                    break;
                }
            }
            if let Some(key) = last.map(|key| key.whole().into_owned()) {
                tree.release_before(&key);
                finish_block(begin, part);
                self.next = Next::Rows(index, Some(key));
                return;
            }
            // This space has no more rows, so discard the empty block.
            part.clear();
        }
        self.add_history(0);
    }

    /// Encodes the next block of history. If no history remains, encodes the final blocks.
    fn add_history(&mut self, first: usize) {
        let Encoder { history, totals, part, block_bytes, .. } = self;
        let begin = begin_block(HISTORY, part);
        let mut next = first;
        // A block gets at least one row, however small `block_bytes` is.
        while next == first || part.len() < *block_bytes {
            let row = part.len() + ROW_LENGTH_BYTES;
            part.resize(row, 0);
            if !history.as_ref().is_some_and(|history| history.encode_row(next, part)) {
                part.truncate(row - ROW_LENGTH_BYTES);
                break;
            }
            let length = (part.len() - row) as u32;
            part[row - ROW_LENGTH_BYTES..row].copy_from_slice(&length.to_le_bytes());
            totals.add_history(&part[row..]);
            next += 1;
        }
        if next > first {
            self.next = Next::History(next);
            return finish_block(begin, part);
        }
        part.clear();
        if let Some(seconds) = self.taken {
            let begin = begin_block(TIME, part);
            part.extend(seconds.to_le_bytes());
            finish_block(begin, part);
        }
        let begin = begin_block(END, part);
        part.extend(totals.encode());
        finish_block(begin, part);
    }

    /// Returns the digest of all rows. It is only final once the file is complete.
    pub(super) fn digest(&self) -> u64 {
        self.totals.digest.value()
    }
}

/// Returns the history to include in the file, if the cluster version supports it. An empty history
/// is omitted, because a reader treats a missing history as empty.
fn history_to_write(view: &StoreView) -> Option<&History> {
    let is_empty = view.history().first() > view.revision();
    let is_kept = view.cluster_version() >= HISTORY_VERSION && !planted!(SnapshotWithoutHistory);
    if is_kept && !is_empty { Some(view.history()) } else { None }
}

/// Returns a lower bound for the size of the store's snapshot file.
pub(super) fn bytes_min(view: &StoreView) -> u64 {
    let rows = view.rows();
    rows.bytes() + rows.count() * 2 * ROW_LENGTH_BYTES as u64 + view.history().bytes_from(0)
}

/// Starts a block with a placeholder for its length and checksum. Returns the block's offset.
fn begin_block(kind: u8, out: &mut Vec<u8>) -> usize {
    let begin = out.len();
    out.extend([0; BLOCK_HEADER_BYTES]);
    out.push(kind);
    begin
}

fn finish_block(begin: usize, out: &mut [u8]) {
    let (header, content) = out[begin..].split_at_mut(BLOCK_HEADER_BYTES);
    let length = u32::try_from(content.len()).expect("a block is at most a few MiB");
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&crc32c::crc32c(content).to_le_bytes());
}
