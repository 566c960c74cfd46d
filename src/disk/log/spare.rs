//! New segments: created under a temporary name, filled with the pattern, and renamed when needed.

use super::LogSettings;
use super::segment::{SegmentHeader, checkpoint_block, fill_with_pattern, segment_path};
use super::segment_reader::Segment;
use super::sparse;
use crate::disk::files::{Handle, Storage};
use crate::disk::{LogError, LogOwner};
use crate::paxos::ballot::Slot;
use crate::paxos::checkpoint::Checkpoint;
use crate::paxos::record::LogPosition;
use std::io;
use std::path::{Path, PathBuf};

/// The name of a segment that is being prepared. A leftover has no value.
const SPARE_NAME: &str = "spare";

/// A new segment is filled in pieces of this size, each synced, so that the log's own sync never
/// waits behind all of it.
const FILL_BYTES: usize = 1024 * 1024;

/// Each piece is written in writes of this size. Linux may cache a file in units as large as its
/// first writes, and ext4 walks all blocks of a unit at each later write and sync.
const WRITE_BYTES: usize = 64 * 1024;

/// A checkpoint takes at most one part in this many of a segment, so that the largest record fits
/// beside it. In the smallest segment that can be set (8 MiB) that is room for thousands of
/// members.
const CHECKPOINT_PART: u64 = 4;

/// The initial contents of a new segment.
pub(crate) struct Beginning<'a> {
    pub number: u64,
    /// The position of its first record.
    pub first: LogPosition,
    pub owner: &'a LogOwner,
    /// The checkpoint, and the highest slot that has a value in any earlier segment.
    pub checkpoint: Option<(&'a Checkpoint, Slot)>,
}

/// The first segment of a fresh directory.
pub(crate) fn first_segment(
    directory: &Path,
    owner: &LogOwner,
    settings: LogSettings,
    storage: &dyn Storage,
) -> Result<Segment, LogError> {
    let beginning = Beginning { number: 1, first: LogPosition(0), owner, checkpoint: None };
    Spare::make(directory, settings.segment_bytes, false, storage)
        .and_then(|spare| spare.take_into_use(directory, &beginning, storage))
        .map_err(|source| LogError::Io {
            action: "create the first segment in",
            path: directory.to_owned(),
            source,
        })
}

/// A segment without a header and a name yet.
pub struct Spare {
    file: Box<dyn Handle>,
    path: PathBuf,
    seed: u64,
    bytes: u64,
    /// Otherwise it is full of pattern.
    is_sparse: bool,
}

impl Spare {
    pub(crate) fn make(
        directory: &Path,
        bytes: u64,
        is_sparse: bool,
        storage: &dyn Storage,
    ) -> io::Result<Spare> {
        let path = directory.join(SPARE_NAME);
        let made = Spare::fill(&path, bytes, is_sparse, storage);
        if made.is_err() {
            // The file may have taken the last free space, which other users of this disk need too.
            let _none_is_left = storage.remove(&path);
        }
        made
    }

    fn fill(path: &Path, bytes: u64, is_sparse: bool, storage: &dyn Storage) -> io::Result<Spare> {
        let file = storage.create(path)?;
        file.allocate(bytes)?;
        let seed = storage.seed();
        // Where the file system reserves nothing, only writing shows whether there is room.
        if is_sparse && file.length()? == bytes {
            return Ok(Spare { file, path: path.to_owned(), seed, bytes, is_sparse });
        }
        let mut piece = vec![0; FILL_BYTES.min(usize::try_from(bytes).unwrap_or(FILL_BYTES))];
        let mut offset = 0;
        while offset < bytes {
            let left = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
            piece.truncate(left);
            fill_with_pattern(seed, offset, &mut piece);
            for part in piece.chunks(WRITE_BYTES) {
                file.write(part, offset)?;
                offset += part.len() as u64;
            }
            file.sync()?;
        }
        Ok(Spare { file, path: path.to_owned(), seed, bytes, is_sparse: false })
    }

    /// Writes the header and the checkpoint, then renames the file: a file with a segment's name
    /// always has both whole. A checkpoint that is too large is left out; then the segments before
    /// this one stay.
    pub(crate) fn take_into_use(
        self,
        directory: &Path,
        beginning: &Beginning<'_>,
        storage: &dyn Storage,
    ) -> io::Result<Segment> {
        let Spare { file, path: spare_path, seed, bytes, is_sparse } = self;
        let Beginning { number, first, owner, checkpoint } = *beginning;
        let checkpoint = checkpoint.and_then(|(checkpoint, highest)| {
            let bytes_max = usize::try_from(bytes / CHECKPOINT_PART).unwrap_or(usize::MAX);
            Some((checkpoint_block(checkpoint, seed, first, bytes_max)?, highest))
        });
        let highest_before = checkpoint.as_ref().map(|(_, highest)| *highest);
        let owner = owner.clone();
        let header = SegmentHeader { number, first, seed, bytes, owner, highest_before, is_sparse };
        let mut start = header.encode();
        start.extend(checkpoint.into_iter().flat_map(|(block, _)| block));
        let offset = start.len() as u64;
        let horizon = sparse::first_horizon(&header, offset);
        if is_sparse {
            start.extend(sparse::pattern_ahead(seed, offset, horizon));
        }
        file.write(&start, 0)?;
        if !planted!(SegmentHeaderNotSynced) {
            file.sync()?;
        }
        let path = segment_path(directory, number);
        storage.rename(&spare_path, &path)?;
        if !planted!(NameNotSynced) {
            storage.sync_directory(directory)?;
        }
        Ok(Segment { file, path, header, offset, horizon })
    }
}
