//! Snapshots on disk, as the node's driver sees them.
//!
//! A snapshot holds everything that the chosen log up to one slot amounts to. A node with a store
//! writes one from time to time, and can then drop the entries from its log; a node without a store
//! writes only the [`SnapshotHead`]. A node that lacks entries which no log holds any more receives
//! a snapshot from a peer, piece by piece.
//!
//! Nothing here waits for the disk: a thread of its own does the work, and reports it as
//! [`SnapshotEvent`]s.

pub mod backup;
mod file;
mod folder;
mod pace;
mod queue;
pub mod reader;
mod sender;
pub mod store_notes;
pub mod thread;
pub mod worker;

use super::engine::MemoryEngine;
use crate::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use crate::paxos::snapshot::SnapshotPoint;
use crate::store::bundles::BUNDLES_VERSION;
use crate::store::engine::Engine;
use crate::store::{Store, View};
use crate::wire::build::SNAPSHOTS_VERSION;
use bytes::Bytes;
use std::time::Duration;
use store_notes::StoreNotes;

/// How long a piece is that [`SnapshotEvent::Piece`] brings, unless the file ends in it: a fraction
/// of a frame, and one step's work for the disk.
pub const PIECE_BYTES: usize = 1 << 20;

// The rows that a snapshot takes must have all trust bundles.
const _: () = assert!(BUNDLES_VERSION <= SNAPSHOTS_VERSION);

/// The store at one slot.
pub type StoreView = View<<MemoryEngine as Engine>::Snapshot>;

/// What a snapshot holds beside the store's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHead {
    /// Whose it is.
    pub cluster: ClusterId,
    /// Where it stands in the log, and who the members are after it.
    pub point: SnapshotPoint,
    /// Replicated time at that slot.
    pub time: ClusterTime,
    /// The version that the cluster is at.
    pub cluster_version: u16,
    /// The trust bundles that were published, with the epochs that they claim, in their order: a
    /// node that installs the snapshot judges each by the one before. A store has them in its rows,
    /// and its snapshot takes them from there.
    pub bundles: Vec<(u64, Bytes)>,
    /// Bytes of entries since the last snapshot that was due, if this one takes the place of a
    /// damaged one; else 0.
    pub counted: u64,
}

/// A snapshot to be written.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// What every node needs.
    pub head: SnapshotHead,
    /// The store; none on a node that keeps none.
    pub store: Option<StoreView>,
}

/// A snapshot that was read back.
#[derive(Debug)]
pub struct Loaded {
    /// What every node needs.
    pub head: SnapshotHead,
    /// The store, if the snapshot has one and the node keeps one.
    pub store: Option<Store<MemoryEngine>>,
    /// Of the rows that were read; see [`SnapshotEvent::Taken`].
    pub digest: u64,
}

/// Which part of a snapshot a peer asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceWanted {
    /// The peer.
    pub to: NodeId,
    /// Of the snapshot that ends with this slot; none for the newest.
    pub slot: Option<Slot>,
    /// From this byte on.
    pub offset: u64,
}

/// A part of a snapshot's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPiece {
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// How long the whole file is.
    pub file_bytes: u64,
    /// Where the piece begins.
    pub offset: u64,
    /// The piece; empty if this node has no such snapshot any more, and then `slot` is that of the
    /// newest one.
    pub bytes: Bytes,
}

