//! The gossip table: the newest status record of each non-voting node, and when that node was last
//! alive.

use super::message::{Buckets, Digest};
use super::record::{Record, Stamp};
use crate::paxos::ballot::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of buckets in a table. Both nodes of an exchange must use the same number, so
/// changing it requires a new message format.
///
/// Two nodes compare their tables by exchanging a digest, which has one hash per bucket and takes
/// 128 bytes. If their hashes for a bucket differ, they compare the version number of every record
/// in that bucket. With a thousand nodes, that is about 31 records.
pub const BUCKETS: usize = 32;

/// A record, and when its node was last alive.
#[derive(Debug, Clone)]
pub(super) struct TableEntry {
    pub(super) record: Arc<Record>,
    /// When the node that `record` describes was last known to be alive, on the local clock.
    pub(super) last_alive: u64,
}

#[derive(Debug, Clone, Default)]
struct Bucket {
    /// The XOR of the fingerprints of all `records`. A second XOR takes a fingerprint out again.
    digest: u32,
    records: BTreeMap<NodeId, TableEntry>,
}

/// The newest record of each node.
#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    buckets: [Bucket; BUCKETS],
}

/// Computes the FNV-1a hash of `numbers`. The hash function is part of the message format.
fn hash<const N: usize>(numbers: [u64; N]) -> u64 {
    let bytes = numbers.into_iter().flat_map(u64::to_be_bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

fn folded(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

fn bucket_of(id: NodeId) -> usize {
    folded(hash([id.0])) as usize % BUCKETS
}

/// Returns a hash that identifies this version of a node's record.
fn fingerprint(record: &Record) -> u32 {
    let Stamp { incarnation, version } = record.stamp;
    folded(hash([record.id.0, incarnation, version]))
}

impl Table {
    pub(super) fn get(&self, id: NodeId) -> Option<&TableEntry> {
        self.buckets[bucket_of(id)].records.get(&id)
    }

    /// Stores `record`, and notes that the node it describes was alive at time `alive`. Does
    /// nothing if the table already holds a newer record of that node.
    pub(super) fn learn(&mut self, record: Arc<Record>, alive: u64) {
        let Bucket { digest, records } = &mut self.buckets[bucket_of(record.id)];
        let added = fingerprint(&record);
        match records.get_mut(&record.id) {
            Some(known) if known.record.stamp > record.stamp => {}
            Some(known) if known.record.stamp == record.stamp => {
                known.last_alive = known.last_alive.max(alive);
            }
            Some(known) => {
                *digest ^= fingerprint(&known.record) ^ added;
                *known = TableEntry { record, last_alive: known.last_alive.max(alive) };
            }
            None => {
                *digest ^= added;
                records.insert(record.id, TableEntry { record, last_alive: alive });
            }
        }
    }

    /// Records that node `id` was alive at time `then`.
    pub(super) fn mark_alive(&mut self, id: NodeId, then: u64) {
        if let Some(known) = self.buckets[bucket_of(id)].records.get_mut(&id) {
            known.last_alive = known.last_alive.max(then);
        }
    }

    /// Removes the records of the nodes for which `keeps` returns false.
    pub(super) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        for Bucket { digest, records } in &mut self.buckets {
            records.retain(|id, known| {
                let stays = keeps(*id);
                if !stays {
                    *digest ^= fingerprint(&known.record);
                }
                stays
            });
        }
    }

    pub(super) fn digest(&self) -> Digest {
        Digest(self.buckets.each_ref().map(|bucket| bucket.digest))
    }

    /// Selects buckets that satisfy `wanted`, starting at `first` and wrapping around, up to a
    /// total of `records_max` records. The first non-empty bucket is selected even if it exceeds
    /// the limit.
    pub(super) fn select_buckets(
        &self,
        first: usize,
        records_max: usize,
        wanted: impl Fn(usize) -> bool,
    ) -> Buckets {
        let mut selected = Buckets::default();
        let mut records = 0;
        for bucket in (first..first + BUCKETS).map(|bucket| bucket % BUCKETS) {
            let in_bucket = self.buckets[bucket].records.len();
            if !wanted(bucket) || (records > 0 && records + in_bucket > records_max) {
                continue;
            }
            records += in_bucket;
            selected.add(bucket);
        }
        selected
    }

    /// Returns the records in `buckets`, ordered by bucket and then by node ID.
    pub(super) fn within(&self, buckets: Buckets) -> impl Iterator<Item = &TableEntry> {
        buckets.iter().flat_map(|bucket| self.buckets[bucket].records.values())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &TableEntry> {
        self.within(Buckets(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::record::{Health, Report};

    fn record(id: u64, version: u64) -> Arc<Record> {
        let address = String::new();
        let program = String::new();
        let report = Report { health: Health::Healthy, address, program, applied: None };
        Arc::new(Record { id: NodeId(id), stamp: Stamp { incarnation: 1, version }, report })
    }

    /// The hashes must never change, because nodes of different releases compare their tables.
    #[test]
    fn buckets_and_digests_are_stable() {
        assert_eq!([1, 2, 105, u64::MAX].map(|id| bucket_of(NodeId(id))), [0, 13, 24, 22]);
        assert_eq!(fingerprint(&record(7, 3)), 2_008_295_375);
    }

    #[test]
    fn equal_tables_have_equal_digests_whatever_their_history() {
        let mut one = Table::default();
        let mut two = Table::default();
        for id in 1..200 {
            one.learn(record(id, 1), 5);
            one.learn(record(id, 2), 5);
            two.learn(record(200 - id, 2), 9);
            two.learn(record(200 - id, 1), 9);
        }
        assert_eq!(one.digest(), two.digest());
        assert_eq!(two.get(NodeId(7)).unwrap().record.stamp.version, 2);
        two.learn(record(300, 1), 0);
        assert_ne!(one.digest(), two.digest());
        two.retain(|id| id.0 < 200);
        assert_eq!(one.digest(), two.digest());
        one.retain(|_| false);
        assert_eq!(one.digest(), Table::default().digest());
    }

    #[test]
    fn bucket_selection_respects_the_limit_and_returns_at_least_one() {
        let mut table = Table::default();
        (0..1000).for_each(|id| table.learn(record(id, 1), 0));
        for first in 0..BUCKETS {
            let some = table.select_buckets(first, 128, |_| true);
            let records = table.within(some).count();
            assert!((64..=128).contains(&records), "{records} records from bucket {first}");
            let one = table.select_buckets(first, 1, |bucket| bucket != first);
            assert_eq!(one.iter().count(), 1);
        }
        assert_eq!(table.select_buckets(0, 9, |_| false), Buckets::default());
    }
}
