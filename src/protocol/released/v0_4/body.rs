//! Preserves the public API that the module `wire::peer::body` had in release 0.4. It defines the
//! messages between nodes. In that API, health and latency reports are not variants of
//! `PeerMessage`, but have their own type, `Report`.

use super::report::Report;
use crate::paxos::message::Message;
use crate::paxos::rollback::HighestPledge;
use crate::wire::DecodeError;
use crate::wire::peer::envelope as new;
use crate::wire::peer::member_call::MemberMessage;
use crate::wire::peer::snapshot_call::SnapshotMessage;
use crate::wire::peer::store_call::{StoreAnswer, StoreCall};
use crate::wire::peer::trace_call::TraceMessage;
use bytes::Bytes;

/// A message between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A Paxos protocol message.
    Paxos(Message<Bytes>),
    /// The highest promise or vote that the sender has seen from the receiver. The receiver uses it
    /// to detect that its own disk was rolled back.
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

impl From<PeerMessage> for new::PeerMessage {
    fn from(message: PeerMessage) -> Self {
        match message {
            PeerMessage::Paxos(it) => Self::Paxos(it),
            PeerMessage::RollbackCheck(it) => Self::RollbackCheck(it),
            PeerMessage::Call(it) => Self::Call(it),
            PeerMessage::Answer(it) => Self::Answer(it),
            PeerMessage::Trace(it) => Self::Trace(it),
            PeerMessage::Snapshot(it) => Self::Snapshot(it),
            PeerMessage::Members(it) => Self::Members(it),
        }
    }
}

impl PeerMessage {
    /// Converts from the current type. Returns `Err` for the messages that version 0.4 represents
    /// as a `Report`.
    #[doc(hidden)] // Internal.
    pub fn of(message: new::PeerMessage) -> Result<PeerMessage, Report> {
        match message {
            new::PeerMessage::Paxos(it) => Ok(Self::Paxos(it)),
            new::PeerMessage::RollbackCheck(it) => Ok(Self::RollbackCheck(it)),
            new::PeerMessage::Call(it) => Ok(Self::Call(it)),
            new::PeerMessage::Answer(it) => Ok(Self::Answer(it)),
            new::PeerMessage::Trace(it) => Ok(Self::Trace(it)),
            new::PeerMessage::Snapshot(it) => Ok(Self::Snapshot(it)),
            new::PeerMessage::Members(it) => Ok(Self::Members(it)),
            new::PeerMessage::Condition(it) => Err(Report::Condition(it)),
            new::PeerMessage::LinkTest(it) => Err(Report::Padding(it.bytes)),
            new::PeerMessage::History(_) => Err(Report::Padding(0)),
            new::PeerMessage::Padding(it) => Err(Report::Padding(it)),
            new::PeerMessage::Sites(it) => Err(Report::Sites(it)),
        }
    }
}

/// Encodes the message as a frame body for a peer that uses the given protocol version.
pub fn encode_peer(message: &PeerMessage, protocol: u16) -> Bytes {
    new::encode_peer(&message.clone().into(), protocol)
}

/// Decodes a message. The byte strings in the result share the memory of `input` instead of being
/// copied.
pub fn decode_peer(input: &Bytes) -> Result<PeerMessage, DecodeError> {
    PeerMessage::of(new::decode_peer(input)?)
        .map_err(|_| DecodeError::Kind { what: "message", found: input[1] })
}
