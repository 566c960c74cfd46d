//! Manages the snapshots and the store of a running node. [`NodeSnapshots`] connects these state
//! machines:
//!
//! * `own` writes this node's snapshots at the slots that [`schedule`] selects, and truncates the
//!   log.
//! * `send` and `receive` transfer a snapshot to a node that is too far behind to catch up from a
//!   log.
//! * `comparison` compares the stores by their `digests`. If they differ and no majority agrees, it
//!   opens a `dispute`.
//! * `store_changes` decides when to drop the store, and `store_rebuild` builds a new store.
//! * `copies` lets nodes without a store truncate their logs once enough stores hold the data.
//! * `repair` replaces a damaged log file with a snapshot.
//! * `set_aside` keeps a copy of data that may belong to another history.

mod comparison;
mod copies;
mod digests;
mod dispute;
mod own;
mod receive;
mod repair;
pub mod schedule;
mod send;
mod set_aside;
mod store_changes;
mod store_rebuild;

use crate::disk::engine::old_views::ViewOrigin;
use crate::disk::snapshots::{
    Loaded, PieceWanted, RebuildStep, SnapshotEvent, SnapshotPiece, Snapshots,
};
use crate::disk::{Log, LogDamage};
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::snapshot_call::SnapshotMessage;
use crate::formats::peer::store_claim::StoreClaim;
use crate::node::requests::waiting::Requests;
use crate::node::rollback::history::History;
use crate::node::state::acceptor_log::AcceptorLog;
use crate::node::state::applied::drop_in_background;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::telemetry::snapshot_metrics::SnapshotMetrics;
use bytes::Bytes;
use comparison::DigestExchange;
use copies::TruncationPolicy;
use digests::HeldSnapshots;
pub(crate) use own::Newest;
use own::OwnSnapshots;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::record::LogPosition;
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::log::{error, info, warn};
use paxos_ssh_interface::wire::frame::CHECKSUMS_PROTOCOL;
use receive::{Progress, SnapshotTransfer};
use repair::LogRepair;
use schedule::Due;
use send::Readers;
use set_aside::SetAside;
use store_changes::{RoleChange, StoreChanges};
use store_rebuild::StoreRebuild;

/// All snapshot state of a node.
pub(crate) struct NodeSnapshots {
    disk: Box<dyn Snapshots>,
    own: OwnSnapshots,
    /// The peers that download a snapshot from this node.
    readers: Readers,
    /// This node's download of a peer's snapshot.
    transfer: SnapshotTransfer,
    comparison: DigestExchange,
    changes: StoreChanges,
    truncation: TruncationPolicy,
    repair: LogRepair,
    set_aside: SetAside,
    /// Identifies the store that this node had at the last tick. If the store has been replaced
    /// since, the old store's views (copy-on-write snapshots that readers hold in memory) must be
    /// closed.
    viewed: Option<ViewOrigin>,
    /// Why the last snapshot could not be written or installed, if it failed.
    problem: Option<String>,
    /// Whether the store belongs to another history than the majority's, so that a different digest
    /// is no sign of damage.
    has_other_history: bool,
    metrics: SnapshotMetrics,
}

impl NodeSnapshots {
    /// Creates the state at startup. `loaded` is the snapshot that the node starts from, if any,
    /// and `end` is the end of the log.
    pub(crate) fn new(
        id: NodeId,
        disk: Box<dyn Snapshots>,
        loaded: Option<&Loaded>,
        end: LogPosition,
        metrics: SnapshotMetrics,
    ) -> NodeSnapshots {
        NodeSnapshots {
            comparison: DigestExchange::new(id, disk.notes(), loaded),
            set_aside: SetAside::new(&*disk),
            disk,
            own: OwnSnapshots::new(loaded, end),
            readers: Readers::default(),
            transfer: SnapshotTransfer::default(),
            changes: StoreChanges::new(),
            truncation: TruncationPolicy::default(),
            repair: LogRepair::default(),
            viewed: None,
            problem: None,
            has_other_history: false,
            metrics,
        }
    }

