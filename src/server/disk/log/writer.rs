//! The log's writer, implemented as a state machine.
//!
//! The writer uses group commit. It writes all queued records to the current segment file as one
//! *block*, syncs the file, and reports the result. A batch that exceeds the block size or the rest
//! of the segment is split into several blocks. Each block is synced before the next is written, so
//! a crash can tear only the last block.
//!
//! A regular segment is filled in advance with a pattern, which lets recovery recognize a torn
//! block. In a *sparse* segment, the pattern covers only part of the file. A block that does not
//! fit within that part needs a commit *mark* to show that it is complete. The mark is written
//! after the block has been synced, and takes a second sync (see `sparse`).
//!
//! The writer never sleeps, reads a clock or starts a thread. It is driven through
//! [`Writer::step`], by the log's thread in production and by the simulator in tests. The simulator
//! can crash the node between or during steps. Preparing the next segment ([`Writer::preparation`])
//! and deleting old segments ([`Writer::removal`]) are separate tasks, which can run concurrently
//! on any thread.
//!
//! A segment can only be deleted if a later segment starts with a *checkpoint*, a summary of the
//! earlier state. If a segment is damaged and no checkpoint follows it yet, the writer starts a new
//! segment early in order to write one. The damaged segment can then be deleted after the next
//! snapshot.
//!
//! The caller must retry a step if the disk is full, or if a new segment fails before it gets its
//! name. Such a segment is not part of the log yet, and the next attempt uses a new file. Any other
//! error is a [`Failure`], after which the writer must not be used. The state on disk is then
//! unknown, and an acceptor that may have lost its votes must not vote again.

use super::LogSettings;
use super::queue::{SharedLog, WrittenRecord};
pub use super::retention::Removal;
use super::retention::Retention;
use super::segment::{BLOCK_BYTES_MAX, BlockBuilder, HEADER_BYTES};
use super::segment_reader::Segment;
use super::spare::SegmentStart;
pub use super::spare::Spare;
use super::sparse::{self, MARK_BYTES};
use crate::disk::files::{RenameError, Storage, is_out_of_space};
use crate::disk::scrub::Extent;
use crate::disk::{LogEvent, Obstacle};
use crate::telemetry::watchdog::Work;
use bytes::Bytes;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use paxos_ssh_interface::log::{error, info};
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The next segment is prepared once `1 / PREPARED_AT_PART` of the current segment is used.
///
/// Preparing it this early detects a full disk while the log can still be written. The node then
/// rejects new data, but the rest of the current segment (8 MiB by default) can hold about fifty
/// thousand delete commands. Clients can thus free disk space by deleting keys, which makes the
/// next snapshot smaller.
const PREPARED_AT_PART: u64 = 2;

/// The result of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// There was nothing to do.
    Idle,
    /// A block was written; further steps make it durable.
    Written,
    /// Every record before this position will survive a crash.
    Durable(LogPosition),
    /// The next block does not fit in the segment, or a damaged segment requires an early switch.
    /// The next step starts a new segment, using the prepared file if one has been passed to
    /// [`Writer::provide`].
    SegmentFull,
    /// The writer has switched to a new segment.
    Rotated,
    /// The disk is full. The next step retries the same operation.
    NoRoom,
    /// A new segment could not be added, and the log is unchanged. The next step tries again.
    Blocked,
}

/// A failed write or sync, after which the log must not be used.
#[derive(Debug)]
pub struct Failure {
    /// The operation that failed, as a verb.
    pub action: &'static str,
    /// The path that it failed on.
    pub path: PathBuf,
    /// The operating system's error.
    pub error: io::Error,
}

