//! The state shared by the node's thread and the log's writer. It contains the queue of records to
//! write, and the status of disk space and of damaged segment files.

use super::index::SlotIndex;
use super::{EntrySource, FrameLocation, LocationIndex};
use crate::disk::scrub::Extent;
use crate::disk::{LAZY_SYNC, LOG_IS_GONE, LogDamage, LogError, Obstacle, command_bytes};
use crate::telemetry::metrics::LogMetrics;
use crate::telemetry::watchdog::{Beat, Work};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use paxos_ssh_interface::log::{error, info, warn};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// When the size of the queue is computed, each record counts as the size of its command plus this
/// fixed overhead.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// The queue is flushed as soon as it reaches this size, even if no sync was requested. Otherwise
/// records could wait for up to [`LAZY_SYNC`], and in that time a node that is catching up can
/// queue more than a hundred megabytes.
const LAZY_BYTES_MAX: usize = 2 << 20;

const NEW_DAMAGE: LogDamage =
    LogDamage { unreadable: Slot(0), last: None, is_directory_missing: false };

/// The state shared by the node's thread and the writer. No lock is held during a system call.
pub(crate) struct SharedLog {
    state: Mutex<QueueState>,
    /// Signalled when a sync is requested or the log is closing.
    wake: Condvar,
    /// Whether the disk was full when the log last tried to create a segment.
    lacks_space: AtomicBool,
    /// Whether the disk was full because it had no free inodes.
    lacks_inodes: AtomicBool,
    /// See [`crate::disk::Log::expect_truncation`].
    expects_truncation: AtomicBool,
    /// See [`crate::disk::Log::allow_sparse_segments`].
    allows_sparse: AtomicBool,
    pub metrics: LogMetrics,
    /// The writer's watchdog heartbeat.
    pub beat: Beat,
}

struct QueueState {
    queue: VecDeque<Record<Bytes>>,
    /// Size of the records that are appended and not yet durable.
    waiting_bytes: usize,
    /// Whether a sync has been requested for the queued records.
    sync_requested: bool,
    /// Whether the writer is waiting on `wake`. If it is not, `sync` skips the notification, which
    /// would cost a system call.
    is_asleep: bool,
    stopping: bool,
    locations: LocationIndex,
    /// The range of segments that is durable and still needed.
    extent: Extent,
    /// The number of the newest damaged segment that the log still needs, and details of the
    /// damage.
    damage: Option<(u64, LogDamage)>,
    /// Whether damage that the writer has yet to handle was reported since it last checked.
    is_damage_new: bool,
    /// Whether the log's directory was missing at the last check.
    is_directory_missing: bool,
    /// The retryable I/O error, if any, that keeps the writer from adding a segment.
    writer_obstacle: Option<Obstacle>,
    /// The retryable I/O error, if any, that keeps the scrubber from checking the files.
    scrub_obstacle: Option<Obstacle>,
}

/// The metadata that the writer keeps for an encoded record until the record is durable.
pub(crate) struct WrittenRecord {
    pub position: LogPosition,
    /// The slot for which the record holds a value, if any.
    pub slot: Option<Slot>,
    /// The amount that the record contributes to `waiting_bytes`.
    pub bytes: usize,
    /// The record's offset within its block.
    pub frame_at: usize,
}

impl WrittenRecord {
    #[inline]
    pub(crate) fn new(
        record: &Record<Bytes>,
        position: LogPosition,
        frame_at: usize,
    ) -> WrittenRecord {
        WrittenRecord { position, slot: slot_of(record), bytes: record_bytes(record), frame_at }
    }
}

impl SharedLog {
    pub(crate) fn new(
        index: SlotIndex<FrameLocation>,
        metrics: LogMetrics,
        beat: Beat,
    ) -> SharedLog {
        let locations = LocationIndex { index, waiting: VecDeque::new() };
        let queue = VecDeque::new();
        let state = QueueState {
            queue,
            waiting_bytes: 0,
            sync_requested: false,
            is_asleep: false,
            stopping: false,
            locations,
            extent: Extent::default(),
            damage: None,
            is_damage_new: false,
            is_directory_missing: false,
            writer_obstacle: None,
            scrub_obstacle: None,
        };
        let state = Mutex::new(state);
        let wake = Condvar::new();
        let (lacks_space, lacks_inodes, expects_truncation, allows_sparse) = Default::default();
        SharedLog {
            state,
            wake,
            lacks_space,
            lacks_inodes,
            expects_truncation,
            allows_sparse,
            metrics,
            beat,
        }
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("a panic while holding this lock aborts the process")
    }

    /// Queues records, the first at position `end`. Returns the new end.
    pub(crate) fn append(&self, mut end: LogPosition, records: Vec<Record<Bytes>>) -> LogPosition {
        let mut state = self.state();
        for record in &records {
            state.waiting_bytes += record_bytes(record);
            state.locations.index_queued(end, record);
            end = LogPosition(end.0 + 1);
        }
        state.queue.extend(records);
        self.count_queue(&state);
        if state.waiting_bytes >= LAZY_BYTES_MAX {
            drop(state);
            self.sync();
        }
        end
    }

