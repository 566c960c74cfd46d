//! The node's snapshot requests, queued for the snapshot thread.

use super::set_aside::SetAsideRequest;
use super::store_notes::StoreNotes;
use super::{PieceWanted, RebuildStep, Snapshot, SnapshotPiece};
use crate::disk::engine::old_views::drop_in_background;
use paxos_ssh_core::paxos::ballot::Slot;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// The maximum number of queued chunk requests from peers. This is enough for several concurrent
/// transfers with a few requests each. A healthy disk serves a full queue within a second.
const CHUNK_REQUESTS_MAX: usize = 64;

/// The limit on received chunks that are queued for writing. This is 16 MiB, several times the
/// amount that a peer sends before it waits for a response.
const CHUNKS_MAX: usize = 16;

/// How often the idle thread wakes up. It then deletes old snapshots that peers have finished
/// reading, and checks whether the newest snapshot is due for verification.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct SnapshotQueueState {
    /// The snapshot to write next. A newer snapshot replaces one that is still queued. Keeping both
    /// would waste memory, because a snapshot holds on to the old value of every row that has
    /// changed since it was taken.
    snapshot: Option<Snapshot>,
    /// The results of comparing this node's store with its peers' stores, to be written to disk.
    notes: Option<StoreNotes>,
    /// A received snapshot that the node has decided not to install, and that must be deleted.
    rejected: Option<Slot>,
    set_aside: Option<SetAsideRequest>,
    /// Whether the startup code may have replaced or removed snapshot files.
    are_files_changed: bool,
    /// The peers' requests for chunks of this node's snapshots.
    wanted: VecDeque<PieceWanted>,
    /// The received chunks of a peer's snapshot.
    chunks: VecDeque<SnapshotPiece>,
    /// The slot of the oldest snapshot that must be kept. The log has been truncated, and the node
    /// needs this snapshot in place of the removed entries.
    needed: Slot,
    /// Whether `needed` has increased, so that older snapshots can be deleted.
    has_risen: bool,
    /// The queued steps for rebuilding the store, which run before all other requests. This queue
    /// needs no limit: a rebuild has at most three steps, and the node waits for the result of each
    /// `Begin` step before it queues more.
    rebuild: VecDeque<RebuildStep>,
    /// The number of bytes appended to the log since the newest snapshot was taken.
    logged: u64,
    is_stopping: bool,
}

impl SnapshotQueueState {
    fn is_idle(&self) -> bool {
        let has_work = self.snapshot.is_some() || self.has_transfers() || self.has_risen;
        let has_updates =
            self.notes.is_some() || self.rejected.is_some() || self.set_aside.is_some();
        !has_work && !has_updates && self.rebuild.is_empty() && !self.is_stopping
    }

    /// Returns whether a transfer has work: a peer has requested a chunk, or a received chunk is
    /// waiting to be written.
    fn has_transfers(&self) -> bool {
        !self.wanted.is_empty() || !self.chunks.is_empty()
    }
}

/// The queue of the snapshot thread.
#[derive(Default)]
pub(crate) struct SnapshotQueue {
    state: Mutex<SnapshotQueueState>,
    /// Signalled when there is work or the thread must stop.
    wake: Condvar,
}

