//! Finds the leases of keys for `get -o json` and `list -o json`.
//!
//! The wire format of `get` and `list` responses has no field for a lease, but transaction results
//! do. These functions therefore read the keys in read-only transactions. Only JSON output needs
//! this extra work.

use super::KvClient;
use crate::wire::client_request::{
    At, Consistency, Detail, Items, KeyRange, LeaseId, Op, OpResult, RangeRead, Request, Response,
    Txn,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use crate::wire::show::answer::{CommandResult, Record, not_found};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Maps each key that is attached to a lease to the ID of that lease.
pub type KeyLeases = BTreeMap<Bytes, LeaseId>;

/// Reads `range`, and returns the store's revision and the keys. Returns `None` if the server does
/// not support transactions. Such a server does not support leases either.
async fn read(
    cluster: &dyn KvClient,
    range: RangeRead,
    consistency: Consistency,
) -> Result<Option<(u64, Items)>, Failure> {
    let request = Request::Txn { txn: Txn::of(vec![Op::Get(range)]).into(), consistency };
    match cluster.send(request, cluster.timeout()).await {
        Ok(Response::Txn(result)) => match result.results.and_then(|mut all| all.pop()) {
            Some(OpResult::Get(found)) => Ok(Some((result.revision, found))),
            _ => Err(mismatch()),
        },
        Ok(_) => Err(mismatch()),
        // These are the errors with which an older cluster or node refuses a transaction.
        Err(failure) if matches!(failure.code, Code::ConditionFailed | Code::Internal) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Runs a [`Request::Get`], and includes the key's lease in the result.
pub async fn get(cluster: &dyn KvClient, request: &Request) -> Result<CommandResult, Failure> {
    let Request::Get { key, consistency, at } = request else { return Err(mismatch()) };
    let (revision, least) = match *at {
        At::Newest => (None, 0),
        At::AtLeast(least) => (None, least),
        At::Revision(revision) => (Some(revision), 0),
    };
    let range = RangeRead { revision, ..RangeRead::new(KeyRange::Key(key.clone())) };
    let is_recent = |(revision, _): &(u64, Items)| *revision >= least;
    let mut found = read(cluster, range.clone(), *consistency).await?;
    if !found.as_ref().is_some_and(is_recent) {
        // Either the server does not support transactions, or the node has not reached the
        // requested minimum revision. A plain `get` handles both cases: every server supports it,
        // and it waits for the revision. In the second case, repeat the transaction afterwards to
        // get the lease.
        let plain = cluster.send(request.clone(), cluster.timeout()).await?;
        if found.is_some() {
            found = read(cluster, range, *consistency).await?.filter(is_recent);
        }
        if found.is_none() {
            return Ok(CommandResult::of(request.clone(), plain, false));
        }
    }
    let item = found.and_then(|(_, mut found)| found.items.pop()).ok_or_else(|| not_found(key))?;
    Ok(CommandResult::Item(Box::new(item)))
}

/// Returns the leases of the keys in `page`, which is one page of a listing of `prefix` at
/// `revision`. `after` is the last key of the previous page.
///
/// If `revision` has been compacted, the current data is read instead, and keys that have changed
/// since `revision` are omitted from the result.
pub async fn of_page(
    cluster: &dyn KvClient,
    (prefix, after): (&Bytes, Option<Bytes>),
    revision: u64,
    page: &[Record],
) -> Result<KeyLeases, Failure> {
    let mut leases = KeyLeases::new();
    let Some(last) = page.last() else { return Ok(leases) };
    let mut range = RangeRead {
        after,
        revision: Some(revision),
        limit: Some(page.len() as u64),
        detail: Detail::Keys,
        ..RangeRead::new(KeyRange::Prefix(prefix.clone()))
    };
    // One read usually covers the whole page. If it does not, the next read continues after the
    // last key returned, so the loop terminates.
    loop {
        let found = match read(cluster, range.clone(), Consistency::Local).await {
            // Retry once without a revision, which reads the current data.
            Err(it) if it.code == Code::Compacted && range.revision.take().is_some() => continue,
            found => found?,
        };
        let Some((_, Items { items, more, .. })) = found else { return Ok(leases) };
        range.after = items.last().map(|item| item.key.clone()).filter(|key| *key < last.key);
        let unchanged = items.into_iter().filter(|item| item.revision <= revision);
        leases.extend(unchanged.filter_map(|item| Some((item.key, item.lease?))));
        if !more || range.after.is_none() {
            return Ok(leases);
        }
    }
}
