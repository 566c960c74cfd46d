//! Replays the log at startup.
//!
//! A single pass verifies, decodes and replays each record, holding one block of records in memory
//! at a time.
//!
//! The log consists of numbered segment files, which are deleted once they are obsolete (see
//! [`super::retention`]). A crash during deletion can leave some obsolete files behind, so there
//! may be gaps in the numbering.
//!
//! Replay can start at segment 1, or at any segment with a *checkpoint*, which summarizes the
//! earlier segments. It starts at the oldest such segment. If it finds a missing or damaged
//! segment, it assumes that the segment is obsolete, and starts over at the next checkpoint. That
//! assumption is checked at the end. If it was wrong, recovery fails without modifying the log.

use super::FrameLocation;
use super::index::SlotIndex;
use super::retention::{Retention, SegmentFile};
use super::segment::{SegmentHeader, segment_number, segment_path};
use super::segment_reader::{Block, Segment, SegmentReader};
use crate::disk::files::Storage;
use crate::disk::{LogError, LogOwner};
use crate::formats::log::record::decode_record;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::checkpoint::Checkpoint;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::record::{Record, Recovered, ReplayError};
use std::path::Path;
use std::sync::Arc;

/// A callback that is invoked for each record.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&Record<Bytes>);

/// The result of replaying a directory.
pub(crate) struct Replayed {
    pub recovered: Recovered<Bytes>,
    pub index: SlotIndex<FrameLocation>,
    /// The segment files in the directory.
    pub retention: Retention,
    /// The last segment, ready for appending. `None` if the log is new.
    pub last: Option<Segment>,
}

/// Replays the log in `directory`, and prepares it for appending.
///
/// # Errors
/// See [`LogError`]. A damaged log is left unmodified.
pub(super) fn replay(
    directory: &Path,
    owner: &LogOwner,
    storage: &dyn Storage,
) -> Result<Replayed, LogError> {
    let (mut replayed, last) = read(directory, owner, storage, &mut |_| {})?;
    if let Some(last) = last {
        replayed.last = Some(last.finish()?);
        storage.sync_directory(directory).map_err(|source| LogError::Io {
            action: "sync the directory",
            path: directory.to_owned(),
            source,
        })?;
    }
    Ok(replayed)
}

/// Replays the log without modifying it. Also returns the reader of the last segment, on which the
/// caller must call `finish` before appending.
///
/// # Errors
/// See [`LogError`].
pub(crate) fn read(
    directory: &Path,
    owner: &LogOwner,
    storage: &dyn Storage,
    visit: Visit<'_>,
) -> Result<(Replayed, Option<SegmentReader>), LogError> {
    let numbers = segment_numbers(directory, storage)?;
    let Some(oldest) = numbers.first() else { return Ok((Replayed::new(), None)) };
    // The replayed state and the last segment's reader. It is `None` while replay is looking for a
    // segment at which to start.
    let mut progress: Option<(Replayed, SegmentReader)> = None;
    // The error to report if a skipped segment turns out to be needed.
    let mut damage = missing(directory, oldest.saturating_sub(1));
    let mut expected = *oldest;
    for &number in &numbers {
        let mut before = progress.take();
        if number != expected {
            // A segment is missing, so start over at the next checkpoint.
            (before, damage) = (None, missing(directory, expected));
        }
        expected = number.saturating_add(1);
        let reader = SegmentReader::open(directory, number, owner, storage);
        let is_last = numbers.last() == Some(&number);
        let before = before.map(|(replayed, _)| replayed);
        match reader.and_then(|reader| replay_segment(directory, before, reader, is_last, visit)) {
            Ok(state) => progress = state,
            Err(error) if is_damage(&error) => damage = error,
            Err(error) => return Err(error),
        }
    }

    let Some((mut replayed, last)) = progress else { return Err(damage) };
    replayed.retention.mark_durable();
    // Check that all skipped segments were really obsolete.
    let Some(first) = replayed.retention.complete_from() else { return Err(damage) };
    let Replayed { recovered, retention, .. } = &mut replayed;
    recovered.check().map_err(|error| contradiction(directory, error))?;
    recovered.votes.values_mut().for_each(|vote| detach(&mut vote.entry));
    recovered.learned.values_mut().for_each(detach);
    let leftovers = numbers.iter().take_while(|number| **number < first);
    retention.add_leftovers(leftovers.map(|n| leftover(directory, *n, storage)).collect());
    Ok((replayed, Some(last)))
}

