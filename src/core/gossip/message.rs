//! The messages of a gossip exchange, in which two nodes synchronize their tables. A table holds
//! one status record for each known node.
//!
//! A table is divided into buckets. To find the buckets that differ, the nodes compare a *digest*,
//! which has one hash per bucket. The *age* of a record is the time since the node that it
//! describes was last known to be alive.

use super::record::{Record, Stamp};
use super::table::BUCKETS;
use crate::paxos::ballot::NodeId;
use std::sync::Arc;

/// The maximum number of `Version` entries in a message. A bucket's entries are never split across
/// messages. Even in the largest supported cluster, two whole buckets fit within this limit.
pub const VERSIONS_MAX: usize = 256;

/// The maximum number of records in a message. This keeps messages small, but a new node can still
/// receive the records of 1,000 other nodes within a minute.
pub const RECORDS_MAX: usize = 32;

/// The soft limit on the number of record ages in a message. This many ages take the same space as
/// a digest. A message exceeds the limit only if a single bucket has more records than this.
pub(super) const AGES_MAX: usize = 128;

/// A hash of each bucket of a table. Buckets that hold the same record versions have the same hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u32; BUCKETS]);

/// A set of buckets, as a bit mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Buckets(pub u32);

impl Buckets {
    pub(super) fn has(self, bucket: usize) -> bool {
        self.0 & (1 << bucket) != 0
    }

    pub(super) fn add(&mut self, bucket: usize) {
        self.0 |= 1 << bucket;
    }

    /// Returns the bucket indexes in ascending order.
    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..BUCKETS).filter(move |bucket| self.has(*bucket))
    }
}

/// The ages of the records in buckets that are identical on both nodes.
///
/// The ages are ordered by bucket and then by node ID. The receiver has the same records, so it can
/// match each age to its record by position. No IDs are sent, and each age takes one byte.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ages {
    /// The buckets that the ages cover.
    pub buckets: Buckets,
    /// The unit of `ages`, in seconds.
    pub unit: u32,
    /// The ages in multiples of `unit`, rounded up and capped at 255.
    pub ages: Vec<u8>,
}

/// Identifies which version of a node's record the sender holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// The node that the record describes.
    pub id: NodeId,
    /// The version number of the record.
    pub stamp: Stamp,
    /// Seconds since the node was last alive.
    pub age: u32,
}

/// A record together with its age.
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
    /// The response to a digest.
    Versions {
        /// Buckets whose hashes differ between the two nodes.
        buckets: Buckets,
        /// The versions of all records that the sender holds in `buckets`.
        versions: Vec<Version>,
        /// Ages of records in buckets that do not differ.
        ages: Ages,
    },
    /// Records that the receiver lacks, and a request for those that the sender lacks.
    Records {
        /// Records that are newer than the receiver's.
        records: Vec<AgedRecord>,
        /// The nodes whose records the sender requests, because the receiver has newer versions.
        wanted: Vec<NodeId>,
    },
}
