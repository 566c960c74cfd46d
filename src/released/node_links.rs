//! A node's way to its peers, for released messages.

use super::wire_peer::PeerMessage;
use crate::node::runtime::links;
use crate::node::state::world;
use crate::paxos::ballot::NodeId;
use crate::transport::Lane;
use crate::transport::peers::routes::Reach;
use crate::transport::peers::{PeerAddress, Peers as SshLinks};
use crate::wire::peer::body;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The way to other nodes. It may drop, duplicate, delay and reorder, but not invent.
pub trait Peers {
    /// Sends one message to each of `to`. Never blocks; what does not fit is dropped.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// The peers for which earlier messages still wait to be sent.
    fn backlogged(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// Whether a node, which may be this one, answers at an address; none if this way to other
    /// nodes cannot tell. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        let _ = peer;
        None
    }
}

impl<P: Peers> world::Peers for P {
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

/// The node's way to its peers.
pub struct Departures {
    /// To all peers.
    pub links: Arc<SshLinks>,
    /// Knows which messages a peer can read.
    pub arrivals: Arc<links::Arrivals>,
}

impl Peers for Departures {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        let (links, arrivals) = (Arc::clone(&self.links), Arc::clone(&self.arrivals));
        world::Peers::send(&mut links::Departures { links, arrivals }, to, message.into());
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        self.links.backlogged()
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Some(self.links.reach(peer))
    }
}

/// By which connection a message of this size goes.
pub fn lane(message: &PeerMessage, bytes: usize) -> Lane {
    links::lane(&message.clone().into(), bytes)
}
