//! What becomes of this node's snapshots: it has them written, and then drops from its log what
//! they hold.
//!
//! The order is what matters. A snapshot is durable first; then the log gets a record that says
//! where it begins from now on; and once that record is durable, older snapshots may go. So after a
//! crash at any moment there is a snapshot that the log goes on from.
//!
//! Other nodes are told which snapshot this one holds: they compare the digest of the rows with
//! their own, and get the snapshot from here if they lack entries. While one does, the entries
//! after that snapshot stay in the log, or the next truncation would make the transfer useless.

mod comparison;
pub(crate) mod copies;
mod digests;
mod dispute;
mod receive;
mod repair;
pub mod schedule;
mod send;
mod store_changes;
pub(crate) mod store_rebuild;

use crate::disk::Log;
use crate::disk::engine::old_views::ViewOrigin;
use crate::disk::snapshots::reader::head_in;
use crate::disk::snapshots::{
    Loaded, PieceWanted, Snapshot, SnapshotEvent, SnapshotHead, SnapshotPiece, Snapshots,
};
use crate::node::state::acceptor_log::AcceptorLog;
use crate::node::state::applied::free_elsewhere;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::world::{Peers, World};
use crate::paxos::ballot::{ClusterTime, NodeId, Slot};
use crate::paxos::depths::Depth;
use crate::paxos::record::LogPosition;
use crate::telemetry::snapshot_metrics::SnapshotMetrics;
use crate::wire::peer::PeerMessage;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::store_claim::StoreClaim;
use bytes::Bytes;
use comparison::Comparison;
use copies::{MORE_COPIES, TOO_FEW_COPIES};
use digests::HeldSnapshots;
use dispute::Dispute;
use receive::{Progress, SnapshotTransfer};
use repair::LogRepair;
use schedule::Due;
use send::Readers;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use store_changes::{LARGE_STORE_BYTES, Room};
use store_rebuild::StoreRebuild;
use tracing::{info, warn};

/// How often other nodes are told again which snapshot this one holds. They may have missed it, or
/// started since.
pub(crate) const TELL_EVERY: Duration = Duration::from_secs(10);

/// How often the leader looks whether nodes without a store may drop entries. One that has run
/// out of room has half a segment left.
const RELEASE_EVERY: Duration = Duration::from_millis(100);

/// Snapshots that are remembered while they are written: the disk writes one, and a newer one takes
/// the place of one that waits.
const WRITING_MAX: usize = 8;

/// So many snapshots are left out while a peer reads an earlier one. The log then holds what came
/// since, at most 1.25 times the store, and a peer may be five times as slow as one that
/// gets a snapshot between two.
const LEFT_OUT_MAX: u32 = 4;

/// A snapshot that is being written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Writing {
    time: ClusterTime,
    /// Once it is durable, the log needs no entry up to this slot.
    covers: Slot,
    /// It takes the place of a damaged file, at a slot at which no other node takes one.
    pub(crate) is_extra: bool,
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
pub(crate) struct Truncation {
    pub(crate) snapshot: Slot,
    pub(crate) covers: Slot,
    /// It waits for no peer any longer.
    pub(crate) is_overdue: bool,
}

/// See the module's documentation.
pub(crate) struct NodeSnapshots {
    pub(crate) disk: Box<dyn Snapshots>,
    pub(crate) transfer: SnapshotTransfer,
    readers: Readers,
    pub(crate) held: HeldSnapshots,
    /// While this node is a learner without a store.
    pub(crate) rebuild: Option<StoreRebuild>,
    /// See [`LARGE_STORE_BYTES`].
    pub(crate) large_store: u64,
    pub(crate) room: Room,
    /// Its snapshots are those of a store that it discarded.
    pub(crate) is_damaged: bool,
    /// The disk may still refuse snapshots without rows.
    pub(crate) wants_rows: bool,
    /// They wait until the log is durable up to the position. A start removes a snapshot of slots
    /// that its log does not know, and other nodes might have dropped them by then.
    pub(crate) unlogged: VecDeque<(LogPosition, Snapshot)>,
    pub(crate) writing: BTreeMap<Slot, Writing>,
    pub(crate) newest: Option<Newest>,
    pub(crate) truncation: Option<Truncation>,
    /// How many snapshots were left out, one after the other.
    left_out: u32,
    /// Once the log is durable up to the position, snapshots before this one may go.
    pub(crate) obsolete: Option<(LogPosition, Slot)>,
    durable: LogPosition,
    /// Before this position the log says that it goes on from the last snapshot of a peer.
    installed_at: LogPosition,
    /// When the other nodes were last told again what this one holds.
    told: Duration,
    /// When it last looked whether nodes without a store may drop entries.
    released: Duration,
    /// The last slot that it proposed they drop, and when.
    pub(crate) proposed: (Slot, Duration),
    pub(crate) comparison: Comparison,
    pub(crate) dispute: Dispute,
    pub(crate) repair: Option<LogRepair>,
    /// This node leads, and let the logs drop up to this slot though too few stores hold it.
    pub(crate) too_few_copies: Option<Slot>,
    /// The store whose old views are kept within their bound.
    viewed: Option<ViewOrigin>,
    /// Why the last snapshot was not written, or not taken over from a peer.
    pub(crate) problem: Option<String>,
    pub(crate) numbers: SnapshotMetrics,
}

