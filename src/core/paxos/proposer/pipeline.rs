//! Tracks the batches of proposals in flight, and retransmits them.
//!
//! Messages can be lost when a connection breaks, so a batch is resent to each acceptor that has
//! not voted for it. On a slow link, a retransmission takes bandwidth from useful data. Each
//! acceptor therefore has its own timeout, which is based on its recent response times and doubles
//! with each retry. The timer normally pauses while earlier messages to that acceptor are still
//! queued.

use super::flight::Capacity;
use super::{Leading, Phase, Proposer};
use crate::paxos::acceptor::VOTE_WINDOWS_MAX;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::configuration::{Configuration, Configurations};
use crate::paxos::lanes::BULK_BYTES;
use crate::paxos::message::{Entry, Statement, Value};
use crate::paxos::outbox::Outbox;
use crate::paxos::timing::Timing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The retransmission timeout stops doubling at this multiple of `Timing::request`. If a slow
/// acceptor's timeout starts above this limit, the timeout stays constant.
const RESEND_REQUESTS_MAX: u32 = 16;

/// The retransmission timeout, as a multiple of the acceptor's recent response time.
const RESEND_FACTOR: u32 = 2;

/// The minimum retransmission timeout, in heartbeat intervals.
const RESEND_HEARTBEATS_MIN: u32 = 2;

/// If an acceptor votes faster than its estimated response time, the estimate shrinks by up to
/// `1 / VOTE_TICKS_DECAY` of its value.
const VOTE_TICKS_DECAY: u32 = 8;

/// The interval, in election timeouts, at which the leader samples the slot up to which its log is
/// chosen. On a fast network, the interval is one second.
///
/// The leader keeps the last two samples. A node that has not reached the older sample's slot lags
/// by at least one interval, and counts as far behind.
const SAMPLE_ELECTIONS: u32 = 4;

/// The last two samples of the slot up to which the leader's log is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct ChosenSamples {
    older: Slot,
    newer: Slot,
    /// Ticks since `newer` was sampled.
    age: u32,
}

impl ChosenSamples {
    pub(crate) fn tick(&mut self, chosen: Slot, timing: Timing) {
        self.age += 1;
        if self.age >= timing.election.saturating_mul(SAMPLE_ELECTIONS) {
            *self = ChosenSamples { older: self.newer, newer: chosen, age: 0 };
        }
    }
}

/// A batch of proposals in flight.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Batch<V> {
    pub(crate) first: Slot,
    pub(crate) entries: Vec<Arc<Entry<V>>>,
    /// The tick at which the batch was proposed.
    pub(crate) proposed: u64,
    /// The total size of `entries`.
    pub(crate) bytes: usize,
    /// The size of the earlier batches that were still in flight when this batch was created.
    pub(crate) bytes_ahead: usize,
    /// Whether the batch uses the pipeline's ordinary capacity or its reserve for urgent commands.
    pub(super) capacity: Capacity,
    /// The acceptors that have not voted for the whole batch yet.
    pending: BTreeMap<NodeId, PendingVote>,
}

/// The retransmission state of one batch for one acceptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PendingVote {
    /// Ticks since the batch was last sent.
    age: u32,
    /// Whether the batch was sent more than once. If so, it is unknown which transmission a vote
    /// responds to.
    is_repeated: bool,
    /// Whether a copy of the batch may be in transit. This is false if the leader skipped the
    /// acceptor for being far behind, or if the acceptor has reconnected since the batch was sent.
    ///
    /// If no copy is in transit and the acceptor is needed for a quorum, the retransmission timer
    /// runs even while other messages to the acceptor are queued.
    in_transit: bool,
    /// Ticks until the batch is resent.
    left: u32,
    /// The current retransmission timeout, in ticks.
    wait: u32,
}

