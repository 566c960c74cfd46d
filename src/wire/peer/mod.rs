//! Everything that one node may send to another, as the body of a frame of kind message.
//!
//! The second byte gives the kind:
//!
//! * `message`: the protocol.
//! * `rollback`: the highest pledge that the sender saw from the receiver.
//! * `store_call`: requests of a node without a store, and the answers; `store_question` rides on
//!   it.
//! * `trace_call`: recorded events about a slot.
//! * `snapshot_call` and `store_claim`: snapshots and the state of stores.
//! * `member_call`: membership.
//!
//! `gossip` has connections of its own.

pub mod gossip;
pub mod member_call;
pub mod message;
mod rollback;
pub mod snapshot_call;
pub mod store_call;
pub(crate) mod store_claim;
pub(crate) mod store_question;
pub mod trace_call;

use super::DecodeError;
use crate::paxos::message::Message;
use crate::paxos::rollback::HighestPledge;
use bytes::Bytes;
use member_call::MemberMessage;
use message::{decode_message, encode_message};
use snapshot_call::SnapshotMessage;
use store_call::{Either, StoreAnswer, StoreCall};
use trace_call::TraceMessage;

/// See the module's documentation.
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

/// The message as a frame's body.
pub fn encode_peer(message: &PeerMessage) -> Bytes {
    let mut out = Vec::new();
    match message {
        PeerMessage::Paxos(message) => return encode_message(message),
        PeerMessage::RollbackCheck(seen) => rollback::encode_rollback_check(*seen, &mut out),
        PeerMessage::Call(call) => store_call::encode_call(call, &mut out),
        PeerMessage::Answer(answer) => store_call::encode_answer(answer, &mut out),
        PeerMessage::Trace(message) => trace_call::encode_trace(message, &mut out),
        PeerMessage::Snapshot(message) => snapshot_call::encode_snapshot(message, &mut out),
        PeerMessage::Members(message) => member_call::encode_members(message, &mut out),
    }
    Bytes::from(out)
}

/// Reads a message back. Values stay slices of `input`.
///
/// # Errors
/// When the bytes are not a message of a known version.
pub fn decode_peer(input: &Bytes) -> Result<PeerMessage, DecodeError> {
    match input.get(1) {
        Some(store_call::FIRST_KIND..=store_call::LAST_KIND) => store_call::decode_either(input)
            .map(|either| match either {
                Either::Call(call) => PeerMessage::Call(call),
                Either::Answer(answer) => PeerMessage::Answer(answer),
            }),
        Some(trace_call::FIRST_KIND..=trace_call::LAST_KIND) => {
            trace_call::decode_trace(input).map(PeerMessage::Trace)
        }
        Some(snapshot_call::FIRST_KIND..=snapshot_call::LAST_KIND) => {
            snapshot_call::decode_snapshot(input).map(PeerMessage::Snapshot)
        }
        Some(member_call::FIRST_KIND..=member_call::LAST_KIND) => {
            member_call::decode_members(input).map(PeerMessage::Members)
        }
        Some(&rollback::KIND) => {
            rollback::decode_rollback_check(input).map(PeerMessage::RollbackCheck)
        }
        _ => decode_message(input).map(PeerMessage::Paxos),
    }
}
