//! Estimates the network latency that requests would have if a given node were the leader.

use super::survey::Site;
use crate::paxos::ballot::NodeId;
use crate::paxos::configuration::Configuration;
use crate::paxos::follower::direct_read::WITNESSES;
use crate::paxos::follower::two_votes::SHARED_VOTES;
use std::collections::BTreeMap;
use std::time::Duration;

/// A baseline write load, added for each node with a store. It determines the leader's placement in
/// an idle cluster, and keeps a single request from moving the leader.
const IDLE_WRITES: f64 = 1.0;

/// Returns the mean latency over all requests if `leader` were the leader.
///
/// Returns `None` if measurements are missing. The estimate needs the round-trip time from `leader`
/// to each node in `sites`, and to enough acceptors to win an election.
pub(super) fn mean_latency(
    leader: NodeId,
    sites: &BTreeMap<NodeId, Site>,
    configuration: &Configuration,
) -> Option<Duration> {
    let measured = |by: NodeId, to: NodeId| sites.get(&by)?.round_trips.get(&to).copied();
    let between = |one: NodeId, other: NodeId| {
        let own = (one == other).then_some(Duration::ZERO);
        [own, measured(one, other), measured(other, one)].into_iter().flatten().min()
    };
    let to_leader = |id: NodeId| between(id, leader);
    let mut acceptors: Vec<Duration> = configuration.acceptors().filter_map(to_leader).collect();
    acceptors.sort_unstable();
    let quorums = configuration.quorums();
    acceptors.get(quorums.campaign() - 1)?;
    let votes = |id: NodeId| configuration.acceptors().any(|acceptor| acceptor == id);
    let (mut seconds, mut requests) = (0.0, 0.0);
    for (id, site) in sites {
        let has_store = configuration.keeps_store(*id);
        // Skip a node that has just joined the survey and has no measurements yet.
        let Some(way) = to_leader(*id) else {
            if site.round_trips.is_empty() {
                continue;
            }
            return None;
        };
        let is_pair = *id != leader && has_store && votes(*id) && votes(leader);
        let time = |needed: usize, pair: usize| {
            let more =
                if is_pair && needed <= pair { Duration::ZERO } else { acceptors[needed - 1] };
            (way + more).as_secs_f64()
        };
        let writes = site.writes + if has_store { IDLE_WRITES } else { 0.0 };
        // A non-voting node learns the outcome directly from the acceptors, not through the leader.
        let by_way_of = |acceptor: NodeId| {
            let onward = to_leader(acceptor)?;
            Some((way + onward + between(acceptor, *id).unwrap_or(onward + way)) / 2)
        };
        let write = if votes(*id) {
            time(quorums.phase2(), SHARED_VOTES)
        } else {
            let mut ways: Vec<Duration> = configuration.acceptors().filter_map(by_way_of).collect();
            ways.select_nth_unstable(quorums.phase2() - 1).1.as_secs_f64()
        };
        seconds += writes * write;
        seconds += site.reads * time(quorums.confirmation(), WITNESSES);
        requests += writes + site.reads;
    }
    // Round down to microseconds, the precision with which the result is sent to peers.
    (requests > 0.0).then(|| Duration::from_micros((seconds / requests * 1e6) as u64))
}
