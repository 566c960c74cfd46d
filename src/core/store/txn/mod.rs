//! Transaction types: comparisons, two branches of operations, and their results.
//!
//! The semantics match etcd's. All comparisons, including nested ones, are evaluated against the
//! state before the transaction. A read sees the transaction's earlier writes. All writes share one
//! revision.

pub(super) mod compares;

use super::range::{Item, Items, KeyRange, LeaseId, RangeRead, is_before};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The maximum length of each of a transaction's three lists: the comparisons and the two branches.
/// As in etcd, the limit for a nested transaction is reduced by the length of its parent's longest
/// list. For example, if that list has 100 elements, the nested transaction's limit is 28.
pub const TXN_OPERATIONS_MAX: usize = 128;

/// The maximum nesting depth of transactions. It bounds the recursion in the decoders and the
/// store.
pub const TXN_DEPTH_MAX: usize = 16;

/// A transaction. It executes `then` if all comparisons succeed, and `otherwise` if any fails.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// The comparisons that select the branch.
    pub compares: Vec<Compare>,
    /// The operations to execute if all comparisons succeed.
    pub then: Vec<Op>,
    /// The operations to execute if any comparison fails.
    pub otherwise: Vec<Op>,
}

/// A comparison, which succeeds if it is true for every key in the range. For a missing key, all
/// numeric fields are 0, and any comparison of the value fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    /// The keys to compare.
    pub keys: KeyRange,
    /// The comparison operator.
    pub relation: Relation,
    /// The field to compare, and the value to compare it with.
    pub target: Target,
}

/// A comparison operator, with the key's field on the left and the target value on the right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

/// A field of a key, and the value to compare it with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// [`Item::revision`].
    Revision(u64),
    /// [`Item::create_revision`].
    CreateRevision(u64),
    /// [`Item::version`].
    Version(u64),
    /// The value.
    Value(Bytes),
    /// The ID of the key's lease, which is 0 if the key has no lease.
    Lease(LeaseId),
}

/// The lease to which a put attaches its key. The key is deleted when that lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Attach {
    /// No lease.
    #[default]
    None,
    /// An existing lease.
    Lease(LeaseId),
    /// A new lease with this time to live, in seconds.
    Ttl(u64),
    /// The key's current lease. The key must exist.
    Keep,
}

/// One step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Writes a key.
    Put {
        /// The key.
        key: Bytes,
        /// The new value. `None` keeps the current value, in which case the key must exist.
        value: Option<Bytes>,
        /// The lease to attach the key to.
        lease: Attach,
        /// Whether the result includes the key's previous state.
        previous: bool,
    },
    /// Removes keys.
    Delete {
        /// The keys to remove.
        keys: KeyRange,
        /// Whether the result includes the removed keys and values.
        previous: bool,
    },
    /// Reads keys.
    Get(RangeRead),
    /// A nested transaction.
    Txn(Txn),
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResult {
    /// Whether all comparisons succeeded.
    pub succeeded: bool,
    /// The store's revision after the transaction.
    pub revision: u64,
    /// The result of each operation in the executed branch. `None` if the transaction was applied,
    /// but the history needed to compute the results has been compacted.
    pub results: Option<Vec<OpResult>>,
}

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    /// The result of [`Op::Put`].
    Put {
        /// The key's previous state, if it was requested and the key existed.
        previous: Option<Item>,
    },
    /// The result of [`Op::Delete`].
    Delete {
        /// The number of keys removed.
        count: u64,
        /// The removed keys and values, if they were requested.
        previous: Vec<Item>,
    },
    /// The result of [`Op::Get`].
    Get(Items),
    /// The result of [`Op::Txn`].
    Txn {
        /// Whether all comparisons of the nested transaction succeeded.
        succeeded: bool,
        /// The result of each operation in the executed branch.
        results: Vec<OpResult>,
    },
}

/// The reason why a transaction is invalid, regardless of the stored data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnError {
    TooManyOperations,
    TooDeep,
    /// A branch puts this key twice, or puts and deletes it.
    ChangedTwice(Bytes),
}

impl Compare {
    fn of(key: impl AsRef<[u8]>, target: Target) -> Compare {
        Compare { keys: KeyRange::key(key), relation: Relation::Equal, target }
    }

    /// Requires that the key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Compare {
        Compare::of(key, Target::CreateRevision(0))
    }

    /// Requires that the key was last changed at `revision`.
    pub fn revision(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        Compare::of(key, Target::Revision(revision))
    }

    /// Requires that the key was created at `revision`. The creation revision of a lock's key is
    /// the lock's fencing token.
    pub fn create_revision(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        Compare::of(key, Target::CreateRevision(revision))
    }

    /// Requires that the key has this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
        Compare::of(key, Target::Value(Bytes::copy_from_slice(value.as_ref())))
    }
}

