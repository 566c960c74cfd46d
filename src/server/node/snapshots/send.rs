//! Serves snapshots to peers, in chunks.
//!
//! Sending is rate-limited, so that it does not delay the clients' requests on the CPU, the disk or
//! the network. The limit is higher while there are no such requests.
//!
//! Requests for chunks are queued. Members without a Paxos role (proposer, acceptor or learner) are
//! served last, because hundreds of them may need a snapshot after a membership change.
//!
//! A peer that downloads a snapshot will also need the log entries after it. Log truncation uses
//! [`Readers::oldest`] to keep those entries.

use crate::disk::snapshots::{PieceWanted, Snapshots};
use crate::node::state::world::TICK;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The limit on the total rate at which snapshots are sent to all peers while clients are active.
/// It is a quarter of the bandwidth of a gigabit link. At this rate, a store with a million small
/// keys is sent in ten seconds.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 32 << 20;

/// How many times higher the limit is while clients are idle. This applies only to peers with a
/// role, which are few. Chunks for hundreds of other members would pile up in their send queues.
const IDLE_SPEEDUP: u32 = 8;

/// Clients count as idle this long after their last request. It is longer than a write takes
/// between distant sites, so a client that writes one key after another never counts as idle.
const IDLE_AFTER: Duration = Duration::from_millis(250);

/// The approximate size of a chunk.
const CHUNK_BYTES: u64 = 1 << 20;

const CHUNK_INTERVAL: Duration =
    Duration::from_nanos(CHUNK_BYTES * 1_000_000_000 / SNAPSHOT_BYTES_PER_SECOND);

/// The capacity of each queue of chunk requests. It is enough for several peers, and a full queue
/// is served within two seconds. Further requests are dropped, and the peer then tries another
/// node.
const CHUNKS_WAITING_MAX: usize = 64;

/// How long the log entries after a snapshot are kept for a peer, measured from the last chunk sent
/// to that peer. This gives the peer time to load the snapshot and to request those entries.
const READER_TTL: Duration = Duration::from_secs(60);

/// The peers that download a snapshot from this node.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    /// The requests from nodes with a role.
    waiting: VecDeque<PieceWanted>,
    /// The requests from nodes without a role.
    clients_waiting: VecDeque<PieceWanted>,
    /// When the rate limit allows the next chunk to be read.
    next: Duration,
    /// The node's count of work for clients, as last passed to `serve`.
    client_work: u64,
    /// When clients count as idle, unless `client_work` changes before then.
    idle_at: Duration,
    /// For each peer, the slot of the snapshot that it is downloading, and when the last chunk was
    /// sent.
    sent: BTreeMap<NodeId, (Slot, Duration)>,
}

impl Readers {
    /// Queues a request for a chunk. `takes_part` is true if the peer has a role.
    pub(crate) fn enqueue(&mut self, wanted: PieceWanted, takes_part: bool) {
        let waiting = if takes_part { &mut self.waiting } else { &mut self.clients_waiting };
        if waiting.len() < CHUNKS_WAITING_MAX && !waiting.contains(&wanted) {
            waiting.push_back(wanted);
        }
    }

    fn next_wanted(&mut self) -> Option<PieceWanted> {
        self.waiting.pop_front().or_else(|| self.clients_waiting.pop_front())
    }

    /// Starts as many chunk reads as the rate limit allows. `client_work` is a counter that grows
    /// while clients are active.
    pub(crate) fn serve(&mut self, disk: &mut dyn Snapshots, now: Duration, client_work: u64) {
        if client_work != self.client_work {
            self.client_work = client_work;
            self.idle_at = now + IDLE_AFTER;
        }

        // Keep `next` at most one tick in the past, so that an idle period does not allow a burst.
        // One tick of slack is needed to reach the full rate, because a chunk that becomes due
        // between two ticks is read late.
        self.next = self.next.max(now.saturating_sub(TICK));
        while self.next <= now {
            let is_fast = now >= self.idle_at && !self.waiting.is_empty();
            let Some(wanted) = self.next_wanted() else { break };
            disk.read_for_peer(wanted);
            self.next += if is_fast { CHUNK_INTERVAL / IDLE_SPEEDUP } else { CHUNK_INTERVAL };
        }
    }

    /// Records that a chunk of the snapshot at `slot` was sent to a peer.
    pub(crate) fn sent(&mut self, to: NodeId, slot: Slot, now: Duration) {
        self.sent.insert(to, (slot, now));
    }

    /// Returns the slot of the oldest snapshot that a peer is downloading or has just downloaded.
    pub(crate) fn oldest(&mut self, now: Duration) -> Option<Slot> {
        self.sent.retain(|_, (_, sent)| now.saturating_sub(*sent) < READER_TTL);
        self.sent.values().map(|(slot, _)| *slot).min()
    }

    /// Returns the number of queued requests, and its limit.
    pub(crate) fn depth(&self) -> Depth {
        let waiting = self.waiting.len() + self.clients_waiting.len();
        Depth::new("snapshot chunks to be sent", waiting, 2 * CHUNKS_WAITING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::snapshots::{Snapshot, SnapshotPiece};

    /// A fake disk that counts chunk reads.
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
    fn sending_is_rate_limited() {
        let mut readers = Readers::default();
        let mut disk = Disk::default();
        let mut now = Duration::from_secs(100);
        for offset in 0..1000 {
            for to in [NodeId(2), NodeId(3)] {
                readers.enqueue(PieceWanted { to, slot: None, offset }, true);
            }
            // Clients are active in every tick.
            readers.serve(&mut disk, now, offset + 1);
            now += TICK;
        }
        let sent = disk.0 * CHUNK_BYTES;
        let most = 10 * SNAPSHOT_BYTES_PER_SECOND;
        assert!((most * 9 / 10..=most + 2 * CHUNK_BYTES).contains(&sent), "{sent} bytes in 10 s");
        assert!(readers.depth().length <= CHUNKS_WAITING_MAX);
    }

    #[test]
    fn nodes_with_a_role_do_not_wait_for_clients() {
        let mut readers = Readers::default();
        let wanted = |to| PieceWanted { to: NodeId(to), slot: None, offset: 0 };
        (10..500).for_each(|client| readers.enqueue(wanted(client), false));
        readers.enqueue(wanted(2), true);
        let served: Vec<u64> = (0..3).filter_map(|_| Some(readers.next_wanted()?.to.0)).collect();
        assert_eq!(served, [2, 10, 11]);
    }

    #[test]
    fn a_snapshot_counts_as_read_until_its_reader_had_time_to_go_on() {
        let mut readers = Readers::default();
        let second = Duration::from_secs(1);
        assert_eq!(readers.oldest(second), None);
        readers.sent(NodeId(2), Slot(20), second);
        readers.sent(NodeId(3), Slot(10), second);
        assert_eq!(readers.oldest(2 * second), Some(Slot(10)));
        readers.sent(NodeId(2), Slot(20), 30 * second);
        assert_eq!(readers.oldest(62 * second), Some(Slot(20)));
        assert_eq!(readers.oldest(91 * second), None);
    }
}
