//! The interface through which a node writes, sends and receives snapshots.
//!
//! A snapshot holds the state that results from applying the log up to one slot. It consists of
//! metadata (the [`SnapshotHead`]) and the store's *rows*. A node periodically writes a snapshot,
//! and can then truncate its log. A node that stores no data writes only the head. If a node needs
//! entries that its peers have truncated, it receives a snapshot instead, in chunks called
//! *pieces*.
//!
//! The interface never blocks on the disk. A background thread does the work, and reports the
//! results as [`SnapshotEvent`]s.
//!
//! * Files: `file` defines the format, `folder` manages the directory, and `reader` loads and
//!   verifies files. `store_notes` persists the results of comparing the store with those of peers,
//!   and `backup` exports and restores backups. `checksums` keeps the checksums of each snapshot's
//!   last entries, and `set_aside` keeps a copy of data that may belong to another history.
//! * Background work: `queue` holds the node's requests, `worker` executes them, and `thread` runs
//!   the worker. `pace` throttles writing, and `sender` serves peers.

pub mod backup;
mod checksums;
pub mod file;
mod folder;
mod pace;
mod queue;
pub mod reader;
mod sender;
pub mod set_aside;
pub(crate) mod store_notes;
pub mod thread;
pub mod worker;

use super::engine::MemoryEngine;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_core::store::engine::Engine;
use paxos_ssh_core::store::versions::{BUNDLES_VERSION, SNAPSHOTS_VERSION};
use paxos_ssh_core::store::{Store, View};
use set_aside::SetAsideRequest;
use std::time::Duration;
use store_notes::StoreNotes;

/// The size of each [`SnapshotEvent::Piece`] except the last. It is well below the size limit of a
/// network frame, and bounds the disk I/O of one step.
pub const PIECE_BYTES: usize = 1 << 20;

// Snapshots rely on the store's rows to contain the trust bundles (signed lists of CAs). Check that
// this is true at every cluster version that supports snapshots.
const _: () = assert!(BUNDLES_VERSION <= SNAPSHOTS_VERSION);

/// A read-only view of the store at one slot.
pub type StoreView = View<<MemoryEngine as Engine>::Snapshot>;

/// The metadata of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The cluster that the snapshot belongs to.
    pub cluster: ClusterId,
    /// The snapshot's last slot, and the membership from that slot on.
    pub point: SnapshotPoint,
    /// The replicated clock at the snapshot's last slot.
    pub time: ClusterTime,
    /// The cluster version.
    pub cluster_version: u16,
    /// The published trust bundles (signed lists of CAs) in log order, each with its version
    /// number. Neither the bundles nor the numbers have been verified. A node that installs the
    /// snapshot verifies each bundle against the previous one.
    ///
    /// This field is not written to a snapshot that includes a store, because the store's rows
    /// already contain the bundles.
    pub bundles: Vec<(u64, Bytes)>,
    /// How many bytes of log entries have been counted towards the next scheduled snapshot. A node
    /// that loads this snapshot continues counting from this value.
    ///
    /// A scheduled snapshot resets the count to 0. The value therefore only matters in an
    /// unscheduled snapshot, which a node takes to replace a damaged file.
    pub counted: u64,
    /// The checksums of the last log entries that the snapshot includes, with which nodes compare
    /// their histories. Empty if they are unknown.
    ///
    /// They are kept in a separate file, and are not part of a backup.
    pub entry_checksums: Bytes,
}

/// A snapshot to be written.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The snapshot's metadata.
    pub head: SnapshotHead,
    /// The store, or `None` on a node that stores no data.
    pub store: Option<StoreView>,
}

/// A snapshot that has been loaded from a file.
#[derive(Debug)]
pub struct Loaded {
    /// The snapshot's metadata.
    pub head: SnapshotHead,
    /// The store. It is `None` if the snapshot has only a head or the node stores no data.
    pub store: Option<Store<MemoryEngine>>,
    /// The digest of the rows that were read; see [`SnapshotEvent::Taken`].
    pub digest: u64,
}

/// A peer's request for a piece of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceWanted {
    /// The peer.
    pub to: NodeId,
    /// The last slot of the requested snapshot, or `None` for the newest snapshot.
    pub slot: Option<Slot>,
    /// The offset of the first requested byte.
    pub offset: u64,
}

/// A part of a snapshot's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPiece {
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// The size of the whole file.
    pub file_bytes: u64,
    /// The piece's offset in the file.
    pub offset: u64,
    /// The data. If the requested snapshot has been deleted, this is empty and `slot` identifies
    /// the newest snapshot.
    pub bytes: Bytes,
    /// In the first piece from a peer, the value of [`SnapshotHead::entry_checksums`].
    pub entry_checksums: Bytes,
}

