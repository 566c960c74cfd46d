//! A node that lacks entries which no log holds any more gets a snapshot from a peer. So does a
//! learner that lacks a store.
//!
//! The snapshot comes in pieces, a few of them under way at once. Every node with a store has the
//! same bytes in the snapshot of one slot, so the transfer goes on at another peer, at the byte
//! that was reached, when a peer falls silent, is much slower than another, or no longer has that
//! snapshot. It begins anew only when no peer has that one any more.
//!
//! The disk's thread writes and checks the pieces, see [`Snapshots`](crate::disk::snapshots): here
//! is only what to ask of which peer, and when. Messages may get lost or come twice. Entries are
//! asked for all the while, and if a peer still has them, the transfer ends.

use crate::disk::snapshots::SnapshotPiece;
use crate::disk::snapshots::reader::lacks_rows;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::{NodeId, Slot};

use crate::paxos::replica::Replica;
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Pieces that may be under way to this node: one is read there, one travels, one is written here,
/// and one to spare.
const PIECES_UNDER_WAY: u64 = 4;

/// A transfer begins when nothing was applied for so long: a peer whose log reaches back further
/// may have the entries, and is asked within this time.
const STANDS_STILL: Duration = Duration::from_secs(1);

/// A peer that sends nothing for so long is left for another, if its pieces usually come quickly.
const PATIENCE_MIN: Duration = Duration::from_secs(2);

/// And no peer has longer than this. A megabit link takes eight seconds for a piece.
const PATIENCE_MAX: Duration = Duration::from_secs(64);

/// Added to the pace of a peer that sent nothing at all, so that it comes after all that did.
const MUTE: Duration = PATIENCE_MAX;

/// How many times its usual piece a peer may take.
const PIECES_PER_PATIENCE: u32 = 4;

/// After so many pieces it is known how fast a peer is.
const PIECES_MEASURED: u64 = 16;

/// A peer that takes longer for a piece is left for one that takes less than half as long, or that
/// was not tried yet. At the rate at which nodes send, a piece takes a tenth of this.
const SLOW_PIECE: Duration = Duration::from_millis(300);

/// How long a complete snapshot may take to be checked and loaded: a hundred times what the largest
/// that fit into memory need.
const LOADED_WITHIN: Duration = Duration::from_secs(600);

/// After a transfer that no peer could go on with, or whose snapshot was of no use, the next one
/// waits for so long; and twice as long after each further one.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How often that doubles: up to four minutes.
const PAUSE_DOUBLINGS_MAX: u32 = 8;

/// What is known of the snapshot that comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) from: NodeId,
    pub(crate) slot: Slot,
    pub(crate) received_bytes: u64,
    pub(crate) bytes: u64,
}

/// This node's download of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransfer {
    current: Option<Incoming>,
    /// A learner without a store needs a snapshot of this slot or a later one, though it may lack
    /// no entries.
    rows: Option<Slot>,
    /// No rows are taken from these peers.
    shunned: BTreeSet<NodeId>,
    /// The snapshot whose last piece came just now, and from which peer.
    source: Option<(Slot, NodeId)>,
    /// How long each peer took for a piece. One that has nothing of use takes for ever.
    paces: BTreeMap<NodeId, Duration>,
    /// The last slot applied here, and since when it is the last.
    applied: (Slot, Duration),
    /// No transfer begins before.
    not_before: Duration,
    /// How many transfers came to nothing, one after the other.
    failed: u32,
}

#[derive(Debug)]
struct Incoming {
    from: NodeId,
    /// The last slot that the snapshot includes; none before the first piece.
    slot: Option<Slot>,
    file_bytes: u64,
    piece_bytes: u64,
    /// Everything before this byte is written on this node.
    kept: u64,
    /// Everything before this byte was handed to the disk.
    arrived: u64,
    /// Pieces that came before earlier ones, by where they begin.
    early: BTreeMap<u64, SnapshotPiece>,
    /// Everything before this byte was asked for.
    asked: u64,
    /// When `kept` last grew, or the peer was asked first.
    since: Duration,
    patience: Duration,
    /// Since when the peer's pace is measured, and `kept` at that time.
    measured: (Duration, u64),
    /// The peer whose piece came last.
    sender: Option<NodeId>,
    /// The bytes from the peer on the lane for snapshots, and when they last grew.
    bytes_seen: (Option<u64>, Duration),
}

impl Incoming {
    fn is_complete(&self) -> bool {
        self.slot.is_some() && self.kept == self.file_bytes
    }

