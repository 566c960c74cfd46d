//! Driver methods for health: the node's status, its readiness, and the fault reports that nodes
//! exchange.

use super::Driver;
use crate::disk::Log;
use crate::formats::peer::condition::Condition;
use crate::formats::peer::envelope::PeerMessage;
use crate::node::health::comparison::reported;
use crate::node::health::faults::Evidence;
use crate::node::health::readiness::Unready;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::report::{self, Identity};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::telemetry::progress_metrics::ProgressMetrics;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BULK_BYTES;
use std::time::Duration;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Returns everything that `paxos status` shows.
    pub fn node_status(&self, identity: &Identity) -> NodeStatus {
        let Driver { snapshots, admission, histories, .. } = self;
        let mut status =
            report::status(identity, &self.evidence(), snapshots, admission, histories);
        if self.log.lacks_inodes() {
            status.add_problem(
                "this node's file system has no free inodes",
                "delete files to free inodes: see `df -i`",
            );
        }
        if let Some(obstacle) = self.log.obstacle() {
            status.add_problem(&obstacle.why, obstacle.next);
        }
        // A node that is catching up does not know the cluster version yet.
        let is_behind = self.node.lacks_entries() || self.node.lacks_store();
        if status.has_quorum() && !is_behind && !self.node.applied.is_raised() {
            let next = "wait for the raise; it needs a quorum that can write, and a learner";
            status.add_problem(&Unready::Raising.to_string(), next);
        }
        self.evidence().report_slow_service(&mut status);
        if let Some(stall) = self.readiness.stall() {
            let next =
                "check the acceptors' disks and links; if they are healthy, restart this node";
            status.add_problem(&stall.to_string(), next);
        }
        if self.requests_fail() {
            status.stop_serving();
        }
        self.report_rollback(&mut status);
        let durable = self.log.durable_slot();
        let autopilot = self.autopilot.status(self.now());
        let unready = self.readiness.unready();
        let placement = self.reasons.report.clone();
        let is_current = status.leader.is_some() && unready.is_none() && !self.node.lacks_entries();
        let time = if is_current { self.proposals.arrivals.latest() } else { None };
        NodeStatus { durable, autopilot, unready, placement, time, ..status }
    }

    fn requests_fail(&self) -> bool {
        self.readiness.reads_fail().or(self.readiness.stall()).is_some()
    }

    fn evidence(&self) -> Evidence<'_, W, P> {
        let Driver { node, network, lag, condition, service, .. } = self;
        Evidence { node, network, lag, own: condition.get(), service }
    }

    /// Returns whether the previously published `status` is still current. Call this only while the
    /// node is idle, meaning that it receives nothing but heartbeats. Fields that cannot change on
    /// an idle node are not compared.
    pub(crate) fn is_shown_by(&self, status: &NodeStatus) -> bool {
        status.applied == self.applied()
            && status.unready == self.readiness.unready()
            && (status.fails_with_leader == self.requests_fail() || !status.has_quorum())
            && status.placement == self.reasons.report
    }

    /// Returns whether this node could serve reads, provided that a leader is known.
    pub fn keeps_up(&self) -> bool {
        self.readiness.unready().is_none()
    }

    /// Updates this node's replication lag and readiness.
    pub(crate) fn update_readiness(&mut self) {
        self.lag.tick(&self.node, &self.network);
        self.readiness.tick(&self.node, &self.network, &self.lag, &self.service);
    }

    pub(crate) fn measure_faults(&self, metrics: &ProgressMetrics) {
        let own = self.condition.get();
        metrics.service_slow.set(own.is_service_slow().into());
        for (kind, time) in self.service.times(self.now()) {
            metrics.probe.0.of(kind).set(time.as_secs_f64());
        }
        metrics.applied_lag.set(self.readiness.behind().as_secs_f64());
        metrics.follower_lag_bytes.set(self.lag.follower_bytes(&self.node) as i64);
        metrics.members_duplicated.set(self.network.duplicated_nodes() as i64);
        metrics.lanes_stalled.set(own.stalled_lanes.len() as i64);
        metrics.disk_slow.set(self.evidence().slow_sync(self.node.id()).is_some().into());
        metrics.processor_short.set(own.cpu_wait_percent.is_some().into());
    }

    /// Handles a lost connection. If reconnecting was `refused`, the peer is suspected to be dead.
    pub(super) fn on_link_down(&mut self, peer: NodeId, refused: bool, error: String) {
        self.network.link_down(peer, error, self.node.now());
        if let Some((replica, effects)) = self.node.protocol() {
            replica.unlinked(peer);
            if refused {
                self.observer.refused_by(peer);
                replica.suspect(peer, effects);
            }
        }
    }

    pub(super) fn on_condition(&mut self, from: NodeId, condition: Condition, now: Duration) {
        self.network.peers.alive(from, now);
        let replica = self.node.replica();
        let Some(replica) = replica.filter(|it| it.configurations().participants().contains(&from))
        else {
            return;
        };
        // The peer may have just started to report that its large messages do not reach the leader.
        // If other nodes have the same problem, the leader is at fault and should step down. So
        // test this node's link now by sending the leader a large message. The next periodic test
        // could be seconds away.
        let before = self.network.peers.condition(from, now);
        if let Some(leader) = replica.status().leader.filter(|id| *id != self.node.id())
            && condition.stalled_lanes.contains(&leader)
            && !before.is_some_and(|it| it.stalled_lanes.contains(&leader))
        {
            self.network.send(&[leader], PeerMessage::Padding(BULK_BYTES));
        }
        self.network.peers.on_condition(from, condition, now);
    }

    pub(super) fn tick_health(&mut self) {
        if let Some(position) = self.log.late_sync(self.now())
            && let Some((replica, _)) = self.node.protocol()
        {
            replica.await_sync(position);
        }
        let Driver { service, node, proposals, upstream, queries, .. } = self;
        service.tick(queries.renewals.waited(node.now()), node, &mut proposals.requests, upstream);
        self.network.refresh_findings(&self.node);
        self.update_readiness();
        self.condition.is_log_damaged = self.snapshots.is_log_damaged();
        self.condition.pending_requests = self.pending();
        // A leader that stepped down because its links were slow retests them, but only if it could
        // get the leadership back. That is possible only while the nodes are running a *survey*, in
        // which they measure their links.
        let may_return = self.survey.is_active(self.now());
        let link_rate =
            self.link_test.tick(may_return, &self.service, &self.node, &mut self.network);
        self.condition.tick(link_rate, &self.lag, &self.service, &self.node, &mut self.network);
        let leader = self.replica().and_then(|it| it.status().leader.or(it.relayed_leader()));
        let mut reported =
            reported(self.node.id(), leader, self.network.peers.conditions(self.now()));
        reported.own_rate = self.evidence().own_rate(self.condition.receiving_rate());
        reported.costs = self.placement.costs.clone();
        if let Some((replica, _)) = self.node.protocol() {
            replica.set_reported(reported);
        }
    }
}
