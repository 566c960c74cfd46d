//! The reports of `wire::peer::condition`, which are variants of `PeerMessage` today.

use crate::wire::DecodeError;
use crate::wire::frame::SITES_PROTOCOL;
use crate::wire::peer::condition::{
    CONDITION, Condition, PADDING, decode_condition, decode_padding,
};
use crate::wire::peer::envelope::{PeerMessage, encode_peer};
use crate::wire::peer::sites::{SiteMessage, decode_sites};
use bytes::Bytes;

/// A message about the condition of a node or of its lines.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Report {
    /// It replaces the one before.
    Condition(Condition),
    /// So many bytes that test the bulk lane, and mean nothing.
    Padding(usize),
    /// About the distances between nodes.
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

/// The report as a frame's body.
pub fn encode_report(report: &Report) -> Bytes {
    encode_peer(&report.clone().into(), SITES_PROTOCOL)
}

/// Reads a report back.
pub fn decode_report(input: &Bytes) -> Result<Report, DecodeError> {
    match input.get(1) {
        Some(&CONDITION) => decode_condition(input).map(Report::Condition),
        Some(&PADDING) => decode_padding(input).map(Report::Padding),
        _ => decode_sites(input).map(Report::Sites),
    }
}
