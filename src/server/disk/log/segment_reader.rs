//! Reads one segment file of the log sequentially.
//!
//! A segment consists of *blocks* of records, followed by a pseudo-random fill *pattern* (see
//! `segment`). In a *sparse* segment, the pattern ends before the file does, at an offset called
//! the *horizon*. Some blocks in a sparse segment are preceded by a commit *mark*, which is written
//! only after the block is durable (see `sparse`).
//!
//! Only the last block of the last segment can be torn by a crash. That block is dropped, and is
//! overwritten with the pattern before new blocks are appended. Any other damage is an error, and
//! the file is left unmodified.

use super::segment::{
    BLOCK_HEADER_BYTES, BlockHeader, FORMAT_VERSION, Frame, HEADER_BYTES, HeaderError,
    SegmentHeader, Tail, classify_tail, fill_with_pattern, frames, is_pattern, segment_path,
};
use super::sparse::{self, MARK_BYTES};
use crate::disk::files::{Handle, Storage};
use crate::disk::{LogError, LogOwner};
use crate::formats::log::record::decode_checkpoint;
use bytes::Bytes;
use paxos_ssh_core::paxos::checkpoint::Checkpoint;
use paxos_ssh_core::paxos::record::LogPosition;
use paxos_ssh_interface::log::warn;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

/// How much is read ahead: enough for a disk's full speed, small compared with the store.
const READ_AHEAD_BYTES: usize = 1024 * 1024;

/// A block that has passed verification.
pub(crate) struct Block {
    pub offset: u64,
    pub frames: Vec<Frame>,
}

/// A segment that is open for writing.
pub(crate) struct Segment {
    pub file: Box<dyn Handle>,
    pub path: PathBuf,
    pub header: SegmentHeader,
    /// The offset for the next block.
    pub offset: u64,
    /// The offset at which the fill pattern ends.
    pub horizon: u64,
}

/// A file that is read from its beginning to its end.
struct Sequential {
    file: Box<dyn Handle>,
    bytes: u64,
    at: u64,
}

