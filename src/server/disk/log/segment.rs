//! The format of the log's segment files.
//!
//! ```text
//! segment   header (4 KiB) | block | block | … | pattern to the end
//! block     header (32 B) | frame | frame | … | zeros | trailer (8 B)     a multiple of 32 bytes
//! frame     length u32 | crc32c u32 | record, beginning with its version
//! ```
//!
//! All integers are little-endian. Each block is written and synced before the next block is
//! written, so a crash can tear only the last block.
//!
//! # Distinguishing torn writes from corruption
//!
//! A torn block was never reported as durable, so recovery can drop it. A corrupted block was
//! reported as durable, so dropping it could break a Paxos promise.
//!
//! To distinguish the two, a new segment is filled with a *pattern*, in which each aligned 8-byte
//! word is a function of its offset and the segment's random seed. The unwritten parts of a torn
//! block still contain the pattern. A corrupted block does not, because it was once written in
//! full. A client cannot imitate the pattern in a value without knowing the seed.
//!
//! A block's trailer is the bitwise complement of the pattern that it overwrites. Every byte of the
//! trailer thus differs from the pattern, so recovery can detect even a partly written trailer.
//!
//! The cost is that each segment is written twice: first with the pattern, and then with blocks. In
//! return, the file's size and extents never change, so a sync needs no file system journal commit.
//!
//! # Versions
//!
//! * **Version 1** is the format above.
//! * In **version 2**, the first block has a single frame, which holds a *checkpoint* instead of a
//!   record. The checkpoint contains all state from earlier segments except the values of log
//!   entries. Unlike a record, a checkpoint has no log position. Older releases cannot read
//!   version 2, so a node writes it only after log truncation has been enabled, which already rules
//!   out a downgrade.
//! * **Version 3** is a [sparse](super::sparse) segment, which is not filled with the pattern in
//!   advance. This avoids the double write for large values.
//! * **Version 4** is a sparse segment with a checkpoint.
//!
//! Decoding never panics, whatever the input. Lengths are validated before they are used.

use crate::disk::LogOwner;
use crate::formats::log::record::{encode_checkpoint, encode_record};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::checkpoint::Checkpoint;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// The size of a segment's header. The header has a whole page to itself, so writing a block never
/// rewrites it.
pub(super) const HEADER_BYTES: usize = 4096;

/// The base format version. A segment's version is this number, plus `WITH_CHECKPOINT` if it has a
/// checkpoint, plus `SPARSE` if it is sparse.
const PLAIN_VERSION: u32 = 1;
const WITH_CHECKPOINT: u32 = 1;
const SPARSE: u32 = 2;
pub(super) const FORMAT_VERSION: u32 = PLAIN_VERSION + WITH_CHECKPOINT + SPARSE;

/// The suffix of a segment's file name. The number before it is padded, so that names sort
/// numerically.
const SEGMENT_SUFFIX: &str = ".log";

/// The longest cluster name that a header holds.
pub(super) const NAME_BYTES_MAX: usize = 255;

/// The maximum block size, which keeps one sync within tens of milliseconds. The largest record
/// must fit in a block.
pub(crate) const BLOCK_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The alignment of blocks. It ensures that a block header never spans two disk sectors.
pub(super) const BLOCK_ALIGNMENT: usize = 32;

pub(crate) const BLOCK_HEADER_BYTES: usize = 32;
pub(super) const FRAME_HEADER_BYTES: usize = 8;
const TRAILER_BYTES: usize = WORD_BYTES;
const WORD_BYTES: usize = 8;

const MAGIC: [u8; 8] = *b"PAXOSLOG";
// The offsets of the cluster name, the checksum and `highest_before` in a segment's header.
const NAME_AT: usize = 54;
const CHECKSUM_AT: usize = HEADER_BYTES - 4;
const HIGHEST_AT: usize = CHECKSUM_AT - 8;
const BLOCK_CHECKSUM_AT: usize = BLOCK_HEADER_BYTES - 4;

pub(crate) fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:020}{SEGMENT_SUFFIX}"))
}

/// Parses the segment number from a file name. Returns `None` for other files.
pub(crate) fn segment_number(name: &OsStr) -> Option<u64> {
    name.to_str()?.strip_suffix(SEGMENT_SUFFIX)?.parse().ok()
}

