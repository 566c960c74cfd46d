//! The status record that a node gossips about itself, and the timeouts for failure detection.

use super::ROUND_SECONDS;
use crate::paxos::ballot::{NodeId, Slot};

/// The maximum length of an address in bytes: the longest host name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 259;

/// The maximum length of a software version string in bytes. A typical one has about 12 bytes.
pub const PROGRAM_BYTES_MAX: usize = 64;

/// A node's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// The node has no problems.
    Healthy,
    /// The node serves requests, but there is a problem that needs attention.
    Degraded,
    /// The node cannot serve writes.
    NoQuorum,
}

/// A node's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The health of the node itself. Unlike `paxos health`, this does not report `Degraded` merely
    /// because another member is unreachable.
    pub health: Health,
    /// The `host:port` at which the node listens.
    pub address: String,
    /// The node's software version.
    pub program: String,
    /// The last slot that the node applied, or `None` if the node stores no data.
    pub applied: Option<Slot>,
}

impl Report {
    /// Returns whether the reports differ in anything other than the applied slot.
    pub(super) fn status_differs(&self, before: &Report) -> bool {
        let Report { health, address, program, applied: _ } = self;
        (health, address, program) != (&before.health, &before.address, &before.program)
    }
}

/// A version stamp that orders the records of one node. Only that node increases it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// A number that increases with each restart of the node. It is normally the process's start
    /// time, in milliseconds since 1970. If the clock was set back, a higher number is used so that
    /// the value still increases.
    pub incarnation: u64,
    /// A counter that increases with each record that the process publishes.
    pub version: u64,
}

/// A published report. It is immutable, so it can be shared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The node that published the record.
    pub id: NodeId,
    /// Orders this record among those of its node.
    pub stamp: Stamp,
    /// The node's state when it published the record.
    pub report: Report,
}

/// The liveness of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The node was seen alive recently.
    Up,
    /// The node has been silent for longer than usual.
    Suspect,
    /// The node has been silent for so long that its record is stale.
    Unknown,
}

/// The failure detection timeouts: after how many seconds of silence a node becomes `Suspect`, and
/// after how many it becomes `Unknown`. They depend only on the number of nodes, so all nodes use
/// the same timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureTimeouts {
    suspect: u64,
    unknown: u64,
}

/// The `Suspect` timeout of a small cluster, in gossip rounds. If no message is lost, the news that
/// a node is alive reaches all other nodes in a third of this time.
const SUSPECT_ROUNDS: u64 = 30;

/// The `Suspect` timeout grows by one round for every `RECORDS_PER_ROUND` nodes. Information
/// spreads more slowly in a large cluster, because a gossip message has space for only some of the
/// nodes.
const RECORDS_PER_ROUND: u64 = 4;

impl FailureTimeouts {
    /// Returns the timeouts for a cluster with the given number of records, one per node.
    pub fn with(records: usize) -> FailureTimeouts {
        let rounds = SUSPECT_ROUNDS + records as u64 / RECORDS_PER_ROUND;
        let suspect = rounds * ROUND_SECONDS;
        FailureTimeouts { suspect, unknown: 2 * suspect }
    }

    /// Returns the state of a node that was last seen alive `age` seconds ago.
    pub fn judge(self, age: u64) -> State {
        match age {
            age if age <= self.suspect => State::Up,
            age if age <= self.unknown => State::Suspect,
            _ => State::Unknown,
        }
    }

    /// Returns the resolution, in seconds, with which a gossip message encodes how long a node has
    /// been silent. That duration is sent as one byte, so this is the finest resolution at which
    /// the `unknown` timeout fits in a byte.
    pub(super) fn unit(self) -> u64 {
        self.unknown / u64::from(u8::MAX - 1) + 1
    }
}
