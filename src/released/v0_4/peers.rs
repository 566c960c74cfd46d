//! The `Peers` that has a separate method for reports, and its implementation over SSH.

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
use crate::wire::peer::envelope;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The way to other nodes. It may drop, duplicate, delay and reorder, but not invent.
pub trait Peers {
    /// Sends one message to each of `to`. Never blocks; what does not fit is dropped.
    fn send(&mut self, to: &[NodeId], message: PeerMessage);
    /// The same for a report. This way need not carry them.
    fn report(&mut self, to: &[NodeId], report: &Report) {
        let _ = (to, report);
    }
    /// Whether reports get to this peer: older programs know none.
    fn takes_reports(&self, peer: NodeId) -> bool {
        let _ = peer;
        false
    }
    /// Whether a certificate by which peers and clients know this node has expired.
    fn has_expired_certificate(&self) -> bool {
        false
    }
    /// The peers for which earlier messages still wait to be sent.
    fn backlogged(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// The progress of large messages to and from a peer; none if this way cannot tell.
    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        let _ = peer;
        None
    }
    /// Whether a node, which may be this one, answers at an address; none if this way to other
    /// nodes cannot tell. Never blocks.
    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        let _ = peer;
        None
    }
    /// If a node, which may be this one, dials out: the other such nodes that it has dialled and is
    /// linked to, with the addresses.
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

    fn takes_reports(&self, peer: NodeId) -> bool {
        Peers::takes_reports(self, peer)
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

/// The node's way to its peers.
pub struct Departures {
    /// To all peers.
    pub links: Arc<SshLinks>,
    /// Knows which messages a peer can read.
    pub arrivals: Arc<Arrivals>,
}

impl Departures {
    fn today(&self) -> departures::Departures {
        departures::Departures {
            links: Arc::clone(&self.links),
            arrivals: Arc::clone(&self.arrivals),
        }
    }
}

impl Peers for Departures {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        new::Peers::send(&mut self.today(), to, message.into());
    }

    fn report(&mut self, to: &[NodeId], report: &Report) {
        new::Peers::send(&mut self.today(), to, report.clone().into());
    }

    fn takes_reports(&self, peer: NodeId) -> bool {
        new::Peers::takes_reports(&self.today(), peer)
    }

    fn has_expired_certificate(&self) -> bool {
        new::Peers::has_expired_certificate(&self.today())
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        new::Peers::backlogged(&self.today())
    }

    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        new::Peers::bulk_lane(&self.today(), peer)
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        new::Peers::reach(&self.today(), peer)
    }

    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        new::Peers::dialled_by(&self.today(), node)
    }
}

/// By which connection a message of this size goes.
pub fn lane(message: &PeerMessage, bytes: usize) -> Lane {
    departures::lane(&message.clone().into(), bytes)
}
