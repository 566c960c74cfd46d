//! Linearizable reads without a log entry: a round of heartbeats shows that no newer leader exists.
//!
//! The read index of a round is the highest slot that the leader has proposed when the round
//! starts. Every write whose result a client could have seen by then is at or below that slot.
//!
//! The round is confirmed once more than N − Q1 acceptors acknowledge it without having promised a
//! higher ballot, where N is the number of acceptors and Q1 is the phase-1 quorum size. Every
//! phase-1 quorum contains one of these acceptors, so no other leader was elected before the round
//! began. This is Raft's ReadIndex (Ongaro's thesis §6.4), adapted to flexible quorums.
//!
//! No clock or lease is involved. The cost is one round trip, shared by all reads that arrived
//! before the round started.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::depths::Depth;

/// The maximum number of read requests waiting at the leader. Each node sends one request for all
/// of its clients' reads, so the limit is far above normal use. The leader drops requests beyond
/// the limit, and their senders retry.
const READERS_MAX: usize = 4096;

/// A read request, with the route for its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Reader {
    pub(crate) origin: NodeId,
    pub(crate) token: u64,
    /// The node that delivered the request. The response returns through this node, because the
    /// origin may not be directly reachable.
    pub(crate) via: NodeId,
}

/// A heartbeat round that readers wait for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Round {
    round: u64,
    index: Slot,
    readers: Vec<Reader>,
}

/// The reads that wait for a round of heartbeats.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(crate) struct Reads {
    waiting: Vec<Reader>,
    in_progress: Option<Round>,
}

impl Reads {
    /// Queues a read for the next round. A read must never join the round in progress, because that
    /// round's read index may miss writes that completed before the read arrived.
    pub(crate) fn push(&mut self, reader: Reader) {
        if planted!(ReadJoinsRound)
            && let Some(round) = &mut self.in_progress
        {
            round.readers.push(reader);
        } else if self.waiting.len() < READERS_MAX {
            self.waiting.push(reader);
        }
    }

    /// Returns the current number of readers, and the maximum possible number. The maximum is twice
    /// `READERS_MAX`, because the readers of an aborted round rejoin the queue even if it is full.
    pub(crate) fn depth(&self) -> Depth {
        let in_progress = self.in_progress.as_ref().map_or(0, |round| round.readers.len());
        Depth::new("readers waiting", self.waiting.len() + in_progress, 2 * READERS_MAX)
    }

    /// Returns whether a round should start.
    pub(crate) fn wants_round(&self) -> bool {
        self.in_progress.is_none() && !self.waiting.is_empty()
    }

    /// Starts a round for all waiting readers.
    pub(crate) fn start(&mut self, round: u64, index: Slot) {
        let readers = std::mem::take(&mut self.waiting);
        self.in_progress = Some(Round { round, index, readers });
    }

    /// Returns the number of the round in progress.
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.in_progress.as_ref().map(|round| round.round)
    }

    /// Completes the round in progress, and returns its read index and readers.
    pub(crate) fn confirmed(&mut self) -> (Slot, Vec<Reader>) {
        self.in_progress.take().map_or((Slot(0), Vec::new()), |round| (round.index, round.readers))
    }

    /// Aborts the round in progress when the ballot changes. Its readers wait for the next round.
    pub(crate) fn restart(&mut self) {
        if let Some(round) = self.in_progress.take() {
            self.waiting.splice(0..0, round.readers);
        }
    }

    /// Drops all readers when this node steps down, and returns the tokens of this node's own
    /// reads. The readers retry with the next leader.
    pub(crate) fn stop(&mut self, me: NodeId) -> Vec<u64> {
        self.restart();
        let mine = self.waiting.drain(..).filter(|reader| reader.origin == me);
        mine.map(|reader| reader.token).collect()
    }
}
