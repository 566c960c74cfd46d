//! What a node tells the others of its own faults. A sound node tells nothing.
//!
//! It goes only to peers whose greeting names protocol 4.

use super::message::{disk_kind, disk_of};
use super::sites::{FIRST_KIND, LAST_KIND, SiteMessage, decode_sites, encode_sites};
use crate::paxos::ballot::NodeId;
use crate::paxos::message::DiskHealth;
use crate::wire::{DecodeError, decode, encode, split};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const WHAT: &str = "report of a node's condition";

/// The one layout there is so far.
const VERSION: u8 = 1;

/// The kind byte is shared with all other messages between nodes.
const CONDITION: u8 = 82;
const PADDING: u8 = 83;

/// Stalled lanes that one report names: more than a cluster has voters.
pub(crate) const STALLED_LANES_MAX: usize = 32;

/// The faults that a node has found in itself. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    pub(crate) disk: DiskHealth,
    /// The usual time of its syncs, if that is long.
    pub(crate) sync_millis: Option<u64>,
    /// For how much of the time its thread was held up, if it is short of processor time.
    pub(crate) held_up_percent: Option<u8>,
    /// If it lags: by how many seconds,
    pub(crate) lag_seconds: Option<u64>,
    /// whether its log is behind, and not only its store,
    pub(crate) is_log_behind: bool,
    /// and how many bytes it receives in a second.
    pub(crate) receiving_rate: Option<u64>,
    /// The peers to which its large messages do not get through.
    pub(crate) stalled_lanes: Vec<NodeId>,
    pub(crate) has_expired_certificate: bool,
    /// It leads, and a batch reaches no quorum.
    pub(crate) is_stuck: bool,
    /// It gave way a moment ago.
    pub(crate) has_given_way: bool,
    /// Bytes in a second to a quorum. A leader tells its own if that holds batches up, and the
    /// others then test their lines, and tell theirs to a quorum without the leader.
    pub(crate) line_rate: Option<u64>,
}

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

/// The fields of [`Condition`], in order.
#[derive(Serialize, Deserialize)]
struct WireCondition(
    u8,
    Option<u64>,
    Option<u8>,
    Option<u64>,
    bool,
    Option<u64>,
    Vec<u64>,
    bool,
    bool,
    bool,
    Option<u64>,
);

/// The report as a frame's body.
pub fn encode_report(report: &Report) -> Bytes {
    let mut out = Vec::new();
    match report {
        Report::Condition(it) => {
            let fields = WireCondition(
                disk_kind(it.disk),
                it.sync_millis,
                it.held_up_percent,
                it.lag_seconds,
                it.is_log_behind,
                it.receiving_rate,
                it.stalled_lanes.iter().map(|id| id.0).collect(),
                it.has_expired_certificate,
                it.is_stuck,
                it.has_given_way,
                it.line_rate,
            );
            encode(VERSION, CONDITION, &fields, &mut out);
        }
        Report::Sites(message) => encode_sites(VERSION, message, &mut out),
        Report::Padding(bytes) => {
            encode(VERSION, PADDING, &(*bytes as u64), &mut out);
            out.resize(out.len() + bytes, 0);
        }
    }
    Bytes::from(out)
}

/// Whether a frame's body is meant as a report.
pub(crate) fn is_report(input: &[u8]) -> bool {
    matches!(input.get(1), Some(&(CONDITION | PADDING | FIRST_KIND..=LAST_KIND)))
}

/// Reads a report back.
///
/// # Errors
/// When the bytes are not a report of a known version.
pub fn decode_report(input: &Bytes) -> Result<Report, DecodeError> {
    match split(WHAT, VERSION, input)? {
        (CONDITION, fields) => {
            decode::<WireCondition>(WHAT, fields)?.check().map(Report::Condition)
        }
        (PADDING, mut rest) => match rmp_serde::from_read::<_, u64>(&mut rest) {
            Ok(bytes) if bytes == rest.len() as u64 => Ok(Report::Padding(rest.len())),
            _ => Err(DecodeError::invalid(WHAT, "its padding has another length than it says")),
        },
        (kind, fields) => decode_sites(kind, fields).map(Report::Sites),
    }
}

impl WireCondition {
    fn check(self) -> Result<Condition, DecodeError> {
        if self.6.len() > STALLED_LANES_MAX {
            return Err(DecodeError::invalid(WHAT, "it names too many lanes"));
        }
        Ok(Condition {
            disk: disk_of(self.0)?,
            sync_millis: self.1,
            held_up_percent: self.2,
            lag_seconds: self.3,
            is_log_behind: self.4,
            receiving_rate: self.5,
            stalled_lanes: self.6.into_iter().map(NodeId).collect(),
            has_expired_certificate: self.7,
            is_stuck: self.8,
            has_given_way: self.9,
            line_rate: self.10,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_keeps_its_layout() {
        let condition = Condition {
            disk: DiskHealth::Full,
            sync_millis: Some(90),
            held_up_percent: Some(80),
            lag_seconds: Some(7),
            is_log_behind: true,
            receiving_rate: None,
            stalled_lanes: vec![NodeId(3)],
            has_expired_certificate: false,
            is_stuck: true,
            has_given_way: false,
            line_rate: Some(5),
        };
        let layouts: [(Report, &[u8]); 2] = [
            (
                Report::Condition(condition),
                b"\x01\x52\x9b\x02\x5a\x50\x07\xc3\xc0\x91\x03\xc2\xc3\xc2\x05",
            ),
            (Report::Padding(3), b"\x01\x53\x03\0\0\0"),
        ];
        for (report, layout) in layouts {
            let bytes = encode_report(&report);
            assert!(bytes == layout && is_report(&bytes), "{bytes:?}");
            assert_eq!(decode_report(&bytes), Ok(report));
            assert!(decode_report(&bytes.slice(..bytes.len() - 1)).is_err());
        }
    }
}