impl PendingVote {
    /// Estimates the acceptor's response time for this batch. `vote_ticks` is the previous
    /// estimate.
    ///
    /// The time is measured from the last transmission. If it were measured from the first, it
    /// would include the time spent waiting after a message was lost. Every loss would then make
    /// the acceptor look slower, and lengthen the next timeout.
    ///
    /// If a vote arrives unusually soon after a retransmission, it probably responds to an earlier
    /// transmission. The acceptor is then slower than estimated, so the estimate is raised
    /// slightly.
    fn response_ticks(&self, vote_ticks: u32) -> u32 {
        if self.is_repeated && self.age < vote_ticks && !planted!(LossesTakenForSlowness) {
            vote_ticks + vote_ticks.div_ceil(VOTE_TICKS_DECAY)
        } else {
            self.age
        }
    }
}

impl<V> Batch<V> {
    pub(crate) fn last(&self) -> Slot {
        Slot(self.first.0 + self.entries.len() as u64 - 1)
    }

    /// Returns whether the vote of `acceptor` is still missing.
    pub(crate) fn awaits(&self, acceptor: NodeId) -> bool {
        self.pending.contains_key(&acceptor)
    }

    /// Schedules the batch to be sent to `acceptor` unless it votes within `wait` ticks.
    pub(super) fn await_vote(&mut self, acceptor: NodeId, wait: u32, in_transit: bool) {
        let pending = PendingVote { age: 0, is_repeated: false, in_transit, left: wait, wait };
        self.pending.insert(acceptor, pending);
    }

    /// Advances the timers by one tick, and returns the acceptors to which the batch must be
    /// resent. `request` is the request timeout in ticks. `backlogged` holds the peers for which
    /// messages are still queued, and `spared` the acceptors that are not needed for a quorum.
    fn due(
        &mut self,
        request: u32,
        backlogged: &BTreeSet<NodeId>,
        spared: &BTreeSet<NodeId>,
    ) -> Vec<NodeId> {
        let mut due = Vec::new();
        for (acceptor, pending) in &mut self.pending {
            pending.age = pending.age.saturating_add(1);
            let may_wait = pending.in_transit || spared.contains(acceptor);
            if may_wait && backlogged.contains(acceptor) && !planted!(SentTwiceAtOnce) {
                continue;
            }
            pending.left = pending.left.saturating_sub(1);
            if pending.left == 0 {
                let longest = request.saturating_mul(RESEND_REQUESTS_MAX).max(pending.wait);
                pending.wait = pending.wait.saturating_mul(2).min(longest);
                if planted!(SentTwiceAtOnce) {
                    pending.wait = request;
                }
                (pending.left, pending.in_transit) = (pending.wait, true);
                if !planted!(LossesTakenForSlowness) {
                    (pending.age, pending.is_repeated) = (0, true);
                }
                due.push(*acceptor);
            }
        }
        due
    }
}

impl<V: Value> Batch<V> {
    /// Creates a batch that starts at the leader's next free slot.
    pub(super) fn new(
        leading: &Leading<V>,
        entries: Vec<Arc<Entry<V>>>,
        capacity: Capacity,
        proposed: u64,
    ) -> Batch<V> {
        let bytes = entries.iter().map(|entry| entry.weight()).sum();
        let first = leading.next;
        let bytes_ahead = leading.bytes_in_flight();
        Batch { first, entries, proposed, bytes, bytes_ahead, capacity, pending: BTreeMap::new() }
    }

    pub(super) fn ends_with_large_value(&self) -> bool {
        self.entries.last().is_some_and(|entry| entry.weight() >= BULK_BYTES)
    }
}

impl<V> Leading<V> {
    /// Returns the nodes to skip when sending a batch that starts at `first`, because they are too
    /// far behind.
    ///
    /// Such a node lags by seconds, or by so many slots that it would discard the batch. It must
    /// fetch earlier entries first, and on a saturated link the batch would compete with those
    /// entries.
    ///
    /// No node is skipped if the remaining acceptors would not form a quorum. A skipped acceptor
    /// still gets the batch if its retransmission timeout expires before the batch is chosen.
    pub(super) fn too_far_behind(
        &self,
        first: Slot,
        governing: &Configuration,
        window: u64,
        election: u32,
    ) -> BTreeSet<NodeId> {
        let reach = window * VOTE_WINDOWS_MAX;
        let is_behind = |chosen: &Slot| {
            chosen.0.saturating_add(reach) < first.0 || *chosen < self.earlier.older
        };
        let positions = self.positions.iter();
        let behind: BTreeSet<NodeId> =
            positions.filter(|(_, chosen)| is_behind(chosen)).map(|(id, _)| *id).collect();
        if behind.is_empty() || planted!(ValuesSentToLaggards) {
            return BTreeSet::new();
        }
        let votes = |id: &NodeId| {
            let follower = self.followers.get(id);
            !behind.contains(id) && follower.is_some_and(|it| it.disk_ok && it.silent < election)
        };
        let is_quorum = governing.acceptors().filter(votes).count() >= governing.quorums().phase2();
        if is_quorum { behind } else { BTreeSet::new() }
    }
}

