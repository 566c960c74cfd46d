//! What calls take and return: keys, ranges, transactions and events.

use bytes::Bytes;
use paxos_ssh::client::{
    Attach, Compare, Detail, Entry, Event, Item, Items, KeyRange, LeaseId, LeaseInfo, Op, OpResult,
    RangeRead, Relation, SortBy, Target, Txn, TxnResult,
};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::Utf8Error;
use std::sync::Arc;

exhaustive_enum! { Attach { None, Lease(LeaseId), Ttl(u64), Keep } }
implements! { Attach: Clone, Copy, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_struct! { Compare { keys: KeyRange, relation: Relation, target: Target } }
implements! { Compare: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
functions! { Compare:
    fn absent<A: AsRef<[u8]>>(key: A) -> Compare;
    fn revision<A: AsRef<[u8]>>(key: A, revision: u64) -> Compare;
    fn create_revision<A: AsRef<[u8]>>(key: A, revision: u64) -> Compare;
    fn value<A: AsRef<[u8]>, B: AsRef<[u8]>>(key: A, value: B) -> Compare;
}

exhaustive_enum! { Detail { Values, Keys, Count } }
implements! { Detail: Clone, Copy, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_struct! { Entry { key: Bytes, value: Bytes, revision: u64 } }
implements! { Entry: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
functions! { Entry:
    fn text(this: &Entry) -> Result<&str, Utf8Error>;
}

fields! { Event {
    key: Bytes, revision: u64, item: Option<Item>, previous: Option<Item>, user: Arc<str>
} }
implements! { Event: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

fields! { Item {
    key: Bytes, value: Bytes, revision: u64, create_revision: u64, version: u64,
    lease: Option<LeaseId>
} }
implements! { Item: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

fields! { Items { items: Vec<Item>, count: u64, more: bool } }
implements! { Items: Clone, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_enum! { KeyRange { Key(Bytes), Prefix(Bytes), Between(Bytes, Bytes), From(Bytes) } }
implements! { KeyRange: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
functions! { KeyRange:
    fn key<A: AsRef<[u8]>>(key: A) -> KeyRange;
    fn prefix<A: AsRef<[u8]>>(prefix: A) -> KeyRange;
    fn contains(this: &KeyRange, key: &[u8]) -> bool;
}
variants! { KeyRange<&'static str> { Key(&'static str), Prefix(&'static str) } }
implements! { KeyRange<&str>: Copy, Debug, Eq }

fn range_of_any<B: AsRef<[u8]>>(range: &KeyRange<B>, key: &[u8]) -> bool {
    range.contains(key)
}

const _: fn(i64) -> LeaseId = LeaseId;
fields! { LeaseId { 0: i64 } }
implements! { LeaseId:
    Clone, Copy, Debug, Display, Eq, Hash, Ord, PartialEq, PartialOrd, Send, Sync, Unpin
}

fields! { LeaseInfo {
    id: LeaseId, ttl_seconds: u64, remaining_seconds: u64, keys: Vec<Bytes>, more_keys: bool
} }
implements! { LeaseInfo: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_enum! { Op {
    Put { key: Bytes, value: Option<Bytes>, lease: Attach, previous: bool },
    Delete { keys: KeyRange, previous: bool }, Get(RangeRead), Txn(Txn)
} }
implements! { Op: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
functions! { Op:
    fn put<A: AsRef<[u8]>, B: AsRef<[u8]>>(key: A, value: B) -> Op;
    fn put_with<A: AsRef<[u8]>, B: AsRef<[u8]>>(key: A, value: B, lease: Attach) -> Op;
    fn delete<A: AsRef<[u8]>>(key: A) -> Op;
    fn get<A: AsRef<[u8]>>(key: A) -> Op;
}

exhaustive_enum! { OpResult {
    Put { previous: Option<Item> }, Delete { count: u64, previous: Vec<Item> }, Get(Items),
    Txn { succeeded: bool, results: Vec<OpResult> }
} }
implements! { OpResult: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

fields! { RangeRead {
    keys: KeyRange, after: Option<Bytes>, revision: Option<u64>, limit: Option<u64>, detail: Detail,
    sort_by: SortBy, descending: bool, created: (u64, u64), changed: (u64, u64)
} }
implements! { RangeRead: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
functions! { RangeRead:
    fn new(keys: KeyRange) -> RangeRead;
}

exhaustive_enum! { Relation { Equal, NotEqual, Less, Greater } }
implements! { Relation: Clone, Copy, Debug, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_enum! { SortBy { Key, Version, CreateRevision, Revision, Value } }
implements! { SortBy: Clone, Copy, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_enum! { Target {
    Revision(u64), CreateRevision(u64), Version(u64), Value(Bytes), Lease(LeaseId)
} }
implements! { Target: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

exhaustive_struct! { Txn { compares: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op> } }
implements! { Txn: Clone, Debug, Default, Eq, PartialEq, Send, Sync, Unpin }
functions! { Txn:
    fn of(operations: Vec<Op>) -> Txn;
}

fields! { TxnResult { succeeded: bool, revision: u64, results: Option<Vec<OpResult>> } }
implements! { TxnResult: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }
