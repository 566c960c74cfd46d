//! Detects this node's own faults, and reports them to its peers as a `Condition`.
//!
//! A healthy node sends nothing. A node with a fault reports it to the acceptors and proposers once
//! a second. If that node is the leader, it also reports to the learners. The report also goes to
//! the peer that relays the node's requests to the leader, if there is one, and to the peers that
//! the node's large messages do not reach.
//!
//! A few conditions are also reported to the members that have no Paxos role, which need them for
//! their own readiness checks. An example is `is_stuck`: the leader cannot deliver a batch to a
//! quorum.

use super::faults::stalled_peers;
use super::lag::Lag;
use super::margin::unreachable_peers;
use super::service::Service;
use super::vitals::Vitals;
use crate::formats::peer::condition::{Condition, STALLED_LANES_MAX};
use crate::formats::peer::envelope::PeerMessage;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// How often the condition is evaluated. A change is reported at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How often an unchanged fault is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// If syncing the log to disk takes at least this long, the duration is reported to the peers. The
/// nodes can then compare the speed of their disks.
pub(super) const SYNC_REPORTED_MIN: Duration = Duration::from_millis(50);

/// If the node's health probes (test reads and writes) are slow while this many requests are
/// pending, load is reported as the likely cause.
const QUEUED_REQUESTS_MIN: usize = 100;

#[derive(Default)]
pub(crate) struct OwnCondition {
    vitals: Vitals,
    /// Whether a file of the log is damaged or missing. The driver sets this on each tick.
    pub(crate) is_log_damaged: bool,
    /// The number of requests that await a response. The driver sets this on each tick.
    pub(crate) pending_requests: usize,
    condition: Condition,
    checked_at: Duration,
    reported_at: Duration,
}

impl OwnCondition {
    pub(crate) fn get(&self) -> &Condition {
        &self.condition
    }

    /// Returns the bytes per second that this node has recently received from all peers.
    pub(crate) fn receiving_rate(&self) -> u64 {
        self.vitals.receiving_rate()
    }

    /// Records the duration of a sync of this node's log.
    pub(crate) fn synced(&mut self, took: Duration, now: Duration) {
        self.vitals.synced(took, now);
    }

    /// Periodically evaluates the condition, and reports it to the peers. `link_rate` is the
    /// measured rate at which this node can send data to a quorum, in bytes per second. It is
    /// copied into the [`Condition`].
    pub(crate) fn tick(
        &mut self,
        link_rate: Option<u64>,
        lag: &Lag,
        service: &Service,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let (Some(replica), now) = (node.replica(), node.now()) else { return };
        let peers = || {
            replica.configurations().participants().iter().copied().filter(|id| *id != node.id())
        };
        // A *bulk lane* is the separate connection that carries large messages to or from a peer.
        let lanes = || peers().filter_map(|peer| network.bulk_lane(peer));
        self.vitals.tick(now, || lanes().map(|lane| lane.socket_bytes).sum());
        if now < self.checked_at + CHECK_INTERVAL {
            return;
        }

        let status = replica.status();
        let sync = self.vitals.sync(now);
        let lags_by = lag.own(node);
        let millis = |time: Duration| time.as_millis() as u64;
        let is_slow = service.is_slow(now);
        let condition = Condition {
            disk: status.disk,
            sync_millis: (sync >= SYNC_REPORTED_MIN).then_some(sync.as_millis() as u64),
            cpu_wait_percent: self.vitals.shortage(),
            lag_seconds: lags_by.map(|age| age.as_secs()),
            is_log_behind: lags_by.is_some() && lag.is_log_behind(status.chosen, now),
            receiving_rate: (lags_by.is_some() || replica.recently_stepped_down())
                .then(|| self.vitals.receiving_rate()),
            stalled_lanes: stalled_peers(node, network).take(STALLED_LANES_MAX).collect(),
            unreachable_peers: unreachable_peers(node, network).take(STALLED_LANES_MAX).collect(),
            is_log_damaged: self.is_log_damaged,
            has_expired_certificate: network.has_expired_certificate(),
            is_stuck: replica.is_stuck(),
            has_stepped_down: replica.recently_stepped_down(),
            link_rate,
            slow_read_millis: service.slow_read(now).map(millis),
            slow_write_millis: service.slow_write(now).map(millis),
            relay: replica.relay(),
            applies_large_slot: is_slow && node.applied.is_paused(),
            has_moving_batches: is_slow && replica.has_moving_batches(),
            has_queued_writes: is_slow
                && (status.queued > status.in_flight
                    || self.pending_requests >= QUEUED_REQUESTS_MIN),
        };

        let is_repeated =
            condition != Condition::default() && now >= self.reported_at + REPORT_INTERVAL;
        if (faults_changed(&condition, &self.condition) || is_repeated) && !replica.is_client() {
            let is_recipient = |id: &NodeId| {
                let roles = replica.configurations().member(*id).map(|member| member.roles);
                let is_acceptor_or_proposer =
                    roles.is_some_and(|it| it.acceptor.is_some() || it.proposer.is_some());
                is_acceptor_or_proposer
                    || replica.is_leading()
                    || condition.relay == Some(*id)
                    || condition.stalled_lanes.contains(id)
            };
            let mut to: Vec<NodeId> = peers().filter(is_recipient).collect();
            if condition.is_stuck || condition.has_moving_batches || condition.applies_large_slot {
                let members = replica.configurations().newest().members().iter();
                to.extend(members.filter(|(_, it)| it.roles.is_client()).map(|(id, _)| *id));
            }
            network.send(&to, PeerMessage::Condition(condition.clone()));
            self.reported_at = now;
        }
        (self.condition, self.checked_at) = (condition, now);
    }
}

/// Returns whether a fault has appeared or cleared. Changes in measured values, such as the sync
/// time, do not count, and are sent with the next periodic report.
fn faults_changed(current: &Condition, before: &Condition) -> bool {
    let faults = |it: &Condition| Condition {
        sync_millis: it.sync_millis.map(|_| 0),
        cpu_wait_percent: it.cpu_wait_percent.map(|_| 0),
        lag_seconds: it.lag_seconds.map(|_| 0),
        receiving_rate: it.receiving_rate.map(|_| 0),
        link_rate: it.link_rate.map(|_| 0),
        slow_read_millis: it.slow_read_millis.map(|_| 0),
        slow_write_millis: it.slow_write_millis.map(|_| 0),
        ..it.clone()
    };
    faults(current) != faults(before)
}
