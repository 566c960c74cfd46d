//! Translates etcd's key-value requests into store operations, and stored items into etcd's
//! `KeyValue`. The validity checks run in the same order as in etcd, so a request with several
//! mistakes gets the same error.

use crate::etcd::frames::{Format, Splitter};
use crate::etcd::messages::{
    self as etcd, DeleteRequest, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::etcd::status::{INVALID_ARGUMENT, Status};
use bytes::Bytes;
use paxos_ssh_core::store::command::KEY_BYTES_MAX;
use paxos_ssh_core::store::range::{Detail, Item, KeyRange, LeaseId, RangeRead, SortBy};
use paxos_ssh_core::store::txn::{
    Attach, Compare, Op, Relation, TXN_OPERATIONS_MAX, Target, Txn, TxnError,
};

pub(super) fn key_value(item: Item) -> KeyValue {
    KeyValue {
        key: item.key,
        create_revision: item.create_revision.cast_signed(),
        mod_revision: item.revision.cast_signed(),
        version: item.version.cast_signed(),
        value: item.value,
        lease: item.lease.map_or(0, |lease| lease.0),
    }
}

pub(super) fn positive(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

/// Converts etcd's `key` and `range_end`. An empty end selects a single key. An end of one zero
/// byte selects all keys from `key` on.
pub(super) fn key_range(key: Bytes, end: Bytes) -> Result<KeyRange, Status> {
    match &end[..] {
        _ if key.is_empty() => Err(Status::EMPTY_KEY),
        [] => Ok(KeyRange::Key(key)),
        [0] if key == [0][..] => Ok(KeyRange::Prefix(Bytes::new())),
        [0] => Ok(KeyRange::From(key)),
        _ => Ok(KeyRange::Between(key, end)),
    }
}

pub(super) fn read(mut request: RangeRequest) -> Result<RangeRead, Status> {
    // If the last key of a page is `K`, a client starts the next page at `K` plus a zero byte. If
    // `K` already has the maximum length, that start key is too long for the store. In that case,
    // truncate the start key to `K` and read the keys after `K`, which gives the same result.
    let is_beyond = request.key.len() > KEY_BYTES_MAX && !request.range_end.is_empty();
    if is_beyond {
        request.key.truncate(KEY_BYTES_MAX);
    }
    let after = is_beyond.then(|| request.key.clone());
    let keys = key_range(request.key, request.range_end)?;
    // The numbers here and below are the values of etcd's enums `SortTarget` and `SortOrder`.
    let sort_by = match request.sort_target {
        0 => SortBy::Key,
        1 => SortBy::Version,
        2 => SortBy::CreateRevision,
        3 => SortBy::Revision,
        4 => SortBy::Value,
        _ => return Err(Status::INVALID_SORT),
    };
    let descending = match request.sort_order {
        0 | 1 => false,
        2 => true,
        _ => return Err(Status::INVALID_SORT),
    };
    // Converts a pair of revision filters to a range. In etcd, 0 means no bound.
    let within = |least: i64, most: i64| {
        let most = if most == 0 { u64::MAX } else { positive(most).unwrap_or(0) };
        (positive(least).unwrap_or(0), most)
    };
    let mut read = RangeRead::new(keys);
    read.after = after;
    read.revision = positive(request.revision);
    read.limit = positive(request.limit);
    read.detail = if request.count_only { Detail::Count } else { Detail::of(request.keys_only) };
    read.sort_by = sort_by;
    read.descending = descending;
    read.created = within(request.min_create_revision, request.max_create_revision);
    read.changed = within(request.min_mod_revision, request.max_mod_revision);
    Ok(read)
}

pub(super) fn put(request: PutRequest) -> Result<Op, Status> {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    let lease = match lease {
        _ if key.is_empty() => return Err(Status::EMPTY_KEY),
        _ if ignore_value && !value.is_empty() => return Err(Status::VALUE_PROVIDED),
        0 if ignore_lease => Attach::Keep,
        _ if ignore_lease => return Err(Status::LEASE_PROVIDED),
        0 => Attach::None,
        id => Attach::Lease(LeaseId(id)),
    };
    Ok(Op::Put { key, value: (!ignore_value).then_some(value), lease, previous: prev_kv })
}

pub(super) fn delete(request: DeleteRequest) -> Result<Op, Status> {
    Ok(Op::Delete { keys: key_range(request.key, request.range_end)?, previous: request.prev_kv })
}

fn compare(given: etcd::Compare) -> Result<Compare, Status> {
    const UNKNOWN: Status = Status::fixed(INVALID_ARGUMENT, "paxos: unknown comparison type");
    let keys = key_range(given.key, given.range_end)?;
    // The numbers here and below are the values of etcd's `CompareResult` and `CompareTarget`.
    let relation = match given.result {
        0 => Relation::Equal,
        1 => Relation::Greater,
        2 => Relation::Less,
        3 => Relation::NotEqual,
        _ => return Err(UNKNOWN),
    };
    let (target, number): (fn(u64) -> Target, _) = match given.target {
        0 => (Target::Version, given.version),
        1 => (Target::CreateRevision, given.create_revision),
        2 => (Target::Revision, given.mod_revision),
        3 => return Ok(Compare { keys, relation, target: Target::Value(given.value) }),
        4 => return Ok(Compare { keys, relation, target: Target::Lease(LeaseId(given.lease)) }),
        _ => return Err(UNKNOWN),
    };
    // Versions and revisions are never negative, so a comparison with a negative number is always
    // true or always false. Substitute an unsigned comparison with the same result.
    let (relation, number) = match (u64::try_from(number), relation) {
        (Ok(number), _) => (relation, number),
        (Err(_), Relation::Greater | Relation::NotEqual) => (Relation::Less, u64::MAX),
        (Err(_), Relation::Less | Relation::Equal) => (Relation::Less, 0),
    };
    Ok(Compare { keys, relation, target: target(number) })
}

fn operation(given: RequestOp, ops_left: usize) -> Result<Op, Status> {
    match given {
        RequestOp { request_range: Some(request), .. } => read(*request).map(Op::Get),
        RequestOp { request_put: Some(request), .. } => put(*request),
        RequestOp { request_delete_range: Some(request), .. } => delete(*request),
        RequestOp { request_txn: Some(request), .. } => nested(*request, ops_left).map(Op::Txn),
        _ => Err(Status::NO_KEY),
    }
}

/// Translates a transaction. As in etcd, each level of nesting uses up as much of the operation
/// limit `ops_left` as its longest list has entries.
fn nested(request: TxnRequest, ops_left: usize) -> Result<Txn, Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let ops_left = ops_left.checked_sub(longest).ok_or(Status::TOO_MANY_OPERATIONS)?;
    let branch = |given: Vec<RequestOp>| -> Result<Vec<Op>, Status> {
        given.into_iter().map(|given| operation(given, ops_left)).collect()
    };
    let compares = request.compare.into_iter().map(compare).collect::<Result<_, _>>()?;
    Ok(Txn { compares, then: branch(request.success)?, otherwise: branch(request.failure)? })
}

pub(super) fn txn(request: TxnRequest) -> Result<Txn, Status> {
    let txn = nested(request, TXN_OPERATIONS_MAX)?;
    match txn.check() {
        Ok(()) => Ok(txn),
        Err(TxnError::ChangedTwice(_)) => Err(Status::DUPLICATE_KEY),
        Err(TxnError::TooManyOperations | TxnError::TooDeep) => Err(Status::TOO_MANY_OPERATIONS),
    }
}

/// A fuzzing entry point. Parses `body` as a sequence of transaction requests, once as gRPC and
/// once as JSON, and returns the number of valid requests. Transactions are fuzzed because they
/// contain every kind of field.
///
/// # Panics
/// If a message changes after being encoded and decoded in either format.
pub fn translates(body: &[u8]) -> usize {
    let messages = |format, body: &[u8]| {
        let mut splitter = Splitter::new(format, 1 << 20);
        splitter.push(body);
        std::iter::from_fn(move || splitter.next().ok()??.decode::<TxnRequest>().ok())
    };
    let formats = [Format::Grpc, Format::Json];
    let all = formats.into_iter().flat_map(|format| messages(format, body));
    let accepted = all.filter(|request| txn(request.clone()).is_ok()).inspect(|request| {
        for format in formats {
            assert_eq!(messages(format, &format.encode(request)).next().as_ref(), Some(request));
        }
    });
    accepted.count()
}