    pub(crate) fn newest(&self) -> Option<Newest> {
        self.own.newest()
    }

    pub(crate) fn held(&self) -> &HeldSnapshots {
        self.comparison.held()
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Returns whether writes are refused because a dispute has lasted too long. In a dispute, the
    /// nodes' stores differ and no majority shows which is correct.
    pub(crate) fn stops_writes(&self) -> bool {
        self.comparison.dispute().stops_writes()
    }

    /// Returns the rebuild in progress, if this node is a learner without a store.
    pub(crate) fn rebuild(&mut self) -> Option<&mut StoreRebuild> {
        self.changes.rebuild_mut()
    }

    /// Returns the last slot applied to the store that is being rebuilt.
    pub(crate) fn rebuilt_slot(&self) -> Option<Slot> {
        self.changes.rebuild().and_then(StoreRebuild::slot)
    }

    /// Sets the size at which a store counts as large. A node drops a large store before it loads a
    /// peer's snapshot, so that it does not hold both in memory.
    pub(crate) fn set_large_store(&mut self, bytes: u64) {
        self.changes.set_large_store(bytes);
    }

    /// Returns the current problems with stores and files, as pairs of a description and a hint for
    /// the operator. The list does not include [`NodeSnapshots::problem`].
    pub(crate) fn problems(&self, node: &Node<impl World>) -> Vec<(String, String)> {
        let dispute = self.comparison.dispute().problem(node);
        [dispute, self.repair.problem(), self.truncation.problem(), self.set_aside.problem()]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns whether a file that the log still needs is damaged or missing.
    pub(crate) fn is_log_damaged(&self) -> bool {
        self.repair.is_needed()
    }

    /// Returns the progress of the current snapshot download, if any.
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.transfer.progress()
    }

    pub(crate) fn depths(&self) -> [Depth; 2] {
        [self.readers.depth(), self.own.depth()]
    }

    /// Writes a snapshot that is due, unless the store is being rebuilt. The log would be truncated
    /// after the snapshot, but the rebuild still needs those entries.
    pub(crate) fn take(&mut self, due: Due, node: &Node<impl World>) {
        let is_read = self.readers.oldest(node.now()).is_some();
        if self.changes.rebuild().is_none() && self.own.admits(&due, is_read) {
            self.own.write(due, false, node, &mut *self.disk);
        }
    }

    /// Starts to copy the log and store, unless that is in progress.
    pub(crate) fn set_aside(&mut self, node: &Node<impl World>) {
        self.set_aside.begin(node, &mut *self.disk);
    }

    /// Returns the slot up to which this node's data was set aside, or is itself a peer's copy.
    pub(crate) fn copied_up_to(&self) -> Slot {
        self.set_aside.covered
    }

    /// Records that the log is durable up to `position`.
    pub(crate) fn persisted(&mut self, position: LogPosition) {
        self.own.persisted(position, &mut *self.disk);
    }

    /// Advances all state machines.
    pub(crate) fn tick(
        &mut self,
        log: &AcceptorLog<impl Log>,
        requests: &Requests,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let now = node.now();
        self.follow_role(node);
        self.set_aside.observe_progress(node, network);
        self.set_aside.tick(log.has_space(), node, &mut *self.disk);
        let received = self.transfer.progress().map(|progress| progress.received_bytes);
        if self.changes.drop_for_download(received, node, &mut *self.disk) {
            self.clear(false);
        }
        self.end_old_views(node);
        self.comparison.tick(log.durable_slot(), &self.own, &mut *self.disk, node, network);
        self.repair_log(log.damage(), node);
        self.readers.serve(&mut *self.disk, now, client_work(node, requests));
        self.disk.logged(node.applied.since_snapshot());
        // The disk is full, so truncate without waiting for the other stores' digests.
        if !log.has_space() {
            self.own.await_comparison(now, |_| false);
        }
        self.truncate(node, network);
        self.own.follow_log(&mut *self.disk);
        self.tick_transfer(node, network);
        if self.comparison.report_if_due(&self.own, node, network) {
            self.comparison.request_snapshots(self.wanted(node), node, network);
        }
        self.truncation.tick(log.has_space(), &self.comparison, &self.metrics, node, network);
    }

    fn tick_transfer(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        // The lowest acceptable snapshot slot, if a rebuild is waiting for a snapshot with data.
        let rows_from = match self.changes.rebuild() {
            Some(StoreRebuild::Clearing) => return,
            Some(StoreRebuild::Fetching(from)) => Some(*from),
            Some(StoreRebuild::Replaying(_)) | None => None,
        };
        if rows_from.is_some() || node.lacks_entries() {
            self.transfer.exclude(self.comparison.excluded_sources(node));
        }
        self.transfer.tick(rows_from, node, network);
    }

    /// Closes old views that pin too much memory, and all views of a store that was dropped.
    fn end_old_views(&mut self, node: &Node<impl World>) {
        let origin = node.applied.view().map(|view| view.rows().origin());
        let is_same = |before: &ViewOrigin| origin.iter().any(|now| now.is_of_same_store(before));
        let given_up = self.viewed.take().filter(|before| !is_same(before));
        let ended =
            [given_up.and_then(|store| store.close()), origin.iter().find_map(|o| o.trim())];
        ended.into_iter().flatten().for_each(drop_in_background);
        self.viewed = origin;
    }

    /// Truncates the log, unless the stores are in dispute. During a dispute, the entries are still
    /// needed for two reasons:
    ///
    /// - New snapshots are withheld from peers, so a lagging store can catch up only from the log.
    /// - The local snapshot may turn out to be corrupted, and be discarded.
    fn truncate(&mut self, node: &mut Node<impl World>, network: &Network<impl Peers>) {
        let is_awaited = |slot| self.comparison.awaits_digests(slot, node, network);
        self.own.await_comparison(node.now(), is_awaited);
        let is_disputed = self.comparison.dispute().is_open() && node.applied.store().is_some();
        if !(is_disputed || self.comparison.leaves_in_doubt(node))
            || planted!(DisputedEntriesDropped)
        {
            self.own.truncate(self.readers.oldest(node.now()), node);
        }
    }

    /// Returns the slot that a new snapshot must cover, if this node needs its peers to take one.
    /// The node may need such a snapshot to rebuild its store or to repair its log.
    fn wanted(&self, node: &Node<impl World>) -> Option<Slot> {
        match self.changes.rebuild() {
            Some(StoreRebuild::Fetching(from)) => {
                let from = Slot(1).max(*from);
                self.held().all().all(|(_, held)| held.slot < from).then_some(from)
            }
            Some(_) => None,
            None => self.repair.wanted(self.newest(), node),
        }
    }

    fn repair_log(&mut self, damage: Option<LogDamage>, node: &Node<impl World>) {
        if self.repair.needs_snapshot(damage, self.problem.is_some(), &self.own, node) {
            self.write_from_memory(node);
        }
    }

    /// Writes an unscheduled snapshot at the last applied slot, to replace a damaged snapshot or
    /// log file. Without the replacement, this node could not restart, and peers might be unable to
    /// catch up. Does nothing during a rebuild, because the new store comes with its own snapshot.
    fn write_from_memory(&mut self, node: &Node<impl World>) {
        // `Some(false)` means that a scheduled snapshot of this slot is already being written.
        if self.changes.rebuild().is_none()
            && self.own.is_extra(node.applied.slot()) != Some(false)
            && let Some(due) = repair::from_memory(node)
        {
            self.own.write(due, true, node, &mut *self.disk);
        }
    }

    /// Handles a snapshot message from a peer.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: SnapshotMessage,
        requests: &Requests,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        match message {
            // A node without a log has no snapshot, which it reports with an empty chunk.
            SnapshotMessage::Ask { offset, .. } if node.replica().is_none() => {
                let (bytes, entry_checksums) = Default::default();
                let none =
                    SnapshotPiece { slot: Slot(0), file_bytes: 0, offset, bytes, entry_checksums };
                self.on_event(SnapshotEvent::Piece(from, none), node, network);
            }
            SnapshotMessage::Ask { slot, offset } => {
                let takes_part = node.newest().is_some_and(|newest| newest.takes_part(from));
                let is_withheld = self.comparison.withholds(from, node, network);
                // `None` asks for the newest snapshot. If the store is suspect, offer the newest
                // snapshot that a majority has confirmed instead.
                let slot =
                    if slot.is_none() && is_withheld { self.held().confirmed() } else { slot };
                self.readers.enqueue(PieceWanted { to: from, slot, offset }, takes_part);
                self.readers.serve(&mut *self.disk, node.now(), client_work(node, requests));
            }
            SnapshotMessage::Piece {
                slot,
                file_bytes,
                offset,
                checksum,
                bytes,
                entry_checksums,
            } => {
                if crc32c::crc32c(&bytes) != checksum {
                    warn!(from = %node.name(from), "a snapshot chunk was damaged in transit");
                    return;
                }
                let chunk = SnapshotPiece { slot, file_bytes, offset, bytes, entry_checksums };
                self.on_chunk(from, chunk, node, network);
            }
            SnapshotMessage::Held { slot, digest } => {
                let claim = StoreClaim::of(slot, digest);
                if self.comparison.on_claim(from, claim, &mut *self.disk, node, network) {
                    self.discard_if_outvoted(node);
                }
            }
        }
    }

