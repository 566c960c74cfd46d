//! Downloads a snapshot from a peer. A node needs a snapshot if the entries that it is missing have
//! been truncated from all logs, or if it is a learner that has no store yet. A snapshot consists
//! of a header and the store's data, called its *rows*. A node that keeps no store needs only the
//! header.
//!
//! The snapshot arrives in chunks, with a few in flight at a time. The peer that sends them is the
//! *source*. The node switches to another source if the current source stops responding, is much
//! slower than another peer, or has deleted the snapshot. The download then continues at the same
//! offset, because all stores produce identical files for the same slot. It restarts from the
//! beginning only if no peer has that snapshot any more.
//!
//! This module only decides which chunks to request, from which peer, and when. The disk thread
//! writes and verifies them (see [`Snapshots`](crate::disk::snapshots)). Messages may be lost or
//! duplicated. During the download, the node keeps requesting the missing log entries, and cancels
//! the download if a peer still has them.

use crate::disk::snapshots::SnapshotPiece;
use crate::disk::snapshots::reader::lacks_rows;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};

use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::snapshot_call::SnapshotMessage;
use paxos_ssh_core::paxos::replica::Replica;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of chunks in flight: one being read, one in transit, one being written, and
/// one spare.
const CHUNKS_IN_FLIGHT: u64 = 4;

/// A node that is missing log entries starts a download only after it has applied no slot for this
/// long. In the meantime, it may find a peer whose log still has those entries. A new learner does
/// not wait, because the snapshot gives it the same data as the whole log would. A node without a
/// store always waits, because it would get only the header.
const START_DELAY: Duration = Duration::from_secs(1);

/// The minimum time that a source may be silent before the download switches to another peer.
const CHUNK_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The maximum time to wait for a chunk. On a 1 Mbit/s link, a chunk takes eight seconds.
const CHUNK_TIMEOUT_MAX: Duration = Duration::from_secs(64);

/// Sources are ranked by their time per chunk. If a source times out without sending any chunk,
/// this penalty is added to its time, so that it ranks behind every peer that did send a chunk.
const SILENT_PENALTY: Duration = CHUNK_TIMEOUT_MAX;

/// The timeout for a chunk is the time that the previous chunk took, multiplied by this factor.
const TIMEOUT_FACTOR: u32 = 4;

/// The number of chunks over which a peer's speed is measured.
const CHUNKS_MEASURED: u64 = 16;

/// A source counts as slow if it takes longer than this per chunk. At the rate limit of a busy
/// source, a chunk takes a tenth of this time. A slow source is replaced if another peer has not
/// been tried yet, or was more than twice as fast.
const SLOW_CHUNK: Duration = Duration::from_millis(300);

/// The timeout for verifying and loading a complete snapshot. It is a hundred times the time needed
/// for the largest snapshots that fit in memory.
const LOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// The delay before retrying a failed download. It doubles with each consecutive failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How many times the retry delay may double, which caps it at about four minutes.
const PAUSE_DOUBLINGS_MAX: u32 = 8;

/// The progress of a download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) from: NodeId,
    pub(crate) slot: Slot,
    pub(crate) received_bytes: u64,
    pub(crate) bytes: u64,
}

/// How good a peer is as the source of a download. A lower rank is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The peer's time per chunk, including any [`SILENT_PENALTY`].
    ChunkTime(Duration),
    /// The peer has no usable snapshot. It ranks behind every peer that has one.
    NoSnapshot,
}

/// This node's download of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransfer {
    current: Option<Incoming>,
    /// Set if this learner needs a snapshot to build its store, even if no log entries are missing.
    /// The snapshot must be at this slot or a later one.
    rows: Option<Slot>,
    /// The peers whose store may be corrupted, and from which no snapshot with rows is accepted.
    excluded: BTreeSet<NodeId>,
    /// The slot of the snapshot whose final chunk has just arrived, and the peer that sent the
    /// chunk.
    source: Option<(Slot, NodeId)>,
    /// The rank of each peer that has been tried.
    ranks: BTreeMap<NodeId, Rank>,
    /// The last applied slot, and when it last changed.
    applied: (Slot, Duration),
    /// The earliest time at which the next download may start.
    not_before: Duration,
    /// The number of consecutive failed downloads.
    failed: u32,
}

