//! From the node to its SSH links: messages become frames, each on the lane that suits it.

use super::links::Arrivals;
use crate::node::state::peers::Peers;
use crate::paxos::ballot::NodeId;
use crate::paxos::lanes::{BULK_BYTES, BulkLane};
use crate::paxos::message::{Message, Statement};
use crate::store::answer::Answer;
use crate::store::request::Response;
use crate::transport::Lane;
use crate::transport::peers::routes::Reach;
use crate::transport::peers::{PeerAddress, Peers as SshLinks};
use crate::wire::frame::{CONDITIONS_PROTOCOL, PROTOCOL_VERSIONS};
use crate::wire::peer::envelope::{PeerMessage, encode_peer};
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::store_call::{StoreAnswer, StoreCall};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A question about a few keys of usual length is shorter.
const SHORT_QUESTION_BYTES: usize = 1024;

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
        Some(self.arrivals.with_received(peer, self.links.bulk_lane(peer)?))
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
        PeerMessage::Padding(_) => Lane::Bulk,
        PeerMessage::Condition(_) | PeerMessage::Sites(_) => Lane::Consensus,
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
    use super::*;
    use crate::wire::client_request::{LeaseId, LeaseInfo};

    #[test]
    fn the_answer_to_a_renewal_passes_those_to_reads() {
        let lease = Response::Lease(LeaseInfo::fresh(LeaseId(1), 5));
        let lanes = [lease, Response::Written { revision: 1 }].map(|response| {
            let answer = Answer::Response(response);
            lane(&PeerMessage::Answer(StoreAnswer::Answered { token: 1, answer }), 50)
        });
        assert_eq!(lanes, [Lane::Consensus, Lane::Bulk]);
    }
}
