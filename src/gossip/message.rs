//! The messages of a gossip exchange.

use super::record::{Record, Stamp};
use super::table::BUCKETS;
use crate::paxos::ballot::NodeId;
use std::sync::Arc;

/// Versions in one message: those of two buckets in the largest cluster.
pub const VERSIONS_MAX: usize = 256;

/// Records in one message. A node that joins a thousand others knows all of them after a minute,
/// and the largest message stays small.
pub const RECORDS_MAX: usize = 32;

/// Ages in one message, as long as one bucket has no more: as many bytes as the digest.
pub(super) const AGES_MAX: usize = 128;

/// One number for each bucket of a table; equal if the buckets hold the same versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u32; BUCKETS]);

/// Some of the buckets, one bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Buckets(pub u32);

impl Buckets {
    pub(super) fn has(self, bucket: usize) -> bool {
        self.0 & (1 << bucket) != 0
    }

    pub(super) fn add(&mut self, bucket: usize) {
        self.0 |= 1 << bucket;
    }

    /// In order.
    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..BUCKETS).filter(move |bucket| self.has(*bucket))
    }
}

/// Ages of the records in buckets that are equal on both nodes: in the order of the buckets, and
/// within one by id. So an age takes one byte, and no id is sent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ages {
    /// The buckets that the ages cover.
    pub buckets: Buckets,
    /// Seconds in one unit of an age.
    pub unit: u32,
    /// In units, rounded up; 255 for all that are higher.
    pub ages: Vec<u8>,
}

/// Identifies the record of a node that the sender holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// The node.
    pub id: NodeId,
    /// The record's stamp.
    pub stamp: Stamp,
    /// Seconds since the node was last alive.
    pub age: u32,
}

/// A record in a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgedRecord {
    /// The record as its node published it.
    pub record: Arc<Record>,
    /// Seconds since the node was last alive.
    pub age: u32,
}

/// One message of an exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipMessage {
    /// Begins an exchange.
    Digest(Digest),
    /// The answer to a digest.
    Versions {
        /// Buckets that differ. `versions` has all records that the sender holds in them.
        buckets: Buckets,
        /// The versions of those records.
        versions: Vec<Version>,
        /// Ages of records in buckets that do not differ.
        ages: Ages,
    },
    /// Records that the receiver lacks, and a request for those that the sender lacks.
    Records {
        /// Records that are newer than the receiver's.
        records: Vec<AgedRecord>,
        /// Nodes of which the receiver has a newer record.
        wanted: Vec<NodeId>,
    },
}
