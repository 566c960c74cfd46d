//! Decides when a node drops its store (its in-memory copy of the data), and when it builds a new
//! store. [`super::store_rebuild`] does the building.

use super::own::Newest;
use super::store_rebuild::{Replay, StoreRebuild};
use crate::disk::snapshots::{Loaded, RebuildStep, Snapshots};
use crate::node::state::applied::drop_in_background;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_interface::log::info;
use std::time::Duration;

/// If the store has at least this size, the node drops it before loading a peer's snapshot. A
/// smaller store is kept until the new store is ready. The node's memory reserve for buffers is
/// large enough to cover that overlap.
const LARGE_STORE_BYTES: u64 = 64 << 20;

/// How long the download of a peer's snapshot may stall after the node has dropped its store. After
/// this time, the node reloads the store from its own disk. The time is long enough to try
/// downloading from several other peers first.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the store has been dropped to free memory for a peer's snapshot. This happens at most
/// once each time the node falls behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlyDrop {
    Allowed,
    /// The store was dropped. `bytes` is the amount of the snapshot that has been downloaded, and
    /// `since` is the time at which the download last made progress.
    Done {
        bytes: u64,
        since: Duration,
    },
    /// The store has already been dropped or rebuilt. It must not be dropped again until the node
    /// has caught up.
    Used,
}

/// What a change of the node's roles means for its store.
pub(super) enum RoleChange {
    /// The node is a learner without a store, and has started to build one.
    NeedsStore,
    /// The node has no store, and its current roles do not require a store.
    NeedsNone,
}

/// Decides when this node drops or builds a store.
pub(super) struct StoreChanges {
    /// The rebuild in progress, while this node is a learner without a store.
    rebuild: Option<StoreRebuild>,
    /// See [`LARGE_STORE_BYTES`].
    large_store: u64,
    early_drop: EarlyDrop,
    /// Whether the snapshots on disk come from a store that was discarded as corrupted.
    is_damaged: bool,
    /// Whether the disk thread may still be rejecting header-only snapshots (those without data),
    /// as it does while this node needs a store. The flag is cleared when `follow_role` reports
    /// that no store is needed.
    wants_rows: bool,
}

impl StoreChanges {
    pub(super) fn new() -> StoreChanges {
        StoreChanges {
            rebuild: None,
            large_store: LARGE_STORE_BYTES,
            early_drop: EarlyDrop::Allowed,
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
    pub(super) fn drop_for_download(
        &mut self,
        received: Option<u64>,
        node: &mut Node<impl World>,
        disk: &mut dyn Snapshots,
    ) -> bool {
        let now = node.now();
        let is_large = node.applied.store().is_some_and(|store| store.memory() >= self.large_store);
        let is_fetching = matches!(self.rebuild, Some(StoreRebuild::Fetching(_)));
        match self.early_drop {
            EarlyDrop::Allowed if is_large && received.is_some() && node.lacks_entries() => {
                node.applied.drop_store();
                self.begin();
                self.early_drop = EarlyDrop::Done { bytes: 0, since: now };
                return true;
            }
            // The rebuild has ended.
            EarlyDrop::Done { .. } if self.rebuild.is_none() => self.early_drop = EarlyDrop::Used,
            // The download has made progress, or is not awaited now. Restart the stall timer.
            EarlyDrop::Done { bytes, .. }
                if !is_fetching || received.is_some_and(|received| received != bytes) =>
            {
                self.early_drop = EarlyDrop::Done { bytes: received.unwrap_or(0), since: now };
            }
            // The snapshot is not needed after all, or the download has stalled.
            EarlyDrop::Done { since, .. }
                if !node.lacks_entries() || now > since + STALL_TIMEOUT =>
            {
                self.early_drop = EarlyDrop::Used;
                self.rebuild_from_own_disk(node, disk);
            }
            EarlyDrop::Used if !node.lacks_entries() => self.early_drop = EarlyDrop::Allowed,
            _ => {}
        }
        false
    }

    /// Starts or cancels a rebuild, depending on whether this node is a learner without a store.
    pub(super) fn follow_role(&mut self, node: &mut Node<impl World>) -> Option<RoleChange> {
        // Every joining node starts with a store. A node that is not a learner normally drops its
        // store when it reaches the slot at which its membership takes effect. The exception is a
        // client (a member without any role), which stops following the log and may never reach
        // that slot. Drop a client's store here instead.
        let is_client =
            node.replica().is_some_and(|replica| replica.is_client() && !replica.is_outdated());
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
        info!("building a store; clients are served from a peer's store until it is ready");
        self.wants_rows = true;
        self.early_drop = EarlyDrop::Used;
        self.set_rebuild(Some(StoreRebuild::Clearing));
    }

    pub(super) fn lost_store(&mut self, was_damaged: bool) {
        self.is_damaged |= was_damaged;
    }

    fn set_rebuild(&mut self, next: Option<StoreRebuild>) {
        if let Some(StoreRebuild::Replaying(replay)) = std::mem::replace(&mut self.rebuild, next) {
            drop_in_background(replay);
        }
    }

    /// Continues the rebuild after the disk thread has stopped its work for the previous store.
    pub(super) fn cleared(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        let Some(StoreRebuild::Clearing) = self.rebuild else { return };
        if matches!(self.early_drop, EarlyDrop::Done { .. }) {
            self.rebuild = Some(StoreRebuild::Fetching(node.dropped()));
        } else {
            self.rebuild_from_own_disk(node, disk);
        }
    }

    /// Rebuilds from the local snapshot and log. If the log has been truncated, also requests a
    /// peer's snapshot.
    fn rebuild_from_own_disk(&mut self, node: &Node<impl World>, disk: &mut dyn Snapshots) {
        // If the previous store was corrupted, always start from a peer's snapshot. Rebuilding from
        // local data alone might reproduce the corruption.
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
            drop_in_background(loaded);
            return false;
        }
        self.early_drop = EarlyDrop::Used;
        self.set_rebuild(Some(StoreRebuild::replaying(node, Some((newest, loaded)))));
        true
    }

    /// Finishes the rebuild and returns the new store, if that store has replayed the log up to the
    /// node's applied slot.
    pub(super) fn take_finished(&mut self, node: &Node<impl World>) -> Option<Box<Replay>> {
        let applied = node.applied.slot();
        let is_done = |new: &mut StoreRebuild| new.slot() == Some(applied) && node.lacks_store();
        let StoreRebuild::Replaying(replay) = self.rebuild.take_if(is_done)? else { return None };
        self.is_damaged = false;
        Some(replay)
    }
}
