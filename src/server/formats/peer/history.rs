//! The messages with which two nodes compare their chosen entries.

use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::Slot;

const WHAT: &str = "history comparison";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

// The kind bytes, which must be unique among all peer messages.
pub(super) const REQUEST: u8 = 49;
const RESPONSE: u8 = 50;
/// A response with the field `differs_at`. It requires version 9 of the peer protocol.
pub(super) const RESPONSE_WITH_DIFFERENCE: u8 = 51;

/// The slots that a comparison covers. There are none if `first` is above `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ComparedSlots {
    /// The first slot.
    pub first: Slot,
    /// The last slot.
    pub last: Slot,
    /// Whether the nodes are known to differ, and the requester is searching for the first slot at
    /// which they do.
    pub is_search: bool,
}

/// A request for the digest of some chosen entries, or its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryMessage {
    /// Requests the digest of these slots.
    Request(ComparedSlots),
    /// The response to a request.
    Response {
        /// The part of the requested slots that the sender knows.
        slots: ComparedSlots,
        /// The digest of their entries, or 0 if there are none.
        digest: u32,
        /// Set if the sender has stopped, because its log differs from the majority's at this slot.
        stopped_at: Option<Slot>,
        /// Set if the requester has chosen more slots than the sender's confirmed leader has
        /// proposed. The histories then differ, although no digest shows it. The value is the
        /// sender's last slot when it found that out.
        differs_at: Option<Slot>,
    },
}

/// Fields: `first`, `last`, `is_search`.
type WireSlots = (u64, u64, bool);

/// Fields: `slots`, `digest`, `stopped_at`.
type WireResponse = (WireSlots, u32, Option<u64>);

fn response((slots, digest, stopped_at): WireResponse, differs_at: Option<Slot>) -> HistoryMessage {
    let slots = ComparedSlots::from_wire(slots);
    HistoryMessage::Response { slots, digest, stopped_at: stopped_at.map(Slot), differs_at }
}

impl ComparedSlots {
    fn to_wire(self) -> WireSlots {
        (self.first.0, self.last.0, self.is_search)
    }

    fn from_wire((first, last, is_search): WireSlots) -> ComparedSlots {
        ComparedSlots { first: Slot(first), last: Slot(last), is_search }
    }
}

pub(super) fn encode_history(message: HistoryMessage, out: &mut Vec<u8>) {
    match message {
        HistoryMessage::Request(slots) => encode(VERSION, REQUEST, &slots.to_wire(), out),
        HistoryMessage::Response { slots, digest, stopped_at, differs_at } => {
            let fields: WireResponse = (slots.to_wire(), digest, stopped_at.map(|slot| slot.0));
            match differs_at {
                None => encode(VERSION, RESPONSE, &fields, out),
                Some(slot) => encode(VERSION, RESPONSE_WITH_DIFFERENCE, &(fields, slot.0), out),
            }
        }
    }
}

pub(super) fn decode_history(input: &[u8]) -> Result<HistoryMessage, DecodeError> {
    match split(WHAT, VERSION, input)? {
        (REQUEST, fields) => {
            Ok(HistoryMessage::Request(ComparedSlots::from_wire(decode(WHAT, fields)?)))
        }
        (RESPONSE, fields) => Ok(response(decode(WHAT, fields)?, None)),
        (RESPONSE_WITH_DIFFERENCE, fields) => {
            let (fields, differs_at) = decode(WHAT, fields)?;
            Ok(response(fields, Some(Slot(differs_at))))
        }
        (found, _) => Err(DecodeError::Kind { what: WHAT, found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_keeps_its_layout() {
        let slots = ComparedSlots { first: Slot(1), last: Slot(7), is_search: true };
        let stopped_at = Some(Slot(3));
        let response =
            |differs_at| HistoryMessage::Response { slots, digest: 9, stopped_at, differs_at };
        let layouts: [(HistoryMessage, &[u8]); 3] = [
            (HistoryMessage::Request(slots), b"\x01\x31\x93\x01\x07\xc3"),
            (response(None), b"\x01\x32\x93\x93\x01\x07\xc3\x09\x03"),
            (response(Some(Slot(5))), b"\x01\x33\x92\x93\x93\x01\x07\xc3\x09\x03\x05"),
        ];
        for (message, layout) in layouts {
            let mut out = Vec::new();
            encode_history(message, &mut out);
            assert_eq!(out, layout);
            assert_eq!(decode_history(layout), Ok(message));
        }
    }
}
