//! Transactions as types: compares, two branches of operations, and their results.
//!
//! The model is etcd's. All compares, those of nested transactions too, are judged on the state
//! before the transaction. Reads see its earlier writes. All writes share one revision.

use super::range::{Item, Items, KeyRange, LeaseId, RangeRead};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Compares, or operations in one branch. A nested transaction has this many less the longest list
/// of its parent, as in etcd.
pub const TXN_OPERATIONS_MAX: usize = 128;

/// Levels of transactions within each other. Decoders and the store recurse.
pub const TXN_DEPTH_MAX: usize = 16;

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

    /// Whether it holds of the keys that its range has.
    pub(super) fn holds_of(&self, items: impl IntoIterator<Item = Item>) -> bool {
        let mut items = items.into_iter().peekable();
        if items.peek().is_none() {
            return self.holds(None);
        }
        items.all(|item| self.holds(Some(&item)))
    }

    fn holds(&self, item: Option<&Item>) -> bool {
        let number = |field: fn(&Item) -> u64| item.map_or(0, field);
        let order = match (&self.target, item) {
            (Target::Revision(other), _) => number(|item| item.revision).cmp(other),
            (Target::CreateRevision(other), _) => number(|item| item.create_revision).cmp(other),
            (Target::Version(other), _) => number(|item| item.version).cmp(other),
            (Target::Lease(other), _) => {
                item.and_then(|item| item.lease).unwrap_or(LeaseId(0)).cmp(other)
            }
            (Target::Value(other), Some(item)) => item.value.cmp(other),
            (Target::Value(_), None) => return false,
        };
        match self.relation {
            Relation::Equal => order == Ordering::Equal,
            Relation::NotEqual => order != Ordering::Equal,
            Relation::Less => order == Ordering::Less,
            Relation::Greater => order == Ordering::Greater,
        }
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
    deletes: Vec<&'a KeyRange>,
}

impl<'a> Writes<'a> {
    fn put_within(&self, keys: &KeyRange) -> Option<&'a Bytes> {
        self.puts.range::<Bytes, _>(keys.start()..).next().copied().filter(|key| keys.contains(key))
    }

    /// Adds the writes of the next operation.
    fn add(&mut self, next: Writes<'a>) -> Result<(), TxnError> {
        let twice = next.puts.iter().copied().find(|key| self.puts.contains(key));
        let twice = twice
            .or_else(|| next.deletes.iter().find_map(|keys| self.put_within(keys)))
            .or_else(|| self.deletes.iter().find_map(|keys| next.put_within(keys)));
        self.join(next);
        twice.map_or(Ok(()), |key| Err(TxnError::ChangedTwice(key.clone())))
    }

    fn join(&mut self, other: Writes<'a>) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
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
                    Op::Put { key, .. } => Writes { puts: [key].into(), deletes: Vec::new() },
                    Op::Delete { keys, .. } => Writes { puts: [].into(), deletes: vec![keys] },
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