    fn on_chunk(
        &mut self,
        from: NodeId,
        chunk: SnapshotPiece,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let chunks = self.transfer.on_chunk(from, chunk, node, network);
        // The sender may have agreed with this node earlier, and followed another history since.
        // The disk thread finishes the copy before it takes a chunk.
        if chunks.iter().any(|chunk| is_beyond_comparison(chunk, node))
            && self.set_aside.covered < node.history.last()
        {
            self.set_aside.begin(node, &mut *self.disk);
        }
        if let Some((slot, source)) = self.transfer.take_source() {
            self.comparison.begin_copy(slot, source, &mut *self.disk);
        }
        for chunk in chunks {
            self.metrics.received_bytes.inc_by(chunk.bytes.len() as u64);
            self.disk.receive(chunk);
        }
    }

    /// Handles the result of a snapshot operation on disk. `Loaded` is ignored here, because the
    /// node's event loop (the driver) handles it.
    pub(crate) fn on_event(
        &mut self,
        event: SnapshotEvent,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        match event {
            SnapshotEvent::Taken { slot, digest, bytes, took } => {
                info!(%slot, bytes, took = %rounded(took), "a snapshot was written");
                self.metrics.write_seconds.observe(took);
                let is_extra = self.own.is_extra(slot) == Some(true);
                self.own.taken(slot, bytes, node.now());
                self.problem = None;
                // An extra (unscheduled) snapshot has no counterpart on other nodes to compare.
                if node.applied.store().is_some() && !is_extra {
                    self.compare(slot, digest, node);
                    self.comparison.report(&self.own, node, network);
                }
                self.truncate(node, network);
            }
            SnapshotEvent::Cleared => self.changes.cleared(node, &mut *self.disk),
            SnapshotEvent::SetAside(result) => self.set_aside.ended(result, node.now()),
            SnapshotEvent::Failed { slot, why } => {
                self.fail(format!("the snapshot of slot {slot} was not written: {why}"));
            }
            SnapshotEvent::Damaged { slot, why } => {
                if self.newest().is_none_or(|newest| newest.slot != slot) {
                    return warn!(why, "no longer sending this snapshot to peers");
                }
                self.fail(format!("the newest snapshot of this node cannot be read: {why}"));
                if !planted!(DamagedSnapshotStays) {
                    self.write_from_memory(node);
                }
            }
            SnapshotEvent::Piece(to, SnapshotPiece { slot, file_bytes, offset, mut bytes, .. }) => {
                let is_withheld = self.comparison.withholds(to, node, network)
                    && self.held().confirmed() != Some(slot);
                if self.changes.is_damaged() || is_withheld {
                    // An empty chunk makes the peer try another node.
                    bytes.clear();
                }
                if !bytes.is_empty() {
                    self.readers.sent(to, slot, node.now());
                    self.metrics.sent_bytes.inc_by(bytes.len() as u64);
                }
                let checksum = crc32c::crc32c(&bytes);
                let is_first = offset == 0 && !bytes.is_empty();
                let entry_checksums = if is_first && network.supports(to, CHECKSUMS_PROTOCOL) {
                    node.history.checksums_up_to(slot)
                } else {
                    Bytes::new()
                };
                let chunk = SnapshotMessage::Piece {
                    slot,
                    file_bytes,
                    offset,
                    checksum,
                    bytes,
                    entry_checksums,
                };
                network.send(&[to], PeerMessage::Snapshot(chunk));
            }
            SnapshotEvent::Received { slot, next } => {
                self.transfer.on_written(slot, next, node, network);
            }
            SnapshotEvent::Refused { slot, why } => {
                self.transfer.refused(node.now());
                self.comparison.not_installed(node, &mut *self.disk);
                self.fail(format!("cannot use a peer's snapshot of slot {slot}: {why}"));
            }
            SnapshotEvent::Loaded(_) => {}
        }
    }

