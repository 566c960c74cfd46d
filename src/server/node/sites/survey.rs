//! Measures the round-trip times between nodes and the request load on each node. The results are
//! used to decide which node should be the leader.
//!
//! The leader knows its own round-trip times from heartbeats. It runs a periodic *survey* only if
//! one of those times is long, a preferred zone for the leader is configured, or a node uses a
//! relay (see below). In a survey, the other nodes measure their round-trip times to the proposers
//! and report the results. A cluster within one site therefore normally sends no extra messages.
//!
//! A node without a working link to the leader sends its requests through a peer, called a *relay*.
//! Such a node may never receive the leader's survey request, so it sends its results through the
//! relay without being asked.

use super::latency::Load;
use super::latency_history::LatencyHistory;
use super::tails::Tails;
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::sites::{Distances, SiteMessage};
use crate::node::requests::latencies::RequestStats;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::message::{Message, Statement};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// A link with at least this round-trip time counts as high-latency. It is longer than a round trip
/// within a data centre, or a sync of a fast disk.
const HIGH_LATENCY: Duration = Duration::from_millis(3);

pub(super) const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a survey and its responses stay valid. This tolerates a few lost messages.
const SURVEY_TTL: Duration = Duration::from_secs(5);

/// Besides the proposers and acceptors, the leader surveys up to this many nodes that have
/// forwarded requests to it. If more nodes forward requests, the surveyed nodes serve as a sample.
const REQUESTERS_MAX: usize = 32;

/// How long a node is still surveyed after its last forwarded request.
const REQUESTER_TTL: Duration = Duration::from_secs(60);

/// The maximum length of `Site::loads`. With one survey per second, this covers more than a minute.
const LOADS_MAX: usize = 64;

/// The survey results for one node.
#[derive(Debug, Default)]
pub(super) struct Site {
    pub(super) latest: Distances,
    /// One entry per survey response, newest first: when the response arrived, and how many reads
    /// and writes it reported.
    loads: VecDeque<(Duration, Load)>,
    responded: Duration,
    /// Whether the latest response came through a relay.
    is_relayed: bool,
}

#[derive(Default)]
pub(crate) struct Survey {
    pub(super) sites: BTreeMap<NodeId, Site>,
    /// When each node last forwarded a request.
    requesters: BTreeMap<NodeId, Duration>,
    /// The requests that each node received during the cluster's last active minute. The counts are
    /// frozen while the cluster is idle, and the leader continues to survey these nodes.
    pub(super) last_clients: BTreeMap<NodeId, Load>,
    /// The 95th percentiles of this node's round-trip times.
    tails: Tails,
    latencies: LatencyHistory,
    ticked_at: Duration,
    /// Set if the latest survey found that the leader needs high-latency links to reach a quorum.
    /// Holds the time of that survey.
    high_latency_at: Option<Duration>,
    /// When this node last took part in a survey.
    counted: Option<Duration>,
    /// Whether to survey even if all links are fast, because a preferred zone is configured.
    pub(crate) is_wanted: bool,
    /// Whether this node's links have low bandwidth. Reported in its [`Distances`].
    pub(crate) has_slow_links: bool,
}

pub(super) fn proposers(configuration: &Configuration) -> impl Iterator<Item = NodeId> {
    let proposes =
        |id: &NodeId| configuration.member(*id).is_some_and(|it| it.roles.proposer.is_some());
    configuration.participants().filter(proposes)
}

/// Returns this node's relay and the leader, if this node has a relay.
fn relay_and_leader(node: &Node<impl World>) -> Option<(NodeId, NodeId)> {
    let replica = node.replica()?;
    Some((replica.relay()?, replica.status().leader.or_else(|| replica.relayed_leader())?))
}

fn is_recent(when: Option<Duration>, now: Duration) -> bool {
    when.is_some_and(|when| now < when + SURVEY_TTL)
}

