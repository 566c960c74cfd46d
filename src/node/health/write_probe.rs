//! Times no-op writes after a client's write or a lease renewal has been slow.
//!
//! The no-op is a renewal of no leases. It passes through the leader, the links and the disks like
//! any write, but it needs no session, changes no data, and is accepted when the store is full.
//!
//! Renewals require cluster version 4, and a node without a role does not see its no-op being
//! applied. In those two cases, the clients' own writes are timed instead.

use super::series::{CLIENT_RESULT_COUNTS, FAILS_AFTER, LONG_TIMEOUT, RESULTS, Series};
use crate::node::requests::latencies::Latencies;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::{Ballot, NodeId};
use crate::store::leases::Renewal;
use crate::wire::log::marks::encode_renewal;
use std::time::Duration;

/// The minimum interval between no-ops, including retries. Each costs every acceptor a disk sync.
const NOOP_EVERY: Duration = Duration::from_secs(1);

/// While the results do not change, the next no-op waits for this multiple of the last one's time.
/// No-ops overtake clients' writes, and would starve them where few slots are chosen per second.
const PAUSE_TIMES: u32 = 8;

/// The longest such pause. It limits how late a node without clients notices a recovery.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A no-op is sent again after this long, so that one lost message does not fail the probe.
const LOST_AFTER: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct WriteProbe {
    pub(super) series: Series,
    /// How many consecutive no-ops must still be fast before probing stops.
    fast_needed: usize,
    /// The id of the no-op in flight, which is random.
    batch: Option<(u64, u64)>,
    proposed: Duration,
    /// The time from the last no-op to the next, if that is more than [`NOOP_EVERY`].
    pause: Duration,
    /// The node to which the last no-op was sent, and the ballot at that time.
    route: Option<(NodeId, Ballot)>,
    /// When a client's write last completed, if such writes are timed instead of no-ops.
    timed_client: Option<Duration>,
    /// When a write last exceeded a long timeout, and how long it had waited.
    timeout: Option<(Duration, Duration)>,
    /// Without no-ops: set if no write has succeeded since such a timeout, and holds the last time
    /// at which a write was pending. Like a no-op in flight, it survives a change of leader.
    unserved: Option<Duration>,
}

impl WriteProbe {
    /// Evaluates the clients' writes since the last tick, and proposes a no-op if one is due.
    /// `waited` is the age of the oldest pending write or renewal.
    pub(super) fn tick(
        &mut self,
        clients: &Latencies,
        waited: Duration,
        bound: Duration,
        node: &mut Node<impl World>,
    ) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        if let Some(took) = clients.write_timeout.filter(|took| *took >= LONG_TIMEOUT) {
            self.timeout = Some((now, took));
        }
        self.timeout.take_if(|(when, _)| now >= *when + CLIENT_RESULT_COUNTS);
        // `clients.write` also includes the time of a write that timed out.
        let has_succeeded = clients.write.is_some() && clients.write_timeout.is_none();
        self.unserved.take_if(|when| has_succeeded || now >= *when + CLIENT_RESULT_COUNTS);
        if replica.is_client() || !node.applied.has_marks() {
            return self.time_clients(clients, bound, now);
        }
        let was_slow = clients.write.max(Some(waited)) >= Some(bound);
        if was_slow || clients.write_timeout.is_some() || self.timed_client.take().is_some() {
            self.fast_needed = RESULTS;
        }
        if self.series.has_slow_result() && clients.write.is_some_and(|took| took < bound) {
            self.pause = Duration::ZERO;
        }
        let route = replica.passes_on_to().map(|next| (next, replica.status().ballot));
        let is_in_transit = self.batch.is_some() && route == self.route;
        let interval = if is_in_transit { node.resend_after(LOST_AFTER) } else { NOOP_EVERY };
        if self.fast_needed > 0 && now >= self.proposed + interval.max(self.pause) {
            self.series.start(now);
            (self.proposed, self.route, self.pause) = (now, route, Duration::ZERO);
            let batch = *self.batch.get_or_insert_with(|| (node.random(), 0));
            node.propose(0, encode_renewal(&Renewal { batch, leases: Vec::new() }, FAILS_AFTER));
        }
    }

    /// Records that a client's write is pending, even if no leader has received it.
    pub(super) fn write_is_pending(&mut self, now: Duration) {
        self.unserved = self.unserved.map(|_| now);
    }

    fn time_clients(&mut self, clients: &Latencies, bound: Duration, now: Duration) {
        let is_stale = self.timed_client.is_some_and(|when| now >= when + CLIENT_RESULT_COUNTS);
        if is_stale || self.batch.is_some() {
            let WriteProbe { timeout, unserved, .. } = *self;
            *self = WriteProbe { timeout, unserved, ..WriteProbe::default() };
        }
        if clients.write_timeout >= Some(LONG_TIMEOUT) {
            self.unserved = Some(now);
        }
        if let Some(took) = clients.write {
            self.series.record(took, bound);
            self.timed_client = self.series.has_slow_result().then_some(now);
        }
    }

    /// Completes the no-op if it is the batch of renewals that was just applied.
    pub(super) fn applied(&mut self, batch: (u64, u64), now: Duration, bound: Duration) {
        if self.batch.take_if(|own| *own == batch).is_some() {
            let is_fast = self.series.finish(now, bound);
            self.fast_needed = if is_fast { self.fast_needed.saturating_sub(1) } else { RESULTS };
            if self.series.is_steady() {
                self.pause = (self.series.time(now) * PAUSE_TIMES).min(PAUSE_MAX);
            }
        }
    }

    pub(super) fn change_leader(&mut self, now: Duration) {
        self.series.change_leader(now);
        (self.timeout, self.pause) = (None, Duration::ZERO);
    }

    /// Returns the longest recent time, if writes make this node degraded. A no-op overtakes the
    /// leader's queue, so fast no-ops do not outweigh clients' writes that time out.
    pub(super) fn degraded_time(&self, now: Duration, bound: Duration) -> Option<Duration> {
        let timeout = self.timeout.map(|(_, took)| took).or(self.unserved.map(|_| FAILS_AFTER));
        self.series.degraded_time(now, bound).max(timeout)
    }
}
