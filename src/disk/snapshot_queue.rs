//! What the node wants done about its snapshots, until their thread comes to it.

use super::snapshots::{PieceWanted, RebuildStep, Snapshot, SnapshotPiece};
use crate::paxos::ballot::Slot;
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// How many snapshots wait. Only the newest is written. The thread frees the memory of the others,
/// so that the node's own does not spend time on that.
const SNAPSHOTS_MAX: usize = 4;

/// How many pieces of this node's snapshots wait to be read: a few for each of the peers that get a
/// snapshot at once, and what a disk in order reads in a second.
const WANTED_MAX: usize = 64;

/// How many pieces of a peer's snapshot wait to be written: 16 MiB, several times what a peer sends
/// without an answer.
const PIECES_MAX: usize = 16;

/// How long the thread waits when there is nothing to do. After that it looks for old snapshots
/// that no peer gets any more.
const LOOK_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
struct SnapshotQueueState {
    snapshots: Vec<Snapshot>,
    wanted: VecDeque<PieceWanted>,
    pieces: VecDeque<SnapshotPiece>,
    /// The slot of the snapshot that the log needs.
    needed: Slot,
    /// That slot rose, so older snapshots may go.
    has_risen: bool,
    /// They come before all else. Three at most: the node waits for the answer to each beginning.
    rebuild: VecDeque<RebuildStep>,
    /// Bytes of entries since the newest snapshot.
    logged: u64,
    is_ending: bool,
}

impl SnapshotQueueState {
    fn is_idle(&self) -> bool {
        let has_work = !self.snapshots.is_empty() || self.has_peers() || self.has_risen;
        !has_work && self.rebuild.is_empty() && !self.is_ending
    }

    /// Whether a peer waits, or this node for a peer.
    fn has_peers(&self) -> bool {
        !self.wanted.is_empty() || !self.pieces.is_empty()
    }
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Requests {
    state: Mutex<SnapshotQueueState>,
    /// There is something to do, or the thread is to end.
    wake: Condvar,
}

impl Requests {
    fn state(&self) -> MutexGuard<'_, SnapshotQueueState> {
        self.state.lock().expect("a thread that panics with the queue in hand ends the process")
    }

    pub(super) fn take(&self, snapshot: Snapshot) {
        let mut state = self.state();
        state.snapshots.truncate(SNAPSHOTS_MAX - 1);
        state.snapshots.push(snapshot);
        self.wake.notify_one();
    }

    pub(super) fn read(&self, wanted: PieceWanted) {
        let mut state = self.state();
        if state.wanted.len() < WANTED_MAX && !state.wanted.contains(&wanted) {
            state.wanted.push_back(wanted);
            self.wake.notify_one();
        }
    }

    pub(super) fn receive(&self, piece: SnapshotPiece) {
        let mut state = self.state();
        if state.pieces.len() < PIECES_MAX {
            state.pieces.push_back(piece);
            self.wake.notify_one();
        }
    }

    pub(super) fn keep_from(&self, slot: Slot) {
        let mut state = self.state();
        (state.needed, state.has_risen) = (slot, true);
        self.wake.notify_one();
    }

    pub(super) fn set_logged(&self, bytes: u64) {
        self.state().logged = bytes;
    }

    /// Bytes of entries since the snapshot that is being written; none if the next one is due.
    pub(super) fn logged(&self) -> Option<u64> {
        let state = self.state();
        state.snapshots.is_empty().then_some(state.logged)
    }

    pub(super) fn rebuild(&self, step: RebuildStep) {
        let mut state = self.state();
        if let RebuildStep::Done { base, .. } = step {
            state.needed = state.needed.min(base);
        }
        state.rebuild.push_back(step);
        self.wake.notify_one();
    }

    pub(super) fn next_rebuild_step(&self) -> Option<RebuildStep> {
        self.state().rebuild.pop_front()
    }

    pub(super) fn end(&self) {
        self.state().is_ending = true;
        self.wake.notify_one();
    }

    /// Whether a snapshot, a peer that wants one, and a piece of a peer's wait.
    pub(super) fn waiting(&self) -> [bool; 3] {
        let state = self.state();
        [!state.snapshots.is_empty(), !state.wanted.is_empty(), !state.pieces.is_empty()]
    }

    /// The newest snapshot. The others are freed here.
    pub(super) fn next_snapshot(&self) -> Option<Snapshot> {
        let mut waiting = std::mem::take(&mut self.state().snapshots);
        waiting.pop()
    }

    pub(super) fn next_wanted(&self) -> Option<PieceWanted> {
        self.state().wanted.pop_front()
    }

    pub(super) fn next_piece(&self) -> Option<SnapshotPiece> {
        self.state().pieces.pop_front()
    }

    /// The slot of the snapshot that the log needs; 0 before it needs one.
    pub(super) fn needed(&self) -> Slot {
        let mut state = self.state();
        state.has_risen = false;
        state.needed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state().is_idle()
    }

    /// Waits until there is something to do, or for [`LOOK_EVERY`]; answers false if the thread is
    /// to end instead.
    pub(super) fn wait(&self) -> bool {
        let idle = |state: &mut SnapshotQueueState| state.is_idle();
        let waited = self.wake.wait_timeout_while(self.state(), LOOK_EVERY, idle);
        !waited.expect("see state()").0.is_ending
    }

    /// Waits between two writes of a new snapshot, unless something more urgent comes; answers
    /// false if the thread is to end.
    pub(super) fn rest(&self, pause: Duration) -> bool {
        let quiet = |state: &mut SnapshotQueueState| !state.has_peers() && !state.is_ending;
        let waited = self.wake.wait_timeout_while(self.state(), pause, quiet);
        !waited.expect("see state()").0.is_ending
    }
}
