//! The other nodes: the way to them, what they look like from here, how long to wait for them, and
//! what their acceptors pledged.

use super::late_heartbeats::LateHeartbeats;
use super::node::Node;
use super::peer_health::{Peer, PeerTable, Silence};
use super::peers::Peers;
use super::store_copies::StoreCopies;
use super::timeouts::{self, Measured, Smoothed};
use super::world::{TICK, World};
use crate::config::Timeouts;
use crate::node::observe::status::PeerState;
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::BulkLane;
use crate::paxos::message::{Message, Pledge, Statement};
use crate::paxos::replica::Replica;
use crate::paxos::rollback::HighestPledge;
use crate::paxos::timing::{IdleWaits, Timing};
use crate::transport::peers::PeerAddress;
use crate::transport::peers::routes::Reach;
use crate::wire::peer::envelope::PeerMessage;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Silence for so many election timeouts means something.
pub(crate) const SILENT_ELECTIONS: u32 = 2;

/// This node's peers, and the way to them.
pub(crate) struct Network<P> {
    links: P,
    pub(crate) outlook: PeerTable,
    pub(crate) copies: StoreCopies,
    late_heartbeats: LateHeartbeats,
    /// The highest pledge of each acceptor that was seen.
    highest_pledges: BTreeMap<NodeId, HighestPledge>,
    timeouts: Timeouts,
    /// Of this node's own log.
    sync_time: Smoothed,
    timing: Timing,
}

impl<P: Peers> Network<P> {
    /// Nothing is measured yet.
    pub(crate) fn new(links: P, timeouts: Timeouts) -> Network<P> {
        Network {
            links,
            outlook: PeerTable::default(),
            copies: StoreCopies::default(),
            late_heartbeats: LateHeartbeats::default(),
            highest_pledges: BTreeMap::new(),
            timeouts,
            sync_time: Smoothed::default(),
            timing: timeouts::timing(&timeouts, &Measured::default()),
        }
    }

