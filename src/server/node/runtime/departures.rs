//! Sends the node's messages to its peers over SSH. Each message is encoded and assigned to a
//! *lane*: one of several connections to the peer, which keep large messages from delaying urgent
//! ones.

use super::links::Arrivals;
use crate::formats::peer::envelope::{PeerMessage, encode_peer};
use crate::formats::peer::snapshot_call::SnapshotMessage;
use crate::formats::peer::store_call::{StoreAnswer, StoreCall};
use crate::network::Lane;
use crate::network::peers::routes::Reach;
use crate::network::peers::{PeerAddress, Peers as SshLinks};
use crate::network::processes::LinkFindings;
use crate::node::state::peers::Peers;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::lanes::{BULK_BYTES, BulkLane};
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::store::answer::Answer;
use paxos_ssh_core::store::request::Response;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A client's query that is forwarded to a peer uses the bulk lane if it is larger than this. A
/// query for a few keys of typical length is smaller.
const SHORT_QUERY_BYTES: usize = 1024;

/// The production implementation of `Peers`, which sends over SSH.
pub struct Departures {
    /// The SSH connections to all peers.
    pub links: Arc<SshLinks>,
    /// The receiving side, which knows each peer's protocol version.
    pub arrivals: Arc<Arrivals>,
}

impl Peers for Departures {
    fn send(&mut self, to: &[NodeId], message: PeerMessage) {
        let body = encode_peer(&message);
        let lane = lane(&message, body.len());
        for peer in to {
            self.links.send(*peer, lane, body.clone());
        }
    }

    fn protocol(&self, peer: NodeId) -> Option<u16> {
        self.arrivals.protocols().get(&peer).copied()
    }

    fn has_expired_certificate(&self) -> bool {
        self.links.has_expired_certificate()
    }

    fn backlogged(&self) -> BTreeSet<NodeId> {
        self.links.backlogged()
    }

    fn bulk_lane(&self, peer: NodeId) -> Option<BulkLane> {
        Some(self.arrivals.with_received(peer, self.links.bulk_lane(peer)?))
    }

    fn reach(&self, peer: &PeerAddress) -> Option<Reach> {
        Some(self.links.reach(peer))
    }

    fn dialled_by(&self, node: NodeId) -> Option<Vec<(NodeId, String)>> {
        self.links.dialled_by(node)
    }

    fn set_fenced(&self, is_fenced: bool) {
        self.links.set_fenced(is_fenced);
    }

    fn findings(&self) -> BTreeMap<NodeId, LinkFindings> {
        self.links.findings()
    }
}

/// Selects the lane for a message whose encoded size is `bytes`.
///
/// Catch-up entries, read results, traces and large values use the bulk lane. Snapshot chunks have
/// their own lane, and everything else uses the consensus lane. Messages on different lanes may be
/// reordered, which the protocol tolerates.
pub fn lane(message: &PeerMessage, bytes: usize) -> Lane {
    // The first arm that matches decides, so a large message of most kinds takes the bulk lane.
    match message {
        PeerMessage::Snapshot(SnapshotMessage::Piece { bytes, .. }) if !bytes.is_empty() => {
            Lane::Snapshots
        }
        PeerMessage::Padding(_) => Lane::Bulk,
        PeerMessage::LinkTest(test) if test.is_response => Lane::Bulk,
        PeerMessage::LinkTest(_) | PeerMessage::Condition(_) | PeerMessage::Sites(_) => {
            Lane::Consensus
        }
        _ if bytes > BULK_BYTES && !planted!(ValuesDelayVotes) => Lane::Bulk,
        // Clients can send any number of large queries. Keep those off the consensus lane, where
        // they would delay votes.
        PeerMessage::Call(StoreCall::Ask { question: query, .. })
            if query.request.bytes() > SHORT_QUERY_BYTES =>
        {
            Lane::Bulk
        }
        // `Passed` tells a node without a store that a write fits in the store, and the write waits
        // for that response. Similarly, a lease may expire if the response to its renewal is
        // delayed. Neither may wait behind large responses.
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
        | PeerMessage::History(_)
        | PeerMessage::Call(_)
        | PeerMessage::Answer(_)
        | PeerMessage::Members(_) => Lane::Consensus,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::wire::client_request::{LeaseId, LeaseInfo};

    #[test]
    fn a_renewal_response_overtakes_read_responses() {
        let lease = Response::Lease(LeaseInfo::fresh(LeaseId(1), 5));
        let lanes = [lease, Response::Written { revision: 1 }].map(|response| {
            let answer = Answer::Response(response);
            lane(&PeerMessage::Answer(StoreAnswer::Answered { token: 1, answer }), 50)
        });
        assert_eq!(lanes, [Lane::Consensus, Lane::Bulk]);
    }
}
