//! Decides when a node drops its store (its in-memory copy of the data), and when it builds a new
//! store. [`super::store_rebuild`] does the building.

use super::own::Newest;
use super::store_rebuild::{Replay, StoreRebuild};
use crate::disk::snapshots::{Loaded, RebuildStep, Snapshots};
use crate::node::state::applied::free_elsewhere;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::Slot;
use std::time::Duration;
use tracing::info;

/// A store of at least this size is dropped before a peer's snapshot is loaded. Below this size,
/// the old store and the new store both fit into the memory that a node keeps free for buffers.
const LARGE_STORE_BYTES: u64 = 64 << 20;

/// If a node has dropped its store and the download then stalls for this long, the node reloads the
/// store from its own disk. This leaves time to try several other peers first.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

/// Whether the store has been dropped to free memory for a peer's snapshot. This happens at most
/// once each time the node falls behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    NotMade,
    /// The store was dropped. The download has reached `bytes`, and last made progress at `since`.
    Made {
        bytes: u64,
        since: Duration,
    },
    /// The store is not dropped again until the node has caught up.
    Used,
}

/// What a change of the node's roles means for its store.
pub(super) enum RoleChange {
    /// The node is a learner without a store, and has started to build one.
    NeedsStore,
    /// The node has no store, and no longer needs one.
    NeedsNone,
}

/// Decides when this node drops or builds a store.
pub(super) struct StoreChanges {
    /// The rebuild in progress, while this node is a learner without a store.
    rebuild: Option<StoreRebuild>,
    /// See [`LARGE_STORE_BYTES`].
    large_store: u64,
    room: Room,
    /// Whether the snapshots on disk come from a store that was discarded as corrupted.
    is_damaged: bool,
    /// Whether the disk thread may still be rejecting snapshots that have only a header and no
    /// data. It rejects them while this node needs a store.
    wants_rows: bool,
}

impl StoreChanges {
    pub(super) fn new() -> StoreChanges {
        StoreChanges {
            rebuild: None,
            large_store: LARGE_STORE_BYTES,
            room: Room::NotMade,
            is_damaged: false,
            wants_rows: true,
        }
    }

    pub(super) fn set_large_store(&mut self, bytes: u64) {
        self.large_store = bytes;
    }

    pub(super) fn rebuild(&self) -> Option<&StoreRebuild> {
        self.rebuild.as_ref()
    }

    pub(super) fn rebuild_mut(&mut self) -> Option<&mut StoreRebuild> {
        self.rebuild.as_mut()
    }

    /// Returns whether the snapshots on disk come from a store that was discarded as corrupted.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Drops a large store once a snapshot download has begun, so that two stores are never in
    /// memory together. `received` is the number of bytes downloaded. Returns whether this call
    /// dropped the store.
    ///
    /// If the snapshot turns out not to be needed, or the download stalls, the store is reloaded
    /// from the local disk. The download may continue in parallel.
    pub(super) fn make_room(
        &mut self,
        received: Option<u64>,
        node: &mut Node<impl World>,
        disk: &mut dyn Snapshots,
    ) -> bool {
        let now = node.now();
        let is_large = node.applied.store().is_some_and(|store| store.memory() >= self.large_store);
        let is_fetching = matches!(self.rebuild, Some(StoreRebuild::Fetching(_)));
        match self.room {
            Room::NotMade if is_large && received.is_some() && node.lacks_entries() => {
                node.applied.drop_store();
                self.begin();
                self.room = Room::Made { bytes: 0, since: now };
                return true;
            }
            Room::Made { .. } if self.rebuild.is_none() => self.room = Room::Used,
            Room::Made { bytes, .. }
                if !is_fetching || received.is_some_and(|now| now != bytes) =>
            {
                self.room = Room::Made { bytes: received.unwrap_or(0), since: now };
            }
            Room::Made { since, .. } if !node.lacks_entries() || now > since + STANDSTILL_MAX => {
                self.room = Room::Used;
                self.rebuild_from_own_disk(node, disk);
            }
            Room::Used if !node.lacks_entries() => self.room = Room::NotMade,
            _ => {}
        }
        false
    }

