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

use super::dispute::Dispute;
use super::due_snapshots::Due;
use super::held_snapshots::HeldSnapshots;
use super::network::Network;
use super::snapshot_readers::Readers;
use super::snapshot_transfer::{Progress, RowsWanted, SnapshotTransfer};
use super::store_changes::{LARGE_STORE_BYTES, Room, learners};
use super::store_rebuild::StoreRebuild;
use super::this_node::Node;
use super::world::{Peers, World};
use crate::disk::snapshots::{
    Loaded, PieceWanted, Snapshot, SnapshotEvent, SnapshotHead, SnapshotPiece, Snapshots,
};
use crate::paxos::ballot::{ClusterTime, NodeId, Slot};
use crate::paxos::configuration::Configuration;
use crate::paxos::depths::Depth;
use crate::paxos::record::LogPosition;
use crate::telemetry::snapshot_metrics::SnapshotMetrics;
use crate::wire::peer::PeerMessage;
use crate::wire::snapshot_call::SnapshotMessage;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tracing::{error, info, warn};

/// How often other nodes are told again which snapshot this one holds. They may have missed it, or
/// started since.
pub(super) const TELL_EVERY: Duration = Duration::from_secs(10);

/// Snapshots that are remembered while they are written: the disk writes one, and a newer one takes
/// the place of one that waits.
const WRITING_MAX: usize = 8;

/// So many snapshots are left out while a peer reads an earlier one. The log then holds what came
/// since, at most 1.25 times the store, and a peer may be five times as slow as one that
/// gets a snapshot between two.
const LEFT_OUT_MAX: u32 = 4;

/// A snapshot that is being written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Writing {
    time: ClusterTime,
    /// Once it is durable, the log needs no entry up to this slot.
    covers: Slot,
    /// It takes the place of a damaged one, at a slot at which no other node takes one.
    is_extra: bool,
}

/// The newest snapshot of this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Newest {
    pub(super) slot: Slot,
    /// Replicated time at that slot.
    pub(super) time: ClusterTime,
    /// How long its file is, if this process knows.
    pub(super) bytes: Option<u64>,
}

impl Newest {
    pub(super) fn of(head: &SnapshotHead, bytes: Option<u64>) -> Newest {
        Newest { slot: head.point.slot, time: head.time, bytes }
    }
}

/// What the log is to drop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Truncation {
    pub(super) snapshot: Slot,
    pub(super) covers: Slot,
    /// It waits for no peer any longer.
    pub(super) is_overdue: bool,
}

/// See the module's documentation.
pub(super) struct NodeSnapshots {
    pub(super) disk: Box<dyn Snapshots>,
    pub(super) transfer: SnapshotTransfer,
    readers: Readers,
    pub(super) held: HeldSnapshots,
    /// While this node is a learner without a store.
    pub(super) rebuild: Option<StoreRebuild>,
    /// See [`LARGE_STORE_BYTES`].
    pub(super) large_store: u64,
    pub(super) room: Room,
    /// Its snapshots are those of a store that it discarded.
    pub(super) is_damaged: bool,
    /// The disk may still refuse snapshots without rows.
    pub(super) wants_rows: bool,
    /// They wait until the log is durable up to the position. A start removes a snapshot of slots
    /// that its log does not know, and other nodes might have dropped them by then.
    pub(super) unlogged: VecDeque<(LogPosition, Snapshot)>,
    pub(super) writing: BTreeMap<Slot, Writing>,
    pub(super) newest: Option<Newest>,
    pub(super) truncation: Option<Truncation>,
    /// How many snapshots were left out, one after the other.
    left_out: u32,
    /// Once the log is durable up to the position, snapshots before this one may go.
    pub(super) obsolete: Option<(LogPosition, Slot)>,
    durable: LogPosition,
    /// When the other nodes were last told again what this one holds.
    told: Duration,
    pub(super) dispute: Dispute,
    /// Why the last snapshot was not written, or not taken over from a peer.
    pub(super) problem: Option<String>,
    pub(super) numbers: SnapshotMetrics,
}