impl Survey {
    /// Records the sender of a Paxos message if the message is a forwarded read or write.
    pub(crate) fn heard(&mut self, from: NodeId, message: &Message<Bytes>, now: Duration) {
        use Statement::{Forward, ReadIndexRequest};
        if matches!(message, Message::Statement(Forward { .. } | ReadIndexRequest { .. }))
            && (self.requesters.len() < REQUESTERS_MAX || self.requesters.contains_key(&from))
        {
            self.requesters.insert(from, now);
        }
    }

    /// Returns whether the leader needs high-latency links to reach a quorum.
    pub(crate) fn is_high_latency(&self, now: Duration) -> bool {
        is_recent(self.high_latency_at, now)
    }

    /// Returns whether this node has recently taken part in a survey.
    pub(crate) fn is_active(&self, now: Duration) -> bool {
        is_recent(self.counted, now)
    }

    /// Returns the total number of reads and writes that each node has reported. Only reports whose
    /// age is within the range `ages` are included.
    pub(super) fn loads(&self, ages: Range<Duration>, now: Duration) -> BTreeMap<NodeId, Load> {
        let total = |site: &Site| {
            let counted =
                site.loads.iter().filter(|(at, _)| ages.contains(&now.saturating_sub(*at)));
            counted.fold(Load::default(), |sum, (_, it)| Load {
                writes: sum.writes + it.writes,
                reads: sum.reads + it.reads,
            })
        };
        self.sites.iter().map(|(id, site)| (*id, total(site))).collect()
    }

    /// Runs once per `SURVEY_INTERVAL`. The leader starts a survey if one is needed, and a node
    /// with a relay sends its results. `arrived` counts this node's requests since its last
    /// results.
    pub(crate) fn tick(
        &mut self,
        arrived: &mut RequestStats,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let me = node.id();
        let now = node.now();
        if now < self.ticked_at + SURVEY_INTERVAL {
            return;
        }
        self.ticked_at = now;
        self.sites.retain(|_, site| is_recent(Some(site.responded), now));
        self.requesters.retain(|_, forwarded_at| now < *forwarded_at + REQUESTER_TTL);

        if let Some((relay, leader)) = relay_and_leader(node) {
            let own = self.measure(leader, Some(relay), arrived, node, network);
            network.send(&[relay], PeerMessage::Sites(SiteMessage::Relayed(me, own)));
        }

        let Some(replica) = node.replica().filter(|it| it.is_leading()) else {
            self.last_clients.clear();
            return;
        };
        let governing = replica.governing();
        let surveyed: BTreeSet<NodeId> = proposers(governing)
            .chain(governing.acceptors())
            .chain(self.requesters.keys().copied())
            .chain(self.last_clients.keys().copied().filter(|id| node.is_member(*id)))
            .collect();
        let surveyed: Vec<NodeId> = surveyed.into_iter().filter(|id| *id != me).collect();
        let distance = |id: NodeId| network.peers.distance(id, now);
        let is_relayed = |id: NodeId| self.sites.get(&id).is_some_and(|site| site.is_relayed);
        let is_wanted = self.is_wanted || self.sites.values().any(|site| site.is_relayed);
        if !is_wanted && !surveyed.iter().any(|id| distance(*id) >= Some(HIGH_LATENCY)) {
            self.high_latency_at = None;
            return;
        }

        let is_near = |id: &NodeId| *id == me || distance(*id).is_some_and(|it| it < HIGH_LATENCY);
        let is_high_latency =
            governing.acceptors().filter(is_near).count() < governing.quorums().phase2();
        self.high_latency_at = is_high_latency.then_some(now);
        let direct: Vec<NodeId> = surveyed.iter().copied().filter(|id| !is_relayed(*id)).collect();
        let own = self.own_distances(me, &direct, arrived, network, now);
        self.add(me, own, false, now);
        network.send(
            &surveyed,
            PeerMessage::Sites(SiteMessage::Survey { are_lines_long: is_high_latency }),
        );
    }