impl NodeSnapshots {
    /// Of a node that starts, perhaps from a snapshot, over a log that holds so many records.
    pub(crate) fn new(
        id: NodeId,
        disk: Box<dyn Snapshots>,
        loaded: Option<&Loaded>,
        end: LogPosition,
        numbers: SnapshotMetrics,
    ) -> NodeSnapshots {
        // The process before may have ended between the snapshot and its record in the log. What a
        // snapshot without rows covers, only the log can say.
        let truncation = loaded.map(|loaded| {
            let snapshot = loaded.head.point.slot;
            let covers = if loaded.store.is_some() { snapshot } else { Slot(0) };
            Truncation { snapshot, covers, is_overdue: false }
        });
        let mut held = HeldSnapshots::new(id, disk.notes());
        if let Some(loaded) = loaded.filter(|loaded| loaded.store.is_some()) {
            held.taken(loaded.head.point.slot, loaded.digest);
        }
        NodeSnapshots {
            comparison: Comparison::new(disk.notes()),
            dispute: Dispute::new(held.is_in_doubt()),
            disk,
            transfer: SnapshotTransfer::default(),
            readers: Readers::default(),
            held,
            rebuild: None,
            large_store: LARGE_STORE_BYTES,
            room: Room::NotMade,
            is_damaged: false,
            wants_rows: true,
            unlogged: VecDeque::new(),
            writing: BTreeMap::new(),
            newest: loaded.map(|loaded| Newest::of(&loaded.head, None)),
            truncation,
            left_out: 0,
            obsolete: None,
            durable: end,
            told: Duration::ZERO,
            released: Duration::ZERO,
            proposed: (Slot(0), Duration::ZERO),
            installed_at: end,
            repair: None,
            too_few_copies: None,
            viewed: None,
            problem: None,
            numbers,
        }
    }

    pub(crate) fn newest(&self) -> Option<Newest> {
        self.newest
    }

    pub(crate) fn held(&self) -> &HeldSnapshots {
        &self.held
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// What is wrong with stores or files, beside [`NodeSnapshots::problem`], and what to do.
    pub(crate) fn ailments(&self, node: &Node<impl World>) -> Vec<(String, String)> {
        let too_few = self.too_few_copies.map(|_| (TOO_FEW_COPIES.into(), MORE_COPIES.into()));
        [self.dispute.ailment(node), self.repair_ailment(), too_few].into_iter().flatten().collect()
    }

    /// The snapshot that comes from a peer, if one does.
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.transfer.progress()
    }

    pub(crate) fn depths(&self) -> [Depth; 2] {
        [
            self.readers.depth(),
            Depth::new("snapshots being written", self.writing.len(), WRITING_MAX),
        ]
    }

    /// Has a snapshot written, unless a peer reads one: the log would drop the entries that the
    /// peer needs next.
    pub(crate) fn take(&mut self, due: Due, node: &Node<impl World>) {
        if self.rebuild.is_some() {
            // The new store needs the entries.
            return;
        }
        if due.snapshot.store.is_none() && self.may_hold_rows_after(due.covers) {
            return;
        }
        if self.readers.oldest(node.now()).is_some() && self.left_out < LEFT_OUT_MAX {
            self.left_out += 1;
            return;
        }
        self.left_out = 0;
        self.write(due, false, node);
    }

    pub(crate) fn write(
        &mut self,
        Due { snapshot, covers }: Due,
        is_extra: bool,
        node: &Node<impl World>,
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
        self.unlogged.push_back((node.effects.end(), snapshot));
        self.persisted(self.durable);
    }

    /// Whether the snapshot of a former learner may be the only one of its slot. It then stays, and
    /// no head takes its place.
    fn may_hold_rows_after(&self, covered: Slot) -> bool {
        self.newest.is_some_and(|newest| covered <= newest.slot)
    }