    /// How long the peer has sent nothing. A piece that is arriving is not asked for again, unless
    /// it takes longer than any peer has.
    fn silence(&mut self, now: Duration, network: &Network<impl Peers>) -> Duration {
        let bytes = network.bulk_lane(self.from).map(|lane| lane.snapshot_bytes);
        if bytes != self.bytes_seen.0 {
            self.bytes_seen = (bytes, now);
        }
        let waited = now.saturating_sub(self.since);
        if waited > PATIENCE_MAX {
            waited
        } else {
            waited.min(now.saturating_sub(self.bytes_seen.1))
        }
    }

    /// Asks this peer from now on, beginning with what is missing.
    fn ask_at(&mut self, from: NodeId, now: Duration, network: &mut Network<impl Peers>) {
        self.from = from;
        self.bytes_seen = (network.bulk_lane(from).map(|lane| lane.snapshot_bytes), now);
        (self.arrived, self.asked) = (self.kept, self.kept);
        self.early.clear();
        (self.since, self.measured) = (now, (now, self.kept));
        if self.slot.is_none() {
            let ask = SnapshotMessage::Ask { slot: None, offset: 0 };
            network.send(&[from], PeerMessage::Snapshot(ask));
        }
        self.ask_on(network);
    }

    /// Asks for as many pieces as may be under way.
    fn ask_on(&mut self, network: &mut Network<impl Peers>) {
        let end = self.kept.saturating_add(PIECES_UNDER_WAY.saturating_mul(self.piece_bytes));
        while self.slot.is_some() && self.asked < end.min(self.file_bytes) {
            let ask = SnapshotMessage::Ask { slot: self.slot, offset: self.asked };
            network.send(&[self.from], PeerMessage::Snapshot(ask));
            self.asked = self.asked.saturating_add(self.piece_bytes);
        }
    }

    /// The first piece says which snapshot it is.
    fn begins_with(&mut self, piece: &SnapshotPiece) {
        self.slot = Some(piece.slot);
        self.file_bytes = piece.file_bytes;
        self.piece_bytes = piece.bytes.len() as u64;
        self.asked = self.piece_bytes;
    }

    /// Whether the piece is a part of this snapshot that the disk does not have yet.
    fn lacks(&self, piece: &SnapshotPiece) -> bool {
        let end = piece.offset.checked_add(piece.bytes.len() as u64);
        self.slot == Some(piece.slot)
            && self.file_bytes == piece.file_bytes
            && self.arrived <= piece.offset
            && end.is_some_and(|end| end <= self.file_bytes)
    }

    /// Takes in a piece. Answers those that go on from what was handed to the disk. When all others
    /// that were asked for have come, the missing one is lost, and is asked for again.
    fn take_in(
        &mut self,
        piece: SnapshotPiece,
        network: &mut Network<impl Peers>,
    ) -> Vec<SnapshotPiece> {
        if self.lacks(&piece) && (self.early.len() as u64) < PIECES_UNDER_WAY {
            self.early.insert(piece.offset, piece);
        }
        let mut next = Vec::new();
        while let Some(piece) = self.early.remove(&self.arrived) {
            self.arrived += piece.bytes.len() as u64;
            next.push(piece);
        }
        if next.is_empty() && self.early.len() as u64 + 1 == PIECES_UNDER_WAY {
            let ask = SnapshotMessage::Ask { slot: self.slot, offset: self.arrived };
            network.send(&[self.from], PeerMessage::Snapshot(ask));
        }
        next
    }
}