impl NodeSnapshots {
    /// Of a node that starts, perhaps from a snapshot, over a log that holds so many records.
    pub(super) fn new(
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
        let mut held = HeldSnapshots::default();
        if let Some(loaded) = loaded.filter(|loaded| loaded.store.is_some()) {
            held.loaded(loaded.head.point.slot, loaded.digest);
        }
        NodeSnapshots {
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
            dispute: Dispute::default(),
            problem: None,
            numbers,
        }
    }

    pub(super) fn newest(&self) -> Option<Newest> {
        self.newest
    }

    pub(super) fn held(&self) -> &HeldSnapshots {
        &self.held
    }

    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// The snapshot that comes from a peer, if one does.
    pub(super) fn progress(&self) -> Option<Progress> {
        self.transfer.progress()
    }

    pub(super) fn depths(&self) -> [Depth; 2] {
        [
            self.readers.depth(),
            Depth::new("snapshots being written", self.writing.len(), WRITING_MAX),
        ]
    }

    /// Has a snapshot written, unless a peer reads one: the log would drop the entries that the
    /// peer needs next.
    pub(super) fn take(&mut self, due: Due, node: &Node<impl World>) {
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

    /// Writes the store as it is now in place of the newest snapshot, which is damaged. Peers may
    /// need it to catch up, and this node needs it at its next start.
    fn replace_damaged(&mut self, node: &Node<impl World>) {
        let covers = node.applied.slot();
        if self.writing.get(&covers).is_none_or(|writing| writing.is_extra)
            && !planted!(DamagedSnapshotStays)
            && let Some(mut snapshot) = node.applied.snapshot()
        {
            snapshot.head.counted = node.applied.since_snapshot();
            self.write(Due { snapshot, covers }, true, node);
        }
    }

    fn write(&mut self, Due { snapshot, covers }: Due, is_extra: bool, node: &Node<impl World>) {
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
    pub(super) fn persisted(&mut self, position: LogPosition) {
        self.durable = self.durable.max(position);
        while let Some((_, due)) = self.unlogged.pop_front_if(|(after, _)| *after <= self.durable) {
            self.disk.take(due);
        }
        if let Some((_, slot)) = self.obsolete.take_if(|(after, _)| *after <= self.durable) {
            self.disk.keep_from(slot);
        }
    }

    /// A tick passed.
    pub(super) fn tick(&mut self, node: &mut Node<impl World>, network: &mut Network<impl Peers>) {
        let now = node.now();
        self.follow_role(node);
        self.make_room(node);
        self.dispute.tick(&self.held, node);
        self.held.forget_discarded(|id| lacks_store(id, network));
        self.readers.serve(&mut *self.disk, now);
        self.disk.logged(node.applied.since_snapshot());
        self.truncate(node);
        self.persisted(self.durable);
        match self.rebuild {
            Some(StoreRebuild::Clearing) => {}
            Some(StoreRebuild::Fetching(from)) => {
                let shunned = self.held.outvoted_peers(&learners(node));
                self.transfer.tick(Some(RowsWanted { from, shunned }), node, network);
            }
            Some(StoreRebuild::Replaying(_)) | None => self.transfer.tick(None, node, network),
        }
        // New snapshots do not put this off: under load they come more often than this.
        if now.saturating_sub(self.told) >= TELL_EVERY {
            self.told = now;

            self.tell(node, network);
            self.release_entries(node, network);
        }
    }

    /// Has the log say, if this node leads, up to where nodes without a store may drop entries: as
    /// far as enough stores hold an equal snapshot. One that is lost then can be replaced.
    fn release_entries(&self, node: &mut Node<impl World>, network: &Network<impl Peers>) {
        let (me, droppable) = (node.id(), node.applied.droppable());
        let has_store = node.applied.store().is_some();
        let Some((replica, effects)) = node.protocol().filter(|(replica, _)| replica.is_leading())
        else {
            self.numbers.single_store.set(0);
            return;
        };
        let followers = replica.followed_by();
        let governing = replica.governing();
        // A node that became a learner while it ran may keep no store yet.
        let keeps_store =
            |id: &NodeId| if *id == me { has_store } else { !lacks_store(*id, network) };
        let mut stores: BTreeSet<NodeId> = governing.learners().filter(keeps_store).collect();
        let waits = governing.participants().any(|id| !stores.contains(&id));
        stores.retain(|id| *id == me || followers.contains(id));
        let needed = governing.quorums().phase2().min(stores.len()).max(1);
        let agreed = self.held.agreed(me, &stores, needed);
        let has_dropped = droppable.max(replica.truncation_point()) > Slot(0);
        let is_single = waits && stores.len() < 2 && (agreed.is_some() || has_dropped);
        self.numbers.single_store.set(i64::from(is_single));
        if let Some(slot) = agreed.filter(|slot| waits && *slot > droppable) {
            if is_single {
                tracing::warn!(
                    %slot,
                    "only one store will hold the data up to this slot; start or add another \
                     learner, and make a backup"
                );
            }
            replica.propose_truncation(slot, effects);
        }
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

    /// Tells the other nodes which snapshot this one holds.
    fn tell(&self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some((slot, digest)) = self.held.newest() else { return };
        let members = node.newest().into_iter().flat_map(Configuration::participants);
        let others: Vec<NodeId> = members.filter(|id| *id != node.id()).collect();
        if !others.is_empty() {
            let held = SnapshotMessage::Held { slot, digest };
            network.send(&others, PeerMessage::Snapshot(held));
        }
    }

    /// Another node says something about snapshots.
    pub(super) fn on_message(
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
                for piece in self.transfer.on_piece(from, piece, node, network) {
                    self.numbers.received_bytes.inc_by(piece.bytes.len() as u64);
                    self.disk.receive(piece);
                }
            }
            SnapshotMessage::Held { slot, digest } => {
                if node.newest().is_some_and(|newest| newest.learners().any(|id| id == from))
                    && self.held.told(from, slot, digest)
                {
                    differs(&node.name(from), slot);
                }
                self.dispute.heard(from, node.now());
                self.discard_if_outvoted(node);
            }
        }
    }

    /// Something became of a snapshot on this node's disk. What was loaded is for the driver.
    pub(super) fn on_event(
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
                    for peer in self.held.taken(slot, digest) {
                        differs(&node.name(peer), slot);
                    }
                    self.tell(node, network);
                }
                self.discard_if_outvoted(node);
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
                self.replace_damaged(node);
            }
            SnapshotEvent::Piece(to, SnapshotPiece { slot, file_bytes, offset, mut bytes }) => {
                if self.is_damaged {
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
    pub(super) fn loaded(&mut self) -> Option<u64> {
        let bytes = self.transfer.progress().map(|progress| progress.bytes);
        self.transfer.loaded();
        bytes
    }

    /// The node went on from a peer's snapshot, and the log says so before this position.
    pub(super) fn installed(&mut self, newest: Newest, end: LogPosition) {
        info!(slot = %newest.slot, "goes on from a snapshot of a peer");
        self.numbers.installed.inc();
        self.problem = None;
        self.newest = Some(newest);
        self.truncation = None;
        self.obsolete = Some((end, newest.slot));
    }
}

/// Whether a peer said that it keeps no store.
fn lacks_store(peer: NodeId, network: &Network<impl Peers>) -> bool {
    network.outlook.peer(peer).is_some_and(|peer| peer.keeps_store == Some(false))
}

fn differs(peer: &str, slot: Slot) {
    error!(
        peer, %slot,
        "the store of this peer differs from the one here: one of them was damaged; see \
         `paxos status`"
    );
}
