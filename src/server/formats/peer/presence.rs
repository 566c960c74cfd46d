//! The message with which a process identifies itself to the other end of a link (an SSH connection
//! between nodes). It lets nodes detect two faults: two
//! processes that run as the same node, and a pair of nodes of which only one can connect to the
//! other.
//!
//! Suppose that node A opens a link to node B. B sends a [`Presence`] directly after the handshake.
//! If the link carries Paxos messages, A then sends a `Presence` periodically, and B responds with
//! its own. B responds on the same connection, so the response arrives even if B cannot connect to
//! A.

use bytes::Bytes;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;

const WHAT: &str = "presence message";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

/// The kind byte, which must be unique among all peer messages.
const PRESENCE: u8 = 101;

/// The maximum size of an encoded [`Presence`]. It leaves room for two IPv6 socket addresses.
pub(crate) const PRESENCE_BYTES_MAX: usize = 256;

/// Why a node has no outgoing link to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialFault {
    /// No TCP connection was established.
    Unreachable,
    /// A TCP connection was established, but the handshake or the login failed.
    LoginFailed,
}

/// The network address at which a node has observed a peer's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// The process was dialled at this address.
    Listening(SocketAddr),
    /// The connections of the process come from this address.
    Source(IpAddr),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Listening(address) => write!(f, "listens at {address}"),
            Location::Source(address) => write!(f, "connects from {address}"),
        }
    }
}

/// The identity of the sending process, and its view of the receiving node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Presence {
    /// A random id that the process generates at startup. `None` if the process only accepts SSH
    /// connections and never connects to peers itself.
    pub(crate) incarnation: Option<NonZeroU64>,
    /// Whether the sender's acceptor is barred from voting.
    pub(crate) is_fenced: bool,
    /// The sender's monotonic clock, in microseconds.
    pub(crate) clock: u64,
    /// The `clock` value of the last `Presence` that the sender received on this connection, or
    /// zero if there was none.
    pub(crate) echo: u64,
    /// Set if the sender's attempts to open its own link to the receiver are failing.
    pub(crate) dial_fault: Option<DialFault>,
    /// Set if the sender sees two processes that both claim to be the receiving node.
    pub(crate) duplicate: Option<[Location; 2]>,
}

/// The fields of [`Presence`], in order.
type WirePresence = (Option<NonZeroU64>, bool, u64, u64, u8, Option<[String; 2]>);

/// Encodes a presence as the body of a frame.
pub(crate) fn encode_presence(it: &Presence) -> Bytes {
    let fault = match it.dial_fault {
        None => 0,
        Some(DialFault::Unreachable) => 1,
        Some(DialFault::LoginFailed) => 2,
    };
    let text = |location| match location {
        Location::Listening(address) => address.to_string(),
        Location::Source(address) => address.to_string(),
    };
    let duplicate = it.duplicate.map(|both| both.map(text));
    let fields: WirePresence = (it.incarnation, it.is_fenced, it.clock, it.echo, fault, duplicate);
    let mut out = Vec::new();
    encode(VERSION, PRESENCE, &fields, &mut out);
    Bytes::from(out)
}

/// Returns whether a frame's body has the version and kind bytes of a presence.
pub(crate) fn is_presence(input: &[u8]) -> bool {
    input.starts_with(&[VERSION, PRESENCE])
}

pub(crate) fn decode_presence(input: &[u8]) -> Result<Presence, DecodeError> {
    let fields = match split(WHAT, VERSION, input)? {
        (PRESENCE, fields) if input.len() <= PRESENCE_BYTES_MAX => fields,
        (PRESENCE, _) => return Err(DecodeError::invalid(WHAT, "it is too long")),
        (found, _) => return Err(DecodeError::Kind { what: WHAT, found }),
    };
    let (incarnation, is_fenced, clock, echo, fault, duplicate): WirePresence =
        decode(WHAT, fields)?;
    let dial_fault = match fault {
        0 => None,
        1 => Some(DialFault::Unreachable),
        2 => Some(DialFault::LoginFailed),
        _ => return Err(DecodeError::invalid(WHAT, "its dial fault is unknown")),
    };
    let location = |text: &str| {
        let parsed = text.parse().map(Location::Listening).or(text.parse().map(Location::Source));
        parsed.map_err(|_| DecodeError::invalid(WHAT, "it contains an invalid address"))
    };
    let duplicate = match duplicate {
        Some([one, other]) => Some([location(&one)?, location(&other)?]),
        None => None,
    };
    Ok(Presence { incarnation, is_fenced, clock, echo, dial_fault, duplicate })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_presence_keeps_its_layout() {
        let listening = "[::1]:7".parse().unwrap();
        let source = "::2".parse().unwrap();
        let presence = Presence {
            incarnation: NonZeroU64::new(9),
            is_fenced: true,
            clock: 4,
            echo: 3,
            dial_fault: Some(DialFault::LoginFailed),
            duplicate: Some([Location::Listening(listening), Location::Source(source)]),
        };
        let layout: &[u8] = b"\x01\x65\x96\x09\xc3\x04\x03\x02\x92\xa7[::1]:7\xa3::2";
        assert_eq!(encode_presence(&presence), layout);
        assert_eq!(decode_presence(layout), Ok(presence));
        assert!((0..layout.len()).all(|end| decode_presence(&layout[..end]).is_err()));
    }
}