pub(super) fn is_segment(name: &OsStr) -> bool {
    name.as_encoded_bytes().ends_with(SEGMENT_SUFFIX.as_bytes())
}

/// The first page of a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's number, starting at 1.
    pub number: u64,
    /// The log position of the segment's first record.
    pub first: LogPosition,
    /// The seed of the segment's pattern.
    pub seed: u64,
    /// The file's length.
    pub bytes: u64,
    /// The node and cluster that own the log.
    pub owner: LogOwner,
    /// The highest slot that has a value in any earlier segment, or `None` if this segment has no
    /// checkpoint. Once a snapshot covers that slot, the earlier segments are obsolete.
    pub highest_before: Option<Slot>,
    /// Whether the segment was created without filling it with the pattern. See [`super::sparse`].
    pub is_sparse: bool,
}

/// Why a page is not a valid header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    NotASegment,
    Version(u32),
    Checksum,
    Name,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let name = self.owner.cluster_name.as_bytes();
        assert!(
            name.len() <= NAME_BYTES_MAX,
            "the name's length was checked when the log was opened"
        );
        let mut page = Vec::with_capacity(HEADER_BYTES);
        page.extend(MAGIC);
        let version = PLAIN_VERSION
            + WITH_CHECKPOINT * u32::from(self.highest_before.is_some())
            + SPARSE * u32::from(self.is_sparse);
        page.extend(version.to_le_bytes());
        for field in [self.number, self.first.0, self.seed, self.bytes, self.owner.node.0] {
            page.extend(field.to_le_bytes());
        }
        page.extend((name.len() as u16).to_le_bytes());
        assert_eq!(page.len(), NAME_AT);
        page.extend(name);
        page.resize(HIGHEST_AT, 0);
        page.extend(self.highest_before.unwrap_or_default().0.to_le_bytes());
        page.extend(crc32c::crc32c(&page).to_le_bytes());
        page
    }

    pub(crate) fn decode(page: &[u8; HEADER_BYTES]) -> Result<SegmentHeader, HeaderError> {
        if page[..MAGIC.len()] != MAGIC {
            return Err(HeaderError::NotASegment);
        }
        let version = read_u32(page, 8);
        if !(PLAIN_VERSION..=FORMAT_VERSION).contains(&version) {
            return Err(HeaderError::Version(version));
        }
        if read_u32(page, CHECKSUM_AT) != crc32c::crc32c(&page[..CHECKSUM_AT]) {
            return Err(HeaderError::Checksum);
        }
        let name_bytes = usize::from(u16::from_le_bytes([page[NAME_AT - 2], page[NAME_AT - 1]]));
        let name = page.get(NAME_AT..NAME_AT + name_bytes).ok_or(HeaderError::Name)?;
        let cluster_name = String::from_utf8(name.to_vec()).map_err(|_| HeaderError::Name)?;
        let has = |feature: u32| (version - PLAIN_VERSION) & feature != 0;
        Ok(SegmentHeader {
            number: read_u64(page, 12),
            first: LogPosition(read_u64(page, 20)),
            seed: read_u64(page, 28),
            bytes: read_u64(page, 36),
            owner: LogOwner { cluster_name, node: NodeId(read_u64(page, 44)) },
            highest_before: has(WITH_CHECKPOINT).then(|| Slot(read_u64(page, HIGHEST_AT))),
            is_sparse: has(SPARSE),
        })
    }
}

/// Fills `buffer` with the pattern for the segment bytes starting at `offset`.
pub(super) fn fill_with_pattern(seed: u64, offset: u64, buffer: &mut [u8]) {
    assert!(offset.is_multiple_of(WORD_BYTES as u64) && buffer.len().is_multiple_of(WORD_BYTES));
    let mut at = offset;
    for word in buffer.as_chunks_mut::<WORD_BYTES>().0 {
        *word = pattern(seed, at);
        at += WORD_BYTES as u64;
    }
}