    fn fail(&mut self, problem: String) {
        warn!("{problem}");
        self.metrics.failures.inc();
        self.problem = Some(problem);
    }

    /// Ends the download. Returns the file's size, or `None` if no download was in progress.
    pub(crate) fn loaded(&mut self) -> Option<u64> {
        let bytes = self.transfer.progress().map(|progress| progress.bytes);
        self.transfer.loaded();
        bytes
    }

    /// Checks a downloaded snapshot before it is installed. During the download, this node may have
    /// learned that another node's store differs from the snapshot, or may have learned entries
    /// that differ from the snapshot's. If so, deletes the snapshot and returns `true`.
    pub(crate) fn rejects(&mut self, loaded: &Loaded, node: &Node<impl World>) -> bool {
        let slot = loaded.head.point.slot;
        let history = History::of_snapshot(slot, &loaded.head.entry_checksums);
        // A member without a role takes no part in comparisons, and needs only the members.
        let has_other_history =
            history.differs_from(&node.history) && !node.replica().is_some_and(Replica::is_client);
        let is_rejected = has_other_history || self.comparison.contests(loaded, node);
        if is_rejected {
            let differing = if has_other_history { "this node's history" } else { "another store" };
            warn!(%slot, "rejected a peer's snapshot because {differing} differs from it");
            self.disk.reject(slot);
            self.comparison.not_installed(node, &mut *self.disk);
            self.transfer.refused(node.now());
        }
        is_rejected
    }

