//! Provides the measurements for two decisions of the Paxos core:
//!
//! * Whether a peer would be a faster leader. The core checks this when requests are slow, and
//!   keeps the current leader unless a peer is much faster.
//! * Which peer to use as a *relay*, which forwards requests when the link to the leader fails.

use super::faults::Evidence;
use super::link_test::ticks_in_a_second;
use super::series::FAILS_AFTER;
use crate::formats::peer::condition::Condition;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::{BULK_BYTES, PeerReports};
use std::time::Duration;

/// If the network delays the leader's heartbeats by at least this much, slow requests are
/// attributed to the leader's links.
///
/// This must exceed `LONG_ROUND` in `link_test`, so that a peer whose links are as slow as the
/// leader's does not appear faster. A peer measures its bandwidth with transfers of growing size,
/// until one takes `LONG_ROUND`. On links with a delay of `DELAY_MIN`, the test thus stops at the
/// smallest transfer, and reports a low bandwidth.
const DELAY_MIN: Duration = Duration::from_millis(500);

impl<W: World, P: Peers> Evidence<'_, W, P> {
    /// Estimates the bandwidth from this leader to a quorum, in bytes per tick. Returns `None`
    /// unless requests are slow and the leader's links contribute to the delay. `receiving_rate` is
    /// the traffic that this node receives from all peers, in bytes per second.
    ///
    /// The longer the heartbeats are delayed, the lower the estimate. But heartbeats are also
    /// delayed on a fast link that is busy, so a busy leader would always seem slower than its idle
    /// peers. To prevent that, the result is never less than the throughput that the leader
    /// currently achieves.
    pub(crate) fn own_rate(&self, receiving_rate: u64) -> Option<u64> {
        let Evidence { node, network, lag, service, .. } = self;
        let replica = node.replica().filter(|it| it.is_leading())?;
        let now = node.now();
        let governing = replica.governing();
        let needed = governing.quorums().phase2();
        // A node normally has a `link_rate` only while its requests or the leader's links are slow.
        let is_served = |id: &NodeId| {
            let is_slow = |it: &Condition| it.is_service_slow() || it.link_rate.is_some();
            !network.peers.condition(*id, now).is_some_and(is_slow)
        };
        if !service.is_slow(now) && governing.acceptors().filter(is_served).count() >= needed {
            return None;
        }

        let delay_to = |id| match network.peers.peer(id) {
            _ if id == node.id() => Duration::ZERO,
            Some(peer) if network.responds(id, now) => peer.extra_delay().min(FAILS_AFTER),
            _ => FAILS_AFTER,
        };
        let mut delays: Vec<Duration> = governing.acceptors().map(delay_to).collect();
        delays.sort_unstable();
        // The delay to the slowest member of the fastest quorum.
        let delay = delays.get(needed - 1).filter(|delay| **delay >= DELAY_MIN)?;

        let peers = replica.configurations().participants().len().saturating_sub(1).max(1);
        let throughput = lag.chosen_rate(*delay, now).max(receiving_rate / peers as u64);
        Some(throughput.max((BULK_BYTES as f64 / delay.as_secs_f64()) as u64) / ticks_in_a_second())
    }
}

/// Summarizes the peers' fault reports for the Paxos core.
pub(crate) fn reported<'a>(
    me: NodeId,
    leader: Option<NodeId>,
    conditions: impl Iterator<Item = (NodeId, &'a Condition)>,
) -> PeerReports {
    let mut reported = PeerReports::default();
    for (id, condition) in conditions {
        let is_slow = condition.cpu_wait_percent.is_some() || condition.lag_seconds.is_some();
        let is_unhealthy = is_slow || condition.has_stepped_down;
        reported.cut_off.extend(condition.stalled_lanes.contains(&me).then_some(id));
        reported
            .unhealthy
            .extend((is_unhealthy || !condition.stalled_lanes.is_empty()).then_some(id));

        let broken_links = || condition.stalled_lanes.iter().chain(&condition.unreachable_peers);
        // A peer is a poor choice of relay if it cannot reach the leader directly, if its log is
        // behind, or if the leader cannot reach it.
        let is_cut_off =
            condition.relay.is_some() || broken_links().any(|peer| Some(*peer) == leader);
        reported.poor_relays.extend((is_cut_off || condition.is_log_behind).then_some(id));
        if Some(id) == leader {
            reported.poor_relays.extend(broken_links());
        }
        reported
            .relayed
            .extend((condition.relay == Some(me) && !condition.is_log_behind).then_some(id));
        reported.unreached.extend(&condition.stalled_lanes);
        if !is_unhealthy && let Some(rate) = condition.link_rate {
            reported.rates.insert(id, rate / ticks_in_a_second());
        }
    }
    // Discard a node's reported bandwidth if a peer has reported that sending to that node stalls.
    // The node's own test may have missed the problem.
    reported.rates.retain(|id, _| !reported.unreached.contains(id));
    reported
}