/// Returns the pattern word for an aligned offset. The word is computed with one round of
/// SplitMix64, which yields a different word for every offset.
fn pattern(seed: u64, offset: u64) -> [u8; WORD_BYTES] {
    let mut word = seed.wrapping_add(offset.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (word ^ (word >> 31)).to_le_bytes()
}

/// Returns whether `range`, which starts at the aligned `offset`, contains only the pattern.
pub(super) fn is_pattern(seed: u64, offset: u64, range: &[u8]) -> bool {
    written_bytes(seed, offset, range) == 0
}

/// Returns the length of `range` without any trailing pattern. `range` starts at the aligned
/// `offset`.
pub(super) fn written_bytes(seed: u64, offset: u64, range: &[u8]) -> usize {
    let words = range.chunks(WORD_BYTES).enumerate();
    for (index, word) in words.rev() {
        let at = index * WORD_BYTES;
        let expected = pattern(seed, offset + at as u64);
        // Fast path: nearly all words match, so compare the whole word before its individual bytes.
        if <[u8; WORD_BYTES]>::try_from(word).is_ok_and(|word| word == expected) {
            continue;
        }
        if let Some(last) = (0..word.len()).rev().find(|&byte| word[byte] != expected[byte]) {
            return at + last + 1;
        }
    }
    0
}

/// Encodes one block into a reusable buffer.
#[derive(Debug, Default)]
pub(crate) struct BlockBuilder {
    bytes: Vec<u8>,
    records: u32,
}

impl BlockBuilder {
    /// Starts a new block, discarding the previous block.
    pub(crate) fn start(&mut self) {
        self.bytes.clear();
        self.bytes.resize(BLOCK_HEADER_BYTES, 0);
        self.records = 0;
    }

    /// Adds a record, unless the finished block would then be longer than `bytes_max`. Returns the
    /// offset of its frame in the block.
    pub(crate) fn push(&mut self, record: &Record<Bytes>, bytes_max: usize) -> Option<usize> {
        self.push_frame(bytes_max, |out| encode_record(record, out))
    }

    fn push_frame(&mut self, bytes_max: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Option<usize> {
        let frame_at = self.bytes.len();
        self.bytes.extend([0; FRAME_HEADER_BYTES]);
        encode(&mut self.bytes);
        if finished_bytes(self.bytes.len()) > bytes_max {
            self.bytes.truncate(frame_at);
            return None;
        }
        let payload = &self.bytes[frame_at + FRAME_HEADER_BYTES..];
        let length = u32::try_from(payload.len()).expect("a record fits in a block");
        let checksum = crc32c::crc32c(payload);
        self.bytes[frame_at..frame_at + 4].copy_from_slice(&length.to_le_bytes());
        self.bytes[frame_at + 4..frame_at + 8].copy_from_slice(&checksum.to_le_bytes());
        self.records += 1;
        Some(frame_at)
    }

    /// Returns the length that the block will have after `finish`.
    pub(super) fn finished_bytes(&self) -> usize {
        finished_bytes(self.bytes.len())
    }

    /// Returns the encoded bytes, which are only complete after `finish`.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Adds the header, padding and trailer for a block that will be written at `offset`.
    pub(crate) fn finish(&mut self, seed: u64, offset: u64, first: LogPosition) -> &[u8] {
        let frames_bytes = self.bytes.len() - BLOCK_HEADER_BYTES;
        let block_bytes = self.finished_bytes();
        self.bytes.resize(block_bytes - TRAILER_BYTES, 0);
        self.bytes.extend(trailer(seed, offset, block_bytes));
        let header = BlockHeader {
            block_bytes: block_bytes as u32,
            frames_bytes: frames_bytes as u32,
            records: self.records,
            first,
        };
        self.bytes[..BLOCK_HEADER_BYTES].copy_from_slice(&header.encode(seed, offset));
        &self.bytes
    }
}

/// Encodes a checkpoint as the first block of a segment. `first` is the log position of the
/// segment's first record. Returns `None` if the block would exceed `bytes_max`.
pub(super) fn checkpoint_block(
    checkpoint: &Checkpoint,
    seed: u64,
    first: LogPosition,
    bytes_max: usize,
) -> Option<Vec<u8>> {
    let mut block = BlockBuilder::default();
    block.start();
    block.push_frame(bytes_max, |out| encode_checkpoint(checkpoint, out))?;
    block.finish(seed, HEADER_BYTES as u64, first);
    Some(block.bytes)
}

/// Returns the length of a block after its padding and trailer have been added.
fn finished_bytes(content_bytes: usize) -> usize {
    (content_bytes + TRAILER_BYTES).next_multiple_of(BLOCK_ALIGNMENT)
}

fn trailer(seed: u64, offset: u64, block_bytes: usize) -> [u8; TRAILER_BYTES] {
    pattern(seed, offset + (block_bytes - TRAILER_BYTES) as u64).map(|byte| !byte)
}

/// The first bytes of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    /// The block's total length, including the header and the trailer.
    pub block_bytes: u32,
    /// Bytes of frames in the block.
    pub frames_bytes: u32,
    /// The number of frames.
    pub records: u32,
    /// The position of the first record.
    pub first: LogPosition,
}

impl BlockHeader {
    fn encode(&self, seed: u64, offset: u64) -> [u8; BLOCK_HEADER_BYTES] {
        let mut bytes = [0; BLOCK_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&self.block_bytes.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.frames_bytes.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.records.to_le_bytes());
        // Bytes 12 to 16 and 24 to 28 are zero, reserved.
        bytes[16..24].copy_from_slice(&self.first.0.to_le_bytes());
        let checksum = Self::checksum(&bytes, seed, offset);
        bytes[BLOCK_CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes a header that was read at `offset`, or returns `None` if its checksum does not
    /// match. The checksum covers `seed` and `offset`, so a block from another segment or offset is
    /// rejected.
    pub(crate) fn decode(
        bytes: &[u8; BLOCK_HEADER_BYTES],
        seed: u64,
        offset: u64,
    ) -> Option<BlockHeader> {
        if read_u32(bytes, BLOCK_CHECKSUM_AT) != Self::checksum(bytes, seed, offset) {
            return None;
        }
        Some(BlockHeader {
            block_bytes: read_u32(bytes, 0),
            frames_bytes: read_u32(bytes, 4),
            records: read_u32(bytes, 8),
            first: LogPosition(read_u64(bytes, 16)),
        })
    }

    fn checksum(bytes: &[u8; BLOCK_HEADER_BYTES], seed: u64, offset: u64) -> u32 {
        let sum = crc32c::crc32c(&bytes[..BLOCK_CHECKSUM_AT]);
        let sum = crc32c::crc32c_append(sum, &seed.to_le_bytes());
        crc32c::crc32c_append(sum, &offset.to_le_bytes())
    }
}

/// One record's bytes within a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The frame's offset within the block.
    pub at: usize,
    /// The encoded record.
    pub record: Bytes,
}

/// Splits a block into its records, checking every byte of the block.
///
/// # Errors
/// Returns the offset of the problem within the block, and a description.
pub(super) fn frames(
    block: &Bytes,
    header: BlockHeader,
    seed: u64,
    offset: u64,
) -> Result<Vec<Frame>, (usize, &'static str)> {
    let frames_end = BLOCK_HEADER_BYTES + header.frames_bytes as usize;
    let padding_end = block.len().saturating_sub(TRAILER_BYTES);
    if block.len() != header.block_bytes as usize || frames_end > padding_end {
        return Err((0, "the block's length fields are inconsistent"));
    }
    // Cap the allocation: a block cannot contain more frames than bytes.
    let mut frames = Vec::with_capacity((header.records as usize).min(block.len()));
    let content = block.slice(..frames_end);
    let mut at = BLOCK_HEADER_BYTES;
    while at < frames_end {
        let record = read_frame(&content, at).map_err(|why| (at, why))?;
        let next = at + FRAME_HEADER_BYTES + record.len();
        frames.push(Frame { at, record });
        at = next;
    }
    if frames.len() != header.records as usize {
        return Err((at, "the number of records does not match the block's header"));
    }
    if block[frames_end..padding_end].iter().any(|&byte| byte != 0) {
        return Err((frames_end, "the padding is not zero"));
    }
    if block[padding_end..] != trailer(seed, offset, block.len()) {
        return Err((padding_end, "the block's trailer is invalid"));
    }
    Ok(frames)
}

/// Returns the encoded record whose frame begins at `at`.
///
/// # Errors
/// Fails if the frame extends beyond `bytes` or its checksum does not match.
pub(super) fn read_frame(bytes: &Bytes, at: usize) -> Result<Bytes, &'static str> {
    let start = at + FRAME_HEADER_BYTES;
    if start > bytes.len() {
        return Err("a record's header is truncated");
    }
    let end = start.saturating_add(read_u32(bytes, at) as usize);
    if end > bytes.len() {
        return Err("a record is longer than the remaining data");
    }
    let record = bytes.slice(start..end);
    if crc32c::crc32c(&record) != read_u32(bytes, at + 4) && !planted!(ChecksumsIgnored) {
        return Err("a record's checksum does not match");
    }
    Ok(record)
}

/// Returns the size of the frame at `at`, according to its unverified header.
pub(super) fn claimed_frame_bytes(bytes: &[u8], at: usize) -> Option<usize> {
    let length = bytes.get(at..at + 4)?;
    let length = u32::from_le_bytes([length[0], length[1], length[2], length[3]]);
    Some(FRAME_HEADER_BYTES + length as usize)
}

/// The state of the end of the last segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Nothing was written after the last valid block.
    Clean,
    /// A crash or power cut interrupted a block; this many bytes must be reset to the pattern.
    Torn(usize),
    /// Durable data has changed.
    Damaged(&'static str),
}

/// Classifies the bytes after the last valid block. `tail` extends from `offset` to the end of the
/// segment.
pub(super) fn classify_tail(seed: u64, offset: u64, tail: &[u8]) -> Tail {
    let written = written_bytes(seed, offset, tail);
    if written == 0 {
        return Tail::Clean;
    }
    let Some((header, _)) = tail.split_first_chunk::<BLOCK_HEADER_BYTES>() else {
        return Tail::Damaged("the remaining space is too small for a block");
    };
    let Some(header_fields) = BlockHeader::decode(header, seed, offset) else {
        return match written {
            // The header itself is torn: nothing after it was written.
            1..=BLOCK_HEADER_BYTES => Tail::Torn(written),
            _ if has_block(seed, offset, &tail[..written]) => {
                Tail::Damaged("a block is missing, but later blocks exist")
            }
            // The sector with the header was not persisted, but later sectors of the block were.
            _ if is_pattern(seed, offset, header) && written <= BLOCK_BYTES_MAX => {
                Tail::Torn(written)
            }
            _ => Tail::Damaged("the block's header does not match its checksum"),
        };
    };
    let block_bytes = header_fields.block_bytes as usize;
    match tail.get(..block_bytes) {
        None => Tail::Damaged("the block is longer than the segment"),
        Some(_) if written > block_bytes => Tail::Damaged("a bad block is followed by others"),
        Some(block) if shows_pattern(seed, offset, block) => Tail::Torn(written),
        Some(_) => Tail::Damaged("the block's records do not match their checksums"),
    }
}

/// Returns whether `range` contains a valid block header. A stored value cannot imitate a header,
/// because the checksum depends on the seed and the offset.
pub(super) fn has_block(seed: u64, offset: u64, range: &[u8]) -> bool {
    let starts = range.as_chunks::<BLOCK_ALIGNMENT>().0.iter().enumerate();
    let mut headers = starts.filter_map(|(index, start)| {
        let header = start.first_chunk::<BLOCK_HEADER_BYTES>()?;
        // This function tries millions of offsets, so a 32-bit checksum may match by chance.
        // Therefore also require the header's two length fields to be consistent.
        let content_bytes = BLOCK_HEADER_BYTES + read_u32(header, 4) as usize;
        (read_u32(header, 0) as usize == finished_bytes(content_bytes)).then_some(())?;
        BlockHeader::decode(header, seed, offset + (index * BLOCK_ALIGNMENT) as u64)
    });
    headers.next().is_some()
}

/// Returns whether part of a block was never persisted. That is the case if any whole word still
/// contains the pattern, or if the trailer's first bytes were written and the rest is still
/// pattern.
fn shows_pattern(seed: u64, offset: u64, block: &[u8]) -> bool {
    let mut words = block.as_chunks::<WORD_BYTES>().0.iter().enumerate();
    let whole_word =
        words.any(|(index, word)| *word == pattern(seed, offset + (index * WORD_BYTES) as u64));
    let Some((_, found)) = block.split_last_chunk::<TRAILER_BYTES>() else {
        return whole_word;
    };
    let complete = trailer(seed, offset, block.len());
    // Count the leading bytes of the trailer that reached the disk.
    let arrived = (0..TRAILER_BYTES).take_while(|&byte| found[byte] == complete[byte]).count();
    let rest_is_pattern = (arrived..TRAILER_BYTES).all(|byte| found[byte] == !complete[byte]);
    whole_word || (arrived < TRAILER_BYTES && rest_is_pattern)
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the range has four bytes"))
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the range has eight bytes"))
}
