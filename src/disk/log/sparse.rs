//! Sparse segments, whose large blocks are written once instead of over a pattern.
//!
//! ```text
//! segment   header | block | mark | block | … | pattern up to the horizon | anything
//! mark      32 bytes: the complement of the pattern
//! ```
//! Such a segment has the pattern only from the end of its blocks up to a *horizon*, which is at
//! least [`MARGIN_BYTES`] further on, or at the end of the file. A block that leaves this margin is
//! written and judged as in [any segment](super::segment). Any other takes two syncs:
//!
//! 1. The block is written 32 bytes further on, with new pattern behind it.
//! 2. The *mark* is written in front of it.
//!
//! Where the mark is still all pattern, the block was never reported as durable, and is dropped.
//! Behind any part of a mark it was durable, so a fault in it is damage. The horizon is not stored:
//! it follows from the sizes of the segment and of the last marked block.

use super::segment::{
    BLOCK_ALIGNMENT, BLOCK_HEADER_BYTES, SegmentHeader, Tail, fill_with_pattern, has_block,
    is_pattern, written_bytes,
};

pub(super) const MARK_BYTES: usize = BLOCK_ALIGNMENT;

/// A mark and a block's header: the repair of a torn tail leaves no header behind.
pub(super) const MARGIN_BYTES: usize = MARK_BYTES + BLOCK_HEADER_BYTES;

/// A block of so many units is large. One unit of pattern follows it, for a few small records.
const LARGE_UNITS: u64 = 16;

/// So many follow a small one, so that few of the next blocks take two syncs.
const AHEAD_UNITS: u64 = 64;

/// A page; less in the small segments of tests.
fn unit(segment_bytes: u64) -> u64 {
    (segment_bytes / 1024).clamp(MARGIN_BYTES as u64, 4096).next_power_of_two()
}

/// Whether records are so large on average that the pattern costs more than a second sync.
pub(super) fn is_worthwhile(records: u64, bytes: u64, segment_bytes: u64) -> bool {
    let large = (LARGE_UNITS * unit(segment_bytes)).min(segment_bytes / 32);
    bytes.checked_div(records).is_some_and(|average| average >= large)
}

/// The horizon of a new segment whose blocks begin at `offset`.
pub(super) fn first_horizon(header: &SegmentHeader, offset: u64) -> u64 {
    if header.is_sparse { header.bytes.min(offset + MARGIN_BYTES as u64) } else { header.bytes }
}

/// Whether a block needs a mark that would end at `end` without one.
pub(super) fn needs_mark(header: &SegmentHeader, horizon: u64, end: u64) -> bool {
    header.bytes.min(end + MARGIN_BYTES as u64) > horizon
}

/// The horizon after a marked block that ends at `end`.
pub(super) fn horizon_after(header: &SegmentHeader, block_bytes: u64, end: u64) -> u64 {
    let unit = unit(header.bytes);
    let units = if block_bytes >= LARGE_UNITS * unit { 1 } else { AHEAD_UNITS };
    header.bytes.min(end + units * unit)
}

/// The pattern from `offset` up to the horizon.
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

/// Whether some of the bytes are those of the mark, and all others pattern.
pub(super) fn is_part_of(mark: [u8; MARK_BYTES], found: [u8; MARK_BYTES]) -> bool {
    let mut bytes = found.into_iter().zip(mark);
    bytes.clone().all(|(found, marked)| found == marked || found == !marked)
        && bytes.any(|(found, marked)| found == marked)
}

/// As [`super::segment::judge`], for a tail without a mark, of which only so many bytes had
/// the pattern.
pub(super) fn judge(seed: u64, offset: u64, tail: &[u8], patterned: usize) -> Tail {
    let later = tail.get(MARGIN_BYTES..).unwrap_or_default();
    if has_block(seed, offset + MARGIN_BYTES as u64, later) {
        return Tail::Damaged("a bad or missing block is followed by others");
    }
    let tail = &tail[..patterned];
    if !is_pattern(seed, offset, &tail[..MARK_BYTES]) {
        return super::segment::judge(seed, offset, tail);
    }
    match written_bytes(seed, offset, tail) {
        0 => Tail::Clean,
        written => Tail::Torn(written),
    }
}