    /// Sends one message to each of `to`.
    pub(crate) fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        self.links.send(to, message);
    }

    pub(crate) fn takes_reports(&self, peer: NodeId) -> bool {
        self.links.takes_reports(peer)
    }

    pub(crate) fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        self.links.bulk_lane(peer)
    }

    pub(crate) fn has_expired_certificate(&self) -> bool {
        self.links.has_expired_certificate()
    }

    /// The peers for which earlier messages still wait to be sent.
    pub(crate) fn backlogged(&self) -> BTreeSet<NodeId> {
        self.links.backlogged()
    }

    /// Tells the replica how large messages move. Called once in each tick.
    pub(crate) fn observe_lanes(&self, replica: &mut Replica<Bytes>) {
        replica.observe_lanes(|peer| self.links.bulk_lane(peer));
    }

    /// A message of the protocol came.
    pub(crate) fn heard(&mut self, from: NodeId, message: &Message<Bytes>, now: Duration) {
        self.outlook.heard(from, message, now);
        self.late_heartbeats.heard(from, message, now);
    }

    /// Lets bytes that arrive stand in for late heartbeats. Called once in each tick.
    pub(crate) fn repeat_late_heartbeats(&mut self, node: &mut Node<impl World>) {
        let (now, links) = (node.now(), &self.links);
        let socket_bytes = |peer| Some(links.bulk_lane(peer)?.socket_bytes);
        let fills_line = node.replica().is_some_and(Replica::leads_with_busy_lane);
        for (from, statement) in
            self.late_heartbeats.take_due(now, self.timing, fills_line, socket_bytes)
        {
            let Some((replica, effects)) = node.protocol() else { return };
            // It keeps a leadership, and brings none back.
            let is_current = match statement {
                Statement::Heartbeat { .. } => replica.status().leader == Some(from),
                _ => replica.is_leading(),
            };
            if is_current {
                self.outlook.answers(from, now);
                replica.step(from, Message::Statement(statement), effects);
            }
        }
    }

    /// This node's link to a peer broke, or cannot be made.
    pub(crate) fn link_down(&mut self, peer: NodeId, error: String, now: Duration) {
        self.outlook.link_down(peer, error, now);
        self.late_heartbeats.forget(peer);
    }

    /// See [`Peers::reach`].
    pub(crate) fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        self.links.reach(peer)
    }

    /// See [`Peers::dialled_by`].
    pub(crate) fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        self.links.dialled_by(node)
    }

    /// This node's link to a peer stands. The peer learns what its acceptor was seen to pledge.
    pub(crate) fn link_up(&mut self, peer: NodeId, now: Duration) {
        self.outlook.link_up(peer, now);
        self.copies.link_up(peer);
        if let Some(seen) = self.highest_pledges.get(&peer) {
            self.links.send(&[peer], PeerMessage::RollbackCheck(*seen));
        }
    }

    /// Keeps the highest pledge of each acceptor, to send it to that acceptor when a link to it
    /// stands again. One that pledges under another ballot now is sent it at once: if that pledge
    /// is from an old log, what is kept here is about to be replaced.
    pub(crate) fn remember_pledge(
        &mut self,
        of: NodeId,
        pledge: &Pledge<Bytes>,
        node: &Node<impl World>,
    ) {
        let seen = HighestPledge::of(pledge);
        let configurations = node.replica().map(Replica::configurations);
        if !configurations.is_some_and(|known| known.is_voter(of, seen.generation)) {
            return;
        }
        let known = self.highest_pledges.insert(of, seen);
        let Some(known) = known.filter(|known| known.generation == seen.generation) else { return };
        self.highest_pledges.insert(of, known.max(seen));
        if known.ballot != seen.ballot && of != node.id() {
            self.links.send(&[of], PeerMessage::RollbackCheck(known));
        }
    }

    /// Whether a peer answers this node, which leads.
    pub(crate) fn answers(&self, id: NodeId, now: Duration) -> bool {
        let limit = self.election_timeout() * SILENT_ELECTIONS;
        let state = |peer: &Peer| peer.state(now, limit, Silence::AfterQuestion);
        self.outlook.peer(id).map(state) == Some(PeerState::Up)
    }

    /// Whether a peer said that it keeps no store.
    pub(crate) fn lacks_store(&self, id: NodeId) -> bool {
        self.outlook.peer(id).is_some_and(|peer| peer.keeps_store == Some(false))
    }

    /// A sync of this node's log took so long.
    pub(crate) fn synced(&mut self, took: Duration) {
        self.sync_time.add(took);
    }

    /// Other bounds hold from the next tick on.
    pub(crate) fn set_timeouts(&mut self, timeouts: Timeouts) {
        self.timeouts = timeouts;
    }

    /// Has the replica wait for as long as suits what is measured now.
    pub(crate) fn retime(&mut self, replica: &mut Replica<Bytes>, now: Duration) {
        if replica.is_client() {
            // A client gets few heartbeats, so the time between them says nothing of the network.
            self.outlook.forget_gap();
        }
        let round_trip = self.outlook.slowest_round_trip(replica.configurations().newest());
        let distance = self.outlook.election_distance(replica.configurations().newest(), now);
        let round_trip = round_trip.at_distance(distance.unwrap_or_default());
        let measured = Measured { round_trip, gap: self.outlook.gap(), sync: self.sync_time };
        self.timing = timeouts::timing(&self.timeouts, &measured);
        replica.retime(self.timing);
        let link = self.outlook.longest_link(replica.configurations().newest());
        replica.expect_short_links(link.is_some() && link < self.sync_time.mean());
        replica.expect_syncs(timeouts::hung(&self.timeouts, &measured));
        let round_trip = self.outlook.idle_round_trip(replica.configurations().newest());
        let idle = Measured { round_trip, gap: Smoothed::default(), ..measured };
        replica.expect_on_idle_lines(IdleWaits {
            election: timeouts::timing(&self.timeouts, &idle).election,
            hung: timeouts::hung(&self.timeouts, &idle),
        });
    }

    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    /// The silence after which a leader is given up.
    pub(crate) fn election_timeout(&self) -> Duration {
        TICK * self.timing.election
    }
}