    /// Starts or cancels a rebuild, depending on whether this node is a learner without a store.
    pub(super) fn follow_role(&mut self, node: &mut Node<impl World>) -> Option<RoleChange> {
        // Every joining node starts with a store. A non-learner normally drops that store when its
        // configuration takes effect. But a node without a role stops following the log, and may
        // never see that happen, so its store is dropped here.
        let is_client = node.replica().is_some_and(|now| now.is_client() && !now.is_outdated());
        if is_client && node.newest().is_some_and(|newest| newest.member(node.id()).is_some()) {
            node.applied.drop_store();
        }
        match (&self.rebuild, node.lacks_store()) {
            (None, true) => {
                self.begin();
                Some(RoleChange::NeedsStore)
            }
            (Some(StoreRebuild::Clearing), _) => None,
            // The node needs no store, so a header-only snapshot is acceptable from now on.
            (_, false) if self.wants_rows && node.applied.store().is_none() => {
                self.wants_rows = false;
                self.set_rebuild(None);
                Some(RoleChange::NeedsNone)
            }
            _ => None,
        }
    }

    /// Starts a rebuild. The caller must make the disk thread stop its work for the previous store.
    pub(super) fn begin(&mut self) {
        info!("builds a store, and serves its clients from that of a peer meanwhile");
        (self.wants_rows, self.room) = (true, Room::Used);
        self.set_rebuild(Some(StoreRebuild::Clearing));
    }

    pub(super) fn lost_store(&mut self, was_damaged: bool) {
        self.is_damaged |= was_damaged;
    }

    fn set_rebuild(&mut self, next: Option<StoreRebuild>) {
        if let Some(StoreRebuild::Replaying(replay)) = std::mem::replace(&mut self.rebuild, next) {
            free_elsewhere(replay);
        }
    }

    /// Continues the rebuild after the disk thread has stopped its work for the previous store.
    pub(super) fn cleared(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        let Some(StoreRebuild::Clearing) = self.rebuild else { return };
        if matches!(self.room, Room::Made { .. }) {
            self.rebuild = Some(StoreRebuild::Fetching(node.dropped()));
        } else {
            self.rebuild_from_own_disk(node, disk);
        }
    }

    /// Rebuilds from the local snapshot and log. If the log has been truncated, also requests a
    /// peer's snapshot.
    fn rebuild_from_own_disk(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        // Never rebuild a corrupted store from local data alone, because the corruption might
        // recur.
        if !self.is_damaged && node.dropped() > Slot(0) {
            disk.rebuild(RebuildStep::LoadOwn { from: node.dropped() });
        }
        self.rebuild = Some(match node.dropped() {
            Slot(0) if !self.is_damaged => StoreRebuild::replaying(node, None),
            slot => StoreRebuild::Fetching(slot),
        });
    }

    /// Uses a peer's snapshot as the base of the new store, provided that the log has the entries
    /// after it. Returns whether the snapshot was used.
    pub(super) fn begin_with(
        &mut self,
        newest: Newest,
        loaded: Loaded,
        node: &Node<impl World>,
    ) -> bool {
        let is_early = matches!(self.rebuild, Some(StoreRebuild::Clearing));
        if is_early || loaded.store.is_none() || newest.slot < node.dropped() {
            free_elsewhere(loaded);
            return false;
        }
        self.room = Room::Used;
        self.set_rebuild(Some(StoreRebuild::replaying(node, Some((newest, loaded)))));
        true
    }

    /// Takes the new store if it has caught up.
    pub(super) fn take_finished(&mut self, node: &Node<impl World>) -> Option<Box<Replay>> {
        let applied = node.applied.slot();
        let is_done = |new: &mut StoreRebuild| new.slot() == Some(applied) && node.lacks_store();
        let StoreRebuild::Replaying(replay) = self.rebuild.take_if(is_done)? else { return None };
        self.is_damaged = false;
        Some(replay)
    }
}