    pub(crate) fn on_message(
        &mut self,
        (from, message): (NodeId, SiteMessage),
        arrived: &mut RequestStats,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let Some(replica) = node.replica() else { return };
        let now = node.now();
        match message {
            SiteMessage::Survey { are_lines_long: is_high_latency }
                if replica.status().leader == Some(from) =>
            {
                self.high_latency_at = is_high_latency.then_some(now);
                if relay_and_leader(node).is_none() {
                    let own = self.measure(from, None, arrived, node, network);
                    network.send(&[from], PeerMessage::Sites(SiteMessage::Distances(own)));
                }
            }
            SiteMessage::Probe(sent) => {
                network.send(&[from], PeerMessage::Sites(SiteMessage::Echo(sent)))
            }
            SiteMessage::Echo(sent) => {
                self.tails.echoed(from, Duration::from_micros(sent), now);
                network.peers.echoed(from, Duration::from_micros(sent), now);
            }
            SiteMessage::Distances(distances) if replica.is_leading() => {
                self.add(from, distances, false, now);
            }
            SiteMessage::Relayed(origin, distances) if replica.is_leading() => {
                let relayed = self.sites.iter().filter(|(id, it)| it.is_relayed && **id != origin);
                if origin != node.id() && node.is_member(origin) && relayed.count() < REQUESTERS_MAX
                {
                    self.add(origin, distances, true, now);
                }
            }
            // Act as a relay. Forward only results that come directly from the node that measured
            // them, so that a message cannot be forwarded in a loop.
            SiteMessage::Relayed(origin, _) if origin == from => {
                let leader = replica.status().leader;
                network.send(leader.as_slice(), PeerMessage::Sites(message));
            }
            _ => {}
        }
    }

    /// Returns a follower's results, and sends its next probes. Only direct links are measured,
    /// so a node with a relay probes the relay instead of the leader.
    fn measure(
        &mut self,
        leader: NodeId,
        relay: Option<NodeId>,
        arrived: &mut RequestStats,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Distances {
        let now = node.now();
        let all = node.replica().into_iter().flat_map(|it| proposers(it.governing()));
        let mut probed: Vec<NodeId> = all.filter(|id| *id != node.id()).collect();
        if let Some(relay) = relay {
            probed.retain(|id| ![leader, relay].contains(id));
            probed.push(relay);
        }
        let own = self.own_distances(leader, &probed, arrived, network, now);
        self.tails.sent(&probed, now);
        network.send(&probed, PeerMessage::Sites(SiteMessage::Probe(now.as_micros() as u64)));
        own
    }

    /// Builds this node's results, with its round-trip times to the nodes in `to`. Resets
    /// `arrived`.
    fn own_distances(
        &mut self,
        leader: NodeId,
        to: &[NodeId],
        arrived: &mut RequestStats,
        network: &Network<impl Peers>,
        now: Duration,
    ) -> Distances {
        if !is_recent(self.counted.replace(now), now) {
            // No survey has run recently, so the request counts may have been accumulating for
            // days. Discard them.
            *arrived = RequestStats::default();
        }
        self.latencies.add(leader, arrived, now);
        let RequestStats { writes, reads, .. } = std::mem::take(arrived);
        let measured = to.iter().filter_map(|id| Some((*id, network.peers.distance(*id, now)?)));
        let tails = to.iter().filter_map(|id| Some((*id, self.tails.get(*id, now)?)));
        Distances {
            round_trips: measured.collect(),
            writes,
            reads,
            has_slow_links: self.has_slow_links,
            tail_round_trips: tails.collect(),
            comparison: self.latencies.comparison(now),
        }
    }

    pub(super) fn add(
        &mut self,
        id: NodeId,
        distances: Distances,
        is_relayed: bool,
        now: Duration,
    ) {
        let site = self.sites.entry(id).or_default();
        let load = Load { writes: distances.writes as f64, reads: distances.reads as f64 };
        site.loads.truncate(LOADS_MAX - 1);
        site.loads.push_front((now, load));
        (site.latest, site.responded, site.is_relayed) = (distances, now, is_relayed);
        if load != Load::default() {
            self.last_clients = self.loads(Duration::ZERO..REQUESTER_TTL, now);
            self.last_clients.retain(|_, load| *load != Load::default());
        }
    }
}