impl SnapshotTransfer {
    /// What comes now, once that is known.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let incoming = self.current.as_ref()?;
        Some(Progress {
            from: incoming.from,
            slot: incoming.slot?,
            received_bytes: incoming.kept,
            bytes: incoming.file_bytes,
        })
    }

    /// No rows are taken from these peers from now on.
    pub(super) fn shun(&mut self, peers: BTreeSet<NodeId>) {
        if !self.shunned.is_subset(&peers) {
            // A peer that refused may send now.
            (self.failed, self.not_before) = (0, Duration::ZERO);
        }
        self.shunned = peers;
    }

    fn shuns(&self, peer: NodeId, node: &Node<impl World>) -> bool {
        needs_rows(node) && self.shunned.contains(&peer)
    }

    /// The snapshot with rows whose last piece has come since the last call, and the peer that sent
    /// that piece. It has the digest of all rows, so the store will equal that of this peer.
    pub(super) fn take_source(&mut self) -> Option<(Slot, NodeId)> {
        self.source.take()
    }

    /// Begins a transfer when one is needed, and leaves peers that do not answer.
    pub(crate) fn tick(
        &mut self,
        rows: Option<Slot>,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let (now, applied) = (node.now(), node.applied.slot());
        if self.applied.0 != applied {
            self.applied = (applied, now);
        }
        self.rows = rows;
        let for_rows = || self.rows.and_then(|_| self.sources(node, network).first().copied());
        let Some(hint) = node.replica().and_then(Replica::needs_snapshot).or_else(for_rows) else {
            (self.current, self.failed) = (None, 0);
            self.paces.clear();
            return;
        };
        let Some(incoming) = &mut self.current else {
            let stands_still = now.saturating_sub(self.applied.1) >= STANDS_STILL;
            if (stands_still || self.rows.is_some()) && now >= self.not_before {
                self.begin(hint, node, network);
            }
            return;
        };
        let waited = incoming.silence(now, network);
        if incoming.is_complete() {
            if waited > LOADED_WITHIN {
                self.fail(now);
            }
        } else if waited > incoming.patience || network.outlook.link(incoming.from) == Some(false) {
            let is_guess = needs_rows(node)
                && incoming.slot.is_none()
                && !has_store(incoming.from, node, network);
            let is_mute = waited > incoming.patience && incoming.sender != Some(incoming.from);
            let pace = match (is_guess, is_mute) {
                (true, _) => Duration::MAX,
                (false, true) => MUTE + incoming.patience,
                (false, false) => incoming.patience,
            };
            // A broken link says nothing of how long a piece takes.
            if waited > incoming.patience {
                incoming.patience = (incoming.patience * 2).min(PATIENCE_MAX);
            }
            self.change_source(pace, node, network);
        }
    }

    fn begin(&mut self, hint: NodeId, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        // The members that this node knows may all be gone.
        let sources = self.sources(node, network);
        // After a store's head, this node's log fits a snapshot with rows, should it be promoted.
        let stores = || sources.iter().copied().filter(|id| has_store(*id, node, network));
        let store = stores().find(|id| *id == hint).or_else(|| stores().next());
        let first = sources.iter().position(|id| *id == store.unwrap_or(hint)).unwrap_or(0);
        // Each in turn: the file of one may be damaged.
        let turn = (first + self.failed.div_ceil(2) as usize) % sources.len().max(1);
        let from = sources.get(turn).copied().unwrap_or(hint);
        if self.shuns(from, node) {
            return;
        }
        let now = node.now();
        let mut incoming = Incoming {
            from,
            slot: None,
            file_bytes: 0,
            piece_bytes: 0,
            kept: 0,
            arrived: 0,
            early: BTreeMap::new(),
            asked: 0,
            since: now,
            patience: PATIENCE_MIN,
            measured: (now, 0),
            sender: None,
            bytes_seen: (None, now),
        };
        incoming.ask_at(from, now, network);
        self.current = Some(incoming);
    }

    fn pace(&self, of: NodeId) -> Duration {
        self.paces.get(&of).copied().unwrap_or_default()
    }

    /// One that was not tried yet, or else the one with the best pace.
    fn quickest(&self, sources: &[NodeId]) -> Option<NodeId> {
        sources.iter().copied().min_by_key(|id| self.pace(*id))
    }

    /// The peer that is asked takes so long for a piece: goes on at the quickest one.
    fn change_source(
        &mut self,
        pace: Duration,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let Some(from) = self.current.as_ref().map(|incoming| incoming.from) else { return };
        self.paces.insert(from, pace);
        let sources = self.sources(node, network);
        let has_none = |id: &NodeId| self.pace(*id) == Duration::MAX;
        let next = self.quickest(&sources).filter(|next| !has_none(next));
        // Dead peers would be asked for ever if they alone may have this snapshot.
        let others_have_none = sources.iter().any(has_none)
            && sources.iter().all(|id| *id == from || self.pace(*id) > MUTE);
        let next = next.filter(|_| !others_have_none);
        match (&mut self.current, next) {
            (Some(incoming), Some(next)) => {
                if !self.paces.contains_key(&next) {
                    // It may never answer.
                    incoming.patience = PATIENCE_MIN;
                }
                incoming.ask_at(next, node.now(), network);
            }
            _ => self.fail(node.now()),
        }
    }

    /// Nothing comes of this transfer. The next one begins with whatever is the newest then.
    fn fail(&mut self, now: Duration) {
        self.current = None;
        self.paces.clear();
        self.not_before = now + PAUSE_MIN * (1 << self.failed.min(PAUSE_DOUBLINGS_MAX));
        self.failed += 1;
    }

    /// A piece came, or the news that the peer has none. Answers what goes to the disk, in order.
    pub(super) fn on_piece(
        &mut self,
        from: NodeId,
        piece: SnapshotPiece,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Vec<SnapshotPiece> {
        let is_shunned = self.shuns(from, node);
        let Some(incoming) = self.current.as_mut() else { return Vec::new() };
        let is_asked = incoming.from == from;
        let is_first = is_asked && incoming.slot.is_none() && piece.offset == 0;
        let rows = self.rows.filter(|_| !node.lacks_entries());
        let oldest = rows.unwrap_or(node.applied.slot().next());
        let is_head = is_first && needs_rows(node) && lacks_rows(&piece.bytes);
        if piece.bytes.is_empty() || piece.slot < oldest || is_head || is_shunned {
            if is_asked {
                self.change_source(Duration::MAX, node, network);
            }
            return Vec::new();
        }
        if is_first {
            incoming.begins_with(&piece);
        }
        incoming.sender = Some(from);
        let is_last = piece.offset.saturating_add(piece.bytes.len() as u64) == piece.file_bytes;
        if is_last && incoming.lacks(&piece) && needs_rows(node) {
            self.source = Some((piece.slot, from));
        }
        let next = incoming.take_in(piece, network);
        incoming.ask_on(network);
        next
    }

    /// The disk has everything before the byte `next` of this snapshot.
    pub(crate) fn kept(
        &mut self,
        slot: Slot,
        next: u64,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let now = node.now();
        let current = self.current.as_mut().filter(|incoming| incoming.slot == Some(slot));
        let Some(incoming) = current.filter(|incoming| incoming.kept != next) else { return };
        if next < incoming.kept {
            // The disk dropped what it had, and begins anew.
            incoming.kept = next;
            incoming.ask_at(incoming.from, now, network);
            return;
        }
        let patience = now.saturating_sub(incoming.since) * PIECES_PER_PATIENCE;
        incoming.patience = patience.clamp(PATIENCE_MIN, PATIENCE_MAX);
        (incoming.kept, incoming.since) = (next, now);
        // The disk may hold more of it than was asked for, from an earlier transfer.
        incoming.arrived = incoming.arrived.max(next);
        incoming.early = incoming.early.split_off(&incoming.arrived);
        incoming.asked = incoming.asked.max(next);
        incoming.ask_on(network);
        let (began, kept) = incoming.measured;
        let pieces = (next - kept) / incoming.piece_bytes;
        if pieces < PIECES_MEASURED || incoming.is_complete() {
            return;
        }
        incoming.measured = (now, next);
        let from = incoming.from;
        let pace = now.saturating_sub(began) / u32::try_from(pieces).unwrap_or(u32::MAX);
        self.paces.insert(from, pace);
        let is_better = |id: &NodeId| *id != from && self.pace(*id) < pace / 2;
        if pace > SLOW_PIECE && self.sources(node, network).iter().any(is_better) {
            self.change_source(pace, node, network);
        }
    }

    /// The snapshot is loaded.
    pub(crate) fn loaded(&mut self) {
        self.current = None;
    }

    /// The disk refused the snapshot, or could not write it.
    pub(crate) fn refused(&mut self, now: Duration) {
        self.fail(now);
    }

    /// The peers that may have a snapshot which is of use here.
    fn sources(&self, node: &Node<impl World>, network: &Network<impl Peers>) -> Vec<NodeId> {
        let Some(newest) = node.newest() else { return Vec::new() };
        let mut peers: BTreeSet<NodeId> = newest.members().keys().copied().collect();
        // All stores may be at nodes that joined in slots which this node lacks.
        if node.replica().is_some_and(Replica::is_outdated) && !planted!(OnlyKnownStoresAsked) {
            peers.extend(network.outlook.stores());
        }
        let peers = peers.into_iter().filter(|id| {
            *id != node.id() && network.outlook.link(*id) != Some(false) && !self.shuns(*id, node)
        });
        let (mut sources, others): (Vec<NodeId>, Vec<NodeId>) = peers.partition(|id| {
            has_store(*id, node, network) || (!needs_rows(node) && newest.takes_part(*id))
        });
        // A former learner keeps its last snapshot, and the present ones may have none as new.
        if needs_rows(node) && (sources.is_empty() || self.failed % 2 == 1) {
            sources.extend(others.into_iter().filter(|id| network.outlook.link(*id) == Some(true)));
        }
        sources
    }
}

fn needs_rows(node: &Node<impl World>) -> bool {
    node.applied.store().is_some() || node.lacks_store()
}

/// Whether a peer is a learner. It may have become one in slots that this node lacks.
fn has_store(peer: NodeId, node: &Node<impl World>, network: &Network<impl Peers>) -> bool {
    node.newest().is_some_and(|newest| newest.learners().any(|id| id == peer))
        || network.outlook.peer(peer).is_some_and(|peer| peer.keeps_store == Some(true))
}
