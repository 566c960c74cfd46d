//! Finds the leases of keys for `get -o json` and `list -o json`.
//!
//! The wire format of `get` and `list` responses has no field for a lease, but transaction results
//! do. These functions therefore read the keys in read-only transactions. Only JSON output needs
//! this extra work.

use super::KvClient;
use crate::command::show::answer::{CommandResult, Record, not_found};
use crate::wire::client_request::{
    At, Consistency, Detail, Items, KeyRange, LeaseId, Op, OpResult, RangeRead, Request, Response,
    Txn,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Maps each key that is attached to a lease to the ID of that lease.
pub type KeyLeases = BTreeMap<Bytes, LeaseId>;

/// Reads `range`, and returns the store's revision and the keys.
async fn read(
    cluster: &dyn KvClient,
    range: RangeRead,
    consistency: Consistency,
) -> Result<(u64, Items), Failure> {
    let request = Request::Txn { txn: Txn::of(vec![Op::Get(range)]).into(), consistency };
    let Response::Txn(result) = cluster.send(request, cluster.timeout()).await? else {
        return Err(mismatch());
    };
    match result.results.and_then(|mut all| all.pop()) {
        Some(OpResult::Get(found)) => Ok((result.revision, found)),
        _ => Err(mismatch()),
    }
}

/// Runs a [`Request::Get`], and includes the key's lease in the result.
pub async fn get(cluster: &dyn KvClient, request: &Request) -> Result<CommandResult, Failure> {
    let Request::Get { key, consistency, at } = request else { return Err(mismatch()) };
    let (revision, min_revision) = match *at {
        At::Newest => (None, 0),
        At::AtLeast(min_revision) => (None, min_revision),
        At::Revision(revision) => (Some(revision), 0),
    };
    let range = RangeRead { revision, ..RangeRead::new(KeyRange::Key(key.clone())) };
    let (mut read_at, mut found) = read(cluster, range.clone(), *consistency).await?;
    if read_at < min_revision {
        // A plain `get` waits for the minimum revision. Repeat the transaction afterwards to get
        // the lease.
        let plain = cluster.send(request.clone(), cluster.timeout()).await?;
        (read_at, found) = read(cluster, range, *consistency).await?;
        if read_at < min_revision {
            return Ok(CommandResult::of(request.clone(), plain, false));
        }
    }
    let item = found.items.pop().ok_or_else(|| not_found(key))?;
    Ok(CommandResult::Item(Box::new(item)))
}

/// Returns the leases of the keys in `page`, which is one page of a listing of `prefix` at
/// `revision`. `after` is the last key of the previous page.
///
/// If `revision` has been compacted, the current data is read instead. That fails if a key of the
/// page has changed since.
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
    let mut compacted = None;
    // The number of the page's keys that have not been written since `revision`.
    let mut unchanged = 0;
    // One read usually covers the whole page. If it does not, the next read continues after the
    // last key returned, so the loop terminates.
    loop {
        let found = match read(cluster, range.clone(), Consistency::Local).await {
            // Retry once without a revision, which reads the current data.
            Err(failure) if failure.code == Code::Compacted && range.revision.is_some() => {
                range.revision = None;
                compacted = Some(failure);
                continue;
            }
            found => found?,
        };
        let (_, Items { items, more, .. }) = found;
        // This is `None` once the read has reached the page's last key.
        range.after = items.last().map(|item| item.key.clone()).filter(|key| *key < last.key);
        for item in items.into_iter().filter(|it| it.revision <= revision && it.key <= last.key) {
            unchanged += 1;
            leases.extend(item.lease.map(|lease| (item.key, lease)));
        }
        if !more || range.after.is_none() {
            return match compacted {
                Some(failure) if unchanged < page.len() => Err(failure),
                _ => Ok(leases),
            };
        }
    }
}
