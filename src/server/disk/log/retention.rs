//! Determines which segment files of the log are still needed, and deletes the others.
//!
//! Once a snapshot covers a prefix of the log, the log records a *truncation point*. Values for
//! lower slots are then obsolete. The other state in old segments (the cluster's initial
//! configuration, the promised ballot and the members) is repeated in a *checkpoint* at the start
//! of a later segment. The segments before that checkpoint can then be deleted.
//!
//! # Crash safety
//!
//! 1. *The snapshot is durable before the truncation point.* The node appends
//!    [`Record::TruncationPoint`] or [`Record::Installed`] only once the snapshot is durable.
//! 2. *A segment is complete before it is visible.* It is renamed into place after its header and
//!    checkpoint are durable, and records are appended after the rename is durable. A checkpoint is
//!    therefore never torn.
//! 3. *A checkpoint contains everything except values.* In particular, it must list the members.
//!    That is impossible while a membership change is accepted but not yet chosen. A segment that
//!    is created during that time gets no checkpoint, so deletion has to wait for a later segment.
//! 4. *Deletion depends only on durable state.* The segments before a checkpoint are deleted once
//!    all of their values are below a durable truncation point. Truncation points only increase, so
//!    an obsolete segment stays obsolete. Only chosen slots can be below a truncation point, so the
//!    votes for undecided slots are always kept.
//! 5. *Deleted segments may reappear.* Deletions are not synced, so after a power failure some
//!    deleted segments may exist again, possibly damaged. A missing or damaged segment is therefore
//!    an error only if it is still needed. To let recovery decide this, each checkpoint records the
//!    highest slot in the segments before it. If that slot is below the truncation point, those
//!    segments are obsolete.
//!
//! Deletion runs outside the log's writer thread and performs no sync, so it never delays a promise
//! or a vote. Only the writer syncs the directory, once per new segment. If a second thread did so
//! too, the kernel might report a sync error to that thread alone, and the writer would miss it.

use super::queue::slot_of;
use super::segment::{SegmentHeader, segment_path};
use crate::disk::files::Storage;
use crate::telemetry::metrics::LogMetrics;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::checkpoint::{Checkpoint, Summary};
use paxos_ssh_core::paxos::record::Record;
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A segment's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentFile {
    pub number: u64,
    pub bytes: u64,
    /// See [`SegmentHeader::highest_before`].
    pub highest_before: Option<Slot>,
}

impl From<&SegmentHeader> for SegmentFile {
    fn from(header: &SegmentHeader) -> SegmentFile {
        let SegmentHeader { number, bytes, highest_before, .. } = *header;
        SegmentFile { number, bytes, highest_before }
    }
}

/// Tracks which segments may be deleted.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// All files, oldest first.
    files: VecDeque<SegmentFile>,
    /// The Paxos state after all records so far, from which the next checkpoint is made.
    summary: Summary,
    /// The highest slot for which the log has ever held a value.
    highest: Slot,
    /// The last truncation point whose record is durable.
    truncation_point: Slot,
}

impl Retention {
    /// Creates the state for a replay that starts at a segment with this checkpoint.
    pub(crate) fn after(checkpoint: Checkpoint, highest_before: Slot) -> Retention {
        let summary = Summary::after(checkpoint);
        Retention { summary, highest: highest_before, ..Retention::default() }
    }

    /// Adds a segment at the end of the log.
    pub(crate) fn add(&mut self, header: &SegmentHeader) {
        self.files.push_back(header.into());
    }

    /// Adds obsolete files that an earlier process did not delete.
    pub(super) fn add_leftovers(&mut self, leftovers: Vec<SegmentFile>) {
        leftovers.into_iter().rev().for_each(|file| self.files.push_front(file));
    }

    /// Applies the next record.
    #[inline]
    pub(crate) fn apply(&mut self, record: &Record<Bytes>) {
        self.summary.note(record);
        self.highest = self.highest.max(slot_of(record).unwrap_or_default());
    }

    /// Marks all records so far as durable.
    pub(super) fn mark_durable(&mut self) {
        let checkpoint = self.summary.checkpoint();
        self.truncation_point = checkpoint.map_or(Slot(0), |known| known.truncation_point);
    }

