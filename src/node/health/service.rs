//! Measures whether this node can serve requests, whatever the cause of a failure may be.
//!
//! The measurements decide whether the node is degraded or unready. The known faults in `faults`
//! only explain them, or warn of a problem that has not affected clients yet.

use super::read_probe::ReadProbe;
use super::write_probe::WriteProbe;
use crate::node::requests::upstream::Upstream;
use crate::node::requests::waiting::Requests;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::Ballot;
use std::time::Duration;

/// The default of the setting `probe_slow_after`.
const SLOW_AFTER_DEFAULT: Duration = Duration::from_millis(1_500);

/// How long a node that neither votes nor may lead keeps probing after its health was requested.
/// There may be hundreds of such nodes, so continuous probes could overload the leader.
const INTEREST_LASTS: Duration = Duration::from_secs(60);

pub(crate) struct Service {
    /// A probe is slow once it has been in flight for this long.
    pub(crate) slow_after: Duration,
    reads: ReadProbe,
    writes: WriteProbe,
    /// The ballot of the last known leader.
    ballot: Option<Ballot>,
    awaits_leader: bool,
    /// Whether a client's write or renewal has been pending for `slow_after`.
    pub(super) has_late_write: bool,
    interest_until: Duration,
    /// Since when this node has sent its requests through a relay.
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
        self.interest_until = now + INTEREST_LASTS;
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
            // After an outage, the new leader has to serve several fast reads in a row. This takes
            // only a fraction of a second if it works.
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
        let decides = member.roles.acceptor.is_some() || member.roles.proposer.is_some();
        if !decides && now >= self.interest_until {
            self.reads.stop();
        } else if self.ballot.is_some() || self.relayed_since.is_some() {
            let tests_relay = self.relayed_since >= Some(self.reads.served);
            self.reads.start(tests_relay, node, requests, upstream);
        }
        let waited = renewal_waited.max(requests.oldest_write_waited(now));
        self.has_late_write = waited >= self.slow_after;
        self.writes.tick(&clients, waited, self.slow_after, node);
    }

    /// Handles a batch of lease renewals that was just applied, which may be a write probe.
    pub(crate) fn renewed(&mut self, batch: (u64, u64), now: Duration) {
        self.writes.applied(batch, now, self.slow_after);
    }

    /// Returns the measured time of reads, if they make this node degraded.
    pub(super) fn slow_read(&self, now: Duration) -> Option<Duration> {
        self.reads.series.degraded_time(now, self.slow_after)
    }

    /// Returns the measured time of writes, if they make this node degraded.
    pub(super) fn slow_write(&self, now: Duration) -> Option<Duration> {
        self.writes.degraded_time(now, self.slow_after)
    }

    /// Returns whether a probe is slow now, or was slow recently.
    pub(super) fn is_slow(&self, now: Duration) -> bool {
        [&self.reads.series, &self.writes.series]
            .iter()
            .any(|series| series.has_slow_result() || series.waited(now) >= self.slow_after)
    }

    /// Returns how long no linearizable read has completed, if the read probe has failed.
    pub(super) fn outage(&self, now: Duration) -> Option<Duration> {
        self.reads.outage(now)
    }

    /// Returns the time of the last read, if it was too late for a client. Such a read does not end
    /// an outage (`was_failing`), and it begins one if the next probe is slow as well.
    pub(super) fn late_read(&self, was_failing: bool, now: Duration) -> Option<Duration> {
        let is_slow_again = self.reads.series.waited(now) >= self.slow_after;
        self.reads.late_result().filter(|_| was_failing || is_slow_again)
    }

    /// Returns whether the read probe failed before the leader had confirmed its read index. Such an
    /// outage is not explained by load, even if the confirmation arrives later.
    pub(super) fn awaits_leader(&self) -> bool {
        self.awaits_leader
    }

    /// Returns whether this node uses a relay, and reads succeed through it.
    pub(crate) fn is_served_by_relay(&self, now: Duration) -> bool {
        let has_served = self.relayed_since.is_some_and(|since| self.reads.served > since);
        has_served && self.outage(now).is_none()
    }

    /// Returns the latest time of each kind of probe.
    pub(crate) fn times(&self, now: Duration) -> [(&'static str, Duration); 2] {
        [("read", self.reads.series.time(now)), ("write", self.writes.series.time(now))]
    }
}
