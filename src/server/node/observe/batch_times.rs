//! Measures two latencies for each batch that the leader proposes:
//!
//! * The *phase 2 latency* ends when a quorum has voted for the batch.
//! * The *commit latency* ends when the batch and all earlier slots are known to be chosen.

use crate::telemetry::metrics::ConsensusMetrics;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use std::collections::VecDeque;
use std::time::Duration;

/// A proposed batch that is not yet known to be chosen.
#[derive(Debug)]
struct Batch {
    /// The last slot of the batch.
    last: Slot,
    proposed: Duration,
    voters: Vec<NodeId>,
}

/// Tracks the proposal time and the votes of each batch in flight.
#[derive(Debug)]
pub(crate) struct BatchTimes {
    metrics: ConsensusMetrics,
    /// The batches in slot order. The queue is short, because the core keeps few batches in flight.
    batches: VecDeque<Batch>,
}

impl BatchTimes {
    pub(crate) fn new(metrics: ConsensusMetrics) -> BatchTimes {
        BatchTimes { metrics, batches: VecDeque::new() }
    }

    /// Records that the batch ending with this slot was proposed.
    pub(crate) fn proposed(&mut self, last: Slot, now: Duration) {
        self.batches.push_back(Batch { last, proposed: now, voters: Vec::new() });
    }

    /// Records an acceptor's vote for the slots `first..=last`. When a batch reaches `quorum`
    /// votes, records its phase 2 latency.
    pub(crate) fn voted(
        &mut self,
        acceptor: NodeId,
        (first, last): (Slot, Slot),
        quorum: usize,
        now: Duration,
    ) {
        let voted = |batch: &&mut Batch| first <= batch.last && batch.last <= last;
        for batch in self.batches.iter_mut().filter(voted) {
            if batch.voters.contains(&acceptor) {
                continue;
            }
            batch.voters.push(acceptor);
            if batch.voters.len() == quorum {
                let took = now.saturating_sub(batch.proposed);
                self.metrics.phases.phase2_seconds.observe(took);
            }
        }
    }

    /// Records the commit latency of all batches that end at or before slot `chosen`.
    pub(crate) fn chosen(&mut self, chosen: Slot, now: Duration) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.last <= chosen) {
            self.metrics.commit_seconds.observe(now.saturating_sub(batch.proposed));
        }
    }

    /// Discards all batches without recording their latencies. Called when this node stops being
    /// the leader. The batches may still be chosen, but under another node's ballot.
    pub(crate) fn clear(&mut self) {
        self.batches.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_its_quorum_with_the_last_vote_that_it_needs() {
        let metrics = ConsensusMetrics::default();
        let mut times = BatchTimes::new(metrics.clone());
        let at = Duration::from_millis;
        times.proposed(Slot(3), at(10));
        times.proposed(Slot(5), at(11));
        let phase2 = &metrics.phases.phase2_seconds;
        let mut vote = |acceptor, first, last, now| {
            times.voted(NodeId(acceptor), (Slot(first), Slot(last)), 2, at(now));
            (phase2.count(), phase2.sum())
        };
        assert_eq!(vote(1, 4, 5, 12), (0, at(0)));
        assert_eq!(vote(1, 4, 5, 13), (0, at(0)), "a vote counts once");
        assert_eq!(vote(2, 4, 5, 14), (1, at(3)), "the later batch is first");
        assert_eq!(vote(3, 4, 5, 15), (1, at(3)), "a quorum is reached once");
        assert_eq!(vote(1, 1, 2, 16), (1, at(3)), "a part of the batch");
        assert_eq!(vote(1, 1, 3, 20), (1, at(3)));
        assert_eq!(vote(3, 1, 3, 20), (2, at(13)));
        assert_eq!(metrics.commit_seconds.count(), 0);
        times.chosen(Slot(5), at(21));
        assert_eq!(metrics.commit_seconds.count(), 2);
    }
}
