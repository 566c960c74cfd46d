//! Converts segments of a log to stored samples, and back.
//!
//! A segment's file is filled with a pattern after its last block. The pattern follows from a seed
//! in the header, so samples leave it out.

/// Where a segment's header holds the pattern's seed and the segment's length.
const SEED_AT: usize = 28;
const LENGTH_AT: usize = 36;

/// The pattern has words of so many bytes.
const WORD_BYTES: usize = 8;

fn number(segment: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(segment[at..at + 8].try_into().unwrap())
}

/// The pattern's word at an offset, written down again so that a change of the format shows.
fn pattern(seed: u64, offset: usize) -> [u8; WORD_BYTES] {
    let mut word = seed.wrapping_add((offset as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (word ^ (word >> 31)).to_le_bytes()
}

/// The segment without the pattern behind its last block.
pub fn without_pattern(mut segment: Vec<u8>) -> Vec<u8> {
    let seed = number(&segment, SEED_AT);
    while segment.ends_with(&pattern(seed, segment.len() - WORD_BYTES)) {
        segment.truncate(segment.len() - WORD_BYTES);
    }
    segment
}

/// The segment as it was written, with its pattern up to the end.
pub fn with_pattern(sample: &[u8]) -> Vec<u8> {
    let (seed, length) = (number(sample, SEED_AT), number(sample, LENGTH_AT));
    let mut segment = sample.to_vec();
    assert!(segment.len().is_multiple_of(WORD_BYTES));
    while (segment.len() as u64) < length {
        segment.extend(pattern(seed, segment.len()));
    }
    segment
}
