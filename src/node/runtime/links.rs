//! Between the node and its SSH links: frames become events, messages become frames.
//!
//! Runs on the transport's tasks, so nothing here waits: a message that finds no room in the inbox
//! is dropped, as if the network had lost it.

use super::gossip::GossipInbox;
use super::inbox::Inbox;
use crate::node::state::event::Event;
use crate::node::state::world::Peers;
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::{BULK_BYTES, BulkLane};
use crate::paxos::message::{Message, Statement};
use crate::store::answer::Answer;
use crate::store::request::Response;
use crate::telemetry::metrics::Metrics;
use crate::transport::Lane;
use crate::transport::peers::gossip::GossipArrival;
use crate::transport::peers::routes::Reach;
use crate::transport::peers::{PeerAddress, Peers as SshLinks};
use crate::transport::server::{LinkDown, PeerEvents};
use crate::wire::frame::{
    CONDITIONS_PROTOCOL, GOSSIP_PROTOCOL, HEADER_BYTES, PROTOCOL_VERSIONS, SITES_PROTOCOL,
};
use crate::wire::peer::body::{PeerMessage, decode_peer, encode_peer};
use crate::wire::peer::condition::{Report, decode_report, encode_report, is_report};
use crate::wire::peer::member_call::MemberMessage;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::store_call::{StoreAnswer, StoreCall};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tracing::{info, warn};

/// A question about a few keys of usual length is shorter.
const SHORT_QUESTION_BYTES: usize = 1024;

/// Hands what comes over the links to the node.
pub struct Arrivals {
    inbox: Arc<Inbox>,
    gossip: Arc<GossipInbox>,
    metrics: Arc<Metrics>,
    links: OnceLock<Arc<SshLinks>>,
    /// The newest protocol that this node and a peer speak, by the peer's last greeting.
    protocols: Mutex<BTreeMap<NodeId, u16>>,
    bulk_bytes: Mutex<BTreeMap<NodeId, BulkBytes>>,
}

/// What came from a peer on the lanes for large messages.
#[derive(Clone, Copy, Default)]
struct BulkBytes {
    /// See [`BulkLane::received_bytes`].
    received: u64,
    /// Of a message that is not complete.
    unfinished: u64,
    of_snapshots: u64,
}

impl Arrivals {
    /// For this inbox; gossip has one of its own.
    pub fn new(inbox: Arc<Inbox>, gossip: Arc<GossipInbox>, metrics: Arc<Metrics>) -> Arrivals {
        let (links, protocols, bulk_bytes) = Default::default();
        Arrivals { inbox, gossip, metrics, links, protocols, bulk_bytes }
    }

    /// The links to wake when a peer shows that it lives; set once, when they are made.
    pub fn attach(&self, links: Arc<SshLinks>) {
        let _already_attached = self.links.set(links);
    }

    fn protocols(&self) -> MutexGuard<'_, BTreeMap<NodeId, u16>> {
        self.protocols.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bulk_bytes(&self) -> MutexGuard<'_, BTreeMap<NodeId, BulkBytes>> {
        self.bulk_bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the peer's program knows messages like this one.
    fn knows(&self, peer: NodeId, message: &PeerMessage) -> bool {
        let least = match message {
            PeerMessage::Members(MemberMessage::Space(_)) => GOSSIP_PROTOCOL,
            // Only the greeting tells which form of a question the peer needs.
            PeerMessage::Call(StoreCall::Ask { .. }) => PROTOCOL_VERSIONS.0,
            _ => return true,
        };
        self.has_protocol(peer, least)
    }

    fn has_protocol(&self, peer: NodeId, least: u16) -> bool {
        self.protocols().get(&peer).is_some_and(|spoken| *spoken >= least)
    }

    /// What the peer is called, or its id.
    fn name(&self, peer: NodeId) -> String {
        let known = self.links.get().and_then(|links| links.name(peer));
        known.unwrap_or_else(|| peer.to_string())
    }
}