/// What became of what the node asked for.
#[derive(Debug)]
pub enum SnapshotEvent {
    /// A snapshot was written, and will survive a crash.
    Taken {
        /// The last slot that it includes.
        slot: Slot,
        /// Equal on all nodes that took a snapshot at this slot, if their stores are equal.
        digest: u64,
        /// How long the file is.
        bytes: u64,
        /// How long that took.
        took: Duration,
    },
    /// A snapshot could not be written: there is no room, most likely. It is tried again after a
    /// minute, or the next one is written.
    Failed {
        /// The last slot that it would have included.
        slot: Slot,
        /// What went wrong, and what to do.
        why: String,
    },
    /// A snapshot of this node's cannot be read back as it was written. Peers do not get it.
    Damaged {
        /// The last slot that it includes.
        slot: Slot,
        /// What is wrong with it.
        why: String,
    },
    /// [`RebuildStep::Begin`] is done, and no more events come of what was asked for before it.
    Cleared,
    /// A part of a snapshot, for the peer that asked.
    Piece(NodeId, SnapshotPiece),
    /// A peer's snapshot is here up to this byte.
    Received {
        /// The last slot that it includes.
        slot: Slot,
        /// The first byte that is missing.
        next: u64,
    },
    /// A peer's snapshot is complete, durable and loaded.
    Loaded(Box<Loaded>),
    /// A peer's snapshot is not what it should be, or could not be written; nothing is left of it.
    Refused {
        /// The last slot that it includes.
        slot: Slot,
        /// What is wrong, and what to do.
        why: String,
    },
}

/// What the disk does for a node that builds a store while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebuildStep {
    /// Drops what is being written or received. From now on snapshots of peers come with their
    /// rows, and none is removed.
    Begin {
        /// The store was damaged: all snapshots lose their rows, and keep their heads. A copy of
        /// the newest stays for inspection.
        was_damaged: bool,
    },
    /// Has the newest snapshot with rows come as [`SnapshotEvent::Loaded`], if this node has one.
    LoadOwn {
        /// Of this slot or a later one.
        from: Slot,
    },
    /// The store is in use. Snapshots between the two slots go, or the next start would load one
    /// without rows.
    Done {
        /// That of the snapshot which the store began with; the log holds all later ones.
        base: Slot,
        /// The last one that is applied.
        applied: Slot,
    },
    /// The node is no learner any more.
    Cancel,
}

/// A node's snapshots. No method waits for the disk; see [`SnapshotEvent`].
pub trait Snapshots: Send {
    /// Writes a snapshot. One that waits to be written gives way to a newer one.
    fn take(&mut self, snapshot: Snapshot);

    /// Reads a part of a snapshot for a peer. What there is no time for is not read, and the peer
    /// asks again.
    fn read_for_peer(&mut self, wanted: PieceWanted);

    /// Keeps a part of a peer's snapshot. Pieces come in order; one that does not continue what is
    /// here is dropped, and [`SnapshotEvent::Received`] says what is missing. The first piece of
    /// another snapshot replaces what is here. A node without a store needs only the first pieces,
    /// and [`SnapshotEvent::Loaded`] comes as soon as they are here. Late pieces of the snapshot
    /// that was loaded last change nothing.
    fn receive(&mut self, piece: SnapshotPiece);

    /// The log needs only the snapshot of this slot from now on; older ones may go.
    fn keep_from(&mut self, slot: Slot);

    /// The entries since the last snapshot have so many bytes. If they grow slowly, the snapshot is
    /// written slowly too, and delays the log less.
    fn logged(&mut self, _bytes: u64) {}

    /// The node builds a store. It takes no snapshot meanwhile.
    fn rebuild(&mut self, _step: RebuildStep) {}

    /// The snapshot that was loaded last is not to be used, and the log does not need it.
    fn reject(&mut self, _slot: Slot) {}

    /// What was noted when the process began.
    fn notes(&self) -> StoreNotes {
        StoreNotes::default()
    }

    /// Makes these the notes, before any piece is kept that comes later.
    fn note(&mut self, _notes: StoreNotes) {}
}

/// For a node that neither takes nor gets snapshots.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoSnapshots;

impl Snapshots for NoSnapshots {
    fn take(&mut self, _: Snapshot) {}

    fn read_for_peer(&mut self, _: PieceWanted) {}

    fn receive(&mut self, _: SnapshotPiece) {}

    fn keep_from(&mut self, _: Slot) {}
}
