//! How a node that cannot be dialled is asked to make the connection, from protocol 6 on.
//!
//! 1. The node sends an [`Offer`] on its consensus link to a peer, and again when that changes.
//! 2. The peer sends a [`Ticket`] back along that link: a frame whose body is the ticket's line.
//! 3. The node connects to the peer, sends that line, and is the SSH server from then on.
//!
//! The line is read before any login, so it has one length and one spelling.

use crate::paxos::ballot::NodeId;
use crate::wire::{DecodeError, decode, encode, split};
use bytes::Bytes;

const WHAT: &str = "offer of call-backs";

/// The one layout there is so far.
const VERSION: u8 = 1;

/// The kind byte is shared with all other messages between nodes.
const OFFER: u8 = 100;

/// Peers that one offer names: far more than a cluster has members with a role.
pub(crate) const DIALLED_MAX: usize = 256;

/// An offer with that many of the longest host names is shorter.
const OFFER_BYTES_MAX: usize = 128 << 10;

/// How the line begins. Its first byte tells it from the version line of SSH.
pub(crate) const LINE_START: &str = "paxos-call-back/1 ";

/// The start, 32 hexadecimal digits, CR and LF.
pub const LINE_BYTES: usize = LINE_START.len() + 32 + 2;

/// Tells which dial a call-back is for. It proves nothing, and names no address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ticket(pub u128);

impl Ticket {
    /// The first bytes of a call-back.
    pub fn line(self) -> String {
        format!("{LINE_START}{:032x}\r\n", self.0)
    }

    /// Reads exactly what [`Ticket::line`] writes.
    pub fn from_line(line: &[u8]) -> Option<Ticket> {
        let digits = line.strip_prefix(LINE_START.as_bytes())?.strip_suffix(b"\r\n")?;
        let is_plain = digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        if line.len() != LINE_BYTES || !is_plain {
            return None;
        }
        u128::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok().map(Ticket)
    }
}

/// Says that some peers cannot dial the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Whether it answers tickets on this link. It cannot if the link is itself a call-back.
    pub calls_back: bool,
    /// The other such nodes that it has dialled and is linked to, with the address of each link.
    pub dialled: Vec<(NodeId, String)>,
}

/// The body of a frame.
pub fn encode_offer(offer: &Offer) -> Bytes {
    let dialled: Vec<_> = offer.dialled.iter().map(|(id, address)| (id.0, address)).collect();
    let mut out = Vec::new();
    encode(VERSION, OFFER, &(offer.calls_back, dialled), &mut out);
    Bytes::from(out)
}

/// Whether a frame's body is meant as an offer.
pub(crate) fn is_offer(input: &[u8]) -> bool {
    input.starts_with(&[VERSION, OFFER])
}

/// Reads an offer back.
///
/// # Errors
/// When the bytes are not an offer of a known version.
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
