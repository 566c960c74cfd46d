//! The interface through which a node's event loop communicates with its peers. It sends messages,
//! tracks each peer's health, and derives timeouts from measured delays.
//!
//! It also remembers the highest *pledge* (promise or vote) received from each acceptor, and sends
//! that pledge back to the acceptor after a reconnect. If the pledge is missing from the acceptor's
//! log, the acceptor knows that its log was rolled back to an older state.

use super::late_heartbeats::LateHeartbeats;
use super::node::Node;
use super::peer_health::{Peer, PeerTable, Silence};
use super::peers::Peers;
use super::store_copies::StoreCopies;
use super::timeouts::{self, Measured, Smoothed};
use super::world::{TICK, World};
use crate::config::Timeouts;
use crate::formats::peer::envelope::PeerMessage;
use crate::network::peers::PeerAddress;
use crate::network::peers::routes::Reach;
use crate::network::processes::LinkFindings;
use crate::node::observe::status::PeerState;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_core::paxos::message::{Message, Pledge, Statement};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_core::paxos::timing::{IdleWaits, Timing};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A peer counts as unresponsive after it has been silent for this many election timeouts.
pub(crate) const SILENT_ELECTIONS: u32 = 2;

/// How often the transport is polled for connection problems, such as one-way links.
const FINDINGS_INTERVAL: Duration = Duration::from_millis(250);

/// The transport to the peers, and this node's knowledge of them.
pub(crate) struct Network<P> {
    links: P,
    pub(crate) peers: PeerTable,
    /// How far each learner's store is durable.
    pub(crate) copies: StoreCopies,
    late_heartbeats: LateHeartbeats,
    /// The highest pledge received from each acceptor.
    highest_pledges: BTreeMap<NodeId, HighestPledge>,
    /// The connection problems that the transport last reported for each node.
    findings: BTreeMap<NodeId, LinkFindings>,
    findings_due: Duration,
    timeouts: Timeouts,
    /// The smoothed duration of a sync of this node's log.
    sync_time: Smoothed,
    timing: Timing,
}

impl<P: Peers> Network<P> {
    pub(crate) fn new(links: P, timeouts: Timeouts) -> Network<P> {
        Network {
            links,
            peers: PeerTable::default(),
            copies: StoreCopies::default(),
            late_heartbeats: LateHeartbeats::default(),
            highest_pledges: BTreeMap::new(),
            findings: BTreeMap::new(),
            findings_due: Duration::ZERO,
            timeouts,
            sync_time: Smoothed::default(),
            timing: timeouts::timing(&timeouts, &Measured::default()),
        }
    }