impl PeerEvents for Arrivals {
    fn frame(&self, from: NodeId, lane: Lane, body: Bytes) {
        let event = if is_report(&body) {
            decode_report(&body).map(|report| Event::report(from, report))
        } else {
            decode_peer(&body).map(|message| Some(Event::message(from, message)))
        };
        if lane == Lane::Bulk
            && let Some(bytes) = self.bulk_bytes().get_mut(&from)
        {
            let length = (HEADER_BYTES + body.len()) as u64;
            bytes.unfinished = bytes.unfinished.saturating_sub(length);
            if !matches!(event, Ok(Some(Event::Peer(..)))) {
                bytes.received = bytes.received.saturating_sub(length);
            }
        }
        match event {
            Ok(event) => {
                if event.is_some_and(|event| !self.inbox.push_message(event)) {
                    self.metrics.consensus.messages_refused.inc();
                }
            }
            Err(error) => {
                self.metrics.consensus.messages_refused.inc();
                let from = self.name(from);
                warn!(%from, %error, "a peer's message cannot be read; is its version newer?");
            }
        }
    }

    fn bulk_arrived(&self, from: NodeId, lane: Lane, bytes: usize) {
        let mut all = self.bulk_bytes();
        let BulkBytes { received, unfinished, of_snapshots } = all.entry(from).or_default();
        if lane == Lane::Snapshots {
            *of_snapshots += bytes as u64;
            return;
        }
        *received += bytes as u64;
        *unfinished += bytes as u64;
    }

    fn came_from(&self, peer: NodeId, source: std::net::IpAddr) {
        if let Some(links) = self.links.get() {
            links.came_from(peer, source);
        }
    }

    fn greeted(&self, from: NodeId, lane: Lane) {
        if lane == Lane::Bulk {
            self.bulk_bytes().entry(from).or_default().unfinished = 0;
        }
        if let Some(links) = self.links.get() {
            links.nudge(from);
        }
    }

    fn speaks(&self, peer: NodeId, protocol: u16) {
        self.protocols().insert(peer, protocol);
        self.gossip.linked(peer, protocol);
    }

    fn gossip(&self, message: GossipArrival) {
        self.gossip.push(message);
    }

    fn link_up(&self, peer: NodeId, lane: Lane) {
        if lane == Lane::Consensus {
            let name = self.name(peer);
            info!(peer = %name, "link up");
            self.metrics.recent.add(&name, format!("link to {name} is up"));
            self.inbox.push_news(Event::LinkUp(peer));
        }
    }

    fn link_down(&self, peer: NodeId, lane: Lane, why: LinkDown) {
        if lane == Lane::Consensus {
            let name = self.name(peer);
            info!(peer = %name, refused = why.refused, error = why.error, "link down");
            self.metrics.recent.add(&name, format!("link to {name} is down"));
            let LinkDown { refused, error } = why;
            self.inbox.push_news(Event::LinkDown { peer, refused, error });
        }
    }
}

/// The node's way to its peers.
pub struct Departures {
    /// To all peers.
    pub links: Arc<SshLinks>,
    /// Knows which messages a peer can read.
    pub arrivals: Arc<Arrivals>,
}

impl Peers for Departures {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        // Only calls to a store depend on the protocol, and each goes to one peer.
        let is_call = matches!(message, PeerMessage::Call(_) | PeerMessage::Answer(_));
        let protocol = to
            .first()
            .filter(|_| is_call)
            .and_then(|peer| self.arrivals.protocols().get(peer).copied());
        let body = encode_peer(&message, protocol.unwrap_or(PROTOCOL_VERSIONS.0));
        let lane = lane(&message, body.len());
        for peer in to.iter().filter(|peer| self.arrivals.knows(**peer, &message)) {
            self.links.send(*peer, lane, body.clone());
        }
    }

    fn report(&mut self, to: &[NodeId], report: &Report) {
        let lane = if matches!(report, Report::Padding(_)) { Lane::Bulk } else { Lane::Consensus };
        let body = encode_report(report);
        let least =
            if matches!(report, Report::Sites(_)) { SITES_PROTOCOL } else { CONDITIONS_PROTOCOL };
        for peer in to.iter().filter(|id| self.arrivals.has_protocol(**id, least)) {
            self.links.send(*peer, lane, body.clone());
        }
    }

    fn takes_reports(&self, peer: NodeId) -> bool {
        self.arrivals.has_protocol(peer, CONDITIONS_PROTOCOL)
    }

    fn has_expired_certificate(&self) -> bool {
        self.links.has_expired_certificate()
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        self.links.backlogged()
    }

    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        let bytes = self.arrivals.bulk_bytes().get(&peer).copied().unwrap_or_default();
        let (received_bytes, is_in_message) = (bytes.received, bytes.unfinished > 0);
        let (snapshot_bytes, lane) = (bytes.of_snapshots, self.links.bulk_lane(peer)?);
        Some(BulkLane { received_bytes, is_in_message, snapshot_bytes, ..lane })
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Some(self.links.reach(peer))
    }

    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        self.links.dialled_by(node)
    }
}

