//! Peers that get a snapshot from this node, piece by piece.
//!
//! Pieces leave at a bounded rate, so that the votes and values of the same node do not wait for
//! them, neither at the disk nor on the network. What a peer asks for waits here for its turn, and
//! nodes without a role wait for all others: after a change of the members hundreds may ask.
//! While a peer reads a snapshot, the entries after it are still needed: see [`Readers::oldest`].

use crate::disk::snapshots::{PieceWanted, Snapshots};
use crate::node::state::world::TICK;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::depths::Depth;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Bytes of snapshots that one node sends in a second, to all peers together. That is a quarter of
/// what a gigabit link carries, and a store of a million small keys takes ten seconds.
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 32 << 20;

/// About as long is a piece.
const PIECE_BYTES: u64 = 1 << 20;

const PIECE_EVERY: Duration =
    Duration::from_nanos(PIECE_BYTES * 1_000_000_000 / SNAPSHOT_BYTES_PER_SECOND);

/// Pieces that peers may wait for: those of a handful of nodes, at two seconds. A peer that gets no
/// answer asks another node.
const PIECES_WAITING_MAX: usize = 64;

/// A peer that was sent a piece so lately reads on, or it loads the snapshot and then asks for the
/// entries that follow.
const READS_FOR: Duration = Duration::from_secs(60);

/// The peers that download a snapshot from this node.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    /// By nodes with a role.
    waiting: VecDeque<PieceWanted>,
    /// By the others.
    clients_waiting: VecDeque<PieceWanted>,
    /// When the next piece may be read.
    next: Duration,
    /// The snapshot that each peer was last sent a piece of, and when.
    sent: BTreeMap<NodeId, (Slot, Duration)>,
}

impl Readers {
    /// A peer, with a role or without, wants a piece.
    pub(crate) fn ask(&mut self, wanted: PieceWanted, takes_part: bool) {
        let waiting = if takes_part { &mut self.waiting } else { &mut self.clients_waiting };
        if waiting.len() < PIECES_WAITING_MAX && !waiting.contains(&wanted) {
            waiting.push_back(wanted);
        }
    }

    fn next_wanted(&mut self) -> Option<PieceWanted> {
        self.waiting.pop_front().or_else(|| self.clients_waiting.pop_front())
    }

    /// Has as many pieces read as the rate allows.
    pub(crate) fn serve(&mut self, disk: &mut dyn Snapshots, now: Duration) {
        // Ticks are coarser than the rate.
        self.next = self.next.max(now.saturating_sub(TICK));
        while self.next <= now
            && let Some(wanted) = self.next_wanted()
        {
            disk.read_for_peer(wanted);
            self.next += PIECE_EVERY;
        }
    }

    /// A piece of this snapshot leaves.
    pub(crate) fn sent(&mut self, to: NodeId, slot: Slot, now: Duration) {
        self.sent.insert(to, (slot, now));
    }

    /// The oldest snapshot that a peer reads, or that it goes on from now.
    pub(crate) fn oldest(&mut self, now: Duration) -> Option<Slot> {
        self.sent.retain(|_, (_, sent)| now.saturating_sub(*sent) < READS_FOR);
        self.sent.values().map(|(slot, _)| *slot).min()
    }

    /// How many pieces wait for their turn.
    pub(crate) fn depth(&self) -> Depth {
        let waiting = self.waiting.len() + self.clients_waiting.len();
        Depth::new("pieces of snapshots to be sent", waiting, 2 * PIECES_WAITING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::snapshots::{Snapshot, SnapshotPiece};

    /// Counts what is read.
    #[derive(Default)]
    struct Disk(u64);

    impl Snapshots for Disk {
        fn take(&mut self, _: Snapshot) {}

        fn read_for_peer(&mut self, _: PieceWanted) {
            self.0 += 1;
        }

        fn receive(&mut self, _: SnapshotPiece) {}

        fn keep_from(&mut self, _: Slot) {}
    }

    #[test]
    fn however_much_peers_want_they_get_so_much_in_a_second() {
        let (mut readers, mut disk) = (Readers::default(), Disk::default());
        let mut now = Duration::from_secs(100);
        for offset in 0..1000 {
            for to in [NodeId(2), NodeId(3)] {
                readers.ask(PieceWanted { to, slot: None, offset }, true);
            }
            readers.serve(&mut disk, now);
            now += TICK;
        }
        let sent = disk.0 * PIECE_BYTES;
        let most = 10 * SNAPSHOT_BYTES_PER_SECOND;
        assert!((most * 9 / 10..=most + 2 * PIECE_BYTES).contains(&sent), "{sent} bytes in 10 s");
        assert!(readers.depth().length <= PIECES_WAITING_MAX);
    }

    #[test]
    fn nodes_with_a_role_do_not_wait_for_clients() {
        let mut readers = Readers::default();
        let wanted = |to| PieceWanted { to: NodeId(to), slot: None, offset: 0 };
        (10..500).for_each(|client| readers.ask(wanted(client), false));
        readers.ask(wanted(2), true);
        let served: Vec<u64> = (0..3).filter_map(|_| Some(readers.next_wanted()?.to.0)).collect();
        assert_eq!(served, [2, 10, 11]);
    }

    #[test]
    fn a_snapshot_counts_as_read_until_its_reader_had_time_to_go_on() {
        let (mut readers, second) = (Readers::default(), Duration::from_secs(1));
        assert_eq!(readers.oldest(second), None);
        readers.sent(NodeId(2), Slot(20), second);
        readers.sent(NodeId(3), Slot(10), second);
        assert_eq!(readers.oldest(2 * second), Some(Slot(10)));
        readers.sent(NodeId(2), Slot(20), 30 * second);
        assert_eq!(readers.oldest(62 * second), Some(Slot(20)));
        assert_eq!(readers.oldest(91 * second), None);
    }
}