/// The part of the log that writes.
pub struct Writer {
    shared: Arc<SharedLog>,
    directory: PathBuf,
    segment: Segment,
    /// Tracks all segments, including the current segment.
    retention: Retention,
    /// The position of the next record to be written.
    position: LogPosition,
    settings: LogSettings,
    storage: Arc<dyn Storage>,
    block: BlockBuilder,
    /// Records that have been taken from the queue but are not yet in a block.
    batch: VecDeque<Record<Bytes>>,
    /// The records in the block, kept until it is durable.
    written: Vec<WrittenRecord>,
    /// Set only if the current block needs a commit mark. The writer follows such a block with more
    /// of the fill pattern, and this is the file offset at which that pattern ends.
    next_horizon: Option<u64>,
    /// A block with a commit mark is synced twice. This is how long the first sync took.
    first_sync: Duration,
    state: WriterState,
    spare: Option<Spare>,
    /// Whether the node has been notified that the disk is full.
    full: bool,
    /// The last damaged segment that caused an early switch to a new segment.
    left_damaged: Option<u64>,
    /// Whether that switch failed. It is tried again when the damage is next reported.
    has_early_switch_failed: bool,
    /// The range of the log that is durable and still needed, as last stored in `shared`.
    extent: Option<Extent>,
}

