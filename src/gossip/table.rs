//! The newest record of each node without a vote, and when that node was last alive.

use super::message::{Buckets, Digest};
use super::record::{Record, Stamp};
use crate::paxos::ballot::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Parts of a table that are compared one by one. With 32 a digest is 128 bytes, and one changed
/// record among a thousand makes a node list 31 versions. Both nodes of an exchange must divide
/// their tables alike, so this never changes within one format of messages.
pub const BUCKETS: usize = 32;

/// A record, and the last sign of life of its node.
#[derive(Debug, Clone)]
pub(super) struct Known {
    pub(super) record: Arc<Record>,
    /// When the node was last alive, on this node's clock.
    pub(super) alive: u64,
}

#[derive(Debug, Clone, Default)]
struct Bucket {
    digest: u32,
    records: BTreeMap<NodeId, Known>,
}

/// The newest record of each node.
#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    buckets: [Bucket; BUCKETS],
}

/// FNV-1a over numbers. Like the division into buckets it is part of the format of messages.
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

fn fingerprint(record: &Record) -> u32 {
    let Stamp { incarnation, version } = record.stamp;
    folded(hash([record.id.0, incarnation, version]))
}

impl Table {
    pub(super) fn get(&self, id: NodeId) -> Option<&Known> {
        self.buckets[bucket_of(id)].records.get(&id)
    }

    /// Keeps the record if it is newer than the one that is held, and the later sign of life.
    pub(super) fn learn(&mut self, record: Arc<Record>, alive: u64) {
        let Bucket { digest, records } = &mut self.buckets[bucket_of(record.id)];
        let added = fingerprint(&record);
        match records.get_mut(&record.id) {
            Some(known) if known.record.stamp > record.stamp => {}
            Some(known) if known.record.stamp == record.stamp => {
                known.alive = known.alive.max(alive);
            }
            Some(known) => {
                *digest ^= fingerprint(&known.record) ^ added;
                *known = Known { record, alive: known.alive.max(alive) };
            }
            None => {
                *digest ^= added;
                records.insert(record.id, Known { record, alive });
            }
        }
    }

    /// Records that the node was alive at that time.
    pub(super) fn alive(&mut self, id: NodeId, then: u64) {
        if let Some(known) = self.buckets[bucket_of(id)].records.get_mut(&id) {
            known.alive = known.alive.max(then);
        }
    }

    /// Drops the records of all other nodes.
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

    /// Some buckets from `first` on that hold records and are `wanted`: as many as together have no
    /// more than `records_max`, and at least one.
    pub(super) fn some(
        &self,
        first: usize,
        records_max: usize,
        wanted: impl Fn(usize) -> bool,
    ) -> Buckets {
        let (mut some, mut records) = (Buckets::default(), 0);
        for bucket in (first..first + BUCKETS).map(|bucket| bucket % BUCKETS) {
            let more = self.buckets[bucket].records.len();
            if !wanted(bucket) || (records > 0 && records + more > records_max) {
                continue;
            }
            records += more;
            some.add(bucket);
        }
        some
    }

    /// The records in these buckets: in the order of the buckets, and within one by id.
    pub(super) fn within(&self, buckets: Buckets) -> impl Iterator<Item = &Known> {
        buckets.iter().flat_map(|bucket| self.buckets[bucket].records.values())
    }

    /// All records.
    pub(super) fn all(&self) -> impl Iterator<Item = &Known> {
        self.within(Buckets(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::record::{Health, Report};

    fn record(id: u64, version: u64) -> Arc<Record> {
        let (address, program) = (String::new(), String::new());
        let report = Report { health: Health::Healthy, address, program, applied: None };
        Arc::new(Record { id: NodeId(id), stamp: Stamp { incarnation: 1, version }, report })
    }

    /// Nodes of different releases compare their tables.
    #[test]
    fn buckets_and_digests_are_stable() {
        assert_eq!([1, 2, 105, u64::MAX].map(|id| bucket_of(NodeId(id))), [0, 13, 24, 22]);
        assert_eq!(fingerprint(&record(7, 3)), 2_008_295_375);
    }

    #[test]
    fn equal_tables_have_equal_digests_whatever_their_history() {
        let (mut one, mut two) = (Table::default(), Table::default());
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
            let some = table.some(first, 128, |_| true);
            let records = table.within(some).count();
            assert!((64..=128).contains(&records), "{records} from {first} on");
            let one = table.some(first, 1, |bucket| bucket != first);
            assert_eq!(one.iter().count(), 1);
        }
        assert_eq!(table.some(0, 9, |_| false), Buckets::default());
    }
}
