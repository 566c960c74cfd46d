//! The encoding of the peer messages that help to choose a good leader in a cluster that spans
//! several sites. They measure round-trip times, and report why leadership was transferred.

use crate::formats::log::entry::WireBallot;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

const WHAT: &str = "message about sites";

/// The format versions. `Distances` and `Placed` use `EXTENDED_VERSION`, and the other messages use
/// `VERSION`.
const VERSION: u8 = 1;
const EXTENDED_VERSION: u8 = 2;

/// The range of *kinds* (message type tags) that this module decodes. Kinds must be unique among
/// all peer messages.
pub(super) const FIRST_KIND: u8 = SURVEY;
pub(super) const LAST_KIND: u8 = RELAYED;
const SURVEY: u8 = 84;
const PROBE: u8 = 85;
const ECHO: u8 = 86;
const DISTANCES: u8 = 87;
const PLACED: u8 = 88;
const RELAYED: u8 = 89;

/// The maximum number of round-trip times in a message. A node measures one round-trip time to each
/// proposer, and a cluster has at most 100 proposers.
const ROUND_TRIPS_MAX: usize = 100;

/// A message that measures round-trip times, or explains why the current leader was selected.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SiteMessage {
    /// The leader's request for the receiver's [`Distances`].
    Survey {
        /// Whether the leader's latency to a quorum is high. If so, the leader also sends its own
        /// votes to the followers, so that they can learn sooner that an entry is chosen.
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
    /// The survey response of a node that cannot reach the leader directly. Another node relays the
    /// response to the leader.
    Relayed(NodeId, Distances),
}

/// The reason why leadership was transferred. `from` is the previous leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// An operator ran `paxos leader transfer NODE`.
    Operator,
    /// The new leader is in the preferred zone, which is set by `leader.zone`.
    Zone { from: NodeId },
    /// The transfer reduces latency. `before` and `after` are the latencies under the previous
    /// and the current leader.
    Latency { from: NodeId, before: Duration, after: Duration, basis: Basis },
}

/// Where the latencies in a [`Reason`] come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// The previous leader estimated the mean network delay of a request.
    Estimated = 0,
    /// Real requests were timed in the minutes before and after the transfer.
    Measured = 1,
    /// This transfer reverts an earlier transfer that made requests slower. The latencies were
    /// measured on real requests before and after that earlier transfer.
    MovedBack = 2,
}

/// Compares the measured request latency under the previous leader (`before`) and the current
/// leader (`after`). Both values cover the same kinds of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    /// The number of requests during the final minute of the previous leader's term.
    pub requests: u64,
    pub before: Duration,
    pub after: Duration,
}

/// Explains why leadership was transferred. `ballot` is the new leader's ballot. The node that
/// initiated the transfer sends this message to the new leader, which broadcasts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Placed {
    pub ballot: Ballot,
    pub reason: Reason,
    /// The time since the transfer.
    pub age_seconds: u32,
}

/// A node's round-trip times to the proposers (the possible leaders), and its request counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Distances {
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// `writes` and `reads` count the writes and the linearizable reads since the previous survey.
    pub writes: u64,
    pub reads: u64,
    /// Whether the node stepped down as leader because of slow links, and has not measured an
    /// improvement since.
    pub has_slow_links: bool,
    /// The 95th percentile of the round-trip times in the last minute.
    pub tail_round_trips: BTreeMap<NodeId, Duration>,
    pub comparison: Option<Comparison>,
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

fn time(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}

type WireTimes = Vec<(u64, u32)>;

fn wire_times(times: &BTreeMap<NodeId, Duration>) -> WireTimes {
    times.iter().map(|(id, it)| (id.0, micros(*it))).collect()
}

fn checked_times(times: WireTimes) -> Result<BTreeMap<NodeId, Duration>, DecodeError> {
    if times.len() > ROUND_TRIPS_MAX {
        return Err(DecodeError::invalid(WHAT, "it lists too many nodes"));
    }
    Ok(times.into_iter().map(|(id, it)| (NodeId(id), time(it))).collect())
}

/// The encoded form of [`Distances`]: its fields in order, grouped into two tuples.
type WireDistances = ((WireTimes, u64, u64, bool), (WireTimes, Option<(u64, u32, u32)>));

fn wire_distances(it: &Distances) -> WireDistances {
    let first = (wire_times(&it.round_trips), it.writes, it.reads, it.has_slow_links);
    let comparison = it.comparison.map(|it| (it.requests, micros(it.before), micros(it.after)));
    (first, (wire_times(&it.tail_round_trips), comparison))
}

fn checked_distances(fields: WireDistances) -> Result<Distances, DecodeError> {
    let ((times, writes, reads, has_slow_links), (tails, comparison)) = fields;
    let round_trips = checked_times(times)?;
    let tail_round_trips = checked_times(tails)?;
    let comparison = comparison.map(|(requests, before, after)| Comparison {
        requests,
        before: time(before),
        after: time(after),
    });
    Ok(Distances { round_trips, writes, reads, has_slow_links, tail_round_trips, comparison })
}

