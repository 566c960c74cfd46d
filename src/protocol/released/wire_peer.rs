//! The type for messages between nodes, as earlier releases exported it. It is kept for backward
//! compatibility.

use super::store_call::{StoreAnswer, StoreCall};
use super::v0_4::body;
use super::wire_member_call::MemberMessage;
use crate::paxos::message::Message;
use crate::paxos::rollback::HighestPledge;
use crate::wire::DecodeError;
use crate::wire::frame::GOSSIP_PROTOCOL;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::trace_call::TraceMessage;
use bytes::Bytes;

/// A message between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A Paxos protocol message.
    Paxos(Message<Bytes>),
    /// The highest promise or vote that the receiver has made, as far as the sender knows. If the
    /// receiver has no record of it, the receiver's disk was rolled back.
    RollbackCheck(HighestPledge),
    /// A request to a learner from a node that stores no data.
    Call(StoreCall),
    /// A learner's response to a `Call`.
    Answer(StoreAnswer),
    /// A request or response for the protocol events recorded about a slot.
    Trace(TraceMessage),
    /// A snapshot transfer message.
    Snapshot(SnapshotMessage),
    /// A membership message.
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

/// Encodes the message as a frame body.
pub fn encode_peer(message: &PeerMessage) -> Bytes {
    body::encode_peer(&message.clone().into(), GOSSIP_PROTOCOL)
}

/// Decodes a message. The payloads in the result share the buffer of `input` instead of being
/// copied.
///
/// # Errors
/// Fails if the input is malformed or has an unknown version.
pub fn decode_peer(input: &Bytes) -> Result<PeerMessage, DecodeError> {
    body::decode_peer(input).map(PeerMessage::from)
}
