//! Measures the round trips between nodes, and where requests arrive.
//!
//! A leader knows its own distances from heartbeats. Only if one of them is long does it survey
//! the others, which then probe the proposers. So within one site nothing is sent.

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

/// A round trip from which a line is long: more than a data centre or a sync of a fast disk takes.
const LONG_LINE: Duration = Duration::from_millis(3);

pub(super) const SURVEY_EVERY: Duration = Duration::from_secs(1);

/// For how long a survey counts, and its answer: a few may be lost.
const SURVEY_COUNTS: Duration = Duration::from_secs(5);

/// Nodes that are surveyed because they send requests. Of hundreds, these are a sample.
const REQUESTERS_MAX: usize = 32;

/// Such a node is surveyed for this long after its last request.
const REQUESTER_COUNTS: Duration = Duration::from_secs(60);

/// What is left of a node's load after each survey: half of it after eleven seconds.
const LOAD_KEPT: f64 = 15.0 / 16.0;

/// What the leader knows of a node.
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
    /// When each last sent a request.
    requesters: BTreeMap<NodeId, Duration>,
    looked: Duration,
    /// When the leader last found its lines to a quorum long, if that is its last word.
    long_lines: Option<Duration>,
    /// When this node last took part in a survey.
    counted: Option<Duration>,
    /// A leader surveys however short its lines are, for a zone is preferred.
    pub(crate) is_wanted: bool,
    /// For this node's [`Distances`].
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
    /// A message of the protocol came.
    pub(crate) fn heard(&mut self, from: NodeId, message: &Message<Bytes>, now: Duration) {
        use Statement::{Forward, ReadIndexRequest};
        if matches!(message, Message::Statement(Forward { .. } | ReadIndexRequest { .. }))
            && (self.requesters.len() < REQUESTERS_MAX || self.requesters.contains_key(&from))
        {
            self.requesters.insert(from, now);
        }
    }

    /// Whether the leader's lines to a quorum are long.
    pub(crate) fn are_lines_long(&self, now: Duration) -> bool {
        is_recent(self.long_lines, now)
    }

    /// Whether this node takes part in surveys.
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
            // These may have come days ago.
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
