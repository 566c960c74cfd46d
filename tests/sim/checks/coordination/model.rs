//! A naive reference model of transactions. Each transaction works on a copy of a map, and each
//! read scans the whole map.
//!
//! Source: etcd's API guarantees for `Txn` and `Range`.

use bytes::Bytes;
use paxos_ssh_client::{
    Attach, Compare, Detail, Item, LeaseId, Op, OpResult, RangeRead, Relation, SortBy, Target, Txn,
};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The value and the metadata of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    pub value: Bytes,
    pub revision: u64,
    /// The revision that created the key. `revision` is that of its last change.
    pub created: u64,
    pub version: u64,
    pub lease: Option<LeaseId>,
}

impl Row {
    pub fn of(item: &Item) -> Row {
        let Item { revision, create_revision: created, version, lease, .. } = *item;
        Row { value: item.value.clone(), revision, created, version, lease }
    }
}

pub type Keys = BTreeMap<Bytes, Row>;

type Rows = Vec<(Bytes, Row)>;

/// The model's equivalent of [`OpResult`]. `Put` and `Deleted` hold the previous rows if the
/// operation asked for them, and `Txn` holds whether its comparisons held.
#[derive(Debug, PartialEq, Eq)]
pub enum ModelResult {
    Put(Option<Row>),
    Deleted(u64, Rows),
    Read { rows: Rows, count: u64, more: bool },
    Txn(bool, Vec<ModelResult>),
}

impl ModelResult {
    pub fn of(result: &OpResult) -> ModelResult {
        let rows =
            |items: &[Item]| items.iter().map(|item| (item.key.clone(), Row::of(item))).collect();
        match result {
            OpResult::Put { previous } => ModelResult::Put(previous.as_ref().map(Row::of)),
            OpResult::Delete { count, previous } => ModelResult::Deleted(*count, rows(previous)),
            OpResult::Get(range) => {
                ModelResult::Read { rows: rows(&range.items), count: range.count, more: range.more }
            }
            OpResult::Txn { succeeded, results } => {
                ModelResult::Txn(*succeeded, results.iter().map(ModelResult::of).collect())
            }
        }
    }
}

/// One execution of a transaction.
pub struct Execution<'a> {
    /// The keys before the transaction. All comparisons use these, even in nested transactions.
    pub before: &'a Keys,
    pub current: Keys,
    /// The revision that the transaction's writes get.
    pub revision: u64,
    /// Returns the keys at an earlier revision.
    pub keys_at: &'a dyn Fn(u64) -> Keys,
}

impl Execution<'_> {
    /// Executes `txn`. Returns whether its comparisons held, and the result of each operation.
    pub fn txn(&mut self, txn: &Txn) -> (bool, Vec<ModelResult>) {
        let succeeded = txn.compares.iter().all(|compare| compare_holds(compare, self.before));
        let branch = if succeeded { &txn.then } else { &txn.otherwise };
        (succeeded, branch.iter().map(|operation| self.operation(operation)).collect())
    }

    fn operation(&mut self, operation: &Op) -> ModelResult {
        match operation {
            Op::Put { key, value, lease, previous } => {
                let old = self.current.get(key).cloned();
                let row = Row {
                    value: value.clone().expect("every simulated put has a value"),
                    revision: self.revision,
                    created: old.as_ref().map_or(self.revision, |old| old.created),
                    version: old.as_ref().map_or(1, |old| old.version + 1),
                    lease: if let Attach::Lease(id) = lease { Some(*id) } else { None },
                };
                self.current.insert(key.clone(), row);
                ModelResult::Put(old.filter(|_| *previous))
            }
            Op::Delete { keys, previous } => {
                let deleted: Rows =
                    self.current.extract_if(.., |key, _| keys.contains(key)).collect();
                ModelResult::Deleted(
                    deleted.len() as u64,
                    if *previous { deleted } else { Vec::new() },
                )
            }
            Op::Get(read) => {
                read_range(read, read.revision.map_or(self.current.clone(), self.keys_at))
            }
            Op::Txn(nested) => {
                let (succeeded, results) = self.txn(nested);
                ModelResult::Txn(succeeded, results)
            }
        }
    }
}

fn compare_holds(compare: &Compare, keys: &Keys) -> bool {
    let mut rows: Vec<Row> = keys
        .iter()
        .filter(|(key, _)| compare.keys.contains(key))
        .map(|(_, row)| row.clone())
        .collect();
    // As in etcd, a missing key fails any comparison of values, and has zeros as metadata.
    if rows.is_empty() && matches!(compare.target, Target::Value(_)) {
        return false;
    } else if rows.is_empty() {
        rows.push(Row::default());
    }
    rows.iter().all(|row| {
        let order = match &compare.target {
            Target::Revision(other) => row.revision.cmp(other),
            Target::CreateRevision(other) => row.created.cmp(other),
            Target::Version(other) => row.version.cmp(other),
            Target::Value(other) => row.value.cmp(other),
            Target::Lease(other) => row.lease.map_or(0, |id| id.0).cmp(&other.0),
        };
        match compare.relation {
            Relation::Equal => order == Ordering::Equal,
            Relation::NotEqual => order != Ordering::Equal,
            Relation::Less => order == Ordering::Less,
            Relation::Greater => order == Ordering::Greater,
        }
    })
}

fn read_range(read: &RangeRead, keys: Keys) -> ModelResult {
    let is_read = |key: &Bytes| read.keys.contains(key) && read.after.as_ref() < Some(key);
    let mut rows: Rows = keys.into_iter().filter(|(key, _)| is_read(key)).collect();
    // As in etcd, the count ignores the revision filters and the limit.
    let count = rows.len() as u64;
    if read.detail == Detail::Count {
        return ModelResult::Read { rows: Vec::new(), count, more: false };
    }
    let within = |(min, max): (u64, u64), revision| min <= revision && revision <= max;
    rows.retain(|(_, row)| within(read.created, row.created) && within(read.changed, row.revision));
    rows.sort_by(|(one_key, one), (other_key, other)| {
        let order = match read.sort_by {
            SortBy::Key => one_key.cmp(other_key),
            SortBy::Version => one.version.cmp(&other.version),
            SortBy::CreateRevision => one.created.cmp(&other.created),
            SortBy::Revision => one.revision.cmp(&other.revision),
            SortBy::Value => one.value.cmp(&other.value),
        };
        if read.descending { order.reverse() } else { order }
    });
    let limit = read.limit.map_or(usize::MAX, |limit| limit as usize);
    let more = rows.len() > limit;
    rows.truncate(limit);
    if read.detail == Detail::Keys {
        rows.iter_mut().for_each(|(_, row)| row.value = Bytes::new());
    }
    ModelResult::Read { rows, count, more }
}