/// The results of the node's snapshot requests.
#[derive(Debug)]
pub enum SnapshotEvent {
    /// A snapshot was written, and will survive a crash.
    Taken {
        /// The last slot that it includes.
        slot: Slot,
        /// The digest of the rows. Nodes with equal stores at this slot get the same digest.
        digest: u64,
        /// The file's size.
        bytes: u64,
        /// How long writing it took.
        took: Duration,
    },
    /// A snapshot could not be written, most likely because the disk is full. It is either retried
    /// soon or superseded by the next snapshot.
    Failed {
        /// The last slot that it would have included.
        slot: Slot,
        /// The error message, with a hint.
        why: String,
    },
    /// One of this node's snapshots is damaged, so the node has stopped sending it to peers.
    Damaged {
        /// The last slot that it includes.
        slot: Slot,
        /// What is wrong with it.
        why: String,
    },
    /// [`RebuildStep::Begin`] has completed. Earlier requests will produce no further events.
    Cleared,
    /// [`SetAsideRequest::Write`] has ended. An error is worth retrying.
    SetAside(Result<(), String>),
    /// A part of a snapshot, for the peer that asked.
    Piece(NodeId, SnapshotPiece),
    /// Reports progress in receiving a peer's snapshot.
    Received {
        /// The last slot that it includes.
        slot: Slot,
        /// The offset of the first missing byte.
        next: u64,
    },
    /// A peer's snapshot is complete, durable and loaded.
    Loaded(Box<Loaded>),
    /// A peer's snapshot is invalid or could not be written, and was discarded.
    Refused {
        /// The last slot that it includes.
        slot: Slot,
        /// The error message, with a hint.
        why: String,
    },
}

/// The disk operations for building a store on a running node, for example to replace a damaged
/// store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebuildStep {
    /// Starts a rebuild, and cancels any snapshot that is being written or received. During the
    /// rebuild, snapshots from peers are loaded with their rows, and old snapshots are not deleted.
    Begin {
        /// Whether the old store was damaged. If so, the newest snapshot is saved for inspection,
        /// and the rows are then removed from all of the node's snapshots.
        was_damaged: bool,
    },
    /// Loads this node's newest snapshot with rows, if any, as [`SnapshotEvent::Loaded`].
    LoadOwn {
        /// The snapshot must include at least this slot.
        from: Slot,
    },
    /// Finishes the rebuild, and deletes the snapshots after `base` and up to `applied`. Those
    /// snapshots have no rows, so a node that restarted from one of them would lose its rebuilt
    /// store.
    Done {
        /// The slot of the snapshot from which the store was built. The log holds all later slots.
        base: Slot,
        /// The last applied slot.
        applied: Slot,
    },
    /// Cancels the rebuild, because the node's role has changed and it does not need a store.
    Cancel,
}

/// A node's snapshots. The methods never block on the disk, and each result arrives as a
/// [`SnapshotEvent`].
pub trait Snapshots: Send {
    /// Queues a snapshot for writing, replacing any older snapshot that is still queued.
    fn take(&mut self, snapshot: Snapshot);

    /// Reads a piece of a snapshot for a peer. Under overload the request is dropped, and the peer
    /// retries.
    fn read_for_peer(&mut self, wanted: PieceWanted);

    /// Stores a piece of a peer's snapshot.
    ///
    /// * An out-of-order piece is dropped, and [`SnapshotEvent::Received`] reports the expected
    ///   offset.
    /// * The first piece of a different snapshot restarts the transfer.
    /// * Late pieces of the most recently loaded snapshot are ignored.
    ///
    /// On a node that stores no data, [`SnapshotEvent::Loaded`] is sent as soon as the head has
    /// arrived.
    fn receive(&mut self, piece: SnapshotPiece);

    /// Reports that the log has been truncated and now needs the snapshot at `slot`. Older
    /// snapshots can be deleted.
    fn keep_from(&mut self, slot: Slot);

    /// Reports the size of the log entries since the last snapshot, which determines how fast a
    /// snapshot is written. While the log grows slowly there is no hurry, so the snapshot is
    /// throttled to interfere less with log writes.
    fn logged(&mut self, _bytes: u64) {}

    /// Performs one step of a rebuild. The node must not take snapshots during a rebuild.
    fn rebuild(&mut self, _step: RebuildStep) {}

    /// Deletes the most recently loaded snapshot, which the node has decided not to install.
    fn reject(&mut self, _slot: Slot) {}

    /// Returns the `StoreNotes` that were on disk when the process started.
    fn notes(&self) -> StoreNotes {
        StoreNotes::default()
    }

    /// Replaces the `StoreNotes` on disk. They are written before any piece that is passed to
    /// `receive` afterwards.
    fn note(&mut self, _notes: StoreNotes) {}

    /// Writes or removes the copy of the log and store. Returns false if there are no files to
    /// copy, in which case no event follows.
    fn set_aside(&mut self, _request: SetAsideRequest) -> bool {
        false
    }

    /// Returns the wall-clock time of the copy that was on disk when the process started.
    fn set_aside_at(&self) -> Option<Duration> {
        None
    }
}

/// A no-op implementation, for a node that neither takes nor receives snapshots.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoSnapshots;

impl Snapshots for NoSnapshots {
    fn take(&mut self, _: Snapshot) {}

    fn read_for_peer(&mut self, _: PieceWanted) {}

    fn receive(&mut self, _: SnapshotPiece) {}

    fn keep_from(&mut self, _: Slot) {}
}
