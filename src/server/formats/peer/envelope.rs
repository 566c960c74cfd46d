//! `PeerMessage`, the enum of the messages that nodes send to each other. A message is sent as the
//! body of a `FrameKind::Message` frame. The second byte of the body identifies the kind of
//! message, and thus the module that decodes it.

use super::condition::Condition;
use super::history::{self, HistoryMessage};
use super::link_test::{self, TestTransfer};
use super::member_call::MemberMessage;
use super::message::{decode_message, encode_message};
use super::sites::SiteMessage;
use super::snapshot_call::SnapshotMessage;
use super::store_call::{CallOrResponse, StoreAnswer, StoreCall};
use super::trace_call::TraceMessage;
use super::{condition, member_call, rollback, sites, snapshot_call, store_call, trace_call};
use bytes::Bytes;
use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::paxos::message::Message;
use paxos_ssh_core::paxos::rollback::HighestPledge;

/// A message between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A message of the Paxos protocol.
    Paxos(Message<Bytes>),
    /// Tells a node the highest promise or vote that it is known to have sent. If that promise or
    /// vote is missing from the node's own log, the node knows that its log was rolled back.
    RollbackCheck(HighestPledge),
    /// A request or response with which two nodes compare their chosen entries.
    History(HistoryMessage),
    /// A request to a learner (a node that stores the data) from a node that stores no data.
    Call(StoreCall),
    /// A learner's response to a `Call`.
    Answer(StoreAnswer),
    /// A request or response for the recorded protocol events of a slot.
    Trace(TraceMessage),
    /// A message that announces or transfers a snapshot.
    Snapshot(SnapshotMessage),
    /// A message about cluster membership.
    Members(MemberMessage),
    /// A report of the sender's own faults. It replaces the sender's previous report.
    Condition(Condition),
    /// The given number of padding bytes, sent to test the connection that carries large messages.
    Padding(usize),
    /// A request or response of a bandwidth test. To measure its incoming bandwidth, a node asks a
    /// peer to send it padding bytes.
    LinkTest(TestTransfer),
    /// A message about round-trip times between nodes, or about which site should host the leader.
    Sites(SiteMessage),
}

/// Encodes a message for a peer.
pub fn encode_peer(message: &PeerMessage) -> Bytes {
    let mut out = Vec::new();
    match message {
        PeerMessage::Paxos(message) => return encode_message(message),
        PeerMessage::RollbackCheck(seen) => rollback::encode_rollback_check(*seen, &mut out),
        PeerMessage::History(message) => history::encode_history(*message, &mut out),
        PeerMessage::Call(call) => store_call::encode_call(call, &mut out),
        PeerMessage::Answer(answer) => store_call::encode_response(answer, &mut out),
        PeerMessage::Trace(message) => trace_call::encode_trace(message, &mut out),
        PeerMessage::Snapshot(message) => snapshot_call::encode_snapshot(message, &mut out),
        PeerMessage::Members(message) => member_call::encode_members(message, &mut out),
        PeerMessage::Condition(report) => condition::encode_condition(report, &mut out),
        PeerMessage::LinkTest(test) => link_test::encode_test(*test, &mut out),
        PeerMessage::Padding(bytes) => condition::encode_padding(*bytes, &mut out),
        PeerMessage::Sites(message) => sites::encode_sites(message, &mut out),
    }
    Bytes::from(out)
}

/// Decodes a message. Values in the message refer to the buffer of `input` instead of being copied.
///
/// # Errors
/// Fails if the input is not a valid message of a known version.
pub fn decode_peer(input: &Bytes) -> Result<PeerMessage, DecodeError> {
    match input.get(1) {
        Some(
            store_call::FIRST_KIND..=store_call::LAST_KIND
            | store_call::GET_TIME..=store_call::TIME
            | store_call::REQUEST..=store_call::RESPONSE,
        ) => store_call::decode_either(input).map(|either| match either {
            CallOrResponse::Call(call) => PeerMessage::Call(call),
            CallOrResponse::Response(answer) => PeerMessage::Answer(answer),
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
        Some(history::REQUEST..=history::RESPONSE_WITH_DIFFERENCE) => {
            history::decode_history(input).map(PeerMessage::History)
        }
        Some(&condition::CONDITION) => {
            condition::decode_condition(input).map(PeerMessage::Condition)
        }
        Some(&link_test::KIND) => link_test::decode_test(input).map(PeerMessage::LinkTest),
        Some(&condition::PADDING) => condition::decode_padding(input).map(PeerMessage::Padding),
        Some(sites::FIRST_KIND..=sites::LAST_KIND) => {
            sites::decode_sites(input).map(PeerMessage::Sites)
        }
        _ => decode_message(input).map(PeerMessage::Paxos),
    }
}