    fn count_queue(&self, state: &QueueState) {
        self.metrics.queued_bytes.set(i64::try_from(state.waiting_bytes).unwrap_or(i64::MAX));
    }

    /// Requests that all queued records are written now.
    pub(crate) fn sync(&self) {
        let mut state = self.state();
        state.sync_requested = true;
        if std::mem::take(&mut state.is_asleep) {
            drop(state);
            self.wake.notify_one();
        }
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.state().waiting_bytes
    }

    /// Returns `false` if the disk is known to have no space for the next segment.
    pub(crate) fn has_space(&self) -> bool {
        !self.lacks_space.load(Ordering::Relaxed)
    }

    pub(super) fn lacks_inodes(&self) -> bool {
        !self.has_space() && self.lacks_inodes.load(Ordering::Relaxed)
    }

    /// After a disk-full error in `directory`, records whether the cause is a lack of inodes.
    pub(super) fn check_inodes(&self, directory: &std::path::Path) {
        self.lacks_inodes.store(crate::disk::files::lacks_inodes(directory), Ordering::Relaxed);
    }

    /// Records whether there is disk space for the next segment.
    pub(super) fn set_has_space(&self, has_space: bool) {
        self.lacks_space.store(!has_space, Ordering::Relaxed);
    }

    pub(super) fn expects_truncation(&self) -> bool {
        self.expects_truncation.load(Ordering::Relaxed)
    }

    pub(crate) fn expect_truncation(&self) {
        self.expects_truncation.store(true, Ordering::Relaxed);
    }

    pub(super) fn allows_sparse_segments(&self) -> bool {
        self.allows_sparse.load(Ordering::Relaxed)
    }

    pub(super) fn allow_sparse_segments(&self) {
        self.allows_sparse.store(true, Ordering::Relaxed);
    }

    pub(crate) fn extent(&self) -> Extent {
        self.state().extent
    }

    /// Sets the range of segments that the log still needs. Damage in a segment before that range
    /// is forgotten.
    pub(super) fn set_extent(&self, extent: Extent) {
        let mut state = self.state();
        state.extent = extent;
        state.damage.take_if(|(segment, _)| *segment < extent.first_segment);
    }

    /// Records that `segment` is unreadable. `slot` is the slot whose read failed, if known.
    pub(crate) fn report_damage(&self, segment: u64, slot: Option<Slot>, error: &LogError) {
        let mut state = self.state();
        if segment < state.extent.first_segment {
            return;
        }
        // Only the newest damaged segment is tracked, because deleting it also deletes all older
        // ones.
        let is_new = state.damage.is_none_or(|(tracked, _)| tracked < segment);
        let (tracked, damage) = state.damage.get_or_insert((segment, NEW_DAMAGE));
        damage.unreadable = damage.unreadable.max(slot.unwrap_or_default());
        if is_new {
            (*tracked, damage.last) = (segment, None);
        }
        state.is_damage_new = damage.last.is_none();
        drop(state);
        self.metrics.unreadable.inc();
        if is_new {
            // The error's full text includes advice for a node that cannot start. That advice does
            // not apply to a running node, so leave it out.
            let error = match error {
                LogError::Corrupt { path, offset, why } => {
                    format!("{} is damaged at byte {offset}: {why}", path.display())
                }
                other => other.to_string(),
            };
            error!(
                %error,
                "a log file cannot be read back; a snapshot will replace it. Do not restart this \
                 node while its status reports the damage, and check its disk"
            );
            // Wake the writer, so that it handles the damage.
            self.sync();
        }
    }

    pub(crate) fn damage(&self) -> Option<LogDamage> {
        let state = self.state();
        let is_directory_missing = state.is_directory_missing;
        let damage = state.damage.map(|(_, damage)| damage);
        let damage = damage.or(is_directory_missing.then_some(NEW_DAMAGE))?;
        Some(LogDamage { is_directory_missing, ..damage })
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let state = self.state();
        if state.is_directory_missing {
            // A missing directory is reported as damage instead.
            return None;
        }
        state.writer_obstacle.as_ref().or(state.scrub_obstacle.as_ref()).cloned()
    }

    pub(super) fn set_writer_obstacle(&self, obstacle: Option<Obstacle>) {
        let before = std::mem::replace(&mut self.state().writer_obstacle, obstacle.clone());
        log_change(before, obstacle);
    }

    pub(crate) fn set_scrub_obstacle(&self, obstacle: Option<Obstacle>) {
        let before = std::mem::replace(&mut self.state().scrub_obstacle, obstacle.clone());
        log_change(before, obstacle);
    }

    /// Records whether the log's directory is missing. `damage` reports a missing directory, but
    /// the writer is not asked to repair it. A repair would have to create a new segment in that
    /// directory.
    pub(crate) fn set_directory_missing(&self, is_missing: bool) {
        let was_missing = std::mem::replace(&mut self.state().is_directory_missing, is_missing);
        if is_missing && !was_missing {
            self.metrics.unreadable.inc();
            error!(
                "the directory of the log was deleted or moved. Do not restart this node; \
                 {LOG_IS_GONE}"
            );
        }
    }

