//! Repairs damaged files by writing a new snapshot from memory.
//!
//! A damaged snapshot is replaced by a newer snapshot. A damaged log segment is deleted once a
//! snapshot covers its entries. A node that stores data writes that snapshot itself. Any other node
//! asks the nodes that store data to take snapshots, and waits until the leader allows it to
//! truncate its log.
//!
//! Deleting the segment loses no promise or vote. The node keeps them in memory throughout, and a
//! later segment starts with a checkpoint that records the promise again.

use super::own::{Newest, OwnSnapshots};
use super::schedule::Due;
use crate::disk::{LOG_IS_GONE, LogDamage};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::store::versions::SNAPSHOTS_VERSION;
use std::time::Duration;

/// How long to wait for all slots of a damaged segment to be chosen, so that one snapshot can
/// replace the whole segment. After this time, the node takes a snapshot that covers at least the
/// unreadable entry.
///
/// An unlimited wait could deadlock. Choosing those slots may need the vote of a lagging peer, and
/// that peer cannot catch up until it gets either the unreadable entry or a snapshot.
const CHOSEN_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before retrying a snapshot that could not be written.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// A damaged segment that the log still needs.
#[derive(Debug, Clone, Copy)]
struct Damaged {
    damage: LogDamage,
    since: Duration,
    /// The slot and the start time of the last snapshot attempted for this repair.
    tried: (Slot, Duration),
}

impl Damaged {
    /// Returns the slot that the repair snapshot must cover, or `None` if no snapshot is needed
    /// yet.
    fn target(&self, node: &Node<impl World>) -> Option<Slot> {
        let LogDamage { unreadable, last, .. } = self.damage;
        // Cover the whole segment if its last slot is applied. Otherwise, after the timeout, cover
        // just the unreadable entry.
        let whole = last.map(|last| last.max(Slot(1))).filter(|last| *last <= node.applied.slot());
        let part = (node.now() >= self.since + CHOSEN_TIMEOUT).then_some(unreadable);
        whole.or(part).filter(|slot| *slot > node.dropped())
    }
}

/// The state of the repair of damaged files.
#[derive(Debug, Default)]
pub(super) struct LogRepair(Option<Damaged>);

impl LogRepair {
    /// Returns whether to write a repair snapshot now. Called on each tick with the damage that the
    /// log reports. `has_problem` is true if the last snapshot failed.
    pub(super) fn needs_snapshot(
        &mut self,
        damage: Option<LogDamage>,
        has_problem: bool,
        own: &OwnSnapshots,
        node: &Node<impl World>,
    ) -> bool {
        let now = node.now();
        let since = self.0.map_or(now, |known| known.since);
        let tried = self.0.map_or((Slot(0), now), |known| known.tried);
        self.0 = damage.map(|damage| Damaged { damage, since, tried });
        let Some(damaged) = &mut self.0 else { return false };
        let Some(target) = damaged.target(node) else { return false };

        let store = node.applied.store();
        let (tried_slot, tried_at) = tried;
        let has_failed = has_problem && now >= tried_at + TRY_AGAIN_AFTER;
        // An earlier attempt, or a snapshot in progress, may already cover the target.
        let is_pending = target <= tried_slot || own.is_writing_from(target);
        let is_due = store.is_some_and(|store| store.cluster_version() >= SNAPSHOTS_VERSION)
            && own.newest().is_none_or(|newest| newest.slot < target)
            && (!is_pending || has_failed)
            && !planted!(DamagedEntryStays);
        if is_due {
            damaged.tried = (node.applied.slot(), now);
        }
        is_due
    }

    /// On a node without a store, returns the slot up to which it must truncate to remove the
    /// damage.
    pub(super) fn wanted(&self, newest: Option<Newest>, node: &Node<impl World>) -> Option<Slot> {
        if node.applied.store().is_some() {
            return None;
        }
        let target = self.0?.target(node)?;
        // Even a node without a store has snapshots, which hold only metadata. To truncate its log
        // further, it needs the nodes that store data to take a snapshot at a later slot than its
        // own. So request such a slot, even if the damage is at an earlier slot.
        Some(target.max(newest.map_or(Slot(0), |newest| newest.slot.next())))
    }

    pub(super) fn is_needed(&self) -> bool {
        self.0.is_some()
    }

    /// Returns a description and a hint for the operator while a segment is damaged.
    pub(super) fn problem(&self) -> Option<(String, String)> {
        if self.0?.damage.is_directory_missing {
            let why = "a file of this node's log is damaged or was deleted: the whole directory \
                of the log is missing";
            return Some((why.to_owned(), format!("do not restart this node; {LOG_IS_GONE}")));
        }
        let why = "a file of this node's log is damaged or was deleted, and will be replaced by a \
            snapshot";
        let next = "do not restart this node until then, because it would fail to start; check \
            its disk, and see PaxosLogDamaged in docs/runbooks.md";
        Some((why.to_owned(), next.to_owned()))
    }
}

/// Takes an unscheduled snapshot at the last applied slot.
pub(super) fn from_memory(node: &Node<impl World>) -> Option<Due> {
    let slot = node.applied.slot();
    let mut snapshot = node.applied.snapshot_or_head()?;
    let has_rows = snapshot.store.is_some();
    snapshot.head.counted = if has_rows { node.applied.since_snapshot() } else { 0 };
    let covers = if has_rows { slot } else { node.applied.droppable().min(slot) };
    Some(Due { snapshot, covers })
}
