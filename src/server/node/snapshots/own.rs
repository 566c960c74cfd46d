//! Writes this node's snapshots, and truncates the log entries that a snapshot covers.
//!
//! The steps must happen in this order:
//!
//! 1. The snapshot becomes durable.
//! 2. The node waits for other nodes to report the digests of their snapshots at the same slot. A
//!    different digest would mean that one of the stores is corrupt.
//! 3. A record with the new truncation point is appended to the log.
//! 4. Once that record is durable, older snapshots are deleted.
//!
//! With this order, a crash at any point leaves a snapshot and all log entries that follow it.

use super::schedule::{Due, SNAPSHOT_AFTER};
use crate::disk::snapshots::{Loaded, Snapshot, SnapshotHead, Snapshots};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::record::LogPosition;
use paxos_ssh_core::store::engine::Engine;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum number of unfinished snapshots that are tracked. A small number is enough: the disk
/// thread writes one snapshot at a time, and discards a waiting snapshot when a newer one arrives.
const WRITING_MAX: usize = 8;

/// How many consecutive snapshots this node may skip while a peer is downloading an older snapshot.
/// Skipping preserves the log entries that the peer needs after the download. With four snapshots
/// skipped, the peer has five snapshot intervals to finish. See [`skipped_max`] for large stores.
const SKIPPED_MAX: u32 = 4;

/// A store of at least this size counts as large in `skipped_max`. With a smaller store, the log
/// stays below a gigabyte even if `SKIPPED_MAX` snapshots are skipped.
const LARGE_STORE_BYTES: u64 = 3 * SNAPSHOT_AFTER;

/// How long truncation waits for the other stores' digests: about the time to write a large
/// snapshot.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns how many consecutive snapshots may be skipped. Skipping a snapshot delays truncation,
/// and the log of a large store must stay within twice the store's size.
///
/// A snapshot is due each time the log has grown by the size of the store. After one skipped
/// snapshot, the log therefore grows to twice that size.
fn skipped_max(store_bytes: u64) -> u32 {
    if store_bytes >= LARGE_STORE_BYTES { 1 } else { SKIPPED_MAX }
}

/// A snapshot that is being written.
#[derive(Debug, Clone, Copy)]
struct Writing {
    time: ClusterTime,
    /// The log can be truncated up to this slot once the snapshot is durable.
    covers: Slot,
    /// Whether this is an unscheduled snapshot that replaces a damaged file. Other nodes take no
    /// snapshot at this slot.
    is_extra: bool,
}

/// The newest snapshot of this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Newest {
    pub(crate) slot: Slot,
    /// The cluster's clock, which is replicated through the log, as of `slot`.
    pub(crate) time: ClusterTime,
    /// The size of the file, if known.
    pub(crate) bytes: Option<u64>,
}

impl Newest {
    pub(crate) fn of(head: &SnapshotHead, bytes: Option<u64>) -> Newest {
        Newest { slot: head.point.slot, time: head.time, bytes }
    }
}

/// A pending truncation of the log.
#[derive(Debug, Clone, Copy)]
struct Truncation {
    /// The slot of the snapshot that allows the truncation.
    snapshot: Slot,
    /// The last slot to remove from the log.
    covers: Slot,
    /// Whether to truncate even if a peer is still downloading an older snapshot.
    is_overdue: bool,
}

/// The snapshots that this node writes and keeps.
pub(super) struct OwnSnapshots {
    /// Snapshots that must not be written until the log is durable up to the given position.
    ///
    /// At startup, a node deletes any snapshot that extends past the end of its log. A snapshot
    /// that was written too early could thus be lost in a crash, after other nodes had relied on it
    /// to truncate their logs.
    unlogged: VecDeque<(LogPosition, Snapshot)>,
    writing: BTreeMap<Slot, Writing>,
    newest: Option<Newest>,
    /// A truncation that is waiting for the other stores' digests, and when the wait began.
    uncompared: Option<(Truncation, Duration)>,
    /// A truncation that has finished waiting for digests, and that `truncate` will perform.
    truncation: Option<Truncation>,
    /// How many consecutive snapshots have been skipped.
    skipped: u32,
    /// A pending deletion of old snapshots, as `(position, slot)`. Once the log is durable up to
    /// `position`, the snapshots before `slot` are deleted.
    obsolete: Option<(LogPosition, Slot)>,
    durable: LogPosition,
    /// Installing a snapshot from a peer appends a record to the log. This is the position at which
    /// the latest such record ends.
    installed_at: LogPosition,
}

