//! Measures the round-trip times between nodes and the request load on each node, for leader
//! placement.
//!
//! The leader knows its own round-trip times from heartbeats. If any of them is long, it runs a
//! periodic *survey*: the other nodes probe the proposers and report their results. A cluster
//! within one site therefore sends no extra messages, unless a preferred zone is configured.

use crate::node::requests::waiting::Arrived;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::configuration::Configuration;
use crate::paxos::message::{Message, Statement};
use crate::store::versions::SITES_VERSION;
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::sites::{Distances, SiteMessage};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A link with at least this round-trip time counts as high-latency. It is longer than a round trip
/// within a data centre, or a sync of a fast disk.
const LONG_LINE: Duration = Duration::from_millis(3);

pub(super) const SURVEY_EVERY: Duration = Duration::from_secs(1);

/// How long a survey and its responses stay valid. This tolerates a few lost messages.
const SURVEY_COUNTS: Duration = Duration::from_secs(5);

/// Besides the proposers and acceptors, the leader surveys up to this many nodes that have
/// forwarded requests to it. If more nodes forward requests, the surveyed nodes serve as a sample.
const REQUESTERS_MAX: usize = 32;

/// How long a node is still surveyed after its last forwarded request.
const REQUESTER_COUNTS: Duration = Duration::from_secs(60);

/// The factor by which a node's request counts decay per survey: a half-life of eleven seconds.
const LOAD_KEPT: f64 = 15.0 / 16.0;

/// The survey results for one node.
#[derive(Debug, Default)]
pub(super) struct Site {
    pub(super) round_trips: BTreeMap<NodeId, Duration>,
    pub(super) writes: f64,
    pub(super) reads: f64,
    pub(super) has_slow_lines: bool,
    answered: Duration,
}

#[derive(Default)]
pub(crate) struct Survey {
    pub(super) sites: BTreeMap<NodeId, Site>,
    /// When each node last forwarded a request.
    requesters: BTreeMap<NodeId, Duration>,
    looked: Duration,
    /// The time of the latest survey, if it found that the leader needs high-latency links to reach
    /// a quorum.
    long_lines: Option<Duration>,
    /// When this node last took part in a survey.
    counted: Option<Duration>,
    /// Whether to survey even if all links are fast, because a preferred zone is configured.
    pub(crate) is_wanted: bool,
    /// Whether this node's links have low bandwidth. Reported in its [`Distances`].
    pub(crate) has_slow_lines: bool,
}

pub(super) fn proposers(configuration: &Configuration) -> impl Iterator<Item = NodeId> {
    let proposes =
        |id: &NodeId| configuration.member(*id).is_some_and(|it| it.roles.proposer.is_some());
    configuration.participants().filter(proposes)
}

fn is_recent(when: Option<Duration>, now: Duration) -> bool {
    when.is_some_and(|when| now < when + SURVEY_COUNTS)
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
    pub(crate) fn are_lines_long(&self, now: Duration) -> bool {
        is_recent(self.long_lines, now)
    }

    /// Returns whether this node has recently taken part in a survey.
    pub(crate) fn is_under_way(&self, now: Duration) -> bool {
        is_recent(self.counted, now)
    }

    pub(crate) fn tick(
        &mut self,
        arrived: &mut Arrived,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let (me, now) = (node.id(), node.now());
        if now < self.looked + SURVEY_EVERY {
            return;
        }
        self.looked = now;
        self.sites.retain(|_, site| is_recent(Some(site.answered), now));
        self.requesters.retain(|_, asked| now < *asked + REQUESTER_COUNTS);
        let is_understood = node.applied.cluster_version() >= SITES_VERSION;
        let Some(replica) = node.replica().filter(|it| it.is_leading() && is_understood) else {
            return;
        };
        let governing = replica.governing();
        let asked: BTreeSet<NodeId> = proposers(governing)
            .chain(governing.acceptors())
            .chain(self.requesters.keys().copied())
            .collect();
        let asked: Vec<NodeId> = asked.into_iter().filter(|id| *id != me).collect();
        let distance = |id: NodeId| network.outlook.distance(id, now);
        if !self.is_wanted && !asked.iter().any(|id| distance(*id) >= Some(LONG_LINE)) {
            self.long_lines = None;
            return;
        }
        let is_near = |id: &NodeId| *id == me || distance(*id).is_some_and(|it| it < LONG_LINE);
        let are_lines_long =
            governing.acceptors().filter(is_near).count() < governing.quorums().phase2();
        self.long_lines = are_lines_long.then_some(now);
        let own = self.own_distances(&asked, arrived, network, now);
        self.add(me, own, now);
        network.send(&asked, PeerMessage::Sites(SiteMessage::Survey { are_lines_long }));
    }

    pub(crate) fn on_message(
        &mut self,
        (from, message): (NodeId, SiteMessage),
        arrived: &mut Arrived,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        let Some(replica) = node.replica() else { return };
        let now = node.now();
        match message {
            SiteMessage::Survey { are_lines_long } if replica.status().leader == Some(from) => {
                self.long_lines = are_lines_long.then_some(now);
                let others: Vec<NodeId> =
                    proposers(replica.governing()).filter(|id| *id != node.id()).collect();
                let own = self.own_distances(&others, arrived, network, now);
                network.send(&[from], PeerMessage::Sites(SiteMessage::Distances(own)));
                network
                    .send(&others, PeerMessage::Sites(SiteMessage::Probe(now.as_micros() as u64)));
            }
            SiteMessage::Probe(sent) => {
                network.send(&[from], PeerMessage::Sites(SiteMessage::Echo(sent)))
            }
            SiteMessage::Echo(sent) => {
                network.outlook.echoed(from, Duration::from_micros(sent), now)
            }
            SiteMessage::Distances(distances) if replica.is_leading() => {
                self.add(from, distances, now)
            }
            _ => {}
        }
    }

    fn own_distances(
        &mut self,
        to: &[NodeId],
        arrived: &mut Arrived,
        network: &Network<impl Peers>,
        now: Duration,
    ) -> Distances {
        if !is_recent(self.counted.replace(now), now) {
            // Discard the counts from before the surveys started, which may be days old.
            *arrived = Arrived::default();
        }
        let Arrived { writes, reads } = std::mem::take(arrived);
        let measured = to.iter().filter_map(|id| Some((*id, network.outlook.distance(*id, now)?)));
        Distances {
            round_trips: measured.collect(),
            writes,
            reads,
            has_slow_lines: self.has_slow_lines,
        }
    }

    fn add(&mut self, of: NodeId, distances: Distances, now: Duration) {
        let site = self.sites.entry(of).or_default();
        site.writes = site.writes * LOAD_KEPT + distances.writes as f64;
        site.reads = site.reads * LOAD_KEPT + distances.reads as f64;
        site.has_slow_lines = distances.has_slow_lines;
        (site.round_trips, site.answered) = (distances.round_trips, now);
    }
}
