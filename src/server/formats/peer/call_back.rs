//! The messages for call-backs. Suppose that node A cannot accept connections, for example because
//! it is behind NAT. When node B needs a connection to A, it asks A to *call back*:
//!
//! 1. A sends an [`Offer`] on the link (SSH connection) that it has opened to B for Paxos messages.
//!    It resends the offer whenever the contents change.
//! 2. When B needs a connection, it sends a [`Ticket`] back on that link. The frame holds the
//!    ticket as one line of text, the *ticket line*.
//! 3. A opens a TCP connection to B, sends the ticket line, and then acts as the SSH server on that
//!    connection.
//!
//! B receives the ticket line before the new connection is authenticated, so the line is untrusted
//! input. It therefore has a fixed length and a strict format. Call-backs require version 6 of the
//! peer protocol.

use bytes::Bytes;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::NodeId;

const WHAT: &str = "call-back offer";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

/// The kind byte, which must be unique among all peer messages.
const OFFER: u8 = 100;

/// The maximum number of entries in `Offer::dialled`. No cluster has nearly this many members with
/// a Paxos role.
pub(crate) const DIALLED_MAX: usize = 256;

/// The maximum size of an offer. It fits `DIALLED_MAX` peers with the longest possible host names.
const OFFER_BYTES_MAX: usize = 128 << 10;

/// The prefix of a ticket line. An ordinary connection starts with `SSH-`, so the listener can
/// recognize a call-back by its first byte.
pub(crate) const LINE_START: &str = "paxos-call-back/1 ";

/// The length of a ticket line: the prefix, 32 hexadecimal digits, CR and LF.
pub const LINE_BYTES: usize = LINE_START.len() + 32 + 2;

/// An id with which a node matches an incoming call-back to its request for that call-back. A
/// ticket grants no access, because SSH authenticates the connection as usual. It does not specify
/// the address to connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ticket(pub u128);

impl Ticket {
    /// Formats the ticket line, which is the first data sent on a call-back connection.
    pub fn line(self) -> String {
        format!("{LINE_START}{:032x}\r\n", self.0)
    }

    /// Parses a ticket line. Only the exact format of [`Ticket::line`] is accepted.
    pub fn from_line(line: &[u8]) -> Option<Ticket> {
        let digits = line.strip_prefix(LINE_START.as_bytes())?.strip_suffix(b"\r\n")?;
        let is_plain = digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        if line.len() != LINE_BYTES || !is_plain {
            return None;
        }
        u128::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok().map(Ticket)
    }
}

/// A node's offer to make call-backs, which it sends because some peers cannot connect to it
/// directly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Whether the receiver may request call-backs by sending tickets on this link. False if this
    /// link was itself established through a call-back.
    pub calls_back: bool,
    /// The nodes that the sender has dialled directly although they too offer call-backs, each with
    /// the address that worked. For example, such a node may be behind the same NAT as the sender.
    pub dialled: Vec<(NodeId, String)>,
}

/// Encodes an offer as the body of a frame.
pub fn encode_offer(offer: &Offer) -> Bytes {
    let dialled: Vec<_> = offer.dialled.iter().map(|(id, address)| (id.0, address)).collect();
    let mut out = Vec::new();
    encode(VERSION, OFFER, &(offer.calls_back, dialled), &mut out);
    Bytes::from(out)
}

/// Returns whether a frame's body has the version and kind bytes of an offer.
pub(crate) fn is_offer(input: &[u8]) -> bool {
    input.starts_with(&[VERSION, OFFER])
}

/// Decodes an offer.
///
/// # Errors
/// Fails if the input is not a valid offer of a known version.
pub fn decode_offer(input: &Bytes) -> Result<Offer, DecodeError> {
    match split(WHAT, VERSION, input)? {
        (OFFER, fields) if fields.len() <= OFFER_BYTES_MAX => {
            let (calls_back, dialled): (bool, Vec<(u64, String)>) = decode(WHAT, fields)?;
            let dialled = dialled.into_iter().map(|(id, address)| (NodeId(id), address));
            Ok(Offer { calls_back, dialled: dialled.collect() })
        }
        (OFFER, _) => Err(DecodeError::invalid(WHAT, "it is too long")),
        (found, _) => Err(DecodeError::Kind { what: WHAT, found }),
    }
}
