//! The version 0.4 `Report` type of `wire::peer::condition`, kept for backward compatibility. In
//! the current version, its variants are part of `PeerMessage`.

use crate::wire::DecodeError;
use crate::wire::frame::SITES_PROTOCOL;
use crate::wire::peer::condition::{
    CONDITION, Condition, PADDING, decode_condition, decode_padding,
};
use crate::wire::peer::envelope::{PeerMessage, encode_peer};
use crate::wire::peer::sites::{SiteMessage, decode_sites};
use bytes::Bytes;

/// A message about the health of a node or of its connections.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Report {
    /// The sender's current health. Each such report replaces the previous report.
    Condition(Condition),
    /// The given number of filler bytes, sent to test the connection that carries large messages.
    Padding(usize),
    /// A message about the network latencies between nodes.
    Sites(SiteMessage),
}

impl From<Report> for PeerMessage {
    fn from(report: Report) -> Self {
        match report {
            Report::Condition(it) => Self::Condition(it),
            Report::Padding(it) => Self::Padding(it),
            Report::Sites(it) => Self::Sites(it),
        }
    }
}

/// Encodes the report as a frame body.
pub fn encode_report(report: &Report) -> Bytes {
    encode_peer(&report.clone().into(), SITES_PROTOCOL)
}

/// Decodes a report from a frame body.
pub fn decode_report(input: &Bytes) -> Result<Report, DecodeError> {
    match input.get(1) {
        Some(&CONDITION) => decode_condition(input).map(Report::Condition),
        Some(&PADDING) => decode_padding(input).map(Report::Padding),
        _ => decode_sites(input).map(Report::Sites),
    }
}
