//! Messages between nodes as they were released.

use super::store_call::{StoreAnswer, StoreCall};
use super::wire_member_call::MemberMessage;
use crate::paxos::message::Message;
use crate::paxos::rollback::HighestPledge;
use crate::wire::DecodeError;
use crate::wire::frame::GOSSIP_PROTOCOL;
use crate::wire::peer::body;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::trace_call::TraceMessage;
use bytes::Bytes;

/// A message between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// The protocol.
    Paxos(Message<Bytes>),
    /// What the sender saw the receiver's acceptor pledge.
    RollbackCheck(HighestPledge),
    /// A question to a node with a store.
    Call(StoreCall),
    /// The answer to a call.
    Answer(StoreAnswer),
    /// What the recorders know of a slot.
    Trace(TraceMessage),
    /// About snapshots.
    Snapshot(SnapshotMessage),
    /// About the members.
    Members(MemberMessage),
}

impl From<PeerMessage> for body::PeerMessage {
    fn from(message: PeerMessage) -> Self {
        match message {
            PeerMessage::Paxos(it) => Self::Paxos(it),
            PeerMessage::RollbackCheck(it) => Self::RollbackCheck(it),
            PeerMessage::Call(it) => Self::Call(it.into()),
            PeerMessage::Answer(it) => Self::Answer(it.into()),
            PeerMessage::Trace(it) => Self::Trace(it),
            PeerMessage::Snapshot(it) => Self::Snapshot(it),
            PeerMessage::Members(it) => Self::Members(it.into()),
        }
    }
}

impl From<body::PeerMessage> for PeerMessage {
    fn from(message: body::PeerMessage) -> Self {
        match message {
            body::PeerMessage::Paxos(it) => Self::Paxos(it),
            body::PeerMessage::RollbackCheck(it) => Self::RollbackCheck(it),
            body::PeerMessage::Call(it) => Self::Call(it.into()),
            body::PeerMessage::Answer(it) => Self::Answer(it.into()),
            body::PeerMessage::Trace(it) => Self::Trace(it),
            body::PeerMessage::Snapshot(it) => Self::Snapshot(it),
            body::PeerMessage::Members(it) => Self::Members(it.into()),
        }
    }
}

/// The message as a frame's body.
pub fn encode_peer(message: &PeerMessage) -> Bytes {
    body::encode_peer(&message.clone().into(), GOSSIP_PROTOCOL)
}

/// Reads a message back. Values stay slices of `input`.
///
/// # Errors
/// When the bytes are not a message of a known version.
pub fn decode_peer(input: &Bytes) -> Result<PeerMessage, DecodeError> {
    body::decode_peer(input).map(PeerMessage::from)
}