    /// Records that a peer's snapshot was installed. The log record of the installation ends at
    /// `end`.
    pub(crate) fn installed(&mut self, newest: Newest, end: LogPosition) {
        info!(slot = %newest.slot, "installed a snapshot from a peer");
        self.metrics.installed.inc();
        self.comparison.forget_own();
        self.own.installed(newest, end);
        self.set_aside.covered = newest.slot;
        self.problem = None;
    }

    /// Compares the digest of this node's store at `slot` with the peers' digests. Discards the
    /// store if a majority agrees on a different digest.
    pub(crate) fn compare(&mut self, slot: Slot, digest: u64, node: &mut Node<impl World>) {
        self.comparison.compare(slot, digest, node, &mut *self.disk);
        self.discard_if_outvoted(node);
    }

    /// Exempts the store from repair, because it may hold the only copy of acknowledged writes.
    pub(crate) fn keep_store(&mut self) {
        self.has_other_history = true;
    }

    /// Discards and rebuilds the store if it differs from a majority. Called for each new digest.
    fn discard_if_outvoted(&mut self, node: &mut Node<impl World>) {
        if self.has_other_history {
            return;
        }
        if let Some(slot) = self.held().outvoted_at() {
            error!(
                %slot,
                "the store of this node differs from the majority, and is being rebuilt from a \
                 peer's snapshot; check this machine's memory and disk"
            );
            self.metrics.stores_discarded.inc();
            node.applied.drop_store();
            self.changes.begin();
            self.clear(true);
        }
        self.comparison.update_dispute(node, &mut *self.disk);
    }

