//! Measures whether this node can serve requests, by timing *probes*: test reads and writes that
//! the node issues itself. Probes detect a failure whatever its cause.
//!
//! The probes decide whether the node reports itself as degraded or unready. The module `faults`
//! has a different purpose. It looks for specific problems, in order to explain why a probe is slow
//! or to warn before clients are affected.

use super::read_probe::ReadProbe;
use super::write_probe::WriteProbe;
use crate::node::requests::upstream::Upstream;
use crate::node::requests::waiting::Requests;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::Ballot;
use std::time::Duration;

/// The default of the setting `probe_slow_after`.
const SLOW_AFTER_DEFAULT: Duration = Duration::from_millis(1_500);

/// How long a node keeps sending read probes after its health was last queried. This limit does not
/// apply to acceptors and proposers, which probe continuously. There may be hundreds of other
/// nodes, so continuous probes from them could overload the leader.
const INTEREST_TTL: Duration = Duration::from_secs(60);

pub(crate) struct Service {
    /// A probe is slow once it has been in flight for this long.
    pub(crate) slow_after: Duration,
    reads: ReadProbe,
    writes: WriteProbe,
    /// The ballot of the last known leader.
    ballot: Option<Ballot>,
    awaits_leader: bool,
    /// Whether a client's write or lease renewal has been pending for at least `slow_after`.
    pub(super) has_late_write: bool,
    /// A node that is neither an acceptor nor a proposer sends read probes only until this time.
    interest_until: Duration,
    /// When this node began to use a *relay*: another node that forwards this node's requests to
    /// the leader. `None` if no relay is in use.
    relayed_since: Option<Duration>,
}

impl Service {
    pub(crate) fn new() -> Service {
        let (reads, writes, ballot, awaits_leader, interest_until, relayed_since) =
            Default::default();
        let slow_after = SLOW_AFTER_DEFAULT;
        Service {
            slow_after,
            reads,
            writes,
            ballot,
            awaits_leader,
            has_late_write: false,
            interest_until,
            relayed_since,
        }
    }

    /// Records that this node's status or readiness was requested.
    pub(crate) fn requested(&mut self, now: Duration) {
        self.interest_until = now + INTEREST_TTL;
    }

    /// Collects results, and starts the probes that are due. `renewal_waited` is the age of the
    /// oldest pending lease renewal.
    pub(crate) fn tick(
        &mut self,
        renewal_waited: Duration,
        node: &mut Node<impl World>,
        requests: &mut Requests,
        upstream: &mut Upstream,
    ) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        let status = replica.status();
        if status.leader.is_some() && self.ballot.replace(status.ballot) != Some(status.ballot) {
            // Discard the results that were measured under the previous leader. As an exception,
            // keep the read results if a read probe has failed. The node then stays degraded until
            // several reads in a row are fast, which takes a fraction of a second under a healthy
            // leader.
            if !self.reads.series.has_failure(now) {
                self.reads.series.change_leader(now);
            }
            self.writes.change_leader(now);
        }
        self.relayed_since = replica.relay().map(|_| self.relayed_since.unwrap_or(now));

        let clients = std::mem::take(&mut requests.latencies);
        self.reads.observe(&clients, now);
        if !requests.writes.is_empty() {
            self.writes.write_is_pending(now);
        }
        if clients.has_read_timeout {
            self.requested(now);
        }
        self.reads.collect(now, self.slow_after);
        self.awaits_leader =
            self.outage(now).is_some() && (self.awaits_leader || requests.is_probe_unconfirmed());

        let Some(member) = replica.configurations().newest().member(node.id()) else { return };
        let is_acceptor_or_proposer =
            member.roles.acceptor.is_some() || member.roles.proposer.is_some();
        if !is_acceptor_or_proposer && now >= self.interest_until {
            self.reads.stop();
        } else if self.ballot.is_some() || self.relayed_since.is_some() {
            // Probe urgently if no read has completed since the relay came into use.
            let tests_relay = self.relayed_since >= Some(self.reads.served);
            self.reads.start(tests_relay, node, requests, upstream);
        }

        let waited = renewal_waited.max(requests.oldest_write_waited(now));
        self.has_late_write = waited >= self.slow_after;
        self.writes.tick(&clients, waited, self.slow_after, node);
    }

    /// Must be called when a batch of lease renewals has been applied. A write probe is sent as an
    /// empty batch of renewals, so this call may complete the probe.
    pub(crate) fn renewed(&mut self, batch: (u64, u64), now: Duration) {
        self.writes.applied(batch, now, self.slow_after);
    }

    /// Returns the latency of reads, if they are so slow that this node is degraded.
    pub(super) fn slow_read(&self, now: Duration) -> Option<Duration> {
        self.reads.series.degraded_time(now, self.slow_after)
    }

    /// Returns the latency of writes, if they are so slow that this node is degraded.
    pub(super) fn slow_write(&self, now: Duration) -> Option<Duration> {
        self.writes.degraded_time(now, self.slow_after)
    }

    /// Returns whether a probe is slow now, or was slow recently.
    pub(super) fn is_slow(&self, now: Duration) -> bool {
        [&self.reads.series, &self.writes.series]
            .iter()
            .any(|series| series.has_slow_result() || series.waited(now) >= self.slow_after)
    }

    /// Returns the length of the current outage, if there is one. An *outage* means that the read
    /// probe is overdue, and that no other linearizable read has completed on this node either.
    pub(super) fn outage(&self, now: Duration) -> Option<Duration> {
        self.reads.outage(now)
    }

    /// Returns the duration of the last read if it exceeded a client's timeout. A single late read
    /// is ignored. It counts only if reads were already failing (`was_failing`), or if the probe
    /// now in flight is slow too.
    pub(super) fn late_read(&self, was_failing: bool, now: Duration) -> Option<Duration> {
        let is_slow_again = self.reads.series.waited(now) >= self.slow_after;
        if was_failing || is_slow_again { self.reads.late_result() } else { None }
    }

    /// Returns whether, during the current outage, the read probe has had to wait for the leader to
    /// confirm its read index. If so, the outage is not attributed to high load, and it makes the
    /// node unready. The result stays true until the outage ends, even if the confirmation arrives
    /// earlier.
    pub(super) fn awaits_leader(&self) -> bool {
        self.awaits_leader
    }

    /// Returns whether this node uses a relay, and reads succeed through it.
    pub(crate) fn is_served_by_relay(&self, now: Duration) -> bool {
        let has_served = self.relayed_since.is_some_and(|since| self.reads.served > since);
        has_served && self.outage(now).is_none()
    }

    /// Returns the latest latency of the read probe and of the write probe.
    pub(crate) fn times(&self, now: Duration) -> [(&'static str, Duration); 2] {
        [("read", self.reads.series.time(now)), ("write", self.writes.series.time(now))]
    }
}
