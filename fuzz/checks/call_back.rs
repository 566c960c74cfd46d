//! Fuzzes call-backs, in which a node that cannot be dialled opens the connection itself. The
//! inputs are the unauthenticated first line, which carries a ticket, and a member's offer to call
//! back.
//!
//! Each ticket has exactly one encoding, and every accepted line is `LINE_BYTES` long.

use super::message::stable;
use bytes::Bytes;
use paxos_ssh_server::formats::peer::call_back::{LINE_BYTES, Ticket, decode_offer, encode_offer};

/// Input: a line, or the bytes of an offer.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    if let Some(ticket) = Ticket::from_line(data) {
        assert_eq!((ticket.line().as_bytes(), LINE_BYTES), (data, data.len()));
    }
    if let Some(bits) = data.last_chunk() {
        let ticket = Ticket(u128::from_be_bytes(*bits));
        assert_eq!(Ticket::from_line(ticket.line().as_bytes()), Some(ticket));
    }
    stable(&Bytes::copy_from_slice(data), decode_offer, encode_offer);
}