/// Replays one segment. `before` is the result of replaying the preceding segments, if any. Without
/// `before`, the segment must be segment 1 or have a checkpoint; otherwise this function returns
/// `None`.
fn replay_segment(
    directory: &Path,
    before: Option<Replayed>,
    mut reader: SegmentReader,
    is_last: bool,
    visit: Visit<'_>,
) -> Result<Option<(Replayed, SegmentReader)>, LogError> {
    let SegmentHeader { number, first, .. } = reader.header;
    let mut replayed = match (before, reader.checkpoint()?) {
        (Some(before), _) if before.recovered.end != first => {
            let why = "records are missing before this segment".to_owned();
            return Err(LogError::Corrupt { path: reader.path, offset: 0, why });
        }
        (Some(before), _) => before,
        (None, _) if number == 1 => Replayed::new(),
        (None, Some(checkpoint)) => Replayed::after(checkpoint, &reader.header),
        (None, None) => return Ok(None),
    };
    while let Some(block) = reader.next_block(is_last)? {
        replayed.replay_block(directory, &reader, &block, visit)?;
    }
    replayed.retention.add(&reader.header);
    Ok(Some((replayed, reader)))
}

fn missing(directory: &Path, number: u64) -> LogError {
    LogError::Corrupt {
        path: segment_path(directory, number),
        offset: 0,
        why: "the file is missing, but later segments exist".into(),
    }
}

fn contradiction(directory: &Path, error: ReplayError) -> LogError {
    LogError::Contradiction { path: directory.to_owned(), error }
}

/// Returns whether `error` indicates a damaged segment, which is harmless if the segment is
/// obsolete.
fn is_damage(error: &LogError) -> bool {
    matches!(
        error,
        LogError::Corrupt { .. } | LogError::Record { .. } | LogError::Contradiction { .. }
    )
}

/// Describes an obsolete segment that was not deleted. Its length is only used for metrics.
fn leftover(directory: &Path, number: u64, storage: &dyn Storage) -> SegmentFile {
    let length = storage.open(&segment_path(directory, number)).and_then(|file| file.length());
    SegmentFile { number, bytes: length.unwrap_or(0), highest_before: None }
}

impl Replayed {
    fn new() -> Replayed {
        let recovered = Recovered::default();
        let index = SlotIndex::after(Slot(0));
        Replayed { recovered, index, retention: Retention::default(), last: None }
    }

    /// Returns the initial state for a replay that starts at a segment with this checkpoint.
    fn after(checkpoint: Checkpoint, header: &SegmentHeader) -> Replayed {
        Replayed {
            index: SlotIndex::after(checkpoint.chosen),
            recovered: Recovered::after(checkpoint.clone(), header.first),
            retention: Retention::after(checkpoint, header.highest_before.unwrap_or_default()),
            last: None,
        }
    }

    fn replay_block(
        &mut self,
        directory: &Path,
        reader: &SegmentReader,
        block: &Block,
        visit: Visit<'_>,
    ) -> Result<(), LogError> {
        for frame in &block.frames {
            let offset = block.offset + frame.at as u64;
            let record = decode_record(&frame.record).map_err(|error| LogError::Record {
                path: reader.path.clone(),
                offset,
                error,
            })?;
            visit(&record);
            let replayed = self.recovered.replay(record.clone());
            replayed.map_err(|error| contradiction(directory, error))?;
            if let Some(missing) = self.recovered.missing {
                // A slot was marked as chosen, but its value was in a deleted segment. Segments are
                // only deleted once a snapshot covers them, so the index does not need the slot.
                self.index.drop_below(missing.next());
            }
            self.index.apply(&record, |_| FrameLocation::on_disk(reader.header.number, offset));
            self.retention.apply(&record);
        }
        Ok(())
    }
}

/// Copies a command out of the block that it was read from, so that it does not keep the whole
/// block in memory.
fn detach(entry: &mut Arc<Entry<Bytes>>) {
    if let Payload::Command(command) = &entry.payload {
        let payload = Payload::Command(Bytes::copy_from_slice(command));
        *entry = Arc::new(Entry { stamp: entry.stamp, payload });
    }
}

/// Returns the segment numbers in ascending order. Other files are ignored.
fn segment_numbers(directory: &Path, storage: &dyn Storage) -> Result<Vec<u64>, LogError> {
    let failed = |source| LogError::Io { action: "list", path: directory.to_owned(), source };
    let names = storage.list(directory).map_err(failed)?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}
