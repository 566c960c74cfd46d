//! The events that released messages become.

use super::body::PeerMessage;
use super::report::Report;
use crate::node::state::event::Event;
use crate::paxos::ballot::NodeId;

impl Event {
    /// A peer's message has arrived.
    pub fn message(from: NodeId, message: PeerMessage) -> Event {
        match message {
            PeerMessage::Paxos(message) => Event::Peer(from, message),
            PeerMessage::RollbackCheck(seen) => Event::RollbackCheck(from, seen),
            PeerMessage::Call(call) => Event::StoreCall(from, call),
            PeerMessage::Answer(answer) => Event::StoreAnswer(from, answer),
            PeerMessage::Trace(message) => Event::TraceMessage(from, message),
            PeerMessage::Snapshot(message) => Event::SnapshotMessage(from, message),
            PeerMessage::Members(message) => Event::Members(from, message),
        }
    }

    /// A peer's report has arrived. Padding is no event.
    pub fn report(from: NodeId, report: Report) -> Option<Event> {
        match report {
            Report::Condition(condition) => Some(Event::Condition(from, condition)),
            Report::Sites(message) => Some(Event::Sites(from, message)),
            Report::Padding(_) => None,
        }
    }
}
