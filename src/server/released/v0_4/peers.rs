//! The version 0.4 `Peers` trait and its implementation over SSH. Unlike the current trait, this
//! version has a separate method for *reports*, the messages about node health and network latency.

use super::body::PeerMessage;
use super::report::Report;
use crate::node::runtime::departures;
use crate::node::runtime::links::Arrivals;
use crate::node::state::peers as new;
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::BulkLane;
use crate::transport::Lane;
use crate::transport::peers::routes::Reach;
use crate::transport::peers::{PeerAddress, Peers as SshLinks};
use crate::wire::frame::{CONDITIONS_PROTOCOL, SITES_PROTOCOL};
use crate::wire::peer::envelope;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The transport to other nodes. It may drop, duplicate, delay or reorder messages, but never
/// fabricates them.
pub trait Peers {
    /// Sends the message to each node in `to`. Never blocks: if a send queue is full, the message
    /// is dropped.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// Sends the report to each node in `to`, without blocking. The default implementation discards
    /// it.
    fn report(&mut self, to: &[NodeId], report: &Report) {
        let _ = (to, report);
    }
    /// Returns whether the peer can receive reports. Older versions do not support them.
    fn takes_reports(&self, peer: NodeId) -> bool {
        let _ = peer;
        false
    }
    /// Returns whether one of the certificates that this node presents to peers and clients has
    /// expired.
    fn has_expired_certificate(&self) -> bool {
        false
    }
    /// Returns the peers that still have messages in their send queues.
    fn backlogged(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// Returns the progress of large messages to and from a peer, or `None` if the transport does
    /// not track it.
    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        let _ = peer;
        None
    }
    /// Returns whether a node (possibly this node) is reachable at the given address, or `None` if
    /// the transport cannot determine this. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        let _ = peer;
        None
    }
    /// Returns the ids and addresses of the other dial-out nodes that `node` has connected to. A
    /// *dial-out* node is configured to open its connections itself, because some peers may be
    /// unable to reach it, for example behind NAT.
    ///
    /// `node` may be this node. Returns `None` if `node` is not a dial-out node.
    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        let _ = node;
        None
    }
}

impl<P: Peers> new::Peers for P {
    fn send(&mut self, to: &[NodeId], message: envelope::PeerMessage) {
        match PeerMessage::of(message) {
            Ok(message) => Peers::send(self, to, message),
            Err(report) => self.report(to, &report),
        }
    }

    fn protocol(&self, peer: NodeId) -> Option<u16> {
        Peers::takes_reports(self, peer).then_some(SITES_PROTOCOL)
    }

    fn has_expired_certificate(&self) -> bool {
        Peers::has_expired_certificate(self)
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        Peers::backlogged(self)
    }

    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        Peers::bulk_lane(self, peer)
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Peers::reach(self, peer)
    }

    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        Peers::dialled_by(self, node)
    }
}

/// Sends a node's outgoing messages over SSH.
pub struct Departures {
    /// The SSH connections to all peers.
    pub links: Arc<SshLinks>,
    /// The handler for incoming messages, which also tracks the message types that each peer
    /// supports.
    pub arrivals: Arc<Arrivals>,
}

impl Departures {
    fn current(&self) -> departures::Departures {
        departures::Departures {
            links: Arc::clone(&self.links),
            arrivals: Arc::clone(&self.arrivals),
        }
    }
}

impl Peers for Departures {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        new::Peers::send(&mut self.current(), to, message.into());
    }

    fn report(&mut self, to: &[NodeId], report: &Report) {
        new::Peers::send(&mut self.current(), to, report.clone().into());
    }

    fn takes_reports(&self, peer: NodeId) -> bool {
        new::Peers::protocol(&self.current(), peer) >= Some(CONDITIONS_PROTOCOL)
    }

    fn has_expired_certificate(&self) -> bool {
        new::Peers::has_expired_certificate(&self.current())
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        new::Peers::backlogged(&self.current())
    }

    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        new::Peers::bulk_lane(&self.current(), peer)
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        new::Peers::reach(&self.current(), peer)
    }

    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        new::Peers::dialled_by(&self.current(), node)
    }
}

/// Selects which of the connections to a peer carries this message, given its size in bytes.
pub fn lane(message: &PeerMessage, bytes: usize) -> Lane {
    departures::lane(&message.clone().into(), bytes)
}
