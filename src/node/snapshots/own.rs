//! This node's own snapshots: has them written, and then drops from the log what they hold.
//!
//! The order is what matters. A snapshot is durable first; then other stores get the chance to
//! contradict it; then the log gets a record that says where it begins from now on; and once that
//! record is durable, older snapshots may go. So after a crash at any moment there is a snapshot
//! that the log goes on from.

use super::schedule::{Due, SNAPSHOT_AFTER};
use crate::disk::snapshots::{Loaded, Snapshot, SnapshotHead, Snapshots};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::{ClusterTime, Slot};
use crate::paxos::depths::Depth;
use crate::paxos::record::LogPosition;
use crate::store::engine::Engine;
use crate::store::versions::COORDINATION_VERSION;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Snapshots that are remembered while they are written: the disk writes one, and a newer one takes
/// the place of one that waits.
const WRITING_MAX: usize = 8;

/// So many snapshots are left out while a peer reads an earlier one, so that it may be five times
/// as slow as one that gets a snapshot between two. See [`left_out_max`] for large stores.
const LEFT_OUT_MAX: u32 = 4;

/// Five intervals between snapshots of a smaller store are less than a gigabyte of log.
const LARGE_STORE_BYTES: u64 = 3 * SNAPSHOT_AFTER;

/// How long the log waits for the digests of other stores: about what a large snapshot takes.
const COMPARED_WITHIN: Duration = Duration::from_secs(60);

/// Keeps the log within twice the size of a large store. From cluster version 4 on, one interval
/// has that store's whole size, and below it a quarter.
fn left_out_max(cluster_version: u16, store_bytes: u64) -> u32 {
    let is_long = cluster_version >= COORDINATION_VERSION && store_bytes >= LARGE_STORE_BYTES;
    if is_long { 1 } else { LEFT_OUT_MAX }
}

/// A snapshot that is being written.
#[derive(Debug, Clone, Copy)]
struct Writing {
    time: ClusterTime,
    /// Once it is durable, the log needs no entry up to this slot.
    covers: Slot,
    /// It takes the place of a damaged file, at a slot at which no other node takes one.
    is_extra: bool,
}

/// The newest snapshot of this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Newest {
    pub(crate) slot: Slot,
    /// Replicated time at that slot.
    pub(crate) time: ClusterTime,
    /// How long its file is, if this process knows.
    pub(crate) bytes: Option<u64>,
}

impl Newest {
    pub(crate) fn of(head: &SnapshotHead, bytes: Option<u64>) -> Newest {
        Newest { slot: head.point.slot, time: head.time, bytes }
    }
}

/// What the log is to drop.
#[derive(Debug, Clone, Copy)]
struct Truncation {
    snapshot: Slot,
    covers: Slot,
    /// It waits for no peer any longer.
    is_overdue: bool,
}

/// The snapshots that this node writes and keeps.
pub(super) struct OwnSnapshots {
    /// They wait until the log is durable up to the position. A start removes a snapshot of slots
    /// that its log does not know, and other nodes might have dropped them by then.
    unlogged: VecDeque<(LogPosition, Snapshot)>,
    writing: BTreeMap<Slot, Writing>,
    newest: Option<Newest>,
    /// The next truncation while its snapshot waits for the digests of others, and since when.
    uncompared: Option<(Truncation, Duration)>,
    truncation: Option<Truncation>,
    /// How many snapshots were left out, one after the other.
    left_out: u32,
    /// Once the log is durable up to the position, snapshots before this one may go.
    obsolete: Option<(LogPosition, Slot)>,
    durable: LogPosition,
    /// Before this position the log says that it goes on from the last snapshot of a peer.
    installed_at: LogPosition,
}

impl OwnSnapshots {
    /// Of a node that starts, perhaps from a snapshot, over a log that ends at this position.
    pub(super) fn new(loaded: Option<&Loaded>, end: LogPosition) -> OwnSnapshots {
        // The process before may have ended between the snapshot and its record in the log. What a
        // snapshot without rows covers, only the log can say.
        let truncation = loaded.map(|loaded| {
            let snapshot = loaded.head.point.slot;
            let covers = if loaded.store.is_some() { snapshot } else { Slot(0) };
            Truncation { snapshot, covers, is_overdue: false }
        });
        OwnSnapshots {
            unlogged: VecDeque::new(),
            writing: BTreeMap::new(),
            newest: loaded.map(|loaded| Newest::of(&loaded.head, None)),
            uncompared: None,
            truncation,
            left_out: 0,
            obsolete: None,
            durable: end,
            installed_at: end,
        }
    }

    pub(super) fn newest(&self) -> Option<Newest> {
        self.newest
    }

    pub(super) fn depth(&self) -> Depth {
        Depth::new("snapshots being written", self.writing.len(), WRITING_MAX)
    }

    /// Whether a snapshot of this slot or a later one is being written.
    pub(super) fn is_writing_from(&self, slot: Slot) -> bool {
        self.writing.range(slot..).next().is_some()
    }

    /// Whether the snapshot that is being written of this slot replaces a damaged file.
    pub(super) fn is_extra(&self, slot: Slot) -> Option<bool> {
        self.writing.get(&slot).map(|writing| writing.is_extra)
    }

    /// Whether a snapshot that is due is written. It is not while a peer reads an earlier one: the
    /// log would drop the entries that the peer needs next.
    pub(super) fn admits(&mut self, due: &Due, is_read: bool) -> bool {
        // The snapshot of a former learner may be the only one of its slot, so no head replaces it.
        let may_hold_rows = self.newest.is_some_and(|newest| due.covers <= newest.slot);
        if due.snapshot.store.is_none() && may_hold_rows {
            return false;
        }
        let most = due.snapshot.store.as_ref().map_or(LEFT_OUT_MAX, |store| {
            let bytes = store.rows().bytes() + store.history().bytes_from(0);
            left_out_max(store.cluster_version(), bytes)
        });
        let is_left_out = is_read && self.left_out < most;
        self.left_out = if is_left_out { self.left_out + 1 } else { 0 };
        !is_left_out
    }

