//! Provides the figures with which the Paxos core compares the leader to its peers, and selects a
//! relay. Slow service only triggers the comparison: the leader stays unless a peer is much faster.

use super::faults::Evidence;
use super::link_test::ticks_in_a_second;
use super::series::FAILS_AFTER;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::{BULK_BYTES, Reported};
use crate::wire::peer::condition::Condition;
use std::time::Duration;

/// The leader's links are a cause of slow service if they delay its heartbeats by this much. It is
/// longer than the last round of a link test, so a peer with the same delay measures the same rate.
const DELAY_MIN: Duration = Duration::from_millis(500);

impl<W: World, P: Peers> Evidence<'_, W, P> {
    /// Returns an upper bound on this leader's bandwidth to a quorum, in bytes per tick, if the
    /// service is slow and the leader's links are a cause. `receiving_rate` is in bytes per second.
    ///
    /// The bound includes the traffic that the links carry. Otherwise a busy leader would always
    /// seem slower than its idle peers.
    pub(crate) fn own_rate(&self, receiving_rate: u64) -> Option<u64> {
        let Evidence { node, network, lag, service, .. } = self;
        let (replica, now) = (node.replica().filter(|it| it.is_leading())?, node.now());
        let governing = replica.governing();
        let needed = governing.quorums().phase2();
        let is_served = |id: &NodeId| {
            let is_slow = |it: &Condition| it.is_service_slow() || it.line_rate.is_some();
            !network.outlook.condition(*id, now).is_some_and(is_slow)
        };
        if !service.is_slow(now) && governing.acceptors().filter(is_served).count() >= needed {
            return None;
        }
        let delay = |id| match network.outlook.peer(id) {
            _ if id == node.id() => Duration::ZERO,
            Some(peer) if network.answers(id, now) => peer.extra_delay().min(FAILS_AFTER),
            _ => FAILS_AFTER,
        };
        let mut delays: Vec<Duration> = governing.acceptors().map(delay).collect();
        delays.sort_unstable();
        let delay = delays.get(needed - 1).filter(|delay| **delay >= DELAY_MIN)?;
        let peers = replica.configurations().participants().len().saturating_sub(1).max(1);
        let carried = lag.chosen_rate(*delay, now).max(receiving_rate / peers as u64);
        Some(carried.max((BULK_BYTES as f64 / delay.as_secs_f64()) as u64) / ticks_in_a_second())
    }
}

/// Summarizes the peers' fault reports for the replica.
pub(crate) fn reported<'a>(
    me: NodeId,
    leader: Option<NodeId>,
    conditions: impl Iterator<Item = (NodeId, &'a Condition)>,
) -> Reported {
    let (mut reported, mut unreached) = (Reported::default(), Vec::new());
    for (id, it) in conditions {
        let is_slow = it.held_up_percent.is_some() || it.lag_seconds.is_some();
        let is_ailing = is_slow || it.has_given_way;
        reported.cut_off.extend(it.stalled_lanes.contains(&me).then_some(id));
        reported.ailing.extend((is_ailing || !it.stalled_lanes.is_empty()).then_some(id));
        let broken = || it.stalled_lanes.iter().chain(&it.unreachable_peers);
        let is_cut_off = it.relay.is_some() || broken().any(|peer| Some(*peer) == leader);
        reported.poor_relays.extend((is_cut_off || it.is_log_behind).then_some(id));
        reported.poor_relays.extend(broken().filter(|_| Some(id) == leader));
        reported.relayed.extend((it.relay == Some(me) && !it.is_log_behind).then_some(id));
        unreached.extend_from_slice(&it.stalled_lanes);
        let rate = it.line_rate.filter(|_| !is_ailing);
        reported.rates.extend(rate.map(|rate| (id, rate / ticks_in_a_second())));
    }
    // An older node tests only one direction, so ignore nodes that some peer cannot send to.
    reported.rates.retain(|id, _| !unreached.contains(id));
    reported
}
