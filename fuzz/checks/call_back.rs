//! The first line of a call-back, which a stranger can send, and the offer of a member.
//!
//! A ticket has exactly one line, and each line that is accepted has the length that is read.

use super::message::stable;
use bytes::Bytes;
use paxos_ssh::wire::peer::call_back::{LINE_BYTES, Ticket, decode_offer, encode_offer};

/// Input: a line, or the bytes of an offer.
///
/// # Panics
/// When something does not hold.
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
