//! When a node gives its store up and when it builds another, and what becomes of its snapshots
//! then. [`super::store_rebuild`] does the building.

use super::receive::SnapshotTransfer;
use super::store_rebuild::StoreRebuild;
use super::{Newest, NodeSnapshots, Truncation};
use crate::disk::snapshots::{Loaded, RebuildStep};
use crate::node::state::applied::free_elsewhere;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::Slot;
use std::time::Duration;
use tracing::{error, info, warn};

/// A store that takes so much memory is dropped before a peer's snapshot is loaded. A smaller one
/// fits twice into what a node keeps free for buffers.
pub(super) const LARGE_STORE_BYTES: u64 = 64 << 20;

/// A node that dropped its store loads it again when the transfer stands still for so long: several
/// times what it takes to go on at another peer.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

/// Whether the node dropped its store for that of a peer, since it last lacked no entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    NotMade,
    /// It waits for the snapshot, of which it has had so many bytes since that time.
    Made {
        bytes: u64,
        since: Duration,
    },
    /// It does not drop its store again.
    Used,
}

impl NodeSnapshots {
    /// Drops a large store once a peer's snapshot is on its way, so that the node holds only one.
    /// The store comes back from this node's own disk if the snapshot is not needed after all, or
    /// does not arrive; the transfer then goes on beside it.
    pub(super) fn make_room(&mut self, node: &mut Node<impl World>) {
        let now = node.now();
        let received = self.transfer.progress().map(|progress| progress.received_bytes);
        let is_large = node.applied.store().is_some_and(|store| store.memory() >= self.large_store);
        let is_fetching = matches!(self.rebuild, Some(StoreRebuild::Fetching(_)));
        match self.room {
            Room::NotMade if is_large && received.is_some() && node.lacks_entries() => {
                node.applied.drop_store();
                self.begin_rebuild(false);
                self.room = Room::Made { bytes: 0, since: now };
            }
            Room::Made { .. } if self.rebuild.is_none() => self.room = Room::Used,
            Room::Made { bytes, .. }
                if !is_fetching || received.is_some_and(|now| now != bytes) =>
            {
                self.room = Room::Made { bytes: received.unwrap_or(0), since: now };
            }
            Room::Made { since, .. } if !node.lacks_entries() || now > since + STANDSTILL_MAX => {
                self.room = Room::Used;
                self.rebuild_from_own_disk(node);
            }
            Room::Used if !node.lacks_entries() => self.room = Room::NotMade,
            _ => {}
        }
    }

    /// Builds a store for as long as the node is a learner without one.
    pub(super) fn follow_role(&mut self, node: &mut Node<impl World>) {
        // A node that joins begins with a store. As a client it reads no more of the log, and so
        // may never see the configuration govern that takes the store away.
        let is_client = node.replica().is_some_and(|now| now.is_client() && !now.is_outdated());
        if is_client && node.newest().is_some_and(|newest| newest.member(node.id()).is_some()) {
            node.applied.drop_store();
        }
        match (&self.rebuild, node.lacks_store()) {
            (None, true) => self.begin_rebuild(self.held.is_in_doubt()),
            (Some(StoreRebuild::Clearing), _) => {}
            // From now on a peer's snapshot without rows will do.
            (_, false) if self.wants_rows && node.applied.store().is_none() => {
                if self.held.is_in_doubt() {
                    warn!("this node is no learner any more, and discards its disputed store");
                    self.numbers.stores_discarded.inc();
                    self.clear(true);
                }
                self.wants_rows = false;
                self.set_rebuild(None);
                self.held.forget_own();
                self.look_for_dispute(node);
                self.disk.rebuild(RebuildStep::Cancel);
            }
            _ => {}
        }
    }

