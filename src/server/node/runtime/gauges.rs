//! The gauges that describe this node's current state. They are updated whenever its status is
//! published.

use crate::disk::Log;
use crate::node::driver::Driver;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::status::{MemberStatus, PeerState, SnapshotStatus, StoreStatus};
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::peer_metrics::OnePeer;
use std::sync::Arc;
use std::time::Duration;

/// Sets the metrics that describe the node's present state.
pub(crate) struct Gauges {
    metrics: Arc<Metrics>,
    /// The name and metrics of each other member, in the order of `NodeStatus::members`. This is
    /// `None` until the node has learned the membership. Until then, the per-peer metrics are
    /// exported for the peers listed in the node's settings.
    peers: Option<Vec<(String, OnePeer)>>,
}

/// Converts a value to the type of a gauge, saturating on overflow.
fn count(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

impl Gauges {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Gauges {
        Gauges { metrics, peers: None }
    }

    /// Updates all gauges.
    pub(crate) fn set<L: Log, P: Peers, W: World>(
        &mut self,
        driver: &Driver<L, P, W>,
        status: &NodeStatus,
    ) {
        let metrics = &self.metrics.consensus;
        metrics.has_leader.set(i64::from(status.leader.is_some()));
        metrics.ballot_number.set(count(status.ballot.number.value()));
        metrics.chosen_slot.set(count(status.chosen.0));
        metrics.applied_slot.set(count(status.applied.0));
        metrics.applied_lag.set(count(status.lag()));
        metrics.revision.set(count(status.revision.unwrap_or(0)));
        metrics.keys.set(count(driver.views().load().as_ref().map_or(0, |v| v.count())));
        let StoreStatus { bytes, bytes_max } = status.store.unwrap_or_default();
        metrics.store_bytes.set(count(bytes));
        metrics.store_bytes_max.set(count(bytes_max));
        if let Some(replica) = driver.replica() {
            let replica = replica.status();
            metrics.is_leader.set(i64::from(replica.leading.is_some()));
            metrics.slots_in_flight.set(count(replica.in_flight as u64));
            metrics.fenced.set(i64::from(replica.fenced));
        }
        metrics.requests_pending.set(count(driver.pending() as u64));
        let up = status.members.iter().filter(|member| member.state == PeerState::Up).count();
        metrics.members.set(count(status.members.len() as u64));
        metrics.members_up.set(count(up as u64));
        let margin = status.margin.as_ref();
        metrics.quorum_margin.set(margin.map_or(-1, |it| it.nodes));
        metrics.has_quorum.set(margin.is_some_and(|it| it.has_quorum).into());
        self.metrics.progress.configured_margin.set(margin.map_or(0, |it| it.configured));
        self.set_snapshots(&status.snapshots, driver.wall());
        let timing = driver.timing();
        let seconds = |ticks| (TICK * ticks).as_secs_f64();
        metrics.timeouts.election.set(seconds(timing.election));
        metrics.timeouts.heartbeat.set(seconds(timing.heartbeat));
        metrics.timeouts.request.set(seconds(timing.request));
        driver.measure(&self.metrics.coordination);
        driver.measure_faults(&self.metrics.progress);
        let missing = status.acceptors.saturating_sub(status.reachable);
        self.metrics.progress.acceptors_missing.set(count(missing as u64));
        self.set_peers(status);
    }

    fn set_snapshots(&self, snapshots: &SnapshotStatus, wall: Duration) {
        let metrics = &self.metrics.consensus.snapshots;
        metrics.log_first_slot.set(count(snapshots.log_first.0));
        metrics.stores_differing.set(count(snapshots.differing.len() as u64));
        if let Some(slot) = snapshots.slot {
            metrics.slot.set(count(slot.0));
            metrics.taken.set(wall.saturating_sub(snapshots.age).as_secs_f64());
            metrics.bytes.set(count(snapshots.bytes.unwrap_or(0)));
        }
    }

    fn set_peers(&mut self, status: &NodeStatus) {
        if status.members.is_empty() {
            return;
        }
        // If neither this node nor a peer has a role (proposer, acceptor or learner), they do not
        // connect to each other. Export no metrics for such a peer.
        let is_linked = |member: &&MemberStatus| {
            member.id != status.id && !(status.roles.is_empty() && member.roles.is_empty())
        };
        let others = || status.members.iter().filter(is_linked);
        // Register the per-peer metrics again only if the list of peers has changed.
        let is_shown = self.peers.as_ref().is_some_and(|peers| {
            others().map(|member| &member.name).eq(peers.iter().map(|(name, _)| name))
        });
        if !is_shown {
            let names: Vec<&str> = others().map(|member| member.name.as_str()).collect();
            let peers = self.metrics.peers.show(&names);
            self.peers = Some(names.into_iter().map(str::to_owned).zip(peers).collect());
        }
        let peers = self.peers.iter().flatten();
        for (MemberStatus { state, round_trip, .. }, (_, peer)) in others().zip(peers) {
            peer.up.set(i64::from(*state == PeerState::Up));
            peer.suspected.set(i64::from(*state == PeerState::Suspect));
            peer.round_trip.set(round_trip.unwrap_or_default().as_secs_f64());
        }
    }
}
