//! Transactions as types: compares, two branches of operations, and their results.
//!
//! The model is etcd's. All compares, those of nested transactions too, are judged on the state
//! before the transaction. Reads see its earlier writes. All writes share one revision.

pub(super) mod compares;

use super::range::{Item, Items, KeyRange, LeaseId, RangeRead, is_before};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Compares, or operations in one branch. A nested transaction has this many less the longest list
/// of its parent, as in etcd.
pub(crate) const TXN_OPERATIONS_MAX: usize = 128;

/// Levels of transactions within each other. Decoders and the store recurse.
pub(crate) const TXN_DEPTH_MAX: usize = 16;

/// If all compares hold, `then` is executed, and else `otherwise`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// What must hold.
    pub compares: Vec<Compare>,
    /// The operations if it does.
    pub then: Vec<Op>,
    /// The operations if it does not.
    pub otherwise: Vec<Op>,
}

/// Holds if it holds of every key in the range. A missing key has all numbers 0, and no compare of
/// its value holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    /// The keys.
    pub keys: KeyRange,
    /// How their field must relate to the target.
    pub relation: Relation,
    /// The field, and what it is compared with.
    pub target: Target,
}

/// How a key's field relates to a given one.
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

/// A field of a key, and what it is compared with.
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
    /// The lease; 0 for none.
    Lease(LeaseId),
}

/// Which lease a key ends with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Attach {
    /// None.
    #[default]
    None,
    /// This one, which must exist.
    Lease(LeaseId),
    /// A new one of so many seconds.
    Ttl(u64),
    /// The one that it has; the key must exist.
    Keep,
}

/// One step of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Writes a key.
    Put {
        /// The key.
        key: Bytes,
        /// Its value; none keeps the value, and the key must exist.
        value: Option<Bytes>,
        /// Its lease.
        lease: Attach,
        /// Whether the result has what the key held before.
        previous: bool,
    },
    /// Removes keys.
    Delete {
        /// Which.
        keys: KeyRange,
        /// Whether the result has what they held.
        previous: bool,
    },
    /// Reads keys.
    Get(RangeRead),
    /// A nested transaction.
    Txn(Txn),
}

/// What a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnResult {
    /// Whether the compares held.
    pub succeeded: bool,
    /// The store's revision after it.
    pub revision: u64,
    /// One for each operation of the branch. None if the transaction was applied, but the history
    /// that they are computed from is compacted.
    pub results: Option<Vec<OpResult>>,
}

/// What one operation did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    /// Of [`Op::Put`].
    Put {
        /// What the key held, if that was asked for.
        previous: Option<Item>,
    },
    /// Of [`Op::Delete`].
    Delete {
        /// How many keys it removed.
        count: u64,
        /// What they held, if that was asked for, and as far as it fits into an answer.
        previous: Vec<Item>,
    },
    /// Of [`Op::Get`].
    Get(Items),
    /// Of [`Op::Txn`].
    Txn {
        /// Whether its compares held.
        succeeded: bool,
        /// One for each operation of its branch.
        results: Vec<OpResult>,
    },
}

/// Why a transaction is refused, whatever the store holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TxnError {
    TooManyOperations,
    TooDeep,
    /// A branch puts this key twice, or puts and deletes it.
    ChangedTwice(Bytes),
}

impl Compare {
    fn of(key: impl AsRef<[u8]>, target: Target) -> Compare {
        Compare { keys: KeyRange::key(key), relation: Relation::Equal, target }
    }

    /// The key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Compare {
        Compare::of(key, Target::CreateRevision(0))
    }

    /// The key was last changed at this revision.
    pub fn revision(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        Compare::of(key, Target::Revision(revision))
    }

    /// The key was created at this revision. For a lock's key that is its token.
    pub fn create_revision(key: impl AsRef<[u8]>, revision: u64) -> Compare {
        Compare::of(key, Target::CreateRevision(revision))
    }

    /// The key holds this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
        Compare::of(key, Target::Value(Bytes::copy_from_slice(value.as_ref())))
    }
}

