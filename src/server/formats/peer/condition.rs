//! The message in which a node reports its own faults to its peers, and the padding message that
//! tests a link's bandwidth. A node with nothing to report sends no message.

use super::message::{disk_kind, disk_of};
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::message::DiskHealth;
use serde::{Deserialize, Serialize};

const WHAT: &str = "report of a node's condition";

/// The format versions of padding messages and of reports.
const PADDING_VERSION: u8 = 1;
const REPORT_VERSION: u8 = 2;

/// The kind byte, which must be unique among all peer messages.
pub(crate) const CONDITION: u8 = 82;
pub(crate) const PADDING: u8 = 83;

/// The maximum length of each list in a [`Condition`]. It exceeds the number of voters in a
/// cluster.
pub const STALLED_LANES_MAX: usize = 32;

/// The faults that a node has detected in itself. The default value describes a healthy node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Condition {
    pub disk: DiskHealth,
    /// The node's typical disk sync latency. Set only if it is high.
    pub sync_millis: Option<u64>,
    /// The percentage of time that the node's thread waited for a CPU. Set only if it is high.
    pub cpu_wait_percent: Option<u8>,
    /// How many seconds the node lags behind the cluster. Set only if it is lagging.
    pub lag_seconds: Option<u64>,
    /// For a lagging node: true if it is missing log entries, and false if it has received the
    /// entries but is slow to apply them.
    pub is_log_behind: bool,
    /// The rate at which the node receives data, in bytes per second. Set only if the node is
    /// lagging, or has just stepped down as leader.
    pub receiving_rate: Option<u64>,
    /// The peers to which the node's large messages do not get through.
    pub stalled_lanes: Vec<NodeId>,
    pub has_expired_certificate: bool,
    /// Whether the node is the leader, and cannot get a batch of entries through to a quorum.
    pub is_stuck: bool,
    /// Whether the node has just stepped down as leader.
    pub has_stepped_down: bool,
    /// The rate at which the node can send data to a quorum, in bytes per second. It is used to
    /// find a faster leader.
    ///
    /// The leader reports its rate when low bandwidth delays replication. Each other node then
    /// measures and reports its own rate to a quorum that does not include the current leader.
    pub link_rate: Option<u64>,
    /// Whether a file of the node's log is damaged or was deleted, so that the node's votes would
    /// not survive a restart.
    pub is_log_damaged: bool,
    /// The peers to which the node's connection has been down for several seconds.
    pub unreachable_peers: Vec<NodeId>,
    /// The latency of the node's periodic test reads (*probes*). Set only while they are so slow
    /// that the node reports itself as degraded.
    pub slow_read_millis: Option<u64>,
    /// Like `slow_read_millis`, but for the node's test writes.
    pub slow_write_millis: Option<u64>,
    /// The peer through which the node reaches the leader, if it cannot do so directly.
    pub relay: Option<NodeId>,
    /// Whether the node is applying a log entry that takes a long time.
    ///
    /// This field, `has_moving_batches` and `has_queued_writes` explain why the node's test reads
    /// or writes are slow. All three are false while the probes are fast.
    pub applies_large_slot: bool,
    /// Whether the node is a leader whose replication is slow but making progress: its oldest batch
    /// is still in transit to a quorum. As an exception, this is false if another node is known to
    /// be a better leader.
    pub has_moving_batches: bool,
    /// Whether the node is the leader and has more writes queued than in flight, or has many
    /// requests of its clients waiting.
    pub has_queued_writes: bool,
}

impl Condition {
    /// Returns whether the node's read or write probes are too slow.
    pub fn is_service_slow(&self) -> bool {
        self.slow_read_millis.is_some() || self.slow_write_millis.is_some()
    }
}

/// The first fields of [`Condition`], in order. A report is a pair of this and [`WireExtension`].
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

/// The remaining fields of [`Condition`]. They are encoded in order.
#[derive(Serialize, Deserialize)]
struct WireExtension {
    is_log_damaged: bool,
    unreachable_peers: Vec<u64>,
    slow_read_millis: Option<u64>,
    slow_write_millis: Option<u64>,
    relay: Option<u64>,
    applies_large_slot: bool,
    has_moving_batches: bool,
    has_queued_writes: bool,
}

