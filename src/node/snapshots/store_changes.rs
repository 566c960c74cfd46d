//! When a node gives its store up and when it builds another. [`super::store_rebuild`] does the
//! building.

use super::own::Newest;
use super::store_rebuild::{Replay, StoreRebuild};
use crate::disk::snapshots::{Loaded, RebuildStep, Snapshots};
use crate::node::state::applied::free_elsewhere;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::Slot;
use std::time::Duration;
use tracing::info;

/// A store that takes so much memory is dropped before a peer's snapshot is loaded. A smaller one
/// fits twice into what a node keeps free for buffers.
const LARGE_STORE_BYTES: u64 = 64 << 20;

/// A node that dropped its store loads it again when the transfer stands still for so long: several
/// times what it takes to go on at another peer.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

/// Whether the node dropped its store for that of a peer, since it last lacked no entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    NotMade,
    /// It waits for the snapshot, of which it has had so many bytes since that time.
    Made {
        bytes: u64,
        since: Duration,
    },
    /// It does not drop its store again.
    Used,
}

/// What a change of the node's roles means for its store.
pub(super) enum RoleChange {
    /// It is a learner without one, and has begun to build it.
    NeedsStore,
    /// It has none, and needs none any more.
    NeedsNone,
}

/// Decides when this node drops or builds a store.
pub(super) struct StoreChanges {
    /// While this node is a learner without a store.
    rebuild: Option<StoreRebuild>,
    /// See [`LARGE_STORE_BYTES`].
    large_store: u64,
    room: Room,
    /// Its snapshots are those of a store that it discarded.
    is_damaged: bool,
    /// The disk may still refuse snapshots without rows.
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

    /// Whether this node's snapshots are those of a store that it discarded.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Drops a large store once a peer's snapshot is on its way, so that the node holds only one.
    /// The store comes back from this node's own disk if the snapshot is not needed after all, or
    /// does not arrive; the transfer then goes on beside it. `received` is how much of the
    /// snapshot has come. Answers whether the store was dropped just now.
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

    /// Builds a store for as long as the node is a learner without one.
    pub(super) fn follow_role(&mut self, node: &mut Node<impl World>) -> Option<RoleChange> {
        // A node that joins begins with a store. As a client it reads no more of the log, and so
        // may never see the configuration govern that takes the store away.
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
            // From now on a peer's snapshot without rows will do.
            (_, false) if self.wants_rows && node.applied.store().is_none() => {
                self.wants_rows = false;
                self.set_rebuild(None);
                Some(RoleChange::NeedsNone)
            }
            _ => None,
        }
    }

    /// Begins to build a store. The disk must be told to end its work on the last one.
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

    /// The disk has ended its work on the last store.
    pub(super) fn cleared(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        let Some(StoreRebuild::Clearing) = self.rebuild else { return };
        if matches!(self.room, Room::Made { .. }) {
            self.rebuild = Some(StoreRebuild::Fetching(node.dropped()));
        } else {
            self.rebuild_from_own_disk(node, disk);
        }
    }

    /// A peer's snapshot is asked for as well, unless the log is whole.
    fn rebuild_from_own_disk(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        // A store that was damaged never comes from this node alone: the damage might come again.
        if !self.is_damaged && node.dropped() > Slot(0) {
            disk.rebuild(RebuildStep::LoadOwn { from: node.dropped() });
        }
        self.rebuild = Some(match node.dropped() {
            Slot(0) if !self.is_damaged => StoreRebuild::replaying(node, None),
            slot => StoreRebuild::Fetching(slot),
        });
    }

    /// Begins the new store with this snapshot of a peer if the log goes on from there, and answers
    /// whether it did.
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

    /// The new store, once it has caught up.
    pub(super) fn take_finished(&mut self, node: &Node<impl World>) -> Option<Box<Replay>> {
        let applied = node.applied.slot();
        let is_done = |new: &mut StoreRebuild| new.slot() == Some(applied) && node.lacks_store();
        let StoreRebuild::Replaying(replay) = self.rebuild.take_if(is_done)? else { return None };
        self.is_damaged = false;
        Some(replay)
    }
}
