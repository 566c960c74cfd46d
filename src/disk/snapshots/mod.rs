//! Snapshots on disk, as the node's driver sees them.
//!
//! A snapshot holds the state that results from the chosen log up to one slot. A node with a store
//! writes one from time to time, and can then drop the entries from its log; a node without a store
//! writes only the [`SnapshotHead`]. A node that lacks entries which no log holds any more receives
//! a snapshot from a peer, piece by piece.
//!
//! Nothing here waits for the disk: a thread of its own does the work, and reports it as
//! [`SnapshotEvent`]s.
//!
//! * Files: `file` is their layout, `folder` their directory, and `reader` loads and checks them.
//!   `store_notes` and `backup` are for store comparisons and backups.
//! * Work: `queue` holds the node's requests, `worker` carries them out, and `thread` runs the
//!   worker. `pace` throttles writing, and `sender` serves peers.

pub mod backup;
pub(crate) mod file;
mod folder;
mod pace;
mod queue;
pub mod reader;
mod sender;
pub(crate) mod store_notes;
pub mod thread;
pub mod worker;

use super::engine::MemoryEngine;
use crate::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use crate::paxos::snapshot::SnapshotPoint;
use crate::store::engine::Engine;
use crate::store::versions::{BUNDLES_VERSION, SNAPSHOTS_VERSION};
use crate::store::{Store, View};
use bytes::Bytes;
use std::time::Duration;
use store_notes::StoreNotes;

/// The length of each piece in [`SnapshotEvent::Piece`] except the last: a fraction of a frame, and
/// one step's work for the disk.
pub const PIECE_BYTES: usize = 1 << 20;

// The rows that a snapshot takes must have all trust bundles.
const _: () = assert!(BUNDLES_VERSION <= SNAPSHOTS_VERSION);

/// The store at one slot.
pub type StoreView = View<<MemoryEngine as Engine>::Snapshot>;

/// What a snapshot holds beside the store's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The cluster that the snapshot belongs to.
    pub cluster: ClusterId,
    /// The snapshot's position in the log, and the members after it.
    pub point: SnapshotPoint,
    /// Replicated time at that slot.
    pub time: ClusterTime,
    /// The cluster version.
    pub cluster_version: u16,
    /// The trust bundles that were published, with the epochs that they claim, in their order: a
    /// node that installs the snapshot verifies each against the one before. A store has them in
    /// its rows, and its snapshot takes them from there.
    pub bundles: Vec<(u64, Bytes)>,
    /// Bytes of entries since the last snapshot that was due, if this one takes the place of a
    /// damaged one; else 0.
    pub counted: u64,
}

/// A snapshot to be written.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The part that every node needs.
    pub head: SnapshotHead,
    /// The store; none on a node that keeps none.
    pub store: Option<StoreView>,
}

/// A snapshot that was read back.
#[derive(Debug)]
pub struct Loaded {
    /// The part that every node needs.
    pub head: SnapshotHead,
    /// The store, if the snapshot has one and the node keeps one.
    pub store: Option<Store<MemoryEngine>>,
    /// The digest of the rows that were read; see [`SnapshotEvent::Taken`].
    pub digest: u64,
}

/// Which part of a snapshot a peer asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceWanted {
    /// The peer.
    pub to: NodeId,
    /// The last slot of the wanted snapshot; none for the newest.
    pub slot: Option<Slot>,
    /// The first byte wanted.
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

/// The results of the node's snapshot requests.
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
        /// How long writing it took.
        took: Duration,
    },
    /// A snapshot could not be written: there is no room, most likely. It is tried again soon, or
    /// the next one is written.
    Failed {
        /// The last slot that it would have included.
        slot: Slot,
        /// What went wrong, and what to do.
        why: String,
    },
    /// One of this node's snapshots is damaged. Peers do not get it.
    Damaged {
        /// The last slot that it includes.
        slot: Slot,
        /// What is wrong with it.
        why: String,
    },
    /// [`RebuildStep::Begin`] is done, and earlier requests cause no more events.
    Cleared,
    /// A part of a snapshot, for the peer that asked.
    Piece(NodeId, SnapshotPiece),
    /// A peer's snapshot has been received up to this byte.
    Received {
        /// The last slot that it includes.
        slot: Slot,
        /// The first byte that is missing.
        next: u64,
    },
    /// A peer's snapshot is complete, durable and loaded.
    Loaded(Box<Loaded>),
    /// A peer's snapshot is invalid or could not be written, and was discarded.
    Refused {
        /// The last slot that it includes.
        slot: Slot,
        /// What is wrong, and what to do.
        why: String,
    },
}

/// The disk's steps for a node that builds a store while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebuildStep {
    /// Drops what is being written or received. From now on snapshots of peers come with their
    /// rows, and none is removed.
    Begin {
        /// The store was damaged: all snapshots lose their rows, and keep their heads. A copy of
        /// the newest stays for inspection.
        was_damaged: bool,
    },
    /// Loads this node's newest snapshot with rows, if any, as [`SnapshotEvent::Loaded`].
    LoadOwn {
        /// The snapshot must include at least this slot.
        from: Slot,
    },
    /// The store is in use. Snapshots between the two slots are removed, or the next start would
    /// load one without rows.
    Done {
        /// The slot of the snapshot that the store began with; the log holds all later slots.
        base: Slot,
        /// The last applied slot.
        applied: Slot,
    },
    /// The node is no longer a learner.
    Cancel,
}

/// A node's snapshots. No method waits for the disk; see [`SnapshotEvent`].
pub trait Snapshots: Send {
    /// Writes a snapshot. It replaces an older one that still waits to be written.
    fn take(&mut self, snapshot: Snapshot);

    /// Reads a part of a snapshot for a peer. Requests are dropped under overload, and the peer
    /// asks again.
    fn read_for_peer(&mut self, wanted: PieceWanted);

    /// Stores a part of a peer's snapshot. Pieces come in order; a piece that does not continue the
    /// received data is dropped, and [`SnapshotEvent::Received`] says what is missing. The first
    /// piece of another snapshot replaces the received data. A node without a store needs only the
    /// first pieces, and [`SnapshotEvent::Loaded`] comes as soon as they have arrived. Late pieces
    /// of the snapshot that was loaded last change nothing.
    fn receive(&mut self, piece: SnapshotPiece);

    /// The log needs only the snapshot of this slot from now on; older ones may go.
    fn keep_from(&mut self, slot: Slot);

    /// Reports the size of the entries since the last snapshot. If they grow slowly, the snapshot
    /// is written slowly too, and delays the log less.
    fn logged(&mut self, _bytes: u64) {}

    /// Takes a step in building a store. The node takes no snapshot meanwhile.
    fn rebuild(&mut self, _step: RebuildStep) {}

    /// Rejects the snapshot that was loaded last; the log does not need it.
    fn reject(&mut self, _slot: Slot) {}

    /// The store notes as they were when the process started.
    fn notes(&self) -> StoreNotes {
        StoreNotes::default()
    }

    /// Replaces the store notes, before any later piece is stored.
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