    /// Starts building a store, or cleans up after a dropped store, when this node's roles require
    /// it.
    fn follow_role(&mut self, node: &mut Node<impl World>) {
        let is_in_doubt = self.held().is_in_doubt();
        match self.changes.follow_role(node) {
            None => {}
            Some(RoleChange::NeedsStore) => self.clear(is_in_doubt),
            Some(RoleChange::NeedsNone) => {
                if is_in_doubt {
                    warn!("discarding the disputed store: this node is no longer a learner");
                    self.metrics.stores_discarded.inc();
                    self.clear(true);
                }
                self.comparison.forget_own();
                self.comparison.update_dispute(node, &mut *self.disk);
                self.disk.rebuild(RebuildStep::Cancel);
            }
        }
    }

    /// Cancels all snapshot work for the store that was dropped.
    fn clear(&mut self, was_damaged: bool) {
        self.changes.lost_store(was_damaged);
        self.comparison.forget_own();
        self.own.abandon();
        self.transfer = SnapshotTransfer::default();
        self.disk.rebuild(RebuildStep::Begin { was_damaged });
    }

    /// Uses a peer's snapshot as the base of the rebuilt store, provided that the log has the
    /// entries after it.
    pub(crate) fn rebuild_from(
        &mut self,
        newest: Newest,
        loaded: Loaded,
        node: &mut Node<impl World>,
    ) {
        let digest = loaded.digest;
        if self.changes.begin_with(newest, loaded, node) {
            self.comparison.forget_own();
            self.compare(newest.slot, digest, node);
        }
    }

    /// Switches to the rebuilt store if it has caught up, and returns whether it did.
    pub(crate) fn finish_rebuild(&mut self, node: &mut Node<impl World>) -> bool {
        let Some(replay) = self.changes.take_finished(node) else { return false };
        let applied = node.applied.slot();
        info!(slot = %applied, "the new store is in use");
        node.applied.adopt(replay.applied);
        self.comparison.copied();
        self.own.rebuilt(replay.base);
        self.problem = None;
        let base = replay.base.map_or(Slot(0), |newest| newest.slot);
        self.disk.rebuild(RebuildStep::Done { base, applied });
        if let Some(due) = node.applied.take_due_snapshot() {
            self.take(due, node);
        }
        true
    }
}

/// Returns whether the chunk comes with checksums that begin after this node's last slot.
fn is_beyond_comparison(chunk: &SnapshotPiece, node: &Node<impl World>) -> bool {
    !chunk.entry_checksums.is_empty()
        && !node.replica().is_some_and(Replica::is_client)
        && History::of_snapshot(chunk.slot, &chunk.entry_checksums).first() > node.history.last()
}

/// Returns a counter that grows while clients write to the cluster, or while this node serves
/// linearizable reads.
fn client_work(node: &Node<impl World>, requests: &Requests) -> u64 {
    node.applied.slot().0 + requests.reads_total
}