    /// Has a snapshot written once the log is durable up to `end`.
    pub(super) fn write(
        &mut self,
        Due { snapshot, covers }: Due,
        is_extra: bool,
        end: LogPosition,
        disk: &mut dyn Snapshots,
    ) {
        let (slot, time) = (snapshot.head.point.slot, snapshot.head.time);
        if self.writing.len() == WRITING_MAX {
            self.writing.pop_first();
        }
        self.writing.insert(slot, Writing { time, covers, is_extra });
        if planted!(TruncatedBeforeSnapshot) {
            self.truncation = Some(Truncation { snapshot: slot, covers, is_overdue: true });
        }
        // The first stays, or a slow log would let none through.
        if self.unlogged.len() > 1 {
            self.unlogged.pop_back();
        }
        self.unlogged.push_back((end, snapshot));
        self.follow_log(disk);
    }

    /// The log is durable up to the position.
    pub(super) fn persisted(&mut self, position: LogPosition, disk: &mut dyn Snapshots) {
        self.durable = self.durable.max(position);
        self.follow_log(disk);
    }

    /// Gives the disk the work that waited for the log.
    pub(super) fn follow_log(&mut self, disk: &mut dyn Snapshots) {
        while let Some((_, due)) = self.unlogged.pop_front_if(|(after, _)| *after <= self.durable) {
            disk.take(due);
        }
        if let Some((_, slot)) = self.obsolete.take_if(|(after, _)| *after <= self.durable) {
            disk.keep_from(slot);
        }
    }

    /// A snapshot is durable. The one before waits for no comparison any longer.
    pub(super) fn taken(&mut self, slot: Slot, bytes: u64, now: Duration) {
        let written = self.writing.remove(&slot);
        self.writing = self.writing.split_off(&slot);
        let Some(Writing { time, covers, is_extra }) = written else { return };
        if self.newest.is_none_or(|newest| newest.slot < slot) {
            self.newest = Some(Newest { slot, time, bytes: Some(bytes) });
            self.end_comparison();
            self.uncompared = Some((Truncation { snapshot: slot, covers, is_overdue: false }, now));
            if is_extra {
                self.end_comparison();
            }
        }
    }

    /// Lets the log drop what the newest snapshot holds, unless `is_awaited` says that the digests
    /// of its slot are still to come. If the stores turn out to differ, the entries are the only
    /// way for a sound store that lags to catch up.
    pub(super) fn await_comparison(&mut self, now: Duration, is_awaited: impl Fn(Slot) -> bool) {
        let Some((Truncation { snapshot, .. }, since)) = self.uncompared else { return };
        if !is_awaited(snapshot) || now >= since + COMPARED_WITHIN {
            self.end_comparison();
        }
    }

    fn end_comparison(&mut self) {
        if let Some((next, _)) = self.uncompared.take() {
            self.truncation = Some(Truncation { is_overdue: self.truncation.is_some(), ..next });
        }
    }

    /// Drops from the log what a durable snapshot holds, unless a peer that reads the snapshot of
    /// the slot `read` will ask for it soon.
    pub(super) fn truncate(&mut self, read: Option<Slot>, node: &mut Node<impl World>) {
        let Some(Truncation { snapshot, covers, is_overdue }) = self.truncation else { return };
        if read.is_some_and(|read| read < snapshot) && !is_overdue {
            return;
        }
        self.truncation = None;
        let Some((replica, effects)) = node.protocol() else { return };
        replica.truncate(covers, effects);
        self.obsolete = Some((effects.end(), snapshot));
    }

    /// Whether a start would still remove the snapshot that came from a peer.
    pub(super) fn is_install_unlogged(&self) -> bool {
        self.durable < self.installed_at
    }

    /// The node went on from a peer's snapshot, and the log says so before this position.
    pub(super) fn installed(&mut self, newest: Newest, end: LogPosition) {
        self.installed_at = end;
        self.newest = Some(newest);
        (self.uncompared, self.truncation) = (None, None);
        self.obsolete = Some((end, newest.slot));
    }

    /// Ends all work on the snapshots of a store that is gone.
    pub(super) fn abandon(&mut self) {
        self.writing.clear();
        self.unlogged.clear();
        (self.uncompared, self.truncation) = (None, None);
    }

    /// A new store is in use, which began with this snapshot or with the first slot.
    pub(super) fn rebuilt(&mut self, base: Option<Newest>) {
        (self.newest, self.obsolete) = (base, None);
        if let Some(Newest { slot, .. }) = base {
            self.truncation = Some(Truncation { snapshot: slot, covers: slot, is_overdue: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `docs/reference/limits.md` allows four times the data, of which two snapshots take half, and
    /// 1 GB.
    #[test]
    fn the_log_beside_a_slow_reader_stays_within_the_documented_size() {
        for bytes in (1..100).map(|part| part * SNAPSHOT_AFTER / 4) {
            for (version, share) in [(3, 4), (4, 1)] {
                let interval = (bytes / share / SNAPSHOT_AFTER).max(1) * SNAPSHOT_AFTER;
                let log = u64::from(left_out_max(version, bytes) + 1) * interval;
                assert!(log <= 2 * bytes + 500_000_000, "{bytes} bytes at version {version}");
            }
        }
    }
}