impl<V: Value> Proposer<V> {
    /// Returns the retransmission timeout for a batch of `bytes` bytes to `acceptor`. Large batches
    /// have a higher minimum, because the acceptor's response time may have been measured with
    /// small batches.
    pub(super) fn vote_wait(&self, acceptor: NodeId, bytes: usize, timing: Timing) -> u32 {
        let Phase::Leading(leading) = &self.phase else { return timing.request };
        let vote_ticks = leading.followers.get(&acceptor).map_or(0, |follower| follower.vote_ticks);
        if planted!(SentTwiceAtOnce) {
            return timing.request;
        }
        // If `vote_ticks` is 0, the acceptor's response time has not been measured yet.
        let wait_min = match vote_ticks {
            1.. if bytes < BULK_BYTES => timing.heartbeat * RESEND_HEARTBEATS_MIN,
            _ => timing.request,
        };
        wait_min.max(vote_ticks.saturating_mul(RESEND_FACTOR))
    }

    /// Handles an acceptor's vote for the slots `first..=last`.
    pub(crate) fn on_accepted(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        (first, last): (Slot, Slot),
    ) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        if leading.ballot != ballot {
            return;
        }
        let is_covered = |batch: &&mut Batch<V>| first <= batch.first && batch.last() <= last;
        for batch in leading.batches.iter_mut().filter(is_covered) {
            if let Some(pending) = batch.pending.remove(&from)
                && let Some(follower) = leading.followers.get_mut(&from)
            {
                let decayed = follower.vote_ticks - follower.vote_ticks.div_ceil(VOTE_TICKS_DECAY);
                // Use at least one tick, because zero means that there is no measurement.
                follower.vote_ticks =
                    decayed.max(pending.response_ticks(follower.vote_ticks)).max(1);
            }
        }
    }

    /// Schedules a retransmission after `peer` reconnects, because messages on the old connection
    /// may be lost.
    pub(crate) fn schedule_resend(&mut self, peer: NodeId) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        for batch in &mut leading.batches {
            if let Some(pending) = batch.pending.get_mut(&peer) {
                (pending.left, pending.in_transit) = (1, false);
            }
        }
    }

    /// Resends the batches whose retransmission timeouts have expired.
    pub(crate) fn resend(
        &mut self,
        chosen: Slot,
        timing: Timing,
        (configurations, backlogged): (&Configurations, &BTreeSet<NodeId>),
        out: &mut Outbox<'_, V>,
    ) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        let ballot = leading.ballot;
        let Some(first) = leading.batches.front().map(|batch| batch.first) else { return };
        let governing = configurations.governing(first);
        let window = configurations.window();
        let spared = leading.too_far_behind(first, governing, window, timing.election);
        for batch in &mut leading.batches {
            let due = batch.due(timing.request, backlogged, &spared);
            if !due.is_empty() && !planted!(NeverSentAgain) {
                send(ballot, batch, due, chosen, configurations, out);
            }
        }
    }
}

/// Sends a batch to the nodes in `to`.
pub(crate) fn send<V: Value>(
    ballot: Ballot,
    batch: &Batch<V>,
    to: impl IntoIterator<Item = NodeId>,
    chosen: Slot,
    configurations: &Configurations,
    out: &mut Outbox<'_, V>,
) {
    let statement = Statement::Accept {
        ballot,
        configuration: configurations.governing(batch.last()).number,
        first: batch.first,
        entries: batch.entries.clone(),
        chosen,
    };
    out.broadcast(to, statement);
}
