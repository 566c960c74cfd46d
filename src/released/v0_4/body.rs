//! `wire::peer::body`: the messages between nodes, without the reports.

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
    /// Each of today's messages is either one of these or a report.
    pub(super) fn of(message: new::PeerMessage) -> Result<PeerMessage, Report> {
        match message {
            new::PeerMessage::Paxos(it) => Ok(Self::Paxos(it)),
            new::PeerMessage::RollbackCheck(it) => Ok(Self::RollbackCheck(it)),
            new::PeerMessage::Call(it) => Ok(Self::Call(it)),
            new::PeerMessage::Answer(it) => Ok(Self::Answer(it)),
            new::PeerMessage::Trace(it) => Ok(Self::Trace(it)),
            new::PeerMessage::Snapshot(it) => Ok(Self::Snapshot(it)),
            new::PeerMessage::Members(it) => Ok(Self::Members(it)),
            new::PeerMessage::Condition(it) => Err(Report::Condition(it)),
            new::PeerMessage::Padding(it) => Err(Report::Padding(it)),
            new::PeerMessage::Sites(it) => Err(Report::Sites(it)),
        }
    }
}

/// The message as a frame's body, for a peer that speaks this protocol.
pub fn encode_peer(message: &PeerMessage, protocol: u16) -> Bytes {
    new::encode_peer(&message.clone().into(), protocol)
}

/// Reads a message back. Values stay slices of `input`.
pub fn decode_peer(input: &Bytes) -> Result<PeerMessage, DecodeError> {
    PeerMessage::of(new::decode_peer(input)?)
        .map_err(|_| DecodeError::Kind { what: "message", found: input[1] })
}
