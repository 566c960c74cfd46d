//! Reports in the node's status that requests are slow. The message lists the measured latencies,
//! followed by the likely cause. The latencies come from *probes*, which are small reads and writes
//! that a node makes to test the service.

use super::faults::Evidence;
use crate::formats::peer::condition::Condition;
use crate::node::observe::node_status::NodeStatus;
use crate::node::observe::status::Health;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// The status lists the latencies of at most this many nodes, followed by the number of other slow
/// nodes.
const LISTED_MAX: usize = 9;

/// Roughly how many consecutive steps (disk syncs and network round trips) a request needs.
///
/// A request counts as slow if it takes `slow_after`, which leaves `slow_after / STEPS_PER_REQUEST`
/// for each step. If a sync or round trip takes at least that long, the status reports the disks or
/// the network as the cause.
const STEPS_PER_REQUEST: u32 = 4;

impl<W: World, P: Peers> Evidence<'_, W, P> {
    /// If this node's probes are slow, adds their latencies to the status. On the leader, also adds
    /// the latencies of the peers whose probes are slow.
    pub(crate) fn report_slow_service(&self, status: &mut NodeStatus) {
        let is_shown = |(id, _): &(NodeId, _)| *id == self.node.id() || self.leads();
        let mut slow = self.conditions().filter(is_shown).filter_map(|(id, it)| self.times(id, it));
        let mut parts: Vec<String> = slow.by_ref().take(LISTED_MAX).collect();
        if parts.is_empty() || status.health == Health::NoQuorum {
            return;
        }
        let more = slow.count();
        parts.extend((more > 0).then(|| format!("requests are slow at {more} more nodes")));

        let unknown = || {
            let next = "test the links with `paxos-ctl check`, and read `paxos-ctl logs`";
            ("the cause is unknown".to_owned(), next.to_owned())
        };
        let cause = self.likely_cause().or_else(|| status.why.is_empty().then(unknown));
        // `why` describes the problem, and `next` is the advice. Keep what the status already has
        // in both.
        let (why, next) = cause.unzip();
        let take_existing =
            |text: &mut String| Some(std::mem::take(text)).filter(|it| !it.is_empty());
        parts.extend(take_existing(&mut status.why).into_iter().chain(why));
        status.why = parts.join("; ");
        status.next =
            Vec::from_iter(take_existing(&mut status.next).into_iter().chain(next)).join("; ");
        status.health = Health::Degraded;
        status.is_ailing |= self.own.is_service_slow();
    }

    fn conditions(&self) -> impl Iterator<Item = (NodeId, &Condition)> {
        let peers = self.network.peers.conditions(self.node.now());
        [(self.node.id(), self.own)].into_iter().chain(peers)
    }

    fn times(&self, id: NodeId, condition: &Condition) -> Option<String> {
        let seconds = |millis| Duration::from_millis(millis).as_secs_f64();
        let kinds =
            [("reads", condition.slow_read_millis), ("writes", condition.slow_write_millis)];
        let times = kinds
            .into_iter()
            .filter_map(|(kind, millis)| Some(format!("{kind} take {:.1} s", seconds(millis?))))
            .reduce(|reads, writes| format!("{reads} and {writes}"))?;
        Some(format!("{times} at {}", self.node.name(id)))
    }

    /// Looks for a cluster-wide cause of the slow requests, and returns its description and a hint
    /// for the operator. Faults of individual nodes are not considered, because the status already
    /// lists them.
    fn likely_cause(&self) -> Option<(String, String)> {
        let Evidence { node, network, service, .. } = self;
        let replica = node.replica()?;
        let step = service.slow_after / STEPS_PER_REQUEST;
        let leader = replica.status().leader?;
        let governing = replica.governing();
        let name = node.name(leader);
        let sync_of = |id| self.condition(id).and_then(|it| it.sync_millis).unwrap_or(0);
        let mut syncs: Vec<u64> = governing.acceptors().map(sync_of).collect();
        syncs.sort_unstable();
        // The sync time of the slowest disk in the fastest quorum.
        let sync = *syncs.get(governing.quorums().phase2() - 1)?;
        let distance = network.peers.distance(leader, node.now());
        let distance = distance.max(network.peers.election_distance(governing, node.now()));
        // Long round trips normally mean that the nodes are far apart. But they also occur when the
        // leader's links are saturated, and then distance must not be reported as the cause.
        let is_saturated = self.condition(leader).is_some_and(|it| it.has_moving_batches);

        let (why, next) = if Duration::from_millis(sync) >= step {
            let why = format!("the disks of the fastest quorum take {sync} ms to sync");
            (why, "check the acceptors' disks, and any storage that they share")
        } else if self.conditions().any(|(_, it)| it.applies_large_slot) {
            let why = "the load is high: the stores are applying a write to many keys".to_owned();
            (why, "find the client with `paxos users`, and change fewer keys at a time")
        } else if let Some(distance) = distance.filter(|it| *it >= step && !is_saturated) {
            let why = format!("a round trip between the nodes takes {} ms", distance.as_millis());
            (why, "check the network; if the sites are this far apart, raise probe_slow_after")
        } else if let Some(rate @ 1..) = self.condition(leader).and_then(|it| it.link_rate) {
            let why = format!(
                "the links of the leader {name} carry at most {} KB/s, too little for the load",
                rate.div_ceil(1_000)
            );
            (why, "check the leader's links, or find the busiest client with `paxos users`")
        } else if self.condition(leader).is_some_and(|it| it.has_queued_writes) {
            let why = format!("writes are queued at the leader {name}, probably because of load");
            (why, "find the busiest client with `paxos users`, or test the leader's links")
        } else {
            let name = node.name(self.conditions().find(|(_, it)| it.has_queued_writes)?.0);
            let why = format!("requests are queued at {name}, probably because of load");
            (why, "find the busiest client with `paxos users` on that node")
        };
        Some((why, next.to_owned()))
    }
}