    /// Another digest is known.
    pub(super) fn discard_if_outvoted(&mut self, node: &mut Node<impl World>) {
        let Some(slot) = self.held.outvoted_at() else { return self.look_for_dispute(node) };
        error!(
            %slot,
            "the store of this node differs from those of a majority, and is rebuilt from a peer's \
             snapshot; have this machine's memory and disk checked"
        );
        self.numbers.stores_discarded.inc();
        node.applied.drop_store();
        self.begin_rebuild(true);
        self.look_for_dispute(node);
    }

    fn begin_rebuild(&mut self, was_damaged: bool) {
        info!("builds a store, and serves its clients from that of a peer meanwhile");
        (self.wants_rows, self.room) = (true, Room::Used);
        self.set_rebuild(Some(StoreRebuild::Clearing));
        self.clear(was_damaged);
    }

    /// Ends all work on the snapshots of the store that is gone.
    fn clear(&mut self, was_damaged: bool) {
        self.is_damaged |= was_damaged;
        self.held.forget_own();
        self.writing.clear();
        self.unlogged.clear();
        (self.transfer, self.truncation) = (SnapshotTransfer::default(), None);
        self.disk.rebuild(RebuildStep::Begin { was_damaged });
    }

    fn set_rebuild(&mut self, next: Option<StoreRebuild>) {
        if let Some(StoreRebuild::Replaying(replay)) = std::mem::replace(&mut self.rebuild, next) {
            free_elsewhere(replay);
        }
    }

    pub(super) fn cleared(&mut self, node: &Node<impl World>) {
        let Some(StoreRebuild::Clearing) = self.rebuild else { return };
        if matches!(self.room, Room::Made { .. }) {
            self.rebuild = Some(StoreRebuild::Fetching(node.dropped()));
        } else {
            self.rebuild_from_own_disk(node);
        }
    }

    /// A peer's snapshot is asked for as well, unless the log is whole.
    fn rebuild_from_own_disk(&mut self, node: &Node<impl World>) {
        // A store that was damaged never comes from this node alone: the damage might come again.
        if !self.is_damaged && node.dropped() > Slot(0) {
            self.disk.rebuild(RebuildStep::LoadOwn { from: node.dropped() });
        }
        self.rebuild = Some(match node.dropped() {
            Slot(0) if !self.is_damaged => StoreRebuild::replaying(node, None),
            slot => StoreRebuild::Fetching(slot),
        });
    }

    /// The new store begins with this snapshot of a peer, if the log goes on from there.
    pub(crate) fn rebuild_from(
        &mut self,
        newest: Newest,
        loaded: Loaded,
        node: &mut Node<impl World>,
    ) {
        let is_early = matches!(self.rebuild, Some(StoreRebuild::Clearing));
        if is_early || loaded.store.is_none() || newest.slot < node.dropped() {
            return free_elsewhere(loaded);
        }
        let digest = loaded.digest;
        self.room = Room::Used;
        self.set_rebuild(Some(StoreRebuild::replaying(node, Some((newest, loaded)))));
        self.held.forget_own();
        self.compare(newest.slot, digest, node);
    }

    /// Takes the new store into use if it has caught up, and answers whether it did.
    pub(crate) fn finish_rebuild(&mut self, node: &mut Node<impl World>) -> bool {
        let applied = node.applied.slot();
        let is_done = |new: &mut StoreRebuild| new.slot() == Some(applied) && node.lacks_store();
        let Some(StoreRebuild::Replaying(replay)) = self.rebuild.take_if(is_done) else {
            return false;
        };
        info!(slot = %applied, "the new store is in use");
        node.applied.adopt(replay.applied);
        self.held.copied();
        self.is_damaged = false;
        (self.newest, self.obsolete, self.problem) = (None, None, None);
        if let Some(newest @ Newest { slot, .. }) = replay.base {
            self.newest = Some(newest);
            self.truncation = Some(Truncation { snapshot: slot, covers: slot, is_overdue: true });
        }
        let base = self.newest.map_or(Slot(0), |newest| newest.slot);
        self.disk.rebuild(RebuildStep::Done { base, applied });
        if let Some(due) = node.applied.take_due_snapshot() {
            self.take(due, node);
        }
        true
    }
}
