//! The encoding of the peer messages for `paxos trace`, which shows how a slot was chosen. Each
//! node keeps recent protocol events in its *recorder*, an in-memory ring buffer. These messages
//! collect a slot's events from the nodes. They are not part of Paxos.
//!
//! Each event is sent as the same JSON object that the CLI prints. That format is already stable
//! and extensible, and its size does not matter because a slot has only a few events.

use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_interface::command::show::event::ProtocolEvent;
use serde::{Deserialize, Serialize};

const TRACE: &str = "trace of a slot";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

// The *kind* byte identifies a message's type. Its values must be unique among all peer messages.
const REQUEST: u8 = 40;
const RESPONSE: u8 = 41;

/// This module decodes the kinds from `FIRST_KIND` to [`LAST_KIND`].
pub(super) const FIRST_KIND: u8 = REQUEST;
pub(super) const LAST_KIND: u8 = RESPONSE;

/// The maximum number of events that one node reports for one slot. A slot that is chosen at the
/// first attempt has about a dozen.
pub const EVENTS_MAX: usize = 256;

/// The maximum size of an encoded event. It allows for an event that lists every member's name.
const EVENT_BYTES_MAX: usize = 64 << 10;

/// A trace request or response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceMessage {
    /// Asks for the events about a slot.
    Ask {
        /// A request id, which the receiver copies into its response.
        token: u64,
        /// The slot to trace.
        slot: u64,
    },
    /// The response to `Ask`.
    Told {
        /// The request's token.
        token: u64,
        /// The slot's events, in the order in which they were recorded. At most [`EVENTS_MAX`].
        events: Vec<ProtocolEvent>,
        /// Whether the recorder may have dropped some of the slot's events.
        forgot: bool,
    },
}

/// Fields: token, slot.
#[derive(Serialize, Deserialize)]
struct WireTraceRequest(u64, u64);

/// Fields: token, events as JSON, whether events may have been dropped.
#[derive(Serialize, Deserialize)]
struct WireTraceResponse(u64, Vec<String>, bool);

pub(super) fn encode_trace(message: &TraceMessage, out: &mut Vec<u8>) {
    match message {
        TraceMessage::Ask { token, slot } => {
            encode(VERSION, REQUEST, &WireTraceRequest(*token, *slot), out)
        }
        TraceMessage::Told { token, events, forgot } => {
            let events = events.iter().map(ProtocolEvent::to_json).collect();
            encode(VERSION, RESPONSE, &WireTraceResponse(*token, events, *forgot), out);
        }
    }
}

pub(super) fn decode_trace(input: &[u8]) -> Result<TraceMessage, DecodeError> {
    let (kind, fields) = split(TRACE, VERSION, input)?;
    match kind {
        REQUEST => {
            let WireTraceRequest(token, slot) = decode(TRACE, fields)?;
            Ok(TraceMessage::Ask { token, slot })
        }
        RESPONSE => {
            let WireTraceResponse(token, events, forgot) = decode(TRACE, fields)?;
            if events.len() > EVENTS_MAX || events.iter().any(|e| e.len() > EVENT_BYTES_MAX) {
                return Err(DecodeError::invalid(TRACE, "it is too large for one slot"));
            }
            let event = |text: &String| serde_json::from_str(text);
            let events = events.iter().map(event).collect::<Result<_, _>>();
            let events = events.map_err(|error| DecodeError::invalid(TRACE, error))?;
            Ok(TraceMessage::Told { token, events, forgot })
        }
        found => Err(DecodeError::Kind { what: TRACE, found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::command::show::event::{Direction, Moment, What};

    fn event() -> ProtocolEvent {
        ProtocolEvent {
            at: Moment(1),
            node: "a1".to_owned(),
            seq: None,
            event: Direction::Local,
            what: What::Learned,
            peers: Vec::new(),
            ballot: None,
            counter: None,
            proposer: None,
            first: Some(1),
            last: Some(2),
            votes: None,
            promised: None,
            detail: None,
        }
    }

    #[test]
    fn questions_and_answers_round_trip() {
        for message in [
            TraceMessage::Ask { token: 7, slot: u64::MAX },
            TraceMessage::Told { token: 7, events: vec![event(); 2], forgot: true },
        ] {
            let mut bytes = Vec::new();
            encode_trace(&message, &mut bytes);
            assert_eq!(decode_trace(&bytes), Ok(message));
            bytes.push(0);
            assert!(decode_trace(&bytes).is_err());
        }
    }

    #[test]
    fn the_layout_is_stable() {
        let mut bytes = Vec::new();
        encode_trace(&TraceMessage::Ask { token: 7, slot: 8 }, &mut bytes);
        assert_eq!(bytes, [1, 40, 0x92, 7, 8]);
        bytes.clear();
        encode_trace(
            &TraceMessage::Told { token: 7, events: Vec::new(), forgot: false },
            &mut bytes,
        );
        assert_eq!(bytes, [1, 41, 0x93, 7, 0x90, 0xC2]);
    }

    #[test]
    fn answers_beyond_the_limits_are_refused() {
        let mut bytes = Vec::new();
        let events = vec![event(); EVENTS_MAX + 1];
        encode_trace(&TraceMessage::Told { token: 7, events, forgot: false }, &mut bytes);
        assert!(matches!(decode_trace(&bytes), Err(DecodeError::Invalid { .. })));
        bytes.clear();
        encode(VERSION, RESPONSE, &WireTraceResponse(7, vec!["{}".to_owned()], false), &mut bytes);
        assert!(matches!(decode_trace(&bytes), Err(DecodeError::Invalid { .. })));
    }
}
