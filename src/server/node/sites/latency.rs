//! Estimates the network latency that requests would have if a given node were the leader.
//!
//! The input comes from the *survey*, in which the nodes report their round-trip times and request
//! counts. A node without a direct link to the leader sends its requests through a peer, called a
//! *relay*.

use super::survey::Site;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::follower::direct_read::CONFIRMERS;
use paxos_ssh_core::paxos::follower::two_votes::SHARED_VOTES;
use std::collections::BTreeMap;
use std::time::Duration;

/// The requests that reached one node in some period.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Load {
    pub(super) writes: f64,
    pub(super) reads: f64,
}

/// If the cluster has received no requests at all, the estimate assumes this load at each node that
/// stores data. Possible leaders can then be compared even in an idle cluster.
const IDLE_LOAD: Load = Load { writes: 1.0, reads: 0.0 };

pub(super) fn is_idle(loads: &BTreeMap<NodeId, Load>) -> bool {
    loads.values().all(|load| *load == Load::default())
}

/// Which round-trip times an estimate uses.
#[derive(Clone, Copy)]
pub(super) enum RoundTrips {
    /// The minimum round-trip time, which does not depend on how busy the link is.
    Quickest,
    /// The 95th percentile. For a link whose nodes report no percentile, the minimum is used.
    Tail,
}

impl RoundTrips {
    /// Returns the round-trip time of the direct link between two nodes, if there is such a link.
    pub(super) fn between(
        self,
        one: NodeId,
        other: NodeId,
        sites: &BTreeMap<NodeId, Site>,
    ) -> Option<Duration> {
        if one == other {
            return Some(Duration::ZERO);
        }
        let reports = || {
            let both = [(one, other), (other, one)].into_iter();
            both.filter_map(|(reporter, to)| Some((&sites.get(&reporter)?.latest, to)))
        };
        let quickest =
            reports().filter_map(|(reporter, to)| reporter.round_trips.get(&to)).min()?;
        let tail = reports().filter_map(|(reporter, to)| reporter.tail_round_trips.get(&to)).max();
        Some(match self {
            RoundTrips::Quickest => *quickest,
            RoundTrips::Tail => *tail.unwrap_or(quickest),
        })
    }
}

/// Returns the number of surveyed nodes that would need a relay to reach `leader`.
pub(super) fn relayed_nodes(leader: NodeId, sites: &BTreeMap<NodeId, Site>) -> usize {
    let measured = sites.iter().filter(|(_, site)| !site.latest.round_trips.is_empty());
    measured.filter(|(id, _)| RoundTrips::Quickest.between(**id, leader, sites).is_none()).count()
}

/// Returns the mean latency that the requests in `loads` would have if `leader` were the leader.
///
/// Returns `None` unless the measurements show both of the following:
///
/// * `leader` has direct links to enough acceptors to win an election.
/// * Every other node can reach `leader`, either directly or through one relay.
pub(super) fn mean_latency(
    leader: NodeId,
    (loads, round_trips): (&BTreeMap<NodeId, Load>, RoundTrips),
    sites: &BTreeMap<NodeId, Site>,
    configuration: &Configuration,
) -> Option<Duration> {
    let between = |one: NodeId, other: NodeId| round_trips.between(one, other, sites);
    let to_leader = |id: NodeId| between(id, leader);
    let is_idle = is_idle(loads);
    let mut acceptor_trips: Vec<Duration> =
        configuration.acceptors().filter_map(to_leader).collect();
    acceptor_trips.sort_unstable();
    let quorums = configuration.quorums();
    // Return `None` if too few acceptors are reachable for an election.
    acceptor_trips.get(quorums.campaign() - 1)?;

    let votes = |id: NodeId| configuration.acceptors().any(|acceptor| acceptor == id);
    // The latency of a write and of a read at a node with a direct link to the leader.
    let direct = |id: NodeId| {
        let trip = to_leader(id)?;
        // If this node and the leader both vote, and those two votes are enough, the request takes
        // only the round trip between them. Otherwise the leader must also wait for the `needed`
        // nearest acceptors.
        let is_pair = id != leader && configuration.keeps_store(id) && votes(id) && votes(leader);
        let time = |needed: usize, pair_votes: usize| {
            trip + if is_pair && needed <= pair_votes {
                Duration::ZERO
            } else {
                acceptor_trips[needed - 1]
            }
        };
        // A non-voting node receives the votes directly from the acceptors, so its write travels
        // from the node to the leader, then to an acceptor, and back to the node. Each of these
        // three hops takes half a round trip.
        let write_via = |acceptor: NodeId| {
            let onward = to_leader(acceptor)?;
            Some((trip + onward + between(acceptor, id).unwrap_or(onward + trip)) / 2)
        };
        let write = if votes(id) {
            time(quorums.phase2(), SHARED_VOTES)
        } else {
            let mut routes: Vec<Duration> =
                configuration.acceptors().filter_map(write_via).collect();
            *routes.select_nth_unstable(quorums.phase2() - 1).1
        };
        Some((write, time(quorums.confirmation(), CONFIRMERS)))
    };

    // The latency of a write and of a read at a node that uses a relay. A relayed read always
    // includes one round trip from the leader to a quorum.
    let via_relay = |id: NodeId, relay: NodeId| {
        let hop = between(id, relay)?;
        let read = to_leader(relay)? + acceptor_trips[quorums.confirmation() - 1];
        Some((hop + direct(relay)?.0, hop + read))
    };

    let mut seconds = 0.0;
    let mut requests = 0.0;
    for (id, site) in sites {
        let relayed = || sites.keys().filter_map(|relay| via_relay(*id, *relay)).min();
        // Skip a node that has just joined the survey and has no measurements yet.
        let Some((write, read)) = direct(*id).or_else(relayed) else {
            if site.latest.round_trips.is_empty() {
                continue;
            }
            return None;
        };
        let measured = loads.get(id).copied().unwrap_or_default();
        let Load { writes, reads } =
            if is_idle && configuration.keeps_store(*id) { IDLE_LOAD } else { measured };
        seconds += writes * write.as_secs_f64() + reads * read.as_secs_f64();
        requests += writes + reads;
    }
    // Round down to microseconds, the precision with which the result is sent to peers.
    (requests > 0.0).then(|| Duration::from_micros((seconds / requests * 1e6) as u64))
}