#[derive(Debug)]
struct Incoming {
    from: NodeId,
    /// The last slot in the snapshot, or `None` until the first chunk arrives.
    slot: Option<Slot>,
    file_bytes: u64,
    chunk_bytes: u64,
    /// The offset up to which the file has been written to disk.
    written: u64,
    /// The offset up to which chunks have been passed to the disk thread.
    arrived: u64,
    /// Chunks that arrived out of order, by offset.
    early: BTreeMap<u64, SnapshotPiece>,
    /// The offset up to which chunks have been requested.
    requested: u64,
    /// When `written` last grew, or when the first request was sent to the current source.
    since: Duration,
    /// How long the source may be silent before the download switches to another peer.
    timeout: Duration,
    /// The start of the current speed measurement, and the value of `written` at that time.
    measured: (Duration, u64),
    /// The peer that sent the most recent chunk.
    sender: Option<NodeId>,
    /// The number of bytes received on the snapshot connection from the source, and when that
    /// number last changed.
    bytes_seen: (Option<u64>, Duration),
}

impl Incoming {
    fn is_complete(&self) -> bool {
        self.slot.is_some() && self.written == self.file_bytes
    }

    /// Returns how long the source has been silent. Any received bytes end the silence, even if
    /// they do not complete a chunk. However, once a chunk has taken longer than
    /// `CHUNK_TIMEOUT_MAX`, the whole wait for it counts as silence.
    fn silence(&mut self, now: Duration, network: &Network<impl Peers>) -> Duration {
        let bytes = network.bulk_lane(self.from).map(|lane| lane.snapshot_bytes);
        if bytes != self.bytes_seen.0 {
            self.bytes_seen = (bytes, now);
        }
        let waited = now.saturating_sub(self.since);
        if waited > CHUNK_TIMEOUT_MAX {
            waited
        } else {
            waited.min(now.saturating_sub(self.bytes_seen.1))
        }
    }

    /// Switches to the source `from`, and requests chunks starting at the first unwritten byte.
    fn request_from(&mut self, from: NodeId, now: Duration, network: &mut Network<impl Peers>) {
        self.from = from;
        self.bytes_seen = (network.bulk_lane(from).map(|lane| lane.snapshot_bytes), now);
        self.arrived = self.written;
        self.requested = self.written;
        self.early.clear();
        self.since = now;
        self.measured = (now, self.written);
        if self.slot.is_none() {
            let request = SnapshotMessage::Ask { slot: None, offset: 0 };
            network.send(&[from], PeerMessage::Snapshot(request));
        }
        self.request_more(network);
    }

    /// Requests further chunks, up to the in-flight limit.
    fn request_more(&mut self, network: &mut Network<impl Peers>) {
        let end = self.written.saturating_add(CHUNKS_IN_FLIGHT.saturating_mul(self.chunk_bytes));
        while self.slot.is_some() && self.requested < end.min(self.file_bytes) {
            let request = SnapshotMessage::Ask { slot: self.slot, offset: self.requested };
            network.send(&[self.from], PeerMessage::Snapshot(request));
            self.requested = self.requested.saturating_add(self.chunk_bytes);
        }
    }

    /// Takes the snapshot's slot, file size and chunk size from the first chunk.
    fn begins_with(&mut self, chunk: &SnapshotPiece) {
        self.slot = Some(chunk.slot);
        self.file_bytes = chunk.file_bytes;
        self.chunk_bytes = chunk.bytes.len() as u64;
        self.requested = self.chunk_bytes;
    }

    /// Returns whether the chunk belongs to this snapshot and has not been passed to the disk yet.
    fn lacks(&self, chunk: &SnapshotPiece) -> bool {
        let end = chunk.offset.checked_add(chunk.bytes.len() as u64);
        self.slot == Some(chunk.slot)
            && self.file_bytes == chunk.file_bytes
            && self.arrived <= chunk.offset
            && end.is_some_and(|end| end <= self.file_bytes)
    }

