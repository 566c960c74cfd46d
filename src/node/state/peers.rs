//! How a node reaches other nodes: over SSH in production, and in memory in tests.

use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::BulkLane;
use crate::transport::peers::PeerAddress;
use crate::transport::peers::routes::Reach;
use crate::wire::peer::envelope::PeerMessage;
use std::collections::BTreeSet;

/// The way to other nodes. It may drop, duplicate, delay and reorder, but not invent.
pub trait Peers {
    /// Sends one message to each of `to`. Never blocks; what does not fit is dropped.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// Whether this peer understands reports of conditions, which older versions do not.
    fn takes_reports(&self, peer: NodeId) -> bool;
    /// Whether a certificate by which peers and clients know this node has expired.
    fn has_expired_certificate(&self) -> bool;
    /// The peers for which earlier messages still wait to be sent.
    fn backlogged(&self) -> BTreeSet<NodeId>;
    /// The progress of large messages to and from a peer; none if this way cannot tell.
    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane>;
    /// Whether a node, which may be this one, answers at an address; none if this way to other
    /// nodes cannot tell. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach>;
    /// If a node, which may be this one, dials out: the other such nodes that it has dialled and is
    /// linked to, with the addresses.
    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>>;
}