pub(super) fn encode_sites(message: &SiteMessage, out: &mut Vec<u8>) {
    match message {
        SiteMessage::Survey { are_lines_long } => encode(VERSION, SURVEY, are_lines_long, out),
        SiteMessage::Probe(sent) => encode(VERSION, PROBE, sent, out),
        SiteMessage::Echo(sent) => encode(VERSION, ECHO, sent, out),
        SiteMessage::Distances(it) => encode(EXTENDED_VERSION, DISTANCES, &wire_distances(it), out),
        SiteMessage::Relayed(origin, it) => {
            encode(VERSION, RELAYED, &(origin.0, wire_distances(it)), out);
        }
        SiteMessage::Placed(it) => {
            // A reason is encoded as its kind, the previous leader, and the two latencies, with 0
            // for the fields that it lacks. The basis comes last in the message.
            let (reason, basis) = match it.reason {
                Reason::Operator => ((0_u8, 0, 0, 0), 0),
                Reason::Zone { from } => ((1, from.0, 0, 0), 0),
                Reason::Latency { from, before, after, basis } => {
                    ((2, from.0, micros(before), micros(after)), basis as u8)
                }
            };
            let first = (WireBallot::from(it.ballot), reason, it.age_seconds);
            encode(EXTENDED_VERSION, PLACED, &(first, basis), out);
        }
    }
}

pub(crate) fn decode_sites(input: &[u8]) -> Result<SiteMessage, DecodeError> {
    let is_extended = matches!(input, [_, DISTANCES | PLACED, ..]);
    let version = if is_extended { EXTENDED_VERSION } else { VERSION };
    let (kind, fields) = split(WHAT, version, input)?;
    Ok(match kind {
        SURVEY => SiteMessage::Survey { are_lines_long: decode(WHAT, fields)? },
        PROBE => SiteMessage::Probe(decode(WHAT, fields)?),
        ECHO => SiteMessage::Echo(decode(WHAT, fields)?),
        DISTANCES => SiteMessage::Distances(checked_distances(decode(WHAT, fields)?)?),
        RELAYED => {
            let (origin, distances) = decode(WHAT, fields)?;
            SiteMessage::Relayed(NodeId(origin), checked_distances(distances)?)
        }
        PLACED => {
            let ((ballot, (reason_kind, from, before, after), age_seconds), basis) =
                decode::<((WireBallot, (u8, u64, u32, u32), u32), u8)>(WHAT, fields)?;
            let from = NodeId(from);
            let before = time(before);
            let after = time(after);
            let reason = match (reason_kind, basis) {
                (0, 0) => Reason::Operator,
                (1, 0) => Reason::Zone { from },
                (2, 0) => Reason::Latency { from, before, after, basis: Basis::Estimated },
                (2, 1) => Reason::Latency { from, before, after, basis: Basis::Measured },
                (2, 2) => Reason::Latency { from, before, after, basis: Basis::MovedBack },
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
    use crate::formats::peer::envelope::{PeerMessage, decode_peer, encode_peer};
    use bytes::Bytes;

    #[test]
    fn messages_keep_their_layout() {
        let before = time(9);
        let after = time(3);
        let distances = Distances {
            round_trips: BTreeMap::from([(NodeId(2), time(9))]),
            writes: 3,
            reads: 4,
            has_slow_links: true,
            tail_round_trips: BTreeMap::from([(NodeId(2), time(8))]),
            comparison: Some(Comparison { requests: 7, before, after }),
        };
        let reason = Reason::Latency { from: NodeId(2), before, after, basis: Basis::MovedBack };
        let placed = Placed { ballot: Ballot::ZERO, reason, age_seconds: 5 };
        let layouts: [(SiteMessage, &[u8]); 6] = [
            (SiteMessage::Survey { are_lines_long: true }, b"\x01\x54\xc3"),
            (SiteMessage::Probe(7), b"\x01\x55\x07"),
            (SiteMessage::Echo(7), b"\x01\x56\x07"),
            (
                SiteMessage::Distances(distances.clone()),
                b"\x02\x57\x92\x94\x91\x92\x02\x09\x03\x04\xc3\x92\x91\x92\x02\x08\x93\x07\x09\x03",
            ),
            (
                SiteMessage::Relayed(NodeId(3), distances),
                b"\x01\x59\x92\x03\
                  \x92\x94\x91\x92\x02\x09\x03\x04\xc3\x92\x91\x92\x02\x08\x93\x07\x09\x03",
            ),
            (SiteMessage::Placed(placed), b"\x02\x58\x92\x93\x92\0\0\x94\x02\x02\x09\x03\x05\x02"),
        ];
        for (message, layout) in layouts {
            let bytes = Bytes::from_static(layout);
            assert!(decode_peer(&bytes.slice(..2)).is_err());
            assert_eq!(encode_peer(&PeerMessage::Sites(message.clone())), bytes);
            assert_eq!(decode_peer(&bytes), Ok(PeerMessage::Sites(message)));
        }
    }
}