    /// Accepts a chunk, and returns the chunks that can now be written in order. If all chunks in
    /// flight have arrived except the first, the first is assumed lost and is requested again.
    fn accept(
        &mut self,
        chunk: SnapshotPiece,
        network: &mut Network<impl Peers>,
    ) -> Vec<SnapshotPiece> {
        if self.lacks(&chunk) && (self.early.len() as u64) < CHUNKS_IN_FLIGHT {
            self.early.insert(chunk.offset, chunk);
        }
        let mut next = Vec::new();
        while let Some(chunk) = self.early.remove(&self.arrived) {
            self.arrived += chunk.bytes.len() as u64;
            next.push(chunk);
        }
        if next.is_empty() && self.early.len() as u64 + 1 == CHUNKS_IN_FLIGHT {
            let request = SnapshotMessage::Ask { slot: self.slot, offset: self.arrived };
            network.send(&[self.from], PeerMessage::Snapshot(request));
        }
        next
    }
}

impl SnapshotTransfer {
    /// Returns the progress of the current download, once its first chunk has arrived.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let incoming = self.current.as_ref()?;
        Some(Progress {
            from: incoming.from,
            slot: incoming.slot?,
            received_bytes: incoming.written,
            bytes: incoming.file_bytes,
        })
    }

    /// Sets the peers from which no snapshot with rows is accepted.
    pub(super) fn exclude(&mut self, peers: BTreeSet<NodeId>) {
        if !self.excluded.is_subset(&peers) {
            // A previously excluded peer is usable again, so retry without delay.
            self.failed = 0;
            self.not_before = Duration::ZERO;
        }
        self.excluded = peers;
    }

    fn excludes(&self, peer: NodeId, node: &Node<impl World>) -> bool {
        needs_rows(node) && self.excluded.contains(&peer)
    }

    /// Returns the snapshot's slot and the sender of its final chunk, if that chunk has arrived
    /// since the last call. Returns `None` for a header-only snapshot.
    ///
    /// Nodes compare their stores to detect corruption, and for that they must know from which peer
    /// a store was copied. If the chunks came from several peers, the sender of the final chunk is
    /// taken as that peer, because the final chunk holds the digest of all rows.
    pub(super) fn take_source(&mut self) -> Option<(Slot, NodeId)> {
        self.source.take()
    }

    /// Starts a download if one is needed, and switches away from an unresponsive source. `rows` is
    /// the new value of the field of that name.
    pub(crate) fn tick(
        &mut self,
        rows: Option<Slot>,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let now = node.now();
        let applied = node.applied.slot();
        if self.applied.0 != applied {
            self.applied = (applied, now);
        }
        self.rows = rows;
        let for_rows = || self.rows.and_then(|_| self.sources(node, network).first().copied());
        // `hint` is a peer that should have a snapshot. Without one, there is nothing to download.
        let Some(hint) = node.replica().and_then(Replica::needs_snapshot).or_else(for_rows) else {
            self.current = None;
            self.failed = 0;
            self.ranks.clear();
            return;
        };
        let Some(incoming) = &mut self.current else {
            let is_stalled = now.saturating_sub(self.applied.1) >= START_DELAY;
            let is_new_learner = applied == Slot(0) && needs_rows(node);
            if (is_stalled || is_new_learner || self.rows.is_some()) && now >= self.not_before {
                self.begin(hint, node, network);
            }
            return;
        };
        let waited = incoming.silence(now, network);
        if incoming.is_complete() {
            if waited > LOAD_TIMEOUT {
                self.fail(now);
            }
        } else if waited > incoming.timeout || network.peers.link(incoming.from) == Some(false) {
            // Rank the source that failed. A peer that is not known to have a store, and has sent
            // nothing, is assumed to have no usable snapshot.
            let is_guess = needs_rows(node)
                && incoming.slot.is_none()
                && !has_store(incoming.from, node, network);
            let is_silent = waited > incoming.timeout && incoming.sender != Some(incoming.from);
            let rank = match (is_guess, is_silent) {
                (true, _) => Rank::NoSnapshot,
                (false, true) => Rank::ChunkTime(SILENT_PENALTY + incoming.timeout),
                (false, false) => Rank::ChunkTime(incoming.timeout),
            };
            // Double the timeout only if it expired, and not if the source disconnected.
            if waited > incoming.timeout {
                incoming.timeout = (incoming.timeout * 2).min(CHUNK_TIMEOUT_MAX);
            }
            self.change_source(rank, node, network);
        }
    }

    fn begin(&mut self, hint: NodeId, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        // `hint` is the peer that told this node that the missing entries were truncated. It is the
        // fallback if `sources` is empty, as when all members known to this node are gone.
        let sources = self.sources(node, network);
        // Prefer a peer with a store even if this node needs only the header. If this node later
        // becomes a learner, it can then download the rows of the same snapshot from that peer, and
        // apply the later entries from its own log.
        let stores = || sources.iter().copied().filter(|id| has_store(*id, node, network));
        let store = stores().find(|id| *id == hint).or_else(|| stores().next());
        let first = sources.iter().position(|id| *id == store.unwrap_or(hint)).unwrap_or(0);
        // Rotate through the sources after failures, because one peer's file may be damaged.
        let index = (first + self.failed.div_ceil(2) as usize) % sources.len().max(1);
        let from = sources.get(index).copied().unwrap_or(hint);
        if self.excludes(from, node) {
            return;
        }
        let now = node.now();
        let mut incoming = Incoming {
            from,
            slot: None,
            file_bytes: 0,
            chunk_bytes: 0,
            written: 0,
            arrived: 0,
            early: BTreeMap::new(),
            requested: 0,
            since: now,
            timeout: CHUNK_TIMEOUT_MIN,
            measured: (now, 0),
            sender: None,
            bytes_seen: (None, now),
        };
        incoming.request_from(from, now, network);
        self.current = Some(incoming);
    }

    /// Returns a peer's rank. An untried peer has the best rank, so that it gets tried.
    fn rank(&self, of: NodeId) -> Rank {
        self.ranks.get(&of).copied().unwrap_or(Rank::ChunkTime(Duration::ZERO))
    }

    /// Returns an untried source if there is one, and otherwise the fastest source.
    fn quickest(&self, sources: &[NodeId]) -> Option<NodeId> {
        sources.iter().copied().min_by_key(|id| self.rank(*id))
    }

    /// Records the current source's rank, and switches to the fastest source.
    fn change_source(
        &mut self,
        rank: Rank,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let Some(from) = self.current.as_ref().map(|incoming| incoming.from) else { return };
        self.ranks.insert(from, rank);
        let sources = self.sources(node, network);
        let has_none = |id: &NodeId| self.rank(*id) == Rank::NoSnapshot;
        let next = self.quickest(&sources).filter(|next| !has_none(next));
        // Give up if the peers that respond do not have this snapshot, and all others are silent.
        // Otherwise the silent peers would be retried for ever.
        let others_have_none = sources.iter().any(has_none)
            && sources
                .iter()
                .all(|id| *id == from || self.rank(*id) > Rank::ChunkTime(SILENT_PENALTY));
        let next = if others_have_none { None } else { next };
        match (&mut self.current, next) {
            (Some(incoming), Some(next)) => {
                if !self.ranks.contains_key(&next) {
                    // Use the short timeout, because an untried peer may never respond.
                    incoming.timeout = CHUNK_TIMEOUT_MIN;
                }
                incoming.request_from(next, node.now(), network);
            }
            _ => self.fail(node.now()),
        }
    }

    /// Abandons the download. After a delay, the next attempt starts over with the newest snapshot.
    fn fail(&mut self, now: Duration) {
        self.current = None;
        self.ranks.clear();
        self.not_before = now + PAUSE_MIN * (1 << self.failed.min(PAUSE_DOUBLINGS_MAX));
        self.failed += 1;
    }

    /// Handles a chunk, and returns the chunks to write to disk, in order. An empty chunk means
    /// that the peer cannot provide the snapshot.
    pub(super) fn on_chunk(
        &mut self,
        from: NodeId,
        chunk: SnapshotPiece,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Vec<SnapshotPiece> {
        let is_excluded = self.excludes(from, node);
        let Some(incoming) = self.current.as_mut() else { return Vec::new() };
        let is_source = incoming.from == from;
        let is_first = is_source && incoming.slot.is_none() && chunk.offset == 0;
        // Reject a snapshot that is too old, or that has only a header although rows are needed.
        let oldest = match self.rows {
            Some(slot) if !node.lacks_entries() => slot,
            _ => node.applied.slot().next(),
        };
        let is_head = is_first && needs_rows(node) && lacks_rows(&chunk.bytes);
        if chunk.bytes.is_empty() || chunk.slot < oldest || is_head || is_excluded {
            if is_source {
                self.change_source(Rank::NoSnapshot, node, network);
            }
            return Vec::new();
        }
        if is_first {
            incoming.begins_with(&chunk);
        }
        incoming.sender = Some(from);
        let is_last = chunk.offset.saturating_add(chunk.bytes.len() as u64) == chunk.file_bytes;
        if is_last && incoming.lacks(&chunk) && needs_rows(node) {
            self.source = Some((chunk.slot, from));
        }
        let next = incoming.accept(chunk, network);
        incoming.request_more(network);
        next
    }

    /// Records that the snapshot has been written to disk up to offset `next`.
    pub(crate) fn on_written(
        &mut self,
        slot: Slot,
        next: u64,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let now = node.now();
        let current = self.current.as_mut().filter(|incoming| incoming.slot == Some(slot));
        let Some(incoming) = current.filter(|incoming| incoming.written != next) else { return };
        if next < incoming.written {
            // The disk thread has discarded its partial file, so request the data again.
            incoming.written = next;
            incoming.request_from(incoming.from, now, network);
            return;
        }
        let timeout = now.saturating_sub(incoming.since) * TIMEOUT_FACTOR;
        incoming.timeout = timeout.clamp(CHUNK_TIMEOUT_MIN, CHUNK_TIMEOUT_MAX);
        incoming.written = next;
        incoming.since = now;
        // `next` may be beyond the chunks requested so far, if the disk thread still has part of
        // this file from an earlier download. Skip that part.
        incoming.arrived = incoming.arrived.max(next);
        incoming.early = incoming.early.split_off(&incoming.arrived);
        incoming.requested = incoming.requested.max(next);
        incoming.request_more(network);
        let (began, written) = incoming.measured;
        let chunks = (next - written) / incoming.chunk_bytes;
        if chunks < CHUNKS_MEASURED || incoming.is_complete() {
            return;
        }
        incoming.measured = (now, next);
        let from = incoming.from;
        let chunk_time = now.saturating_sub(began) / u32::try_from(chunks).unwrap_or(u32::MAX);
        self.ranks.insert(from, Rank::ChunkTime(chunk_time));
        let is_better =
            |id: &NodeId| *id != from && self.rank(*id) < Rank::ChunkTime(chunk_time / 2);
        if chunk_time > SLOW_CHUNK && self.sources(node, network).iter().any(is_better) {
            self.change_source(Rank::ChunkTime(chunk_time), node, network);
        }
    }

    /// Ends the download after the snapshot has been loaded.
    pub(crate) fn loaded(&mut self) {
        self.current = None;
    }

    /// Abandons the download because the disk thread rejected the snapshot or could not write it.
    pub(crate) fn refused(&mut self, now: Duration) {
        self.fail(now);
    }

    /// Returns the peers that may have a usable snapshot.
    fn sources(&self, node: &Node<impl World>, network: &Network<impl Peers>) -> Vec<NodeId> {
        let Some(newest) = node.newest() else { return Vec::new() };
        let mut peers: BTreeSet<NodeId> = newest.members().keys().copied().collect();
        // If this node's configuration is outdated, it may list none of the current learners. In
        // that case, also try the peers that have reported that they have a store.
        if node.replica().is_some_and(Replica::is_outdated) && !planted!(OnlyKnownStoresAsked) {
            peers.extend(network.peers.stores());
        }
        let peers = peers.into_iter().filter(|id| {
            *id != node.id() && network.peers.link(*id) != Some(false) && !self.excludes(*id, node)
        });
        let (mut sources, others): (Vec<NodeId>, Vec<NodeId>) = peers.partition(|id| {
            has_store(*id, node, network) || (!needs_rows(node) && newest.takes_part(*id))
        });
        // If there is no other source, or after every second failure, also try non-learners. A
        // former learner keeps its last snapshot, which may be newer than any that the current
        // learners have.
        if needs_rows(node) && (sources.is_empty() || self.failed % 2 == 1) {
            sources.extend(others.into_iter().filter(|id| network.peers.link(*id) == Some(true)));
        }
        sources
    }
}

/// Returns whether this node has a store, or is a learner that should have one.
fn needs_rows(node: &Node<impl World>) -> bool {
    node.applied.store().is_some() || node.lacks_store()
}

/// Returns whether a peer is a learner or has reported a store. The configuration alone is not
/// enough, because the peer may have become a learner in a slot that this node is missing.
fn has_store(peer: NodeId, node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    node.newest().is_some_and(|newest| newest.learners().any(|id| id == peer))
        || network.peers.peer(peer).is_some_and(|peer| peer.keeps_store == Some(true))
}