impl Read for Sequential {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.bytes - self.at).unwrap_or(usize::MAX);
        let count = left.min(buffer.len());
        self.file.read(&mut buffer[..count], self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

/// Reads the blocks of one segment in order.
pub(crate) struct SegmentReader {
    pub path: PathBuf,
    input: BufReader<Sequential>,
    pub header: SegmentHeader,
    /// Where the next block begins.
    offset: u64,
    /// The horizon (the end of the fill pattern), as computed from the blocks read so far.
    horizon: u64,
    /// The position of the next record.
    position: LogPosition,
    /// How many bytes at `offset` must be reset to the pattern.
    torn_bytes: usize,
    /// The offset and bytes of the last completed write: the last valid block, or only its mark if
    /// it has one. The previous process may have exited without syncing these bytes successfully,
    /// so they may exist only in the page cache. `finish` therefore writes them again before it
    /// syncs the file.
    last_block: Option<(u64, Bytes)>,
}

impl SegmentReader {
    /// Reads the header of the segment with this number.
    pub(crate) fn open(
        directory: &Path,
        number: u64,
        owner: &LogOwner,
        storage: &dyn Storage,
    ) -> Result<SegmentReader, LogError> {
        let path = segment_path(directory, number);
        let failed = |action, source| LogError::Io { action, path: path.clone(), source };
        let file = storage.open(&path).map_err(|error| failed("open", error))?;
        let bytes = file.length().map_err(|error| failed("inspect", error))?;
        let mut page = [0; HEADER_BYTES];
        let damaged =
            |why: &str| LogError::Corrupt { path: path.clone(), offset: 0, why: why.to_owned() };
        if bytes < HEADER_BYTES as u64 {
            return Err(damaged("the file is shorter than its header"));
        }
        file.read(&mut page, 0).map_err(|error| failed("read", error))?;
        let header = SegmentHeader::decode(&page).map_err(|error| match error {
            HeaderError::NotASegment => damaged("the file is not a log segment"),
            HeaderError::Version(found) => {
                LogError::Version { path: path.clone(), found, known: FORMAT_VERSION }
            }
            HeaderError::Checksum => damaged("the header does not match its checksum"),
            HeaderError::Name => damaged("the header's cluster name is not readable"),
        })?;
        if header.owner != *owner && !planted!(OwnerIgnored) {
            let found = header.owner;
            let wanted = owner.clone();
            return Err(LogError::Foreign { path, found, wanted });
        }
        if header.number != number {
            return Err(damaged("the file name does not match the segment number in its header"));
        }
        if header.bytes != bytes {
            return Err(damaged("the file's length does not match its header"));
        }
        let ahead = usize::try_from(bytes).map_or(READ_AHEAD_BYTES, |b| b.min(READ_AHEAD_BYTES));
        let offset = HEADER_BYTES as u64;
        let position = header.first;
        let input = BufReader::with_capacity(ahead, Sequential { file, bytes, at: offset });
        let horizon = sparse::first_horizon(&header, offset);
        Ok(SegmentReader {
            path,
            input,
            header,
            offset,
            horizon,
            position,
            torn_bytes: 0,
            last_block: None,
        })
    }

    /// Reads the checkpoint (the summary of earlier segments), if the segment has one. Call this
    /// once, before reading any records.
    pub(crate) fn checkpoint(&mut self) -> Result<Option<Checkpoint>, LogError> {
        if self.header.highest_before.is_none() {
            return Ok(None);
        }
        let offset = self.offset;
        // The checkpoint cannot be torn. A segment file is created under a temporary name, and gets
        // its final name only after the checkpoint has been synced.
        let block = self.next_block(false)?;
        let Some([Frame { record: checkpoint, .. }]) = block.as_ref().map(|b| &b.frames[..]) else {
            let why = "the segment does not begin with its checkpoint".to_owned();
            return Err(LogError::Corrupt { path: self.path.clone(), offset, why });
        };
        let checkpoint = decode_checkpoint(checkpoint).map_err(|error| {
            let path = self.path.clone();
            LogError::Record { path, offset, error }
        })?;
        // The checkpoint is not a record, so it must not advance the log position.
        self.position = self.header.first;
        self.last_block = None;
        self.horizon = sparse::first_horizon(&self.header, self.offset);
        Ok(Some(checkpoint))
    }

    /// Returns the next valid block, or `None` at the end of the segment.
    pub(crate) fn next_block(&mut self, is_last_segment: bool) -> Result<Option<Block>, LogError> {
        let space = self.header.bytes - self.offset;
        if space < BLOCK_HEADER_BYTES as u64 {
            return Ok(None);
        }
        let seed = self.header.seed;
        let offset = self.offset;
        let mut start = [0; BLOCK_HEADER_BYTES];
        self.fill(&mut start)?;
        // In an earlier segment, the pattern marks the end. In the last segment, a torn block may
        // follow it, so `end` has to examine the rest of the file.
        if !is_last_segment && is_pattern(seed, offset, &start) {
            return Ok(None);
        }
        let may_be_marked = self.header.is_sparse && space >= sparse::MARGIN_BYTES as u64;
        if !may_be_marked || !self.is_mark(start)? {
            return self.block(start, is_last_segment);
        }
        let mark = Bytes::copy_from_slice(&sparse::mark(seed, offset));
        self.offset += MARK_BYTES as u64;
        self.fill(&mut start)?;
        // The block cannot be torn, because it was synced before its mark was written.
        let block = self.block(start, false)?;
        let block_bytes = self.offset - offset - MARK_BYTES as u64;
        self.horizon = sparse::horizon_after(&self.header, block_bytes, self.offset);
        self.last_block = Some((offset, mark));
        Ok(block)
    }

    /// Returns whether the bytes `start` are a commit mark, even a partly written one.
    fn is_mark(&self, start: [u8; MARK_BYTES]) -> Result<bool, LogError> {
        let mark = sparse::mark(self.header.seed, self.offset);
        if start == mark || !sparse::is_part_of(mark, start) {
            return Ok(start == mark);
        }
        // These bytes are either a partly written mark or a torn block header. To tell which, check
        // the bytes after them: only a mark is followed by a valid block header.
        let mut next = [0; BLOCK_HEADER_BYTES];
        let next_at = self.offset + MARK_BYTES as u64;
        let failed = |source| LogError::Io { action: "read", path: self.path.clone(), source };
        self.input.get_ref().file.read(&mut next, next_at).map_err(failed)?;
        Ok(BlockHeader::decode(&next, self.header.seed, next_at).is_some())
    }

    /// Reads and verifies the block whose header bytes are `start`.
    fn block(
        &mut self,
        start: [u8; BLOCK_HEADER_BYTES],
        may_be_torn: bool,
    ) -> Result<Option<Block>, LogError> {
        let seed = self.header.seed;
        let offset = self.offset;
        let space = self.header.bytes - self.offset;
        let Some(header) = BlockHeader::decode(&start, seed, offset) else {
            return self.end(may_be_torn, "the block's header does not match its checksum");
        };
        if u64::from(header.block_bytes) > space || header.first != self.position {
            return self.end(may_be_torn, "the block is out of sequence or too long");
        }
        let mut block = vec![0; header.block_bytes as usize];
        let Some((block_start, rest)) = block.split_first_chunk_mut::<BLOCK_HEADER_BYTES>() else {
            return self.end(may_be_torn, "the block is shorter than its header");
        };
        *block_start = start;
        self.fill(rest)?;
        let block = Bytes::from(block);
        match frames(&block, header, seed, offset) {
            Ok(frames) => {
                self.last_block = Some((offset, block));
                self.offset += u64::from(header.block_bytes);
                self.position = LogPosition(self.position.0 + frames.len() as u64);
                Ok(Some(Block { offset, frames }))
            }
            Err((_, why)) => self.end(may_be_torn, why),
        }
    }

    /// Returns the offset of the next block.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the error for a segment that ends here although more blocks were written to it.
    pub(crate) fn cut_short(&self) -> LogError {
        let why = "a block that was written is missing".to_owned();
        LogError::Corrupt { path: self.path.clone(), offset: self.offset, why }
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), LogError> {
        let path = &self.path;
        let failed = |source| LogError::Io { action: "read", path: path.clone(), source };
        self.input.read_exact(buffer).map_err(failed)
    }

    /// Handles an offset that has no valid block, which is either the end of the log or corruption.
    fn end(&mut self, may_be_torn: bool, why: &str) -> Result<Option<Block>, LogError> {
        let damaged = |why: &str| LogError::Corrupt {
            path: self.path.clone(),
            offset: self.offset,
            why: why.to_owned(),
        };
        if !may_be_torn {
            return Err(damaged(why));
        }
        let space = usize::try_from(self.header.bytes - self.offset)
            .map_err(|_| damaged("the segment is larger than memory"))?;
        let mut tail = vec![0; space];
        self.input.get_ref().file.read(&mut tail, self.offset).map_err(|source| LogError::Io {
            action: "read",
            path: self.path.clone(),
            source,
        })?;
        let seed = self.header.seed;
        let offset = self.offset;
        let tail = match self.header.is_sparse {
            false => classify_tail(seed, offset, &tail),
            // The previous block ends at `offset`, so close to the horizon that it needed a mark.
            true if sparse::needs_mark(&self.header, self.horizon, offset) => {
                Tail::Damaged("the previous block is missing its mark")
            }
            true => sparse::classify_tail(seed, offset, &tail, (self.horizon - offset) as usize),
        };
        match tail {
            Tail::Clean => Ok(None),
            Tail::Torn(bytes) => {
                self.torn_bytes = bytes;
                Ok(None)
            }
            Tail::Damaged(_) if planted!(DamageIsTorn) => {
                self.torn_bytes = space;
                Ok(None)
            }
            Tail::Damaged(reason) => Err(damaged(reason)),
        }
    }

    /// Prepares the segment for appending. Makes the blocks that were read durable, and overwrites
    /// a torn last block with the pattern.
    pub(crate) fn finish(self) -> Result<Segment, LogError> {
        let file = self.input.into_inner().file;
        let path = self.path;
        let failed = |action| {
            let path = path.clone();
            move |source| LogError::Io { action, path, source }
        };
        if self.torn_bytes > 0 && !planted!(TornTailLeft) {
            warn!(
                path = %path.display(), offset = self.offset, bytes = self.torn_bytes,
                "dropping a write that a crash interrupted; it was never acknowledged"
            );
            let mut blank = vec![0; self.torn_bytes.next_multiple_of(BLOCK_HEADER_BYTES)];
            fill_with_pattern(self.header.seed, self.offset, &mut blank);
            // Reset the block's header last, so that the tail is still recognised as torn if the
            // power fails during this repair.
            let (start, rest) = blank.split_at(BLOCK_HEADER_BYTES);
            let rest_at = self.offset + BLOCK_HEADER_BYTES as u64;
            file.write(rest, rest_at).map_err(failed("repair"))?;
            file.sync().map_err(failed("repair"))?;
            file.write(start, self.offset).map_err(failed("repair"))?;
        }
        if planted!(NotSyncedAtStart) {
            return Ok(Segment {
                file,
                path,
                header: self.header,
                offset: self.offset,
                horizon: self.horizon,
            });
        }
        if let Some((offset, block)) = self.last_block {
            file.write(&block, offset).map_err(failed("rewrite the last records of"))?;
        }
        file.sync().map_err(failed("sync"))?;
        Ok(Segment { file, path, header: self.header, offset: self.offset, horizon: self.horizon })
    }
}