impl OwnSnapshots {
    /// Creates the state at startup. `loaded` is the snapshot that the node starts from, if any,
    /// and `end` is the end of the log.
    pub(super) fn new(loaded: Option<&Loaded>, end: LogPosition) -> OwnSnapshots {
        // Schedule the truncation for the loaded snapshot, because the previous process may have
        // exited before truncating. On a node without a store, the snapshot has only a header and
        // cannot stand in for any log entries, so `covers` is slot 0.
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
            skipped: 0,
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

    /// Returns whether a snapshot at or after `slot` is being written.
    pub(super) fn is_writing_from(&self, slot: Slot) -> bool {
        self.writing.range(slot..).next().is_some()
    }

    /// Returns whether the snapshot being written at `slot` replaces a damaged file, or `None` if
    /// there is no such snapshot.
    pub(super) fn is_extra(&self, slot: Slot) -> Option<bool> {
        self.writing.get(&slot).map(|writing| writing.is_extra)
    }

    /// Returns whether a due snapshot should be written. It may be skipped while a peer is
    /// downloading an older snapshot (`is_read`), because truncation would remove the entries that
    /// the peer needs next.
    pub(super) fn admits(&mut self, due: &Due, is_read: bool) -> bool {
        // A node that has lost the learner role has no store, so its new snapshots contain no data.
        // The snapshot from its time as a learner may be the only copy of the data. Do not replace
        // that snapshot until other nodes have stored a newer one. `due.covers` shows that, because
        // it comes from a truncation point, which the leader proposes only for stored snapshots.
        let may_hold_rows = self.newest.is_some_and(|newest| due.covers <= newest.slot);
        if due.snapshot.store.is_none() && may_hold_rows {
            return false;
        }
        let most = due.snapshot.store.as_ref().map_or(SKIPPED_MAX, |store| {
            let bytes = store.rows().bytes() + store.history().bytes_from(0);
            skipped_max(bytes)
        });
        let is_skipped = is_read && self.skipped < most;
        self.skipped = if is_skipped { self.skipped + 1 } else { 0 };
        !is_skipped
    }

    /// Queues a snapshot, to be written once the log is durable up to its present end.
    pub(super) fn write(
        &mut self,
        Due { mut snapshot, covers }: Due,
        is_extra: bool,
        node: &Node<impl World>,
        disk: &mut dyn Snapshots,
    ) {
        let slot = snapshot.head.point.slot;
        let time = snapshot.head.time;
        snapshot.head.entry_checksums = node.history.checksums_up_to(slot);
        if self.writing.len() == WRITING_MAX {
            self.writing.pop_first();
        }
        self.writing.insert(slot, Writing { time, covers, is_extra });
        if planted!(TruncatedBeforeSnapshot) {
            self.truncation = Some(Truncation { snapshot: slot, covers, is_overdue: true });
        }
        // Queue at most two snapshots, and never replace the first. A newer snapshot waits for a
        // later log position. On a slow disk, every snapshot might otherwise be replaced before its
        // position became durable, and none would be written.
        if self.unlogged.len() > 1 {
            self.unlogged.pop_back();
        }
        self.unlogged.push_back((node.effects.end(), snapshot));
        self.follow_log(disk);
    }

    /// Records that the log is durable up to `position`.
    pub(super) fn persisted(&mut self, position: LogPosition, disk: &mut dyn Snapshots) {
        self.durable = self.durable.max(position);
        self.follow_log(disk);
    }

    /// Starts the writes and deletions that were waiting for the log to become durable.
    pub(super) fn follow_log(&mut self, disk: &mut dyn Snapshots) {
        while let Some((_, due)) = self.unlogged.pop_front_if(|(after, _)| *after <= self.durable) {
            disk.take(due);
        }
        if let Some((_, slot)) = self.obsolete.take_if(|(after, _)| *after <= self.durable) {
            disk.keep_from(slot);
        }
    }

    /// Records that a snapshot is durable. If the truncation for the previous snapshot is still
    /// waiting for the other stores' digests, it may now proceed.
    pub(super) fn taken(&mut self, slot: Slot, bytes: u64, now: Duration) {
        let written = self.writing.remove(&slot);
        // Forget the older unfinished snapshots, which this one supersedes.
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

    /// Ends the wait for the other stores' digests, so that the log can be truncated up to the
    /// newest snapshot. The wait ends only if it has timed out, or if `is_awaited` returns false
    /// for that snapshot's slot.
    ///
    /// Truncating earlier could leave a lagging peer unable to catch up. If the digests differ,
    /// this node does not send the snapshot to peers, so they need the log entries.
    pub(super) fn await_comparison(&mut self, now: Duration, is_awaited: impl Fn(Slot) -> bool) {
        let Some((Truncation { snapshot, .. }, since)) = self.uncompared else { return };
        if !is_awaited(snapshot) || now >= since + COMPARE_TIMEOUT {
            self.end_comparison();
        }
    }

    /// Releases the truncation that was waiting for digests. It is overdue if the previous
    /// truncation is still pending, so a slow download cannot postpone truncation twice.
    fn end_comparison(&mut self) {
        if let Some((next, _)) = self.uncompared.take() {
            self.truncation = Some(Truncation { is_overdue: self.truncation.is_some(), ..next });
        }
    }

    /// Performs the pending truncation, which removes log entries that a durable snapshot covers.
    ///
    /// `read` is the slot of the oldest snapshot that a peer is downloading. That peer will need
    /// the entries after `read`. A truncation that would remove them is postponed, unless its
    /// `is_overdue` flag is set.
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

    /// Returns whether a peer's snapshot has been installed, but the log record of the installation
    /// is not durable yet. If the node restarted now, it would delete that snapshot.
    pub(super) fn is_install_unlogged(&self) -> bool {
        self.durable < self.installed_at
    }

    /// Records that a peer's snapshot was installed. The log record of the installation ends at
    /// `end`.
    pub(super) fn installed(&mut self, newest: Newest, end: LogPosition) {
        self.installed_at = end;
        self.newest = Some(newest);
        self.uncompared = None;
        self.truncation = None;
        self.obsolete = Some((end, newest.slot));
    }

    /// Cancels the pending snapshots and truncations, because the store was dropped.
    pub(super) fn abandon(&mut self) {
        self.writing.clear();
        self.unlogged.clear();
        self.uncompared = None;
        self.truncation = None;
    }

    /// Records that a rebuilt store is in use. `base` is the snapshot that it started from, or
    /// `None` if the whole log was replayed.
    pub(super) fn rebuilt(&mut self, base: Option<Newest>) {
        self.newest = base;
        self.obsolete = None;
        if let Some(Newest { slot, .. }) = base {
            self.truncation = Some(Truncation { snapshot: slot, covers: slot, is_overdue: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// According to `docs/reference/limits.md`, a node's disk usage is at most four times the data
    /// size plus 1 GB. Two snapshots take twice the data size, so the log must fit in the
    /// remainder.
    #[test]
    fn the_log_beside_a_slow_reader_stays_within_the_documented_size() {
        for bytes in (1..100).map(|part| part * SNAPSHOT_AFTER / 4) {
            let interval = (bytes / SNAPSHOT_AFTER).max(1) * SNAPSHOT_AFTER;
            let log = u64::from(skipped_max(bytes) + 1) * interval;
            assert!(log <= 2 * bytes + 500_000_000, "{bytes} bytes");
        }
    }
}
