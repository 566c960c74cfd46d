//! Replaces damaged files by a snapshot from memory.
//!
//! A damaged snapshot gets a successor. A damaged segment of the log is deleted once a snapshot
//! includes its entries: a node with a store writes one itself, and one without asks the stores for
//! theirs and waits for the truncation point. Promises and votes are in memory all the while, and
//! the checkpoint of a later segment repeats the promise.

use super::NodeSnapshots;
use super::schedule::Due;
use crate::disk::LogDamage;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::Slot;
use crate::wire::build::SNAPSHOTS_VERSION;
use std::time::Duration;

/// How long the node waits for all slots of a damaged segment to be chosen, so that one snapshot
/// does. They may never be while a peer lacks the entry that cannot be read.
const CHOSEN_WITHIN: Duration = Duration::from_secs(1);

/// A snapshot that could not be written is tried again after so long.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// A damaged segment that the log still needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogRepair {
    damage: LogDamage,
    since: Duration,
    /// The slot of the last snapshot that was begun for it, and when.
    tried: (Slot, Duration),
}

impl LogRepair {
    /// The slot that a snapshot should include now.
    fn target(&self, node: &Node<impl World>) -> Option<Slot> {
        let LogDamage { unreadable, last } = self.damage;
        let whole = last.map(|last| last.max(Slot(1))).filter(|last| *last <= node.applied.slot());
        let part = (node.now() >= self.since + CHOSEN_WITHIN).then_some(unreadable);
        whole.or(part).filter(|slot| *slot > node.dropped())
    }
}

impl NodeSnapshots {
    /// A tick passed, and the log knows of this damage.
    pub(super) fn repair_log(&mut self, damage: Option<LogDamage>, node: &Node<impl World>) {
        let now = node.now();
        let (since, tried) = self.repair.map_or((now, (Slot(0), now)), |r| (r.since, r.tried));
        self.repair = damage.map(|damage| LogRepair { damage, since, tried });
        let Some(target) = self.repair.and_then(|repair| repair.target(node)) else { return };
        let store = node.applied.store();
        let has_failed = self.problem.is_some() && now >= tried.1 + TRY_AGAIN_AFTER;
        let is_under_way = target <= tried.0 || self.writing.range(target..).next().is_some();
        if store.is_some_and(|store| store.cluster_version() >= SNAPSHOTS_VERSION)
            && self.newest.is_none_or(|newest| newest.slot < target)
            && (!is_under_way || has_failed)
            && !planted!(DamagedEntryStays)
        {
            self.repair.iter_mut().for_each(|repair| repair.tried = (node.applied.slot(), now));
            self.write_from_memory(node);
        }
    }

    /// The slot up to which a node without a store must be allowed to drop its damaged log.
    pub(super) fn wanted_for_repair(&self, node: &Node<impl World>) -> Option<Slot> {
        let target = self.repair.filter(|_| node.applied.store().is_none())?.target(node)?;
        // It keeps its snapshot until the stores have a later one.
        Some(target.max(self.newest.map_or(Slot(0), |newest| newest.slot.next())))
    }

    /// Writes a snapshot of the last applied slot. Peers may need it to catch up, and this node
    /// needs it at its next start. A node that builds a store gets one with that store.
    pub(super) fn write_from_memory(&mut self, node: &Node<impl World>) {
        let slot = node.applied.slot();
        if self.rebuild.is_none()
            && self.writing.get(&slot).is_none_or(|writing| writing.is_extra)
            && let Some(mut snapshot) = node.applied.snapshot_or_head()
        {
            let has_rows = snapshot.store.is_some();
            snapshot.head.counted = if has_rows { node.applied.since_snapshot() } else { 0 };
            let covers = if has_rows { slot } else { node.applied.droppable().min(slot) };
            self.write(Due { snapshot, covers }, true, node);
        }
    }

    /// What is wrong and what to do, while a segment is damaged.
    pub(super) fn repair_ailment(&self) -> Option<(String, String)> {
        let why = "a file of this node's log is damaged, and waits for a snapshot to replace it";
        let next = "do not restart this node until then, because it would not start; have its disk \
                    checked, and see PaxosLogDamaged in docs/runbooks.md";
        self.repair.map(|_| (why.to_owned(), next.to_owned()))
    }
}
