//! Creates new segment files for the log.
//!
//! A *spare* segment is preallocated under a temporary name. It is normally filled with the
//! pseudo-random pattern that recovery uses to detect torn writes (see `segment`). A segment that
//! is preallocated but not filled is called *sparse*.
//!
//! When the log needs a new segment, the spare gets a header and is renamed. It may also get a
//! *checkpoint*, which summarizes the earlier segments so that they can be deleted.

use super::LogSettings;
use super::segment::{SegmentHeader, checkpoint_block, fill_with_pattern, segment_path};
use super::segment_reader::Segment;
use super::sparse;
use crate::disk::files::{Handle, RenameError, Storage};
use crate::disk::{LogError, LogOwner};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::checkpoint::Checkpoint;
use paxos_ssh_core::paxos::record::LogPosition;
use std::io;
use std::path::{Path, PathBuf};

/// The file name of the spare segment. A file left by an earlier process is overwritten.
const SPARE_NAME: &str = "spare";

/// A new segment is filled and synced in chunks of this size. A concurrent sync of the log then has
/// to wait for at most one chunk to be written, instead of a whole segment.
const FILL_BYTES: usize = 1024 * 1024;

/// The size of each write within a chunk. Large writes can make Linux cache the file in large
/// groups of pages (folios). That would slow down later appends, because ext4 visits every block of
/// a folio on each write and sync.
const WRITE_BYTES: usize = 64 * 1024;

/// A checkpoint may use at most `1 / CHECKPOINT_PART` of a segment, so that the largest record
/// still fits after it. A checkpoint grows with the number of cluster members. Even in the smallest
/// configurable segment (8 MiB), the limit allows for thousands of members.
const CHECKPOINT_PART: u64 = 4;

/// The initial contents of a new segment.
pub(crate) struct SegmentStart<'a> {
    pub number: u64,
    /// The log position of the segment's first record.
    pub first: LogPosition,
    pub owner: &'a LogOwner,
    /// The checkpoint to write, if any. It is paired with the highest slot for which the earlier
    /// segments contain a value.
    pub checkpoint: Option<(&'a Checkpoint, Slot)>,
}

/// Creates the first segment of a new log.
pub(crate) fn first_segment(
    directory: &Path,
    owner: &LogOwner,
    settings: LogSettings,
    storage: &dyn Storage,
) -> Result<Segment, LogError> {
    let beginning = SegmentStart { number: 1, first: LogPosition(0), owner, checkpoint: None };
    Spare::make(directory, settings.segment_bytes, false, storage)
        .and_then(|spare| Ok(spare.activate(directory, &beginning, storage)?))
        .map_err(|source| LogError::Io {
            action: "create the first segment in",
            path: directory.to_owned(),
            source,
        })
}

/// A preallocated segment file that has no header or final name yet.
pub struct Spare {
    file: Box<dyn Handle>,
    path: PathBuf,
    seed: u64,
    bytes: u64,
    /// Whether the file was only allocated, without being filled with the pattern.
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
            // Remove the incomplete file. It may have filled the disk, and other writers need the
            // space.
            let _ = storage.remove(&path);
        }
        made
    }

    fn fill(path: &Path, bytes: u64, is_sparse: bool, storage: &dyn Storage) -> io::Result<Spare> {
        let file = storage.create(path)?;
        file.allocate(bytes)?;
        let seed = storage.seed();
        // A sparse segment needs no filling, unless `allocate` had no effect because the file
        // system cannot preallocate. In that case, create a regular, filled segment instead, so
        // that a full disk is detected now and not during a later append.
        if is_sparse && file.length()? == bytes {
            return Ok(Spare { file, path: path.to_owned(), seed, bytes, is_sparse });
        }
        let mut chunk = vec![0; FILL_BYTES.min(usize::try_from(bytes).unwrap_or(FILL_BYTES))];
        let mut offset = 0;
        while offset < bytes {
            let left = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
            chunk.truncate(left);
            fill_with_pattern(seed, offset, &mut chunk);
            for part in chunk.chunks(WRITE_BYTES) {
                file.write(part, offset)?;
                offset += part.len() as u64;
            }
            file.sync()?;
        }
        Ok(Spare { file, path: path.to_owned(), seed, bytes, is_sparse: false })
    }

    /// Turns the spare into a segment of the log. The file is renamed only after the header and the
    /// checkpoint have been written, so a crash cannot leave a segment in which they are
    /// incomplete.
    ///
    /// A checkpoint that is too large is omitted. The earlier segments then cannot be deleted yet.
    pub(crate) fn activate(
        self,
        directory: &Path,
        beginning: &SegmentStart<'_>,
        storage: &dyn Storage,
    ) -> Result<Segment, RenameError> {
        let Spare { file, path: spare_path, seed, bytes, is_sparse } = self;
        let SegmentStart { number, first, owner, checkpoint } = *beginning;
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
        // A regular segment is already full of the pattern. A sparse one gets only a short stretch
        // of it now, which ends at the offset `horizon`.
        let horizon = sparse::first_horizon(&header, offset);
        if is_sparse {
            start.extend(sparse::pattern_ahead(seed, offset, horizon));
        }
        write_start(&*file, &start, &spare_path, storage).map_err(|error| {
            // Remove the file, so that a file whose sync has failed is never used again.
            let _ = storage.remove(&spare_path);
            RenameError::NotRenamed(error)
        })?;

        let path = segment_path(directory, number);
        if planted!(NameNotSynced) {
            storage.rename(&spare_path, &path).map_err(RenameError::of_rename)?;
        } else {
            storage.rename_durably(directory, &spare_path, &path)?;
        }
        Ok(Segment { file, path, header, offset, horizon })
    }
}

/// Durably writes the start of a segment to the spare, which is open as `file`.
fn write_start(
    file: &dyn Handle,
    start: &[u8],
    path: &Path,
    storage: &dyn Storage,
) -> io::Result<()> {
    file.write(start, 0)?;
    if !planted!(SegmentHeaderNotSynced) {
        file.sync()?;
    }
    // Check that `path` still refers to the spare. If another file has taken its name, the caller's
    // rename would make that file a part of the log. A deleted spare needs no check, because the
    // rename then fails.
    if storage.open(path).is_ok_and(|named| named.identity() != file.identity()) {
        return Err(io::Error::other("the prepared segment was replaced with another file"));
    }
    Ok(())
}