impl Op {
    /// Writes a key, without a lease.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Op {
        Op::put_with(key, value, Attach::None)
    }

    /// Writes a key, and attaches it to a lease.
    pub fn put_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: Attach) -> Op {
        let [key, value] = [key.as_ref(), value.as_ref()].map(Bytes::copy_from_slice);
        Op::Put { key, value: Some(value), lease, previous: false }
    }

    /// Removes a key, if it exists.
    pub fn delete(key: impl AsRef<[u8]>) -> Op {
        Op::Delete { keys: KeyRange::key(key), previous: false }
    }

    /// Reads a key, if it exists.
    pub fn get(key: impl AsRef<[u8]>) -> Op {
        Op::Get(RangeRead::new(KeyRange::key(key)))
    }
}

/// The keys that a branch may write, across all branches of its nested transactions.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    /// The deleted ranges, which do not overlap, as a map from start to end. `None` is an unbounded
    /// end.
    deletes: BTreeMap<&'a [u8], Option<Vec<u8>>>,
}

impl<'a> Writes<'a> {
    fn deletes(&self, key: &[u8]) -> bool {
        let before =
            self.deletes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        before.is_some_and(|(_, end)| is_before(key, end.as_deref()))
    }

    /// Returns a key in `start..end` that is put, if there is one.
    fn put_within(&self, start: &[u8], end: Option<&[u8]>) -> Option<&'a Bytes> {
        let first = self.puts.range::<Bytes, _>(&Bytes::copy_from_slice(start)..).next();
        first.copied().filter(|key| is_before(key, end))
    }

    /// Adds the writes of the next operation, and fails if they conflict with earlier writes. The
    /// cost depends only on the size of `next`.
    fn add(&mut self, next: Writes<'a>) -> Result<(), TxnError> {
        let mut puts = next.puts.iter().copied();
        let twice = puts.find(|key| self.puts.contains(key) || self.deletes(key)).or_else(|| {
            if self.puts.is_empty() {
                return None;
            }
            next.deletes.iter().find_map(|(start, end)| self.put_within(start, end.as_deref()))
        });
        self.join(next);
        twice.map_or(Ok(()), |key| Err(TxnError::ChangedTwice(key.clone())))
    }

    /// Merges `other` into this set without checking for conflicts, moving the smaller of the two.
    fn join(&mut self, mut other: Writes<'a>) {
        if other.puts.len() + other.deletes.len() > self.puts.len() + self.deletes.len() {
            std::mem::swap(self, &mut other);
        }
        self.puts.extend(other.puts);
        other.deletes.into_iter().for_each(|(start, end)| self.delete(start, end));
    }

    /// Adds a deleted range, merging it with any overlapping ranges.
    fn delete(&mut self, mut start: &'a [u8], mut end: Option<Vec<u8>>) {
        if !is_before(start, end.as_deref()) {
            return;
        }
        let before = self.deletes.range(..=start).next_back();
        if let Some((earlier, _)) = before.filter(|(_, end)| is_before(start, end.as_deref())) {
            start = earlier;
        }
        while let Some(next) = self.deletes.range(start..).next().map(|(next, _)| *next)
            && is_before(next, end.as_deref())
        {
            // The merged range is unbounded (`None`) if either range is.
            let next_end = self.deletes.remove(next).flatten();
            end = end.zip(next_end).map(|(end, next_end)| end.max(next_end));
        }
        self.deletes.insert(start, end);
    }
}

impl Txn {
    /// Builds a transaction that checks the permissions for `writes` without executing them. The
    /// writes depend on a condition that is never true: that the version of `key` is negative. A
    /// node checks permissions before it evaluates conditions, so it still rejects the transaction
    /// if a write is forbidden.
    pub fn permission_check(key: Bytes, writes: Vec<Op>) -> Txn {
        let keys = KeyRange::Key(key);
        let never = Compare { keys, relation: Relation::Less, target: Target::Version(0) };
        Txn { compares: vec![never], ..Txn::of(writes) }
    }

    /// Returns whether this is a [`Txn::permission_check`], which cannot change any key, and costs
    /// no work. Nested transactions are excluded, because their comparisons are always evaluated.
    #[doc(hidden)]
    pub fn is_permission_check(&self) -> bool {
        let [Compare { keys: KeyRange::Key(_), relation, target }] = &self.compares[..] else {
            return false;
        };
        matches!((relation, target), (Relation::Less, Target::Version(0)))
            && self.otherwise.is_empty()
            && !self.then.iter().any(|operation| matches!(operation, Op::Txn(_)))
    }

    /// Creates a transaction that executes `operations` unconditionally.
    pub fn of(operations: Vec<Op>) -> Txn {
        Txn { then: operations, ..Txn::default() }
    }