/// By which connection a message of this size goes. Chosen entries for a node that lags, what was
/// read for others and what recorders tell are bulk, and so are large values. Pieces of
/// snapshots have a lane of their own; everything else is urgent. Messages of different lanes
/// overtake each other, which the protocol stands.
pub fn lane(message: &PeerMessage, bytes: usize) -> Lane {
    match message {
        PeerMessage::Snapshot(SnapshotMessage::Piece { bytes, .. }) if !bytes.is_empty() => {
            Lane::Snapshots
        }
        _ if bytes > BULK_BYTES && !planted!(ValuesDelayVotes) => Lane::Bulk,
        // A client chooses their size and number, so they must not wait in front of votes.
        PeerMessage::Call(StoreCall::Ask { question, .. })
            if question.request.bytes() > SHORT_QUESTION_BYTES =>
        {
            Lane::Bulk
        }
        // That to a renewal, or to its check, must not wait behind large answers.
        PeerMessage::Answer(StoreAnswer::Answered { answer: Answer::Passed { .. }, .. }) => {
            Lane::Consensus
        }
        PeerMessage::Answer(StoreAnswer::Answered {
            answer: Answer::Response(Response::Lease(lease)),
            ..
        }) if lease.keys.is_empty() => Lane::Consensus,
        PeerMessage::Paxos(Message::Statement(Statement::Fetched { .. }))
        | PeerMessage::Answer(StoreAnswer::Found { .. } | StoreAnswer::Answered { .. })
        | PeerMessage::Trace(_)
        | PeerMessage::Snapshot(_) => Lane::Bulk,
        PeerMessage::Paxos(_)
        | PeerMessage::RollbackCheck(_)
        | PeerMessage::Call(_)
        | PeerMessage::Answer(_)
        | PeerMessage::Members(_) => Lane::Consensus,
    }
}

#[cfg(test)]
mod tests {
    use super::super::gossip::GossipTask;
    use super::*;
    use crate::wire::client_request::{LeaseId, LeaseInfo};
    use crate::wire::peer::member_call::MemberSpace;

    #[test]
    fn the_answer_to_a_renewal_passes_those_to_reads() {
        let lease = Response::Lease(LeaseInfo::fresh(LeaseId(1), 5));
        let lanes = [lease, Response::Written { revision: 1 }].map(|response| {
            let answer = Answer::Response(response);
            lane(&PeerMessage::Answer(StoreAnswer::Answered { token: 1, answer }), 50)
        });
        assert_eq!(lanes, [Lane::Consensus, Lane::Bulk]);
    }

    /// They would warn in their logs about each of them.
    #[test]
    fn older_programs_get_no_messages_that_they_do_not_know() {
        let metrics = Arc::new(Metrics::new("c", "n1"));
        let gossip = GossipTask::new(metrics.gossip.clone()).inbox();
        let arrivals = Arrivals::new(Arc::default(), gossip, metrics);
        arrivals.speaks(NodeId(2), 1);
        arrivals.speaks(NodeId(3), GOSSIP_PROTOCOL);
        let space = MemberSpace { store_bytes: 9, store_bytes_max: 10, has_disk: true };
        let messages = [MemberMessage::BecomeVoter, MemberMessage::Space(space)];
        let messages = messages.map(PeerMessage::Members);
        let known = |peer| [0, 1].map(|at: usize| arrivals.knows(NodeId(peer), &messages[at]));
        assert_eq!([1, 2, 3].map(known), [[true, false], [true, false], [true, true]]);
    }
}