    /// Sends one message to each of `to`.
    pub(crate) fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        self.links.send(to, message);
    }

    /// Returns whether the peer is known to support this version of the peer protocol.
    pub(crate) fn supports(&self, peer: NodeId, protocol: u16) -> bool {
        self.links.protocol(peer) >= Some(protocol)
    }

    /// Returns whether this node has been connected to the peer, and the link is not down.
    pub(crate) fn is_linked(&self, peer: NodeId) -> bool {
        self.links.protocol(peer).is_some() && self.peers.link(peer) != Some(false)
    }

    pub(crate) fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        self.links.bulk_lane(peer)
    }

    pub(crate) fn has_expired_certificate(&self) -> bool {
        self.links.has_expired_certificate()
    }

    /// Returns the peers that still have unsent messages queued.
    pub(crate) fn backlogged(&self) -> BTreeSet<NodeId> {
        self.links.backlogged()
    }

    /// Reports to the local replica how far the transfer of large messages has progressed for each
    /// peer. Called once per tick.
    pub(crate) fn observe_lanes(&self, replica: &mut Replica<Bytes>) {
        replica.observe_lanes(|peer| self.links.bulk_lane(peer));
    }

    /// Records the arrival of a Paxos message.
    pub(crate) fn heard(&mut self, from: NodeId, message: &Message<Bytes>, now: Duration) {
        self.peers.heard(from, message, now);
        self.late_heartbeats.heard(from, message, now);
    }

    /// Prevents needless elections when a peer's heartbeats are queued behind other traffic. In
    /// place of the late heartbeat, the local replica receives the peer's previous heartbeat again.
    /// Late acknowledgements are handled in the same way. Called once per tick.
    pub(crate) fn repeat_late_heartbeats(&mut self, node: &mut Node<impl World>) {
        let now = node.now();
        let links = &self.links;
        let socket_bytes = |peer| Some(links.bulk_lane(peer)?.socket_bytes);
        let fills_link = node.replica().is_some_and(Replica::leads_with_busy_lane);
        for (from, statement) in
            self.late_heartbeats.take_due(now, self.timing, fills_link, socket_bytes)
        {
            let Some((replica, effects)) = node.protocol() else { return };
            // Repeat a heartbeat only if its sender is still the leader, and an acknowledgement
            // only if this node still leads. A former leader must not appear to be active again.
            let is_current = match statement {
                Statement::Heartbeat { ballot, .. } => {
                    let status = replica.status();
                    status.leader == Some(from) && ballot >= status.ballot
                }
                _ => replica.is_leading(),
            };
            if is_current {
                self.peers.mark_responsive(from, now);
                replica.step(from, Message::Statement(statement), effects);
            }
        }
    }

    /// Records that the connection to a peer was lost, or could not be established.
    pub(crate) fn link_down(&mut self, peer: NodeId, error: String, now: Duration) {
        self.peers.link_down(peer, error, now);
        self.late_heartbeats.forget(peer);
    }

    /// Periodically fetches the connection problems that the transport has observed. Also informs
    /// the transport whether this node is *fenced*: barred from voting because its log was rolled
    /// back.
    pub(crate) fn refresh_findings(&mut self, node: &Node<impl World>) {
        if node.now() >= self.findings_due {
            self.links.set_fenced(node.replica().is_some_and(|it| it.status().fenced));
            (self.findings, self.findings_due) =
                (self.links.findings(), node.now() + FINDINGS_INTERVAL);
        }
    }

    /// Returns the problems that the transport has observed with a node, which may be this node.
    pub(crate) fn findings(&self, id: NodeId) -> LinkFindings {
        self.findings.get(&id).copied().unwrap_or_default()
    }

    /// Returns the number of node IDs that are in use by more than one process at once.
    pub(crate) fn duplicated_nodes(&self) -> usize {
        self.findings.values().filter(|it| it.duplicate.is_some()).count()
    }

    /// See [`Peers::reach`].
    pub(crate) fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        self.links.reach(peer)
    }

    /// See [`Peers::dialled_by`].
    pub(crate) fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        self.links.dialled_by(node)
    }

    /// Records a new connection to a peer, and sends the peer the highest pledge seen from it.
    pub(crate) fn link_up(&mut self, peer: NodeId, now: Duration) {
        self.peers.link_up(peer, now);
        self.copies.link_up(peer);
        if let Some(seen) = self.highest_pledges.get(&peer) {
            self.links.send(&[peer], PeerMessage::RollbackCheck(*seen));
        }
    }

    /// Records an acceptor's highest pledge, to be sent back to the acceptor after a reconnect.
    ///
    /// If the ballot has changed, the old pledge is also sent back now, before it is forgotten. The
    /// acceptor's log may have been rolled back between the old pledge and the new one. The log
    /// would then contain the new pledge, so only the old pledge can reveal the rollback.
    pub(crate) fn remember_pledge(
        &mut self,
        acceptor: NodeId,
        pledge: &Pledge<Bytes>,
        node: &Node<impl World>,
    ) {
        let seen = HighestPledge::of(pledge);
        let configurations = node.replica().map(Replica::configurations);
        if !configurations.is_some_and(|known| known.is_voter(acceptor, seen.generation)) {
            return;
        }
        // A pledge under a new voter generation replaces the old pledge. Within one generation, the
        // higher pledge is kept.
        let old = self.highest_pledges.insert(acceptor, seen);
        let Some(old) = old.filter(|old| old.generation == seen.generation) else { return };
        self.highest_pledges.insert(acceptor, old.max(seen));
        if old.ballot != seen.ballot && acceptor != node.id() {
            self.links.send(&[acceptor], PeerMessage::RollbackCheck(old));
        }
    }

    /// Returns whether a peer is responding. Meaningful only on the leader.
    pub(crate) fn responds(&self, id: NodeId, now: Duration) -> bool {
        let limit = self.election_timeout() * SILENT_ELECTIONS;
        let state = |peer: &Peer| peer.state(now, limit, Silence::AfterRequest);
        self.peers.peer(id).map(state) == Some(PeerState::Up)
    }

    /// Returns whether a peer has reported that it has no store.
    pub(crate) fn lacks_store(&self, id: NodeId) -> bool {
        self.peers.peer(id).is_some_and(|peer| peer.keeps_store == Some(false))
    }

    /// Records the duration of a sync of this node's log.
    pub(crate) fn synced(&mut self, took: Duration) {
        self.sync_time.add(took);
    }

    /// Sets new bounds for the timeouts. They take effect on the next tick.
    pub(crate) fn set_timeouts(&mut self, timeouts: Timeouts) {
        self.timeouts = timeouts;
    }

    /// Adapts the replica's timeouts to the current measurements.
    pub(crate) fn retime(&mut self, replica: &mut Replica<Bytes>, now: Duration) {
        if replica.is_client() {
            // This node is not a proposer, acceptor or learner, so the leader rarely sends it
            // heartbeats. The long intervals between them must not be mistaken for network delay.
            self.peers.forget_gap();
        }
        if !replica.is_leading() && replica.passes_on_to().is_some() {
            self.peers.expire_round_trips(replica.configurations().newest().acceptors(), now);
        }

        let round_trip = self.peers.slowest_round_trip(replica.configurations().newest());
        let distance = self.peers.election_distance(replica.configurations().newest(), now);
        let round_trip = round_trip.at_distance(distance.unwrap_or_default());
        let measured = Measured { round_trip, gap: self.peers.gap(), sync: self.sync_time };
        self.timing = timeouts::timing(&self.timeouts, &measured);
        replica.retime(self.timing);
        // Links count as low-latency if a round trip is faster than a sync of the log.
        let link = self.peers.longest_link(replica.configurations().newest());
        replica.set_low_latency(link.is_some() && link < self.sync_time.mean());
        replica.expect_syncs(timeouts::hung(&self.timeouts, &measured));

        // Also compute the timeouts that would apply without any queueing delay.
        let round_trip = self.peers.idle_round_trip(replica.configurations().newest());
        let idle = Measured { round_trip, gap: Smoothed::default(), ..measured };
        replica.set_idle_timeouts(IdleWaits {
            election: timeouts::timing(&self.timeouts, &idle).election,
            hung: timeouts::hung(&self.timeouts, &idle),
        });
    }

    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    /// Returns how long a leader may be silent before it is considered lost.
    pub(crate) fn election_timeout(&self) -> Duration {
        TICK * self.timing.election
    }
}