    /// The log is durable up to the position.
    pub(crate) fn persisted(&mut self, position: LogPosition) {
        self.durable = self.durable.max(position);
        while let Some((_, due)) = self.unlogged.pop_front_if(|(after, _)| *after <= self.durable) {
            self.disk.take(due);
        }
        if let Some((_, slot)) = self.obsolete.take_if(|(after, _)| *after <= self.durable) {
            self.disk.keep_from(slot);
        }
    }

    /// A tick passed. `logs_end` says whether the cluster's version is known to have snapshots.
    pub(crate) fn tick(
        &mut self,
        log: &mut AcceptorLog<impl Log>,
        logs_end: bool,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let now = node.now();
        if logs_end {
            log.expect_truncation();
        }
        self.follow_role(node);
        self.make_room(node);
        self.end_old_views(node);
        self.tick_comparison(log.durable_slot(), node, network);
        self.repair_log(log.damage(), node);
        self.readers.serve(&mut *self.disk, now);
        self.disk.logged(node.applied.since_snapshot());
        self.truncate(node);
        self.persisted(self.durable);
        self.tick_transfer(node, network);
        // New snapshots do not put this off: under load they come more often than this.
        if now.saturating_sub(self.told) >= TELL_EVERY {
            self.told = now;
            self.tell(node, network);
            self.ask_for_snapshots(node, network);
        }
        if now.saturating_sub(self.released) >= RELEASE_EVERY {
            self.released = now;
            self.release_entries(log.has_room(), node, network);
        }
    }

    fn tick_transfer(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let rows_from = match self.rebuild {
            Some(StoreRebuild::Clearing) => return,
            Some(StoreRebuild::Fetching(from)) => Some(from),
            Some(StoreRebuild::Replaying(_)) | None => None,
        };
        if rows_from.is_some() || node.lacks_entries() {
            let members = node.newest().into_iter().flat_map(|newest| newest.members().keys());
            self.transfer.shun(if self.awaits_verdict(node) {
                members.copied().collect()
            } else {
                self.held.outvoted_peers()
            });
        }
        self.transfer.tick(rows_from, node, network);
    }

    /// Ends the views that keep too much memory, and all of a store that was given up.
    fn end_old_views(&mut self, node: &Node<impl World>) {
        let origin = node.applied.view().map(|view| view.rows().origin());
        let is_same = |before: &ViewOrigin| origin.iter().any(|now| now.is_of_same_store(before));
        let given_up = self.viewed.take().filter(|before| !is_same(before));
        let ended =
            [given_up.and_then(|store| store.close()), origin.iter().find_map(|o| o.trim())];
        ended.into_iter().flatten().for_each(free_elsewhere);
        self.viewed = origin;
    }

    /// Drops from the log what a durable snapshot holds, unless a peer will ask for it soon.
    fn truncate(&mut self, node: &mut Node<impl World>) {
        let Some(Truncation { snapshot, covers, is_overdue }) = self.truncation else { return };
        let is_read = self.readers.oldest(node.now()).is_some_and(|read| read < snapshot);
        if is_read && !is_overdue {
            return;
        }
        self.truncation = None;
        let Some((replica, effects)) = node.protocol() else { return };
        replica.truncate(covers, effects);
        self.obsolete = Some((effects.end(), snapshot));
    }

