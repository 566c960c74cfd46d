//! A node's report about itself, and the limits on its silence.

use super::ROUND_SECONDS;
use crate::paxos::ballot::{NodeId, Slot};

/// Most bytes of an address: the longest host name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 259;

/// Most bytes of a program's version. Ours have a dozen.
pub const PROGRAM_BYTES_MAX: usize = 64;

/// A node's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// All is well.
    Healthy,
    /// It serves, but a member is missing or something needs attention.
    Degraded,
    /// The node cannot serve writes.
    NoQuorum,
}

/// A node's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The health of the node itself; missing peers do not count.
    pub health: Health,
    /// `host:port` at which it listens.
    pub address: String,
    /// The version of its program.
    pub program: String,
    /// The last slot that it applied; none on a node without a store.
    pub applied: Option<Slot>,
}

impl Report {
    /// Whether more than the applied slot differs.
    pub(super) fn is_news(&self, before: &Report) -> bool {
        let Report { health, address, program, applied: _ } = self;
        (health, address, program) != (&before.health, &before.address, &before.program)
    }
}

/// Orders the records of one node. Only that node raises either number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// Higher for each process of the node: the time of its start, in milliseconds since 1970, or
    /// more if that clock went back.
    pub incarnation: u64,
    /// Counts the records of one process.
    pub version: u64,
}

/// One report of a node. It is shared and never changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The node.
    pub id: NodeId,
    /// Orders this record among those of its node.
    pub stamp: Stamp,
    /// The node's state at that time.
    pub report: Report,
}

/// The liveness of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Alive lately.
    Up,
    /// No node has heard of it for longer than usual.
    Suspect,
    /// Silent for so long that its record is stale.
    Unknown,
}

/// How old the last sign of life may be, in seconds. The same on all nodes of a cluster, because it
/// follows from the number of records alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    suspect: u64,
    unknown: u64,
}

/// Rounds that a sign of life may take in a small cluster: three times what it takes without loss.
const ROUNDS: u64 = 30;

/// One more round per this many records: each exchange carries the ages of a part of them only, so
/// that messages do not grow with the cluster.
const RECORDS_PER_ROUND: u64 = 4;

impl Patience {
    /// The limits for a cluster with this many records.
    pub fn with(records: usize) -> Patience {
        let rounds = ROUNDS + records as u64 / RECORDS_PER_ROUND;
        let suspect = rounds * ROUND_SECONDS;
        Patience { suspect, unknown: 2 * suspect }
    }

    /// The state of a node with this age.
    pub fn judge(self, age: u64) -> State {
        match age {
            age if age <= self.suspect => State::Up,
            age if age <= self.unknown => State::Suspect,
            _ => State::Unknown,
        }
    }

    /// Seconds in one unit of the ages that are sent as a byte each: the highest age that matters
    /// must fit.
    pub(super) fn unit(self) -> u64 {
        self.unknown / u64::from(u8::MAX - 1) + 1
    }
}