/// What the next step does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriterState {
    /// Fill a block.
    Ready,
    /// Write the filled block.
    Filled,
    /// Sync the block, and then write its mark.
    Unmarked,
    /// Retry writing the mark after a disk-full error.
    Marking,
    /// Sync the block or mark that was just written.
    Unsynced,
    /// Begin a new segment.
    SegmentFull,
    /// Start a new segment early because of a damaged segment, if there is disk space.
    SegmentDamaged,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<SharedLog>,
        directory: &Path,
        segment: Segment,
        retention: Retention,
        position: LogPosition,
        settings: LogSettings,
        storage: Arc<dyn Storage>,
    ) -> Writer {
        let mut writer = Writer {
            shared,
            directory: directory.to_owned(),
            segment,
            retention,
            position,
            settings,
            storage,
            block: BlockBuilder::default(),
            batch: VecDeque::new(),
            written: Vec::new(),
            next_horizon: None,
            first_sync: Duration::ZERO,
            state: WriterState::Ready,
            spare: None,
            full: false,
            left_damaged: None,
            has_early_switch_failed: false,
            extent: None,
        };
        writer.publish_extent();
        writer
    }

    /// Stores the range of the log that is durable and still needed in `shared`, for the scrubber.
    fn publish_extent(&mut self) {
        let first_segment = self.retention.first_needed();
        let last_segment = self.segment.header.number;
        // Looking up the file's identity costs a system call, so do it only once per segment.
        let previous = self.extent.filter(|it| it.last_segment == last_segment);
        let open_file = previous.map_or_else(|| self.segment.file.identity(), |it| it.open_file);
        let extent = Extent { first_segment, last_segment, end: self.segment.offset, open_file };
        self.shared.set_extent(*self.extent.insert(extent));
    }

    /// Handles a report of a damaged segment, and returns whether a new segment must be started.
    /// That is necessary if no checkpoint follows the damaged segment yet.
    ///
    /// If a checkpoint does follow, this records in `shared` which slot a snapshot must cover
    /// before the damaged segment can be deleted.
    fn must_rotate_early(&mut self) -> bool {
        let Some((damaged, is_new)) = self.shared.take_damaged_segment() else { return false };
        if is_new && std::mem::take(&mut self.has_early_switch_failed) {
            self.left_damaged = None;
        }
        if let Some(last) = self.retention.last_needed_for(damaged) {
            self.shared.damage_ends_at(damaged, last);
            return false;
        }
        // Rotate only if the new segment would get a checkpoint, and only once per damaged segment.
        self.retention.checkpoint(self.shared.expects_truncation()).is_some()
            && self.left_damaged.replace(damaged) != Some(damaged)
    }

    /// Starts a new segment early. If that fails, the writer continues in the current segment.
    fn rotate_early(&mut self) -> Result<Step, Failure> {
        match self.switch_segment() {
            Ok(()) => Ok(Step::Rotated),
            Err(RenameError::NotRenamed(_)) => {
                self.has_early_switch_failed = true;
                self.state = WriterState::Ready;
                self.step()
            }
            Err(RenameError::Uncertain(error)) => Err(self.rotation_failure(error)),
        }
    }

    /// Returns whether the next segment should use the sparse format, which is faster for large
    /// records. The decision is based on the average record size in the current segment.
    fn wants_sparse(&self) -> bool {
        let Segment { header, offset, .. } = &self.segment;
        let records = self.position.0 - header.first.0;
        let bytes = offset - HEADER_BYTES as u64;
        self.shared.allows_sparse_segments() && sparse::is_worthwhile(records, bytes, header.bytes)
    }

    /// Returns whether all records taken from the queue are durable.
    pub fn is_at_rest(&self) -> bool {
        self.state == WriterState::Ready && self.batch.is_empty()
    }

    /// Returns whether the writer has work to do: a sync has been requested for queued records, or
    /// a damaged segment has been reported.
    pub fn is_wanted(&self) -> bool {
        self.shared.has_urgent_work()
    }

    /// Takes the next step.
    ///
    /// # Errors
    /// When the disk failed; the log must not be used afterwards.
    pub fn step(&mut self) -> Result<Step, Failure> {
        match self.state {
            WriterState::Ready => {
                if self.must_rotate_early() {
                    self.state = WriterState::SegmentDamaged;
                    return Ok(Step::SegmentFull);
                }
                if self.batch.is_empty() {
                    self.batch = self.shared.take_queue();
                }
                if self.batch.is_empty() {
                    return Ok(Step::Idle);
                }
                self.fill_block();
                if self.written.is_empty() {
                    self.state = WriterState::SegmentFull;
                    return Ok(Step::SegmentFull);
                }
                self.write_block()
            }
            WriterState::Filled => self.write_block(),
            WriterState::Unmarked => {
                self.sync()?;
                self.state = WriterState::Marking;
                self.write_mark()
            }
            WriterState::Marking => self.write_mark(),
            WriterState::Unsynced => self.sync_block(),
            WriterState::SegmentFull => self.rotate(),
            WriterState::SegmentDamaged => self.rotate_early(),
        }
    }

    /// Reports a step and its duration to the node.
    pub fn report(&mut self, step: Step, took: Duration, on_event: &mut impl FnMut(LogEvent)) {
        match step {
            Step::NoRoom if !self.full => {
                self.full = true;
                self.shared.set_has_space(false);
                self.shared.metrics.disk_full.set(1);
                error!(
                    "no disk space for the log; this node accepts no writes until space is freed; \
                     no data is lost"
                );
                on_event(LogEvent::Full);
            }
            Step::Written if self.next_horizon.is_some() => self.first_sync = took,
            Step::Durable(position) => {
                let took = took + std::mem::take(&mut self.first_sync);
                self.shared.metrics.sync_seconds.observe(took);
                if self.full {
                    self.full = false;
                    self.shared.set_has_space(true);
                    self.shared.metrics.disk_full.set(0);
                    info!("disk space for the log is available again");
                    on_event(LogEvent::Room);
                }
                on_event(LogEvent::Durable { position, took });
            }
            Step::Idle
            | Step::Written
            | Step::SegmentFull
            | Step::Rotated
            | Step::NoRoom
            | Step::Blocked => {}
        }
    }

    /// Returns a task that prepares the next segment, if that is due. The task can run on any
    /// thread, and can be retried while the disk is full.
    pub fn preparation(&self) -> Option<impl Fn() -> io::Result<Spare> + Send + 'static> {
        let is_early = self.segment.offset <= self.segment.header.bytes / PREPARED_AT_PART;
        if self.spare.is_some() || is_early {
            return None;
        }
        let directory = self.directory.clone();
        let storage = self.storage.clone();
        let bytes = self.settings.segment_bytes;
        let shared = Arc::clone(&self.shared);
        let is_sparse = self.wants_sparse();
        Some(move || {
            let made = Spare::make(&directory, bytes, is_sparse, &*storage);
            shared.set_has_space(!made.as_ref().is_err_and(is_out_of_space));
            made
        })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns whether the disk had enough space at the last attempt to create a segment.
    pub fn has_room(&self) -> bool {
        self.shared.has_space()
    }

    /// Supplies a prepared segment file. Otherwise the writer creates the file when it needs it.
    pub fn provide(&mut self, spare: Spare) {
        self.spare = Some(spare);
    }

    /// Returns a task that deletes the obsolete segments, if there are any. The task can run on any
    /// thread at any time. No segment is included in more than one task.
    pub fn removal(&mut self) -> Option<Removal> {
        self.retention.removal(&self.directory, &self.storage, &self.shared.metrics)
    }

    /// Moves as many records into a block as fit in the rest of the segment. The block stays empty
    /// if the first record does not fit.
    fn fill_block(&mut self) {
        let Segment { header, offset, horizon, .. } = &self.segment;
        let for_mark = if header.is_sparse { MARK_BYTES as u64 } else { 0 };
        let space = (header.bytes - offset).saturating_sub(for_mark);
        let bytes_max = usize::try_from(space).map_or(BLOCK_BYTES_MAX, |r| r.min(BLOCK_BYTES_MAX));
        self.written = Vec::with_capacity(self.batch.len());
        self.block.start();
        while let Some(record) = self.batch.front() {
            let Some(frame_at) = self.block.push(record, bytes_max) else { break };
            let position = LogPosition(self.position.0 + self.written.len() as u64);
            self.written.push(WrittenRecord::new(record, position, frame_at));
            self.retention.apply(record);
            self.batch.pop_front();
        }

        let is_segment_empty = self.segment.header.first == self.position;
        let is_stuck = self.written.is_empty() && is_segment_empty;
        assert!(!is_stuck, "a record is larger than a segment or a block");
        if !self.written.is_empty() {
            let bytes = self.block.finished_bytes() as u64;
            self.next_horizon = sparse::needs_mark(header, *horizon, offset + bytes)
                .then(|| sparse::horizon_after(header, bytes, offset + for_mark + bytes));
            self.block.finish(header.seed, self.block_offset(), self.position);
        }
    }

    /// Returns the offset of the current block, leaving space for its mark if it needs one.
    fn block_offset(&self) -> u64 {
        self.segment.offset + self.next_horizon.map_or(0, |_| MARK_BYTES as u64)
    }

    fn write_block(&mut self) -> Result<Step, Failure> {
        self.shared.beat.busy(Work::Writing);
        self.state = WriterState::Filled;
        let Segment { file, header, .. } = &self.segment;
        let written = file.write(self.block.bytes(), self.block_offset());
        let Some(horizon) = self.next_horizon else {
            return self.after_write(written, WriterState::Unsynced);
        };
        let end = self.block_offset() + self.block.bytes().len() as u64;
        let ahead = sparse::pattern_ahead(header.seed, end, horizon);
        self.after_write(written.and_then(|()| file.write(&ahead, end)), WriterState::Unmarked)
    }

    fn write_mark(&mut self) -> Result<Step, Failure> {
        self.shared.beat.busy(Work::Writing);
        let Segment { file, header, offset, .. } = &self.segment;
        let written = file.write(&sparse::mark(header.seed, *offset), *offset);
        self.after_write(written, WriterState::Unsynced)
    }

    /// Moves to the state `next` if the write succeeded. On a full disk, keeps the state for a
    /// retry.
    fn after_write(&mut self, written: io::Result<()>, next: WriterState) -> Result<Step, Failure> {
        match written {
            Err(error) if !is_out_of_space(&error) => {
                Err(Failure { action: "write to", path: self.segment.path.clone(), error })
            }
            Err(_) if !planted!(FullIsWritten) => Ok(Step::NoRoom),
            _ => {
                self.state = next;
                Ok(Step::Written)
            }
        }
    }

    fn sync(&self) -> Result<(), Failure> {
        self.shared.beat.busy(Work::Syncing);
        let Segment { file, path, .. } = &self.segment;
        let mut synced = if planted!(SyncSkipped) { Ok(()) } else { file.sync() };
        if synced.is_err() && planted!(SyncTriedAgain) {
            synced = file.sync();
        }
        synced.map_err(|error| Failure { action: "sync", path: path.clone(), error })
    }

    fn sync_block(&mut self) -> Result<Step, Failure> {
        self.sync()?;
        let offset = self.block_offset();
        let block_bytes = self.block.bytes().len() as u64;
        let metrics = &self.shared.metrics;
        metrics.written_bytes.inc_by(block_bytes);
        metrics.records.inc_by(self.written.len() as u64);
        self.shared.mark_durable(&self.written, self.segment.header.number, offset);
        self.segment.offset = offset + block_bytes;
        self.segment.horizon = self.next_horizon.unwrap_or(self.segment.horizon);
        self.position = LogPosition(self.position.0 + self.written.len() as u64);
        self.retention.mark_durable();
        self.publish_extent();
        self.state = WriterState::Ready;
        if planted!(PositionOffByOne) {
            return Ok(Step::Durable(LogPosition(self.position.0 + 1)));
        }
        Ok(Step::Durable(self.position))
    }

    /// Switches to a new segment, because the current segment is full.
    fn rotate(&mut self) -> Result<Step, Failure> {
        let (step, obstacle) = match self.switch_segment() {
            Ok(()) => (Step::Rotated, None),
            Err(RenameError::NotRenamed(error)) if is_out_of_space(&error) => (Step::NoRoom, None),
            Err(RenameError::NotRenamed(error)) => {
                (Step::Blocked, Some(Obstacle::new("add a segment to", &self.directory, &error)))
            }
            Err(RenameError::Uncertain(error)) => return Err(self.rotation_failure(error)),
        };
        self.shared.set_writer_obstacle(obstacle);
        Ok(step)
    }

    fn rotation_failure(&self, error: io::Error) -> Failure {
        Failure { action: "add a segment to", path: self.directory.clone(), error }
    }

    /// Adds a segment, and continues in it.
    fn switch_segment(&mut self) -> Result<(), RenameError> {
        self.shared.beat.busy(Work::NewSegment);
        let segment = match self.spare.take().map(|prepared| self.activate(prepared)) {
            // The prepared file may have been deleted since it was created, so try a new file.
            None | Some(Err(RenameError::NotRenamed(_))) => {
                let bytes = self.settings.segment_bytes;
                let spare =
                    Spare::make(&self.directory, bytes, self.wants_sparse(), &*self.storage);
                self.activate(spare.map_err(RenameError::NotRenamed)?)?
            }
            Some(activated) => activated?,
        };
        let bytes = i64::try_from(segment.header.bytes).unwrap_or(i64::MAX);
        self.retention.add(&segment.header);
        self.segment = segment;
        self.shared.metrics.segments.inc();
        self.shared.metrics.bytes.inc_by(bytes);
        self.shared.set_has_space(true);
        self.state = WriterState::Ready;
        self.publish_extent();
        if self.must_rotate_early() {
            self.state = WriterState::SegmentDamaged;
        }
        Ok(())
    }

    /// Turns `spare` into the segment that follows the current segment.
    fn activate(&self, spare: Spare) -> Result<Segment, RenameError> {
        let Segment { header, .. } = &self.segment;
        let beginning = SegmentStart {
            number: header.number + 1,
            first: self.position,
            owner: &header.owner,
            checkpoint: self.retention.checkpoint(self.shared.expects_truncation()),
        };
        spare.activate(&self.directory, &beginning, &*self.storage)
    }
}