    /// Returns the checkpoint for the next segment, and the highest slot that has a value so far.
    ///
    /// Returns `None` if the segment gets no checkpoint, which happens in two cases:
    ///
    /// * A membership change is undecided (rule 3 in the module comment).
    /// * The log has never been truncated, and `expects_truncation` is false. That flag is set once
    ///   the cluster version allows truncation.
    pub(crate) fn checkpoint(&self, expects_truncation: bool) -> Option<(&Checkpoint, Slot)> {
        let checkpoint = self.summary.checkpoint()?;
        let may_truncate = expects_truncation || checkpoint.truncation_point > Slot(1);
        (may_truncate && self.summary.is_complete()).then_some((checkpoint, self.highest))
    }

    /// Returns the slot that a snapshot must cover before `segment` can be deleted, or `None` if no
    /// later segment has a checkpoint.
    pub(super) fn last_needed_for(&self, segment: u64) -> Option<Slot> {
        self.files.iter().filter(|file| file.number > segment).find_map(|file| file.highest_before)
    }

    /// Returns the number of the oldest segment that is still needed.
    pub(super) fn first_needed(&self) -> u64 {
        let first = self.files.iter().rfind(|file| self.can_be_first(file)).or(self.files.front());
        first.map_or(0, |file| file.number)
    }

    /// Returns whether `file` has a checkpoint and all earlier segments are obsolete.
    fn can_be_first(&self, file: &SegmentFile) -> bool {
        let needed_from = if planted!(SegmentDeletedEarly) {
            Slot(self.truncation_point.0.saturating_mul(2))
        } else {
            self.truncation_point
        };
        file.highest_before.is_some_and(|highest| highest < needed_from)
    }

    /// Checks that nothing is missing at the start of the log. Returns the number of the oldest
    /// existing segment if it is segment 1, or if all segments before it are obsolete. Otherwise
    /// returns `None`.
    pub(super) fn complete_from(&self) -> Option<u64> {
        let first = self.files.front()?;
        (first.number == 1 || self.can_be_first(first)).then_some(first.number)
    }

    /// Removes the obsolete segments from the list and returns them.
    fn take_obsolete(&mut self) -> VecDeque<SegmentFile> {
        let first_needed = self.files.iter().rposition(|file| self.can_be_first(file)).unwrap_or(0);
        self.files.drain(..first_needed).collect()
    }

    /// Returns the number of files and their total size.
    pub(crate) fn size(&self) -> (usize, u64) {
        (self.files.len(), self.files.iter().map(|file| file.bytes).sum())
    }

    /// Returns a task that deletes the obsolete segments, if there are any.
    pub(super) fn removal(
        &mut self,
        directory: &Path,
        storage: &Arc<dyn Storage>,
        metrics: &LogMetrics,
    ) -> Option<Removal> {
        let obsolete = self.take_obsolete();
        (!obsolete.is_empty()).then(|| Removal {
            directory: directory.to_owned(),
            obsolete,
            storage: Arc::clone(storage),
            metrics: metrics.clone(),
        })
    }
}

/// A task that deletes obsolete segments. If it fails or is interrupted, the remaining segments are
/// deleted after the next restart.
pub struct Removal {
    directory: PathBuf,
    /// The segments to delete, oldest first.
    obsolete: VecDeque<SegmentFile>,
    storage: Arc<dyn Storage>,
    metrics: LogMetrics,
}

impl Removal {
    /// Deletes the oldest segment. Returns whether there was one.
    ///
    /// # Errors
    /// Any I/O error. The log is unaffected, and the next step tries the same segment again.
    pub fn step(&mut self) -> io::Result<bool> {
        let Some(oldest) = self.obsolete.front() else { return Ok(false) };
        match self.storage.remove(&segment_path(&self.directory, oldest.number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        self.metrics.segments.dec();
        self.metrics.bytes.dec_by(i64::try_from(oldest.bytes).unwrap_or(i64::MAX));
        self.obsolete.pop_front();
        Ok(true)
    }
}