impl SnapshotQueue {
    fn state(&self) -> MutexGuard<'_, SnapshotQueueState> {
        self.state.lock().expect("a panic while holding this lock aborts the process")
    }

    pub(crate) fn push_snapshot(&self, snapshot: Snapshot) {
        let older = self.state().snapshot.replace(snapshot);
        self.wake.notify_one();
        if let Some(older) = older {
            drop_in_background(older);
        }
    }

    pub(crate) fn set_notes(&self, notes: StoreNotes) {
        self.state().notes = Some(notes);
        self.wake.notify_one();
    }

    pub(super) fn next_notes(&self) -> Option<StoreNotes> {
        self.state().notes.take()
    }

    pub(super) fn set_aside(&self, request: SetAsideRequest) {
        self.state().set_aside = Some(request);
        self.wake.notify_one();
    }

    pub(super) fn next_set_aside(&self) -> Option<SetAsideRequest> {
        self.state().set_aside.take()
    }

    pub(super) fn reject(&self, slot: Slot) {
        self.state().rejected = Some(slot);
        self.wake.notify_one();
    }

    pub(super) fn files_changed(&self) {
        self.state().are_files_changed = true;
    }

    pub(super) fn take_files_changed(&self) -> bool {
        std::mem::take(&mut self.state().are_files_changed)
    }

    pub(super) fn next_rejected(&self) -> Option<Slot> {
        self.state().rejected.take()
    }

    pub(crate) fn read(&self, wanted: PieceWanted) {
        let mut state = self.state();
        if state.wanted.len() < CHUNK_REQUESTS_MAX && !state.wanted.contains(&wanted) {
            state.wanted.push_back(wanted);
            self.wake.notify_one();
        }
    }

    pub(super) fn receive(&self, chunk: SnapshotPiece) {
        let mut state = self.state();
        if state.chunks.len() < CHUNKS_MAX {
            state.chunks.push_back(chunk);
            self.wake.notify_one();
        }
    }

    pub(super) fn keep_from(&self, slot: Slot) {
        let mut state = self.state();
        state.needed = slot;
        state.has_risen = true;
        self.wake.notify_one();
    }

    pub(super) fn set_logged(&self, bytes: u64) {
        self.state().logged = bytes;
    }

    /// Returns how many bytes have been appended to the log since the node took the snapshot that
    /// is now being written. Returns `None` if the next snapshot is already queued.
    pub(super) fn logged(&self) -> Option<u64> {
        let state = self.state();
        state.snapshot.is_none().then_some(state.logged)
    }

    pub(super) fn rebuild(&self, step: RebuildStep) {
        let mut state = self.state();
        // The rebuilt store depends on the snapshot at `base`, so that snapshot must be kept.
        if let RebuildStep::Done { base, .. } = step {
            state.needed = state.needed.min(base);
        }
        state.rebuild.push_back(step);
        self.wake.notify_one();
    }

    pub(super) fn next_rebuild_step(&self) -> Option<RebuildStep> {
        self.state().rebuild.pop_front()
    }

    pub(crate) fn end(&self) {
        self.state().is_stopping = true;
        self.wake.notify_one();
    }

    /// Returns whether each of these is queued, in this order: a snapshot to write, a peer's
    /// request for a chunk, and a chunk received from a peer.
    pub(crate) fn waiting(&self) -> [bool; 3] {
        let state = self.state();
        [state.snapshot.is_some(), !state.wanted.is_empty(), !state.chunks.is_empty()]
    }

    pub(super) fn next_snapshot(&self) -> Option<Snapshot> {
        self.state().snapshot.take()
    }

    pub(super) fn next_chunk_request(&self) -> Option<PieceWanted> {
        self.state().wanted.pop_front()
    }

    pub(super) fn next_chunk(&self) -> Option<SnapshotPiece> {
        self.state().chunks.pop_front()
    }

    /// Returns the slot of the snapshot that the log depends on, or 0 if there is none. Also clears
    /// `has_risen`.
    pub(crate) fn needed(&self) -> Slot {
        let mut state = self.state();
        state.has_risen = false;
        state.needed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state().is_idle()
    }

    /// Waits for work, for at most [`POLL_INTERVAL`]. Returns `false` if the thread must stop.
    pub(crate) fn wait(&self) -> bool {
        let idle = |state: &mut SnapshotQueueState| state.is_idle();
        let waited = self.wake.wait_timeout_while(self.state(), POLL_INTERVAL, idle);
        !waited.expect("see state()").0.is_stopping
    }

    /// Pauses between two writes of a snapshot, but wakes early if a transfer to or from a peer has
    /// work. Returns `false` if the thread must stop.
    pub(crate) fn sleep(&self, pause: Duration) -> bool {
        let quiet = |state: &mut SnapshotQueueState| !state.has_transfers() && !state.is_stopping;
        let waited = self.wake.wait_timeout_while(self.state(), pause, quiet);
        !waited.expect("see state()").0.is_stopping
    }
}
