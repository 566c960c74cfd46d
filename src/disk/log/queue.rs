//! The queue of appended records that wait to be written, shared by the node's thread and the
//! writer.

use super::index::SlotIndex;
use super::{Books, Found, FrameLocation};
use crate::disk::scrub::Extent;
use crate::disk::{LAZY_SYNC, LogDamage, LogError, command_bytes};
use crate::paxos::ballot::Slot;
use crate::paxos::record::{LogPosition, Record};
use crate::telemetry::metrics::LogMetrics;
use crate::telemetry::watchdog::{Beat, Work};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// Bytes that a record adds to the queue's size beyond its command.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// This much is written immediately, even if no message waits for it. Within [`LAZY_SYNC`] a node
/// that catches up learns entries that take over a hundred megabytes of memory.
const LAZY_BYTES_MAX: usize = 2 << 20;

/// What the node's thread and the writer share. No lock is held during a system call.
pub(crate) struct Shared {
    state: Mutex<QueueState>,
    /// Signalled when records wait or the log must stop.
    wake: Condvar,
    /// Whether the disk had no room when the next segment was to be made.
    lacks_room: AtomicBool,
    /// The cause of that is a lack of inodes.
    lacks_inodes: AtomicBool,
    /// See [`crate::disk::Log::expect_truncation`].
    expects_truncation: AtomicBool,
    /// See [`crate::disk::Log::allow_sparse_segments`].
    allows_sparse: AtomicBool,
    pub metrics: LogMetrics,
    /// The writer's watchdog beat.
    pub beat: Beat,
}

struct QueueState {
    queue: VecDeque<Record<Bytes>>,
    /// Size of the records that are appended and not yet durable.
    waiting_bytes: usize,
    /// A sync was requested for what is in the queue.
    wanted: bool,
    /// The writer waits for work. Waking it costs a system call even when it is not waiting.
    is_asleep: bool,
    stopping: bool,
    books: Books,
    extent: Extent,
    /// The newest segment that is damaged and still needed.
    damage: Option<(u64, LogDamage)>,
    /// The writer has not looked at the damage yet.
    is_damage_new: bool,
}

/// What the writer remembers of a record once it is in a block.
pub(crate) struct Written {
    pub position: LogPosition,
    pub slot: Option<Slot>,
    pub bytes: usize,
    pub frame_at: usize,
}

impl Written {
    pub(crate) fn new(record: &Record<Bytes>, position: LogPosition, frame_at: usize) -> Written {
        Written { position, slot: slot_of(record), bytes: record_bytes(record), frame_at }
    }
}

impl Shared {
    pub(crate) fn new(index: SlotIndex<FrameLocation>, metrics: LogMetrics, beat: Beat) -> Shared {
        let books = Books { index, waiting: VecDeque::new() };
        let queue = VecDeque::new();
        let state = QueueState {
            queue,
            waiting_bytes: 0,
            wanted: false,
            is_asleep: false,
            stopping: false,
            books,
            extent: Extent::default(),
            damage: None,
            is_damage_new: false,
        };
        let (state, wake) = (Mutex::new(state), Condvar::new());
        let (lacks_room, lacks_inodes, expects_truncation, allows_sparse) = Default::default();
        Shared {
            state,
            wake,
            lacks_room,
            lacks_inodes,
            expects_truncation,
            allows_sparse,
            metrics,
            beat,
        }
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("a thread that panics with the log in hand ends the process")
    }

