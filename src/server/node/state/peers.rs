//! How a node reaches other nodes: over SSH in production, and in memory in tests.

use crate::formats::peer::envelope::PeerMessage;
use crate::network::peers::PeerAddress;
use crate::network::peers::routes::Reach;
use crate::network::processes::LinkFindings;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::BulkLane;
use std::collections::{BTreeMap, BTreeSet};

/// The transport to other nodes. It may drop, duplicate, delay and reorder messages, but must not
/// forge them.
pub trait Peers {
    /// Sends a message to each node in `to`. Never blocks: the message is dropped if a queue is
    /// full.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// Returns the protocol version from the latest handshake with the peer, or `None` if there was
    /// no handshake yet.
    fn protocol(&self, peer: NodeId) -> Option<u16>;
    /// Returns whether a certificate that identifies this node to peers and clients has expired.
    fn has_expired_certificate(&self) -> bool;
    /// Returns the peers that still have unsent messages queued.
    fn backlogged(&self) -> BTreeSet<NodeId>;
    /// Returns the progress of large messages to and from a peer, or `None` if the transport does
    /// not track it.
    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane>;
    /// Returns whether a node (possibly this node) is reachable at the given address, or `None` if
    /// the transport cannot test that. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach>;
    /// Reports on the connections between *dial-out* nodes. Such a node opens its connections
    /// itself, because some peers cannot connect to it, for example through NAT.
    ///
    /// If `node` is a dial-out node, returns the other dial-out nodes that it has managed to
    /// connect to, with their addresses. Otherwise returns `None`. `node` may be the local node.
    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>>;
    /// Tells the transport whether this node is *fenced*: barred from voting because its log has
    /// lost data. Peers use this flag if two processes claim to be the same node. They then prefer
    /// the process that is not fenced.
    fn set_fenced(&self, _is_fenced: bool) {}
    /// Returns the problems that the transport has observed with each node, such as a missing
    /// connection, or two processes running as the same node.
    fn findings(&self) -> BTreeMap<NodeId, LinkFindings> {
        BTreeMap::new()
    }
}
