//! The backward-compatible interface for sending messages to peers. It uses the `PeerMessage` type
//! of earlier releases.

use super::v0_4::peers as v0_4;
use super::wire_peer::PeerMessage;
use crate::node::runtime::links;
use crate::paxos::ballot::NodeId;
use crate::transport::Lane;
use crate::transport::peers::routes::Reach;
use crate::transport::peers::{PeerAddress, Peers as SshLinks};
use paxos_ssh_protocol::released::v0_4::body;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The transport to other nodes. It may drop, duplicate, delay or reorder messages, but never
/// fabricates them.
pub trait Peers {
    /// Sends the message to each node in `to`. Never blocks: if a send queue is full, the message
    /// is dropped.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// Returns the peers that still have messages in their send queues.
    fn backlogged(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// Returns whether a node (possibly this node) is reachable at the given address, or `None` if
    /// the transport cannot determine this. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        let _ = peer;
        None
    }
}

impl<P: Peers> v0_4::Peers for P {
    fn send(&mut self, to: &[NodeId], message: body::PeerMessage) {
        Peers::send(self, to, message.into());
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        Peers::backlogged(self)
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Peers::reach(self, peer)
    }
}

/// Sends a node's outgoing messages over SSH.
pub struct Departures {
    /// The SSH connections to all peers.
    pub links: Arc<SshLinks>,
    /// The handler for incoming messages, which also tracks the message types that each peer
    /// supports.
    pub arrivals: Arc<links::Arrivals>,
}

impl Peers for Departures {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        let (links, arrivals) = (Arc::clone(&self.links), Arc::clone(&self.arrivals));
        v0_4::Peers::send(&mut v0_4::Departures { links, arrivals }, to, message.into());
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        self.links.backlogged()
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Some(self.links.reach(peer))
    }
}

/// Selects which of the connections to a peer carries this message, given its size in bytes.
pub fn lane(message: &PeerMessage, bytes: usize) -> Lane {
    v0_4::lane(&message.clone().into(), bytes)
}
