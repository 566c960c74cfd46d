//! Builds the key-value store of a learner while the node is running. A learner has no store in
//! three cases:
//!
//! * The node has just been promoted to learner.
//! * It dropped a large store to make space for a peer's snapshot.
//! * It discarded its store because the contents differed from the majority of stores.
//!
//! During the rebuild, the node keeps voting and serves its clients from a peer's store. If the log
//! has never been truncated, the new store starts empty. Otherwise it starts from a snapshot. The
//! snapshot comes from a peer, or from the local disk if this node was a learner before. The later
//! entries are replayed from the local log, which is not truncated in the meantime. The node starts
//! to use the new store once the replay reaches the node's last applied slot.
//!
//! The progress of a rebuild is not persisted. After a crash, the node loads its newest snapshot if
//! that snapshot contains the store's data. If it contains only a header, the rebuild starts over.

use super::own::Newest;
use crate::disk::ReadBack;
use crate::disk::snapshots::Loaded;
use crate::node::state::applied::{Applied, drop_in_background};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::message::Entry;
use std::sync::Arc;
use std::time::Duration;

/// The delay before a log read is retried. The log's reader drops requests when it is busy.
const READ_RETRY: Duration = Duration::from_secs(1);

/// After this many failed attempts to read the same log entry, the entry is assumed to be damaged.
/// The rebuild then waits for a snapshot that includes the entry's slot.
const READS_MAX: u32 = 60;

/// The maximum number of entries in `Replay::recent`. At peak load, this many arrive in a tenth of
/// a second. Entries that do not fit are read from the log later.
const RECENT_MAX: usize = 16 * 1024;

/// The stage of a rebuild.
pub(crate) enum StoreRebuild {
    /// Waiting for the disk thread to stop its work on earlier snapshots.
    Clearing,
    /// Waiting for a snapshot at or after this slot.
    Fetching(Slot),
    /// Applying log entries to the new store.
    Replaying(Box<Replay>),
}

/// A new store that is catching up with the node's last applied slot.
pub(crate) struct Replay {
    pub(crate) applied: Applied,
    /// The snapshot that the store started from, if any.
    pub(crate) base: Option<Newest>,
    /// The entries that the node has processed since the pending log read began. The new store
    /// needs them too, but that read will not return them. Without this buffer, they would need
    /// another read, during which more entries would arrive. The new store would then never catch
    /// up while clients write.
    recent: Vec<(Slot, Arc<Entry<Bytes>>)>,
    /// When the pending log read was started.
    requested: Option<Duration>,
    /// The number of log reads since the last one that returned the next entry.
    attempts: u32,
}

impl StoreRebuild {
    /// Starts replaying from the given snapshot, or from the first slot if there is none.
    pub(super) fn replaying(
        node: &Node<impl World>,
        from: Option<(Newest, Loaded)>,
    ) -> StoreRebuild {
        let base = from.as_ref().map(|(newest, _)| *newest);
        let applied = node.applied.for_rebuild(from.map(|(_, loaded)| loaded));
        let replay = Replay { applied, base, recent: Vec::new(), requested: None, attempts: 0 };
        StoreRebuild::Replaying(Box::new(replay))
    }

    /// Returns the last slot applied to the new store, or `None` before replaying starts.
    pub(crate) fn slot(&self) -> Option<Slot> {
        match self {
            StoreRebuild::Replaying(replay) => Some(replay.applied.slot()),
            StoreRebuild::Clearing | StoreRebuild::Fetching(_) => None,
        }
    }

    /// Queues `entry` for the new store. Called whenever the node has applied an entry.
    pub(crate) fn applied(&mut self, slot: Slot, entry: &Arc<Entry<Bytes>>) {
        let StoreRebuild::Replaying(replay) = self else { return };
        let backlog = &mut replay.applied.backlog;
        if backlog.last() == Some(slot.previous()) && !backlog.is_full() {
            backlog.push(slot, Arc::clone(entry));
        } else if replay.recent.len() < RECENT_MAX {
            replay.recent.push((slot, Arc::clone(entry)));
        }
    }

    /// Returns the next log read to start, if any. Each read is limited to one chunk of the log, so
    /// that it does not delay the writing of this node's votes for long.
    pub(crate) fn next_read(&mut self, node: &Node<impl World>) -> Option<LogRead> {
        let StoreRebuild::Replaying(replay) = self else { return None };
        let now = node.now();
        let first = replay.applied.slot().next();
        let chosen = node.applied.slot();
        if first > chosen
            || !replay.applied.backlog.is_empty()
            || replay.requested.is_some_and(|requested| now < requested + READ_RETRY)
        {
            return None;
        }
        if replay.attempts == READS_MAX {
            drop_in_background(std::mem::replace(self, StoreRebuild::Fetching(first)));
            return None;
        }
        replay.requested = Some(now);
        replay.attempts += 1;
        replay.recent.clear();
        Some(LogRead { to: node.id(), first, chosen, pieces: 1 })
    }

    /// Queues the entries from a completed log read. Late and duplicate results are ignored.
    pub(crate) fn read_back(&mut self, read: ReadBack) {
        let StoreRebuild::Replaying(replay) = self else { return };
        let Replay { applied, recent, requested, attempts, .. } = &mut **replay;
        let read = (read.first.0..).map(Slot).zip(read.entries);
        for (slot, entry) in read.chain(recent.drain(..)) {
            if slot == applied.backlog.last().unwrap_or(applied.slot()).next() {
                applied.backlog.push(slot, entry);
                *requested = None;
                *attempts = 0;
            }
        }
    }

    /// Applies queued entries, up to the work limit of one iteration of the event loop.
    pub(crate) fn apply(&mut self, node: &Node<impl World>) {
        let StoreRebuild::Replaying(replay) = self else { return };
        replay.applied.backlog.next_iteration();
        replay.applied.apply_backlog(node.now(), |apply| node.offload_slot(apply));
    }

    /// Returns whether there are entries ready to be applied.
    pub(crate) fn has_work(&self) -> bool {
        matches!(self, StoreRebuild::Replaying(replay) if replay.applied.has_work())
    }
}