    pub(crate) fn is_directory_missing(&self) -> bool {
        self.state().is_directory_missing
    }

    /// Returns the number of a damaged segment that the writer has yet to handle, and whether it
    /// was reported since the last call. A segment counts as handled once `damage_ends_at` has been
    /// called for it.
    pub(super) fn take_damaged_segment(&self) -> Option<(u64, bool)> {
        let mut state = self.state();
        let is_new = std::mem::take(&mut state.is_damage_new);
        let unhandled = state.damage.filter(|(_, damage)| damage.last.is_none());
        unhandled.map(|(segment, _)| (segment, is_new))
    }

    /// Records that the damaged `segment` can be deleted once a snapshot covers the slot `last`.
    pub(super) fn damage_ends_at(&self, segment: u64, last: Slot) {
        if let Some((_, damage)) = self.state().damage.as_mut().filter(|(at, _)| *at == segment) {
            damage.last = Some(last);
        }
    }

    pub(super) fn look_up(&self, first: Slot, last: Slot, count_max: usize) -> Vec<EntrySource> {
        self.state().locations.look_up(first, last, count_max)
    }

    /// Returns whether `slot` has been truncated from the log because a snapshot covers it.
    pub(super) fn is_dropped(&self, slot: Slot) -> bool {
        slot < self.state().locations.index.first()
    }

    /// Asks the writer to exit once the queue is empty.
    pub(crate) fn stop(&self) {
        self.state().stopping = true;
        self.wake.notify_one();
    }

    /// Returns whether the log is closing.
    pub(super) fn is_stopping(&self) -> bool {
        self.state().stopping
    }

    /// Returns whether the writer has urgent work: a requested sync or newly found damage.
    pub(crate) fn has_urgent_work(&self) -> bool {
        let state = self.state();
        (state.sync_requested && !state.queue.is_empty()) || state.is_damage_new
    }

    /// Takes all queued records without blocking.
    pub(super) fn take_queue(&self) -> VecDeque<Record<Bytes>> {
        let mut state = self.state();
        state.sync_requested = false;
        std::mem::take(&mut state.queue)
    }

    /// Blocks the writer until it has records to write or new damage to handle, and then returns
    /// `true`. A sync request wakes the writer immediately. Otherwise the writer checks the queue
    /// every [`LAZY_SYNC`]. Returns `false` if the queue is empty and the log is closing.
    pub(super) fn wait_for_work(&self) -> bool {
        loop {
            self.beat.busy(Work::Waiting);
            let idle = |state: &mut QueueState| !state.sync_requested && !state.stopping;
            let mut state = self.state();
            state.is_asleep = true;
            let waited = self.wake.wait_timeout_while(state, LAZY_SYNC, idle);
            let (mut state, _) = waited.expect("see state()");
            state.is_asleep = false;
            if !state.queue.is_empty() || state.is_damage_new {
                return true;
            }
            state.sync_requested = false;
            if state.stopping {
                return false;
            }
        }
    }

    /// Sleeps for `retry` after a failed step. Returns `true` if the log is closing.
    pub(super) fn wait_to_retry(&self, retry: Duration) -> bool {
        let is_running = |state: &mut QueueState| !state.stopping;
        let waited = self.wake.wait_timeout_while(self.state(), retry, is_running);
        waited.expect("see state()").0.stopping
    }

    /// Stores the on-disk locations of the `written` records, which have just become durable.
    pub(super) fn mark_durable(&self, written: &[WrittenRecord], segment: u64, block_offset: u64) {
        let mut state = self.state();
        for record in written {
            state.waiting_bytes -= record.bytes;
            if let Some(slot) = record.slot {
                let location =
                    FrameLocation::on_disk(segment, block_offset + record.frame_at as u64);
                state.locations.mark_durable(slot, record.position, location);
            }
        }
        self.count_queue(&state);
    }
}

/// Logs when an obstacle appears or disappears.
fn log_change(before: Option<Obstacle>, now: Option<Obstacle>) {
    match (before, now) {
        (None, Some(Obstacle { why, next })) => warn!("{why}; retrying; {next}"),
        (Some(_), None) => info!("the files of the log are accessible again"),
        (None, None) | (Some(_), Some(_)) => {}
    }
}

/// Returns the slot for which `record` holds a value, if any.
pub(super) fn slot_of(record: &Record<Bytes>) -> Option<Slot> {
    match record {
        Record::Accepted(vote) => Some(vote.slot),
        Record::Learned { slot, .. } => Some(*slot),
        Record::Genesis { .. }
        | Record::Promised(_)
        | Record::Chosen(_)
        | Record::TruncationPoint(_)
        | Record::Installed(_)
        | Record::Voter(_)
        | Record::Fenced => None,
    }
}

fn record_bytes(record: &Record<Bytes>) -> usize {
    RECORD_OVERHEAD_BYTES
        + match record {
            Record::Accepted(vote) => command_bytes(&vote.entry),
            Record::Learned { entry, .. } => command_bytes(entry),
            _ => 0,
        }
}