pub(super) fn encode_condition(it: &Condition, out: &mut Vec<u8>) {
    let fields = WireCondition(
        disk_kind(it.disk),
        it.sync_millis,
        it.cpu_wait_percent,
        it.lag_seconds,
        it.is_log_behind,
        it.receiving_rate,
        it.stalled_lanes.iter().map(|id| id.0).collect(),
        it.has_expired_certificate,
        it.is_stuck,
        it.has_stepped_down,
        it.link_rate,
    );
    let extension = WireExtension {
        is_log_damaged: it.is_log_damaged,
        unreachable_peers: it.unreachable_peers.iter().map(|id| id.0).collect(),
        slow_read_millis: it.slow_read_millis,
        slow_write_millis: it.slow_write_millis,
        relay: it.relay.map(|id| id.0),
        applies_large_slot: it.applies_large_slot,
        has_moving_batches: it.has_moving_batches,
        has_queued_writes: it.has_queued_writes,
    };
    encode(REPORT_VERSION, CONDITION, &(fields, extension), out);
}

pub(super) fn encode_padding(bytes: usize, out: &mut Vec<u8>) {
    encode(PADDING_VERSION, PADDING, &(bytes as u64), out);
    out.resize(out.len() + bytes, 0);
}

/// Reads a message of the kind [`CONDITION`].
pub(crate) fn decode_condition(input: &[u8]) -> Result<Condition, DecodeError> {
    let (_, fields) = split(WHAT, REPORT_VERSION, input)?;
    let (fields, extension) = decode::<(WireCondition, WireExtension)>(WHAT, fields)?;
    fields.check(extension)
}

/// Reads a message of the kind [`PADDING`], and returns the length of the padding.
pub(crate) fn decode_padding(input: &[u8]) -> Result<usize, DecodeError> {
    let (_, mut rest) = split(WHAT, PADDING_VERSION, input)?;
    match rmp_serde::from_read::<_, u64>(&mut rest) {
        Ok(bytes) if bytes == rest.len() as u64 => Ok(rest.len()),
        _ => Err(DecodeError::invalid(WHAT, "its padding does not have the declared length")),
    }
}

impl WireCondition {
    fn check(self, extension: WireExtension) -> Result<Condition, DecodeError> {
        if self.6.len().max(extension.unreachable_peers.len()) > STALLED_LANES_MAX {
            return Err(DecodeError::invalid(WHAT, "it lists too many peers"));
        }
        Ok(Condition {
            disk: disk_of(self.0)?,
            sync_millis: self.1,
            cpu_wait_percent: self.2,
            lag_seconds: self.3,
            is_log_behind: self.4,
            receiving_rate: self.5,
            stalled_lanes: self.6.into_iter().map(NodeId).collect(),
            has_expired_certificate: self.7,
            is_stuck: self.8,
            has_stepped_down: self.9,
            link_rate: self.10,
            is_log_damaged: extension.is_log_damaged,
            unreachable_peers: extension.unreachable_peers.into_iter().map(NodeId).collect(),
            slow_read_millis: extension.slow_read_millis,
            slow_write_millis: extension.slow_write_millis,
            relay: extension.relay.map(NodeId),
            applies_large_slot: extension.applies_large_slot,
            has_moving_batches: extension.has_moving_batches,
            has_queued_writes: extension.has_queued_writes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::peer::envelope::{PeerMessage, decode_peer, encode_peer};

    #[test]
    fn a_report_keeps_its_layout() {
        let condition = Condition {
            disk: DiskHealth::Full,
            sync_millis: Some(90),
            cpu_wait_percent: Some(80),
            lag_seconds: Some(7),
            is_log_behind: true,
            receiving_rate: None,
            stalled_lanes: vec![NodeId(3)],
            has_expired_certificate: false,
            is_stuck: true,
            has_stepped_down: false,
            link_rate: Some(5),
            is_log_damaged: true,
            unreachable_peers: vec![NodeId(3)],
            slow_read_millis: Some(4),
            slow_write_millis: Some(5),
            relay: Some(NodeId(6)),
            ..Condition::default()
        };
        let layouts: [(PeerMessage, &[u8]); 2] = [
            (
                PeerMessage::Condition(condition),
                b"\x02\x52\x92\x9b\x02\x5a\x50\x07\xc3\xc0\x91\x03\xc2\xc3\xc2\x05\
                  \x98\xc3\x91\x03\x04\x05\x06\xc2\xc2\xc2",
            ),
            (PeerMessage::Padding(3), b"\x01\x53\x03\0\0\0"),
        ];
        for (report, layout) in layouts {
            let bytes = encode_peer(&report);
            assert_eq!(bytes, layout);
            assert_eq!(decode_peer(&bytes), Ok(report));
            assert!(decode_peer(&bytes.slice(..bytes.len() - 1)).is_err());
        }
    }
}