impl Op {
    /// Writes a key, without a lease.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Op {
        Op::put_with(key, value, Attach::None)
    }

    /// Writes a key that ends with a lease.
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

/// What a branch may write, whichever way its nested transactions take.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    /// Ranges that do not overlap, by their start. None stands for no end.
    deletes: BTreeMap<&'a [u8], Option<Vec<u8>>>,
}

impl<'a> Writes<'a> {
    fn deletes(&self, key: &[u8]) -> bool {
        let before =
            self.deletes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        before.is_some_and(|(_, end)| is_before(key, end.as_deref()))
    }

    fn put_within(&self, start: &[u8], end: Option<&[u8]>) -> Option<&'a Bytes> {
        let first = self.puts.range::<Bytes, _>(&Bytes::copy_from_slice(start)..).next();
        first.copied().filter(|key| is_before(key, end))
    }

    /// Adds the writes of the next operation, in time that depends on their number alone.
    fn add(&mut self, next: Writes<'a>) -> Result<(), TxnError> {
        let mut puts = next.puts.iter().copied();
        let twice = puts.find(|key| self.puts.contains(key) || self.deletes(key)).or_else(|| {
            let mut deletes = next.deletes.iter().filter(|_| !self.puts.is_empty());
            deletes.find_map(|(start, end)| self.put_within(start, end.as_deref()))
        });
        self.join(next);
        twice.map_or(Ok(()), |key| Err(TxnError::ChangedTwice(key.clone())))
    }

    fn join(&mut self, mut other: Writes<'a>) {
        if other.puts.len() + other.deletes.len() > self.puts.len() + self.deletes.len() {
            std::mem::swap(self, &mut other);
        }
        self.puts.extend(other.puts);
        other.deletes.into_iter().for_each(|(start, end)| self.delete(start, end));
    }

    /// Adds a range, and merges it with those that it overlaps.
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
            let other = self.deletes.remove(next).flatten();
            end = end.zip(other).map(|(one, other)| one.max(other));
        }
        self.deletes.insert(start, end);
    }
}

impl Txn {
    /// Operations without a condition.
    pub fn of(operations: Vec<Op>) -> Txn {
        Txn { then: operations, ..Txn::default() }
    }

    pub(crate) fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// Whether any of its branches writes.
    pub(crate) fn may_write(&self) -> bool {
        self.then.iter().chain(&self.otherwise).any(|operation| match operation {
            Op::Put { .. } | Op::Delete { .. } => true,
            Op::Get(_) => false,
            Op::Txn(nested) => nested.may_write(),
        })
    }

    /// Refuses one that is too long or too deep, or that could change a key twice.
    pub(crate) fn check(&self) -> Result<(), TxnError> {
        self.writes(TXN_OPERATIONS_MAX, TXN_DEPTH_MAX).map(drop)
    }

    fn writes(&self, room: usize, depth: usize) -> Result<Writes<'_>, TxnError> {
        let longest = self.compares.len().max(self.then.len()).max(self.otherwise.len());
        let room = room.checked_sub(longest).ok_or(TxnError::TooManyOperations)?;
        let depth = depth.checked_sub(1).ok_or(TxnError::TooDeep)?;
        let mut all = Writes::default();
        for branch in [&self.then, &self.otherwise] {
            let mut writes = Writes::default();
            for operation in branch {
                writes.add(match operation {
                    Op::Put { key, .. } => Writes { puts: [key].into(), ..Writes::default() },
                    Op::Delete { keys, .. } => {
                        let mut one = Writes::default();
                        one.delete(keys.start(), keys.end());
                        one
                    }
                    Op::Get(_) => Writes::default(),
                    Op::Txn(nested) => nested.writes(room, depth)?,
                })?;
            }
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

    /// The log's decoder uses the check, so it must never change its verdict.
    #[test]
    fn merged_ranges_give_the_verdict_of_each_pair() {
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
