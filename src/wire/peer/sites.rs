//! What nodes tell each other of the lines between them, from cluster version 6 on.

use crate::paxos::ballot::NodeId;
use crate::wire::{DecodeError, decode, encode};
use std::collections::BTreeMap;
use std::time::Duration;

const WHAT: &str = "message about sites";

/// The kind byte is shared with all other messages between nodes.
pub(super) const FIRST_KIND: u8 = SURVEY;
pub(super) const LAST_KIND: u8 = DISTANCES;
const SURVEY: u8 = 84;
const PROBE: u8 = 85;
const ECHO: u8 = 86;
const DISTANCES: u8 = 87;

/// Round trips in one message: one to each proposer.
const ROUND_TRIPS_MAX: usize = 100;

/// A message about the lines between nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SiteMessage {
    /// The leader asks for [`Distances`].
    Survey {
        /// Whether it shares its votes.
        are_lines_long: bool,
    },
    /// The microseconds on the sender's clock, to be sent back.
    Probe(u64),
    /// The answer to a probe.
    Echo(u64),
    /// The answer to a survey.
    Distances(Distances),
}

/// How far a node is from the proposers, and how many requests it needs the leader for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Distances {
    pub(crate) round_trips: BTreeMap<NodeId, Duration>,
    /// Writes and linearizable reads since its last answer.
    pub(crate) writes: u64,
    pub(crate) reads: u64,
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

fn time(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}

pub(super) fn encode_sites(version: u8, message: &SiteMessage, out: &mut Vec<u8>) {
    match message {
        SiteMessage::Survey { are_lines_long } => encode(version, SURVEY, are_lines_long, out),
        SiteMessage::Probe(sent) => encode(version, PROBE, sent, out),
        SiteMessage::Echo(sent) => encode(version, ECHO, sent, out),
        SiteMessage::Distances(it) => {
            let times: Vec<_> = it.round_trips.iter().map(|(id, it)| (id.0, micros(*it))).collect();
            encode(version, DISTANCES, &(times, it.writes, it.reads), out);
        }
    }
}

pub(super) fn decode_sites(kind: u8, fields: &[u8]) -> Result<SiteMessage, DecodeError> {
    Ok(match kind {
        SURVEY => SiteMessage::Survey { are_lines_long: decode(WHAT, fields)? },
        PROBE => SiteMessage::Probe(decode(WHAT, fields)?),
        ECHO => SiteMessage::Echo(decode(WHAT, fields)?),
        DISTANCES => {
            let (times, writes, reads): (Vec<(u64, u32)>, _, _) = decode(WHAT, fields)?;
            if times.len() > ROUND_TRIPS_MAX {
                return Err(DecodeError::invalid(WHAT, "it names too many nodes"));
            }
            let round_trips = times.into_iter().map(|(id, it)| (NodeId(id), time(it))).collect();
            SiteMessage::Distances(Distances { round_trips, writes, reads })
        }
        found => return Err(DecodeError::Kind { what: WHAT, found }),
    })
}