    /// Queues records, the first at position `end`. Returns the new end.
    pub(crate) fn append(&self, mut end: LogPosition, records: Vec<Record<Bytes>>) -> LogPosition {
        let mut state = self.state();
        for record in &records {
            state.waiting_bytes += record_bytes(record);
            state.books.hand_over(end, record);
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
        state.wanted = true;
        if std::mem::take(&mut state.is_asleep) {
            drop(state);
            self.wake.notify_one();
        }
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.state().waiting_bytes
    }

    /// Whether there is room for the next segment, as far as is known.
    pub(crate) fn has_room(&self) -> bool {
        !self.lacks_room.load(Ordering::Relaxed)
    }

    pub(super) fn lacks_inodes(&self) -> bool {
        !self.has_room() && self.lacks_inodes.load(Ordering::Relaxed)
    }

    /// There was no room in this directory: records why.
    pub(super) fn find_cause(&self, directory: &std::path::Path) {
        self.lacks_inodes.store(crate::disk::files::lacks_inodes(directory), Ordering::Relaxed);
    }

    /// Records whether there is room for the next segment.
    pub(super) fn found_room(&self, has_room: bool) {
        self.lacks_room.store(!has_room, Ordering::Relaxed);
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

    /// The log consists of these segments now. Damage to earlier ones no longer matters.
    pub(super) fn set_extent(&self, extent: Extent) {
        let mut state = self.state();
        state.extent = extent;
        state.damage.take_if(|(segment, _)| *segment < extent.first_segment);
    }

    /// Records that a segment cannot be read back, perhaps at the entry of this slot.
    pub(crate) fn found_damage(&self, segment: u64, slot: Option<Slot>, error: &LogError) {
        let mut state = self.state();
        if segment < state.extent.first_segment {
            return;
        }
        let is_new = state.damage.is_none_or(|(known, _)| known < segment);
        let fresh = (segment, LogDamage { unreadable: Slot(0), last: None });
        let (known, damage) = state.damage.get_or_insert(fresh);
        damage.unreadable = damage.unreadable.max(slot.unwrap_or_default());
        if is_new {
            (*known, damage.last) = (segment, None);
            state.is_damage_new = true;
        }
        drop(state);
        self.metrics.unreadable.inc();
        if is_new {
            // The hint in this error applies only to a starting node.
            let error = match error {
                LogError::Corrupt { path, offset, why } => {
                    format!("{} is damaged at byte {offset}: {why}", path.display())
                }
                other => other.to_string(),
            };
            tracing::error!(
                %error,
                "a file of the log cannot be read back; a snapshot will replace it. Do not restart \
                 this node while its status reports the damage, and have its disk checked"
            );
            self.sync();
        }
    }

    pub(crate) fn damage(&self) -> Option<LogDamage> {
        self.state().damage.map(|(_, damage)| damage)
    }

    /// The damaged segment, as long as no later one is known that the log could begin with.
    pub(super) fn take_damaged_segment(&self) -> Option<u64> {
        let mut state = self.state();
        state.is_damage_new = false;
        state.damage.filter(|(_, damage)| damage.last.is_none()).map(|(segment, _)| segment)
    }

    /// The damaged segment may go once a snapshot includes this slot.
    pub(super) fn damage_ends_at(&self, segment: u64, last: Slot) {
        if let Some((_, damage)) = self.state().damage.as_mut().filter(|(at, _)| *at == segment) {
            damage.last = Some(last);
        }
    }

    pub(super) fn look_up(&self, first: Slot, last: Slot, count_max: usize) -> Vec<Found> {
        self.state().books.look_up(first, last, count_max)
    }

    /// Whether the slot's value is needed no more, because snapshots hold it.
    pub(super) fn is_dropped(&self, slot: Slot) -> bool {
        slot < self.state().books.index.first()
    }

    /// Asks the writer to end once nothing waits.
    pub(crate) fn stop(&self) {
        self.state().stopping = true;
        self.wake.notify_one();
    }

    /// Whether the log is to end.
    pub(super) fn is_stopping(&self) -> bool {
        self.state().stopping
    }

    /// Whether a sync was requested for what is in the queue, or damage was found.
    pub(crate) fn is_wanted(&self) -> bool {
        let state = self.state();
        (state.wanted && !state.queue.is_empty()) || state.is_damage_new
    }

    /// Takes all queued records without blocking.
    pub(super) fn take_queue(&self) -> VecDeque<Record<Bytes>> {
        let mut state = self.state();
        state.wanted = false;
        std::mem::take(&mut state.queue)
    }

    /// Returns true once a sync was requested, or records have waited for [`LAZY_SYNC`]; false when
    /// nothing waits and the log is to end.
    pub(super) fn wait_for_work(&self) -> bool {
        loop {
            self.beat.busy(Work::Waiting);
            let idle = |state: &mut QueueState| !state.wanted && !state.stopping;
            let mut state = self.state();
            state.is_asleep = true;
            let waited = self.wake.wait_timeout_while(state, LAZY_SYNC, idle);
            let (mut state, _) = waited.expect("see state()");
            state.is_asleep = false;
            if !state.queue.is_empty() || state.is_damage_new {
                return true;
            }
            state.wanted = false;
            if state.stopping {
                return false;
            }
        }
    }

    /// Waits before a retry. Returns whether the log must stop instead.
    pub(super) fn wait_for_room(&self, retry: Duration) -> bool {
        self.beat.busy(Work::NoRoom);
        let going_on = |state: &mut QueueState| !state.stopping;
        let waited = self.wake.wait_timeout_while(self.state(), retry, going_on);
        waited.expect("see state()").0.stopping
    }

    /// Records the locations of records that are now durable.
    pub(super) fn settle(&self, written: &[Written], segment: u64, block_offset: u64) {
        let mut state = self.state();
        for record in written {
            state.waiting_bytes -= record.bytes;
            if let Some(slot) = record.slot {
                let place = FrameLocation::on_disk(segment, block_offset + record.frame_at as u64);
                state.books.settle(slot, record.position, place);
            }
        }
        self.count_queue(&state);
    }
}

/// The slot for which the record holds a value.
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
