//! Measures write latency with no-op writes. Probing starts when a client's write or a lease
//! renewal has been slow, and stops once the no-ops are fast again.
//!
//! The no-op is a lease renewal with an empty list of leases. It passes through the leader, the
//! links and the disks like any write, but it needs no session, changes no data, and is accepted
//! when the store is full.
//!
//! A node without a Paxos role would not see its no-op being applied, so it measures the latency of
//! its clients' own writes instead.

use super::series::{CLIENT_RESULT_TTL, FAILS_AFTER, LONG_TIMEOUT, RESULTS, Series};
use crate::node::requests::latencies::Latencies;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::codec::marks::encode_renewal;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};
use paxos_ssh_core::store::leases::Renewal;
use std::time::Duration;

/// The minimum interval between no-ops, including retries. Each costs every acceptor a disk sync.
const NOOP_INTERVAL: Duration = Duration::from_secs(1);

/// While the results are stable (all slow or all fast), the interval between no-ops is the last
/// no-op's latency multiplied by this factor.
///
/// A slow cluster is thus probed less often. The leader proposes no-ops ahead of queued client
/// writes, so frequent no-ops would starve the clients of such a cluster.
const PAUSE_FACTOR: u32 = 8;

/// The maximum interval between no-ops. It bounds how long a node without client traffic takes to
/// notice that writes are fast again.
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
    /// When the last no-op was sent.
    proposed: Duration,
    /// The time from the last no-op to the next, if that is more than [`NOOP_INTERVAL`].
    pause: Duration,
    /// The node to which the last no-op was sent, and the ballot at that time.
    route: Option<(NodeId, Ballot)>,
    /// When the last client write completed. This is `None` unless no-ops cannot be used and a
    /// recent client write was slow.
    timed_client: Option<Duration>,
    /// When a client's write last timed out after waiting for at least `LONG_TIMEOUT`, and how long
    /// it had waited.
    timeout: Option<(Duration, Duration)>,
    /// Set when a client's write times out while no-ops cannot be used. The node reports itself as
    /// degraded for as long as this is set.
    ///
    /// The value is the last time at which a client's write was pending. It is cleared when a write
    /// succeeds, or when none has been pending for `CLIENT_RESULT_TTL`. A change of leader does not
    /// clear it.
    unserved: Option<Duration>,
}

impl WriteProbe {
    /// Evaluates the clients' writes since the last tick, and proposes a no-op if one is due.
    /// `waited` is the age of the oldest pending write or renewal. A write is slow if it takes at
    /// least `bound`.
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
        self.timeout.take_if(|(when, _)| now >= *when + CLIENT_RESULT_TTL);
        // `clients.write` is also set by a write that timed out, so it alone does not show success.
        let has_succeeded = clients.write.is_some() && clients.write_timeout.is_none();
        self.unserved.take_if(|when| has_succeeded || now >= *when + CLIENT_RESULT_TTL);
        if replica.is_client() {
            return self.time_clients(clients, bound, now);
        }

        let was_slow = clients.write.max(Some(waited)) >= Some(bound);
        if was_slow || clients.write_timeout.is_some() || self.timed_client.take().is_some() {
            self.fast_needed = RESULTS;
        }
        // A fast client write suggests a recovery, so probe again without the long pause.
        if self.series.has_slow_result() && clients.write.is_some_and(|took| took < bound) {
            self.pause = Duration::ZERO;
        }

        let route = replica.passes_on_to().map(|next| (next, replica.status().ballot));
        // A pending no-op counts as lost if the leader, the relay or the ballot has changed.
        let is_in_transit = self.batch.is_some() && route == self.route;
        let interval = if is_in_transit { node.resend_after(LOST_AFTER) } else { NOOP_INTERVAL };
        if self.fast_needed > 0 && now >= self.proposed + interval.max(self.pause) {
            self.series.start(now);
            (self.proposed, self.route, self.pause) = (now, route, Duration::ZERO);
            let batch = *self.batch.get_or_insert_with(|| (node.random(), 0));
            node.propose(0, encode_renewal(&Renewal { batch, leases: Vec::new() }, FAILS_AFTER));
        }
    }

    /// Records that a client's write is pending, even if no leader has received it. This only keeps
    /// `unserved` from expiring, and has no effect if `unserved` is not set.
    pub(super) fn write_is_pending(&mut self, now: Duration) {
        self.unserved = self.unserved.map(|_| now);
    }

    /// Records the latency of the clients' own writes, when no-ops cannot be used.
    fn time_clients(&mut self, clients: &Latencies, bound: Duration, now: Duration) {
        let is_stale = self.timed_client.is_some_and(|when| now >= when + CLIENT_RESULT_TTL);
        // Discard the latency results if they are too old, or if a no-op is still pending from the
        // time when this node had a role. The node would never see that no-op being applied.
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

    /// Called when the lease renewal with the id `batch` has been applied. If that renewal is this
    /// probe's no-op, records its latency.
    pub(super) fn applied(&mut self, batch: (u64, u64), now: Duration, bound: Duration) {
        if self.batch.take_if(|own| *own == batch).is_some() {
            let is_fast = self.series.finish(now, bound);
            self.fast_needed = if is_fast { self.fast_needed.saturating_sub(1) } else { RESULTS };
            if self.series.is_steady() {
                self.pause = (self.series.time(now) * PAUSE_FACTOR).min(PAUSE_MAX);
            }
        }
    }

    pub(super) fn change_leader(&mut self, now: Duration) {
        self.series.change_leader(now);
        (self.timeout, self.pause) = (None, Duration::ZERO);
    }

    /// Returns the highest recent write latency if writes are slow enough to make this node
    /// degraded, and `None` otherwise.
    ///
    /// A client write that timed out makes the node degraded even if the no-ops are fast. No-ops
    /// skip the leader's queue, so they do not show how long clients wait in it.
    pub(super) fn degraded_time(&self, now: Duration, bound: Duration) -> Option<Duration> {
        let timeout = self.timeout.map(|(_, took)| took).or(self.unserved.map(|_| FAILS_AFTER));
        self.series.degraded_time(now, bound).max(timeout)
    }
}
