//! Decodes the frames that arrive from peers over SSH, and queues them as events in the inbox of
//! the node's event loop.
//!
//! This code runs on the tasks that serve the SSH connections, so it must never block. If the inbox
//! is full, a message is dropped as if the network had lost it.
//!
//! Each peer has several connections, called *lanes*: one for consensus, one for large (bulk)
//! messages, and one for snapshots.

use super::gossip::GossipInbox;
use super::inbox::Inbox;
use crate::formats::peer::envelope::decode_peer;
use crate::network::Lane;
use crate::network::peers::Peers as SshLinks;
use crate::network::peers::gossip::GossipArrival;
use crate::network::server::{LinkDown, PeerEvents};
use crate::node::state::events::Event;
use crate::telemetry::metrics::Metrics;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::wire::frame::HEADER_BYTES;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// Delivers the peers' messages and connection events to the node.
pub struct Arrivals {
    inbox: Arc<Inbox>,
    gossip: Arc<GossipInbox>,
    metrics: Arc<Metrics>,
    links: OnceLock<Arc<SshLinks>>,
    /// The protocol version negotiated with each peer in its latest handshake.
    protocols: Mutex<BTreeMap<NodeId, u16>>,
    bulk_bytes: Mutex<BTreeMap<NodeId, BulkBytes>>,
}

/// Counts the bytes received from a peer on the bulk and snapshot lanes.
#[derive(Clone, Copy, Default)]
struct BulkBytes {
    /// See [`BulkLane::received_bytes`].
    received: u64,
    /// The bytes received so far of the incomplete message on the bulk lane.
    unfinished: u64,
    /// The total bytes received on the snapshot lane.
    of_snapshots: u64,
}

impl Arrivals {
    /// Creates a receiver that delivers gossip to `gossip`, and everything else to `inbox`.
    pub fn new(inbox: Arc<Inbox>, gossip: Arc<GossipInbox>, metrics: Arc<Metrics>) -> Arrivals {
        let (links, protocols, bulk_bytes) = Default::default();
        Arrivals { inbox, gossip, metrics, links, protocols, bulk_bytes }
    }

    /// Gives this receiver access to the node's outgoing connections. When a peer connects to this
    /// node, the peer is evidently alive, so any broken outgoing connection to it is redialled
    /// immediately. Only the first call has an effect.
    pub fn attach(&self, links: Arc<SshLinks>) {
        let _ = self.links.set(links);
    }

    pub(super) fn protocols(&self) -> MutexGuard<'_, BTreeMap<NodeId, u16>> {
        self.protocols.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bulk_bytes(&self) -> MutexGuard<'_, BTreeMap<NodeId, BulkBytes>> {
        self.bulk_bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fills in the receive counters of a peer's `BulkLane`.
    pub(super) fn with_received(&self, peer: NodeId, mut lane: BulkLane) -> BulkLane {
        let bytes = self.bulk_bytes().get(&peer).copied().unwrap_or_default();
        lane.received_bytes = bytes.received;
        lane.is_in_message = bytes.unfinished > 0;
        lane.snapshot_bytes = bytes.of_snapshots;
        lane
    }

    /// Returns the peer's name, or its id if the name is unknown.
    fn name(&self, peer: NodeId) -> String {
        let known = self.links.get().and_then(|links| links.name(peer));
        known.unwrap_or_else(|| peer.to_string())
    }
}

impl PeerEvents for Arrivals {
    fn frame(&self, from: NodeId, lane: Lane, body: Bytes) {
        let event = decode_peer(&body).map(|message| Event::from_peer(from, message));
        // `bulk_arrived` counted this frame's bytes as they came in. The frame is now complete. Its
        // bytes remain in `received` only if it is a Paxos message.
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
                warn!(%from, %error, "cannot decode a peer's message; is its version newer?");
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
        // A new connection discards any incomplete message of the old connection.
        if lane == Lane::Bulk {
            self.bulk_bytes().entry(from).or_default().unfinished = 0;
        }
        if let Some(links) = self.links.get() {
            links.nudge(from);
        }
    }

    fn speaks(&self, peer: NodeId, protocol: u16) {
        self.protocols().insert(peer, protocol);
        self.gossip.linked(peer);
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
