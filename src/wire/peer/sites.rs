//! The encoding of peer messages that measure round-trip times and explain leader placement. They
//! are used to choose a good leader in a cluster that spans several sites.
//!
//! These messages are sent only to peers that support peer protocol 6.

use crate::paxos::ballot::{Ballot, NodeId};
use crate::wire::log::entry::WireBallot;
use crate::wire::{DecodeError, decode, encode, split};
use std::collections::BTreeMap;
use std::time::Duration;

const WHAT: &str = "message about sites";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

/// The range of kind bytes that this module decodes. Kinds must be unique among all peer messages.
pub(super) const FIRST_KIND: u8 = SURVEY;
pub(super) const LAST_KIND: u8 = PLACED;
const SURVEY: u8 = 84;
const PROBE: u8 = 85;
const ECHO: u8 = 86;
const DISTANCES: u8 = 87;
const PLACED: u8 = 88;

/// The maximum number of round-trip times in a message, which has one for each proposer.
const ROUND_TRIPS_MAX: usize = 100;

/// A message about round-trip times or leader placement.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SiteMessage {
    /// The leader's request for the receiver's [`Distances`].
    Survey {
        /// Whether the leader's latency to a quorum is high. If so, the leader sends its own votes
        /// to the other nodes.
        are_lines_long: bool,
    },
    /// A ping with the sender's clock in microseconds, which the receiver returns in an `Echo`.
    Probe(u64),
    /// The response to a `Probe`.
    Echo(u64),
    /// The response to a `Survey`.
    Distances(Distances),
    /// The reason why leadership was transferred to the current leader.
    Placed(Placed),
}

/// The reason why leadership was transferred. `from` is the previous leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// An operator ran `paxos leader transfer NODE`.
    Operator,
    /// The new leader is in the preferred zone, which is set by `leader.zone`.
    Zone { from: NodeId },
    /// The transfer reduces latency. `before` and `after` are the previous leader's estimates of
    /// the mean network delay of a request.
    Latency { from: NodeId, before: Duration, after: Duration },
}

/// The reason for the leadership under `ballot`. The node that initiated the transfer sends this to
/// the new leader, which broadcasts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placed {
    pub(crate) ballot: Ballot,
    pub(crate) reason: Reason,
    pub(crate) age_seconds: u32,
}

/// A node's round-trip times to the proposers, and counts of its requests that involve the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Distances {
    pub(crate) round_trips: BTreeMap<NodeId, Duration>,
    /// The number of writes since the previous survey. `reads` counts linearizable reads likewise.
    pub(crate) writes: u64,
    pub(crate) reads: u64,
    /// Whether the node stepped down as leader because of slow links, and has not measured an
    /// improvement since.
    pub(crate) has_slow_lines: bool,
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

fn time(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}

pub(super) fn encode_sites(message: &SiteMessage, out: &mut Vec<u8>) {
    match message {
        SiteMessage::Survey { are_lines_long } => encode(VERSION, SURVEY, are_lines_long, out),
        SiteMessage::Probe(sent) => encode(VERSION, PROBE, sent, out),
        SiteMessage::Echo(sent) => encode(VERSION, ECHO, sent, out),
        SiteMessage::Distances(it) => {
            let times: Vec<_> = it.round_trips.iter().map(|(id, it)| (id.0, micros(*it))).collect();
            encode(VERSION, DISTANCES, &(times, it.writes, it.reads, it.has_slow_lines), out);
        }
        SiteMessage::Placed(it) => {
            let reason = match it.reason {
                Reason::Operator => (0_u8, 0, 0, 0),
                Reason::Zone { from } => (1, from.0, 0, 0),
                Reason::Latency { from, before, after } => {
                    (2, from.0, micros(before), micros(after))
                }
            };
            encode(VERSION, PLACED, &(WireBallot::from(it.ballot), reason, it.age_seconds), out);
        }
    }
}

pub(crate) fn decode_sites(input: &[u8]) -> Result<SiteMessage, DecodeError> {
    let (kind, fields) = split(WHAT, VERSION, input)?;
    Ok(match kind {
        SURVEY => SiteMessage::Survey { are_lines_long: decode(WHAT, fields)? },
        PROBE => SiteMessage::Probe(decode(WHAT, fields)?),
        ECHO => SiteMessage::Echo(decode(WHAT, fields)?),
        DISTANCES => {
            let (times, writes, reads, has_slow_lines): (Vec<(u64, u32)>, _, _, _) =
                decode(WHAT, fields)?;
            if times.len() > ROUND_TRIPS_MAX {
                return Err(DecodeError::invalid(WHAT, "it names too many nodes"));
            }
            let round_trips = times.into_iter().map(|(id, it)| (NodeId(id), time(it))).collect();
            SiteMessage::Distances(Distances { round_trips, writes, reads, has_slow_lines })
        }
        PLACED => {
            let (ballot, (reason, from, before, after), age_seconds) =
                decode::<(WireBallot, (u8, u64, u32, u32), u32)>(WHAT, fields)?;
            let (from, before, after) = (NodeId(from), time(before), time(after));
            let reason = match reason {
                0 => Reason::Operator,
                1 => Reason::Zone { from },
                2 => Reason::Latency { from, before, after },
                _ => return Err(DecodeError::invalid(WHAT, "its reason is unknown")),
            };
            SiteMessage::Placed(Placed { ballot: ballot.into(), reason, age_seconds })
        }
        found => return Err(DecodeError::Kind { what: WHAT, found }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::SITES_PROTOCOL;
    use crate::wire::peer::envelope::{PeerMessage, decode_peer, encode_peer};
    use bytes::Bytes;

    #[test]
    fn messages_keep_their_layout() {
        let round_trips = BTreeMap::from([(NodeId(2), time(9))]);
        let distances = Distances { round_trips, writes: 3, reads: 4, has_slow_lines: true };
        let reason = Reason::Latency { from: NodeId(2), before: time(9), after: time(3) };
        let placed = Placed { ballot: Ballot::ZERO, reason, age_seconds: 5 };
        let layouts: [(SiteMessage, &[u8]); 5] = [
            (SiteMessage::Survey { are_lines_long: true }, b"\x01\x54\xc3"),
            (SiteMessage::Probe(7), b"\x01\x55\x07"),
            (SiteMessage::Echo(7), b"\x01\x56\x07"),
            (SiteMessage::Distances(distances), b"\x01\x57\x94\x91\x92\x02\x09\x03\x04\xc3"),
            (SiteMessage::Placed(placed), b"\x01\x58\x93\x92\0\0\x94\x02\x02\x09\x03\x05"),
        ];
        for (message, layout) in layouts {
            let bytes = Bytes::from_static(layout);
            assert!(decode_peer(&bytes.slice(..2)).is_err());
            assert_eq!(encode_peer(&PeerMessage::Sites(message.clone()), SITES_PROTOCOL), bytes);
            assert_eq!(decode_peer(&bytes), Ok(PeerMessage::Sites(message)));
        }
    }
}
