//! Sparse segments, which avoid writing every byte of the log twice when records are large.
//!
//! A [regular segment](super::segment) file is filled with a pseudo-random *pattern* before any
//! block of records is written to it. Crash recovery uses the pattern to tell which bytes were
//! never overwritten, and thus to recognize a torn block.
//!
//! A sparse segment is not a sparse file: its disk space is allocated, but is not filled in
//! advance. The segment has the pattern only from the end of its last block to an offset called the
//! *horizon*. The horizon is at least [`MARGIN_BYTES`] after that block, or at the end of the file.
//!
//! ```text
//! segment   header | block | mark | block | … | pattern up to the horizon | anything
//! mark      32 bytes: the bitwise complement of the pattern
//! ```
//!
//! If a new block ends at least `MARGIN_BYTES` before the horizon, it is written and recovered as
//! in a regular segment. Any other block is written in two steps, each followed by a sync:
//!
//! 1. The writer leaves a *gap* of 32 bytes of pattern untouched. After the gap, it writes the
//!    block and then more pattern, up to a new horizon.
//! 2. The writer commits the block by writing a *mark* into the gap.
//!
//! If recovery finds only the pattern in the gap, the block was never reported as durable, and is
//! dropped. If recovery finds any part of the mark, step 1 must have completed. An invalid block is
//! then corrupt rather than torn.
//!
//! The horizon is not stored. It is computed from the segment's size, and from the size and
//! position of the last block that has a mark.

use super::segment::{
    BLOCK_ALIGNMENT, BLOCK_HEADER_BYTES, SegmentHeader, Tail, fill_with_pattern, has_block,
    is_pattern, written_bytes,
};

pub(super) const MARK_BYTES: usize = BLOCK_ALIGNMENT;

/// The minimum amount of pattern after the last block: enough for a mark and a block header. The
/// next block's header therefore always lies before the horizon. Recovery relies on this to erase
/// the header of a torn block, because it erases nothing beyond the horizon.
pub(super) const MARGIN_BYTES: usize = MARK_BYTES + BLOCK_HEADER_BYTES;

/// The minimum size of a large block, in units of normally 4 KiB (see `unit`). After a large block,
/// the writer adds only one unit of pattern, which is enough for a few small records.
const LARGE_UNITS: u64 = 16;

/// The number of units of pattern that the writer adds after a small block that needed a mark. Many
/// further small blocks then fit before the horizon, and each of them needs only one sync.
const AHEAD_UNITS: u64 = 64;

/// Returns the unit in which the pattern is extended: one page, or less for the small segments in
/// tests.
fn unit(segment_bytes: u64) -> u64 {
    (segment_bytes / 1024).clamp(MARGIN_BYTES as u64, 4096).next_power_of_two()
}

/// Returns whether a sparse segment would be faster than a regular one, for `records` records with
/// a total size of `bytes`. This is the case if the average record is large. The extra sync per
/// block then costs less than filling the whole segment with the pattern.
pub(super) fn is_worthwhile(records: u64, bytes: u64, segment_bytes: u64) -> bool {
    let large = (LARGE_UNITS * unit(segment_bytes)).min(segment_bytes / 32);
    bytes.checked_div(records).is_some_and(|average| average >= large)
}

/// Returns the horizon of a new segment whose first block will start at `offset`.
pub(super) fn first_horizon(header: &SegmentHeader, offset: u64) -> u64 {
    if header.is_sparse { header.bytes.min(offset + MARGIN_BYTES as u64) } else { header.bytes }
}

/// Returns whether a block needs a mark. `end` is the offset at which the block would end if it had
/// no mark.
pub(super) fn needs_mark(header: &SegmentHeader, horizon: u64, end: u64) -> bool {
    header.bytes.min(end + MARGIN_BYTES as u64) > horizon
}

/// Returns the horizon after a marked block that ends at `end`.
pub(super) fn horizon_after(header: &SegmentHeader, block_bytes: u64, end: u64) -> u64 {
    let unit = unit(header.bytes);
    let units = if block_bytes >= LARGE_UNITS * unit { 1 } else { AHEAD_UNITS };
    header.bytes.min(end + units * unit)
}

/// Returns the pattern bytes for `offset..horizon`.
pub(super) fn pattern_ahead(seed: u64, offset: u64, horizon: u64) -> Vec<u8> {
    let mut bytes = vec![0; (horizon - offset) as usize];
    fill_with_pattern(seed, offset, &mut bytes);
    bytes
}

pub(super) fn mark(seed: u64, offset: u64) -> [u8; MARK_BYTES] {
    let mut pattern = [0; MARK_BYTES];
    fill_with_pattern(seed, offset, &mut pattern);
    pattern.map(|byte| !byte)
}

/// Returns whether `found` is a partly written mark: at least one byte matches `mark`, and all
/// other bytes match the pattern.
pub(super) fn is_part_of(mark: [u8; MARK_BYTES], found: [u8; MARK_BYTES]) -> bool {
    let mut bytes = found.into_iter().zip(mark);
    bytes.clone().all(|(found, marked)| found == marked || found == !marked)
        && bytes.any(|(found, marked)| found == marked)
}

/// Decides whether `tail`, the bytes after the last valid block, is unused, torn or corrupt. This
/// is the counterpart of [`super::segment::classify_tail`] for sparse segments. `tail` must not
/// start with a mark. `patterned` is the number of bytes in `tail` that lie before the horizon.
pub(super) fn classify_tail(seed: u64, offset: u64, tail: &[u8], patterned: usize) -> Tail {
    let later = tail.get(MARGIN_BYTES..).unwrap_or_default();
    if has_block(seed, offset + MARGIN_BYTES as u64, later) {
        return Tail::Damaged("a bad or missing block is followed by others");
    }
    let tail = &tail[..patterned];
    if !is_pattern(seed, offset, &tail[..MARK_BYTES]) {
        return super::segment::classify_tail(seed, offset, tail);
    }
    match written_bytes(seed, offset, tail) {
        0 => Tail::Clean,
        written => Tail::Torn(written),
    }
}