    /// Another node says something about snapshots.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: SnapshotMessage,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        match message {
            SnapshotMessage::Ask { offset, .. } if node.replica().is_none() => {
                let none =
                    SnapshotPiece { slot: Slot(0), file_bytes: 0, offset, bytes: Bytes::new() };
                self.on_event(SnapshotEvent::Piece(from, none), node, network);
            }
            SnapshotMessage::Ask { slot, offset } => {
                let takes_part = node.newest().is_some_and(|newest| newest.takes_part(from));
                self.readers.ask(PieceWanted { to: from, slot, offset }, takes_part);
                self.readers.serve(&mut *self.disk, node.now());
            }
            SnapshotMessage::Piece { slot, file_bytes, offset, checksum, bytes } => {
                if crc32c::crc32c(&bytes) != checksum {
                    warn!(from = %node.name(from), "a piece of a snapshot was damaged on its way");
                    return;
                }
                let piece = SnapshotPiece { slot, file_bytes, offset, bytes };
                self.on_piece(from, piece, node, network);
            }
            SnapshotMessage::Held { slot, digest } => {
                self.on_claim(from, StoreClaim::of(slot, digest), node, network);
            }
        }
    }

    fn on_piece(
        &mut self,
        from: NodeId,
        piece: SnapshotPiece,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let pieces = self.transfer.on_piece(from, piece, node, network);
        let first = pieces.first().filter(|piece| piece.offset == 0);
        if let Some(head) = first.and_then(|piece| head_in(&piece.bytes)) {
            self.comparison.saw_version(head.cluster_version);
        }
        if let Some((slot, source)) = self.transfer.take_source() {
            self.held.copies(slot, source);
            self.keep_notes();
        }
        for piece in pieces {
            self.numbers.received_bytes.inc_by(piece.bytes.len() as u64);
            self.disk.receive(piece);
        }
    }

    /// Something became of a snapshot on this node's disk. What was loaded is for the driver.
    pub(crate) fn on_event(
        &mut self,
        event: SnapshotEvent,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        match event {
            SnapshotEvent::Taken { slot, digest, bytes, took } => {
                info!(%slot, bytes, ?took, "a snapshot was written");
                self.numbers.write_seconds.observe(took);
                let is_extra = self.writing.get(&slot).is_some_and(|writing| writing.is_extra);
                self.taken(slot, bytes);
                if node.applied.store().is_some() && !is_extra {
                    self.compare(slot, digest, node);
                    self.tell(node, network);
                }
                self.truncate(node);
            }
            SnapshotEvent::Cleared => self.cleared(node),
            SnapshotEvent::Failed { slot, why } => {
                self.fail(format!("the snapshot of slot {slot} was not written: {why}"));
            }
            SnapshotEvent::Damaged { slot, why } => {
                if self.newest.is_none_or(|newest| newest.slot != slot) {
                    return warn!(why, "peers do not get this snapshot any more");
                }
                self.fail(format!("the newest snapshot of this node cannot be read: {why}"));
                if !planted!(DamagedSnapshotStays) {
                    self.write_from_memory(node);
                }
            }
            SnapshotEvent::Piece(to, SnapshotPiece { slot, file_bytes, offset, mut bytes }) => {
                if self.withholds(to, node, network) {
                    // The peer turns to another node.
                    bytes.clear();
                }
                if !bytes.is_empty() {
                    self.readers.sent(to, slot, node.now());
                    self.numbers.sent_bytes.inc_by(bytes.len() as u64);
                }
                let checksum = crc32c::crc32c(&bytes);
                let piece = SnapshotMessage::Piece { slot, file_bytes, offset, checksum, bytes };
                network.send(&[to], PeerMessage::Snapshot(piece));
            }
            SnapshotEvent::Received { slot, next } => {
                self.transfer.kept(slot, next, node, network);
            }
            SnapshotEvent::Refused { slot, why } => {
                self.transfer.refused(node.now());
                self.not_installed(node);
                self.fail(format!("a peer's snapshot of slot {slot} is of no use here: {why}"));
            }
            SnapshotEvent::Loaded(_) => {}
        }
    }

    fn fail(&mut self, problem: String) {
        warn!("{problem}");
        self.numbers.failures.inc();
        self.problem = Some(problem);
    }

    fn taken(&mut self, slot: Slot, bytes: u64) {
        let written = self.writing.remove(&slot);
        self.writing = self.writing.split_off(&slot);
        self.problem = None;
        let Some(Writing { time, covers, .. }) = written else { return };
        if self.newest.is_none_or(|newest| newest.slot < slot) {
            self.newest = Some(Newest { slot, time, bytes: Some(bytes) });
            let is_overdue = self.truncation.is_some();
            self.truncation = Some(Truncation { snapshot: slot, covers, is_overdue });
        }
    }

    /// The transfer is over. Answers how long the peer's file is, if this node had asked for it.
    pub(crate) fn loaded(&mut self) -> Option<u64> {
        let bytes = self.transfer.progress().map(|progress| progress.bytes);
        self.transfer.loaded();
        bytes
    }

    /// Whether a start would still remove the snapshot that came from a peer.
    pub(crate) fn is_install_unlogged(&self) -> bool {
        self.durable < self.installed_at
    }

    /// The node went on from a peer's snapshot, and the log says so before this position.
    pub(crate) fn installed(&mut self, newest: Newest, end: LogPosition) {
        info!(slot = %newest.slot, "goes on from a snapshot of a peer");
        self.numbers.installed.inc();
        self.held.forget_own();
        self.installed_at = end;
        self.problem = None;
        self.newest = Some(newest);
        self.truncation = None;
        self.obsolete = Some((end, newest.slot));
    }
}