    #[doc(hidden)]
    pub fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// Returns whether any branch contains a write.
    #[doc(hidden)]
    pub fn may_write(&self) -> bool {
        self.then.iter().chain(&self.otherwise).any(|operation| match operation {
            Op::Put { .. } | Op::Delete { .. } => true,
            Op::Get(_) => false,
            Op::Txn(nested) => nested.may_write(),
        })
    }

    /// Rejects a transaction that is too long, is nested too deeply, or could change a key twice.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), TxnError> {
        self.writes(TXN_OPERATIONS_MAX, TXN_DEPTH_MAX).map(drop)
    }

    /// Validates the transaction against the remaining length and depth, and returns its writes.
    fn writes(&self, limit: usize, depth: usize) -> Result<Writes<'_>, TxnError> {
        let longest = self.compares.len().max(self.then.len()).max(self.otherwise.len());
        let limit = limit.checked_sub(longest).ok_or(TxnError::TooManyOperations)?;
        let depth = depth.checked_sub(1).ok_or(TxnError::TooDeep)?;
        let mut all = Writes::default();
        for branch in [&self.then, &self.otherwise] {
            let mut writes = Writes::default();
            for operation in branch {
                writes.add(match operation {
                    Op::Put { key, .. } => Writes { puts: [key].into(), ..Writes::default() },
                    Op::Delete { keys, .. } => {
                        let mut deletion = Writes::default();
                        deletion.delete(keys.start(), keys.end());
                        deletion
                    }
                    Op::Get(_) => Writes::default(),
                    Op::Txn(nested) => nested.writes(limit, depth)?,
                })?;
            }
            // Only one branch runs, so the two cannot conflict with each other.
            all.join(writes);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(then: Vec<Op>, otherwise: Vec<Op>) -> Op {
        Op::Txn(Txn { compares: Vec::new(), then, otherwise })
    }

    #[test]
    fn a_transaction_with_a_nested_one_is_no_permission_check() {
        let check = |writes| Txn::permission_check("a".into(), writes).is_permission_check();
        assert!(check(vec![Op::put("a", "")]));
        assert!(!check(vec![Op::put("a", ""), nested(vec![], vec![])]));
    }

    #[test]
    fn no_path_may_change_a_key_twice() {
        let put = || Op::put("a/b", "");
        let delete = || Op::Delete { keys: KeyRange::prefix("a/"), previous: false };
        for operations in [
            vec![put(), put()],
            vec![put(), delete()],
            vec![delete(), put()],
            vec![nested(vec![], vec![put()]), put()],
            vec![nested(vec![], vec![put(), delete()])],
        ] {
            assert_eq!(Txn::of(operations).check(), Err(TxnError::ChangedTwice("a/b".into())));
        }
        for operations in [vec![delete(), delete()], vec![nested(vec![put()], vec![delete()])]] {
            assert_eq!(Txn::of(operations).check(), Ok(()));
        }
    }

    /// The set of transactions that `check` accepts must never change. `check` runs when log
    /// entries are decoded, so a change would make releases disagree about which entries are valid.
    #[test]
    fn merged_ranges_match_pairwise_checks() {
        let keys = ["a", "b", "b/", "b/x", "c", "d"];
        let mut ranges: Vec<KeyRange> = Vec::new();
        for start in keys {
            ranges.extend([
                KeyRange::key(start),
                KeyRange::prefix(start),
                KeyRange::From(start.into()),
            ]);
            ranges.extend(keys.map(|end| KeyRange::Between(start.into(), end.into())));
        }
        let delete = |keys: &KeyRange| Op::Delete { keys: keys.clone(), previous: false };
        for (one, other) in
            ranges.iter().flat_map(|one| ranges.iter().map(move |other| (one, other)))
        {
            for key in keys {
                let is_deleted = one.contains(key.as_bytes()) || other.contains(key.as_bytes());
                let both = nested(vec![delete(one)], vec![delete(other)]);
                for operations in [
                    vec![delete(one), delete(other), Op::put(key, "")],
                    vec![Op::put(key, ""), both],
                ] {
                    assert_eq!(
                        Txn::of(operations).check().is_err(),
                        is_deleted,
                        "{one:?} {other:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_nested_transaction_has_what_its_parent_leaves() {
        let with = |outer: usize, inner: usize| {
            let inner = nested(vec![Op::get("k"); inner], Vec::new());
            Txn { compares: vec![Compare::absent("k"); outer], ..Txn::of(vec![inner]) }.check()
        };
        assert_eq!(with(100, 28), Ok(()));
        assert_eq!(with(100, 29), Err(TxnError::TooManyOperations));
        let deep = |levels| (1..levels).fold(Txn::default(), |txn, _| Txn::of(vec![Op::Txn(txn)]));
        assert_eq!(deep(TXN_DEPTH_MAX).check(), Ok(()));
        assert_eq!(deep(TXN_DEPTH_MAX + 1).check(), Err(TxnError::TooDeep));
    }
}
