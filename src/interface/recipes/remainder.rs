//! Fetches the rest of a response that a node has truncated to fit into one frame.
//!
//! This affects the results of a transaction (see [`txn_results`]), the keys of a lease, and the
//! list of leases. Every interface that shows such a response to a user passes it through
//! [`complete`], which either delivers all of it or fails.

use super::{KvClient, txn, txn_results};
use crate::wire::client_request::{
    Detail, HOLDERS_BYTES_MAX, KeyRange, LeaseFilter, LeaseHolder, LeaseInfo, Op, OpResult,
    RangeRead, Request, Response, Txn,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use futures::future::BoxFuture;

/// How much a node or a sidecar fetches to complete one response, which it then formats in memory.
pub const SERVED_BYTES_MAX: usize = 32 << 20;

/// The memory of a key or a lease in a response, in addition to its bytes.
const ITEM_BYTES: usize = 128;

/// The page size of the search for the keys of a lease.
const PAGE_KEYS: u64 = 8192;

/// How much more data may be fetched for one response.
pub(super) struct Allowance {
    bytes_max: usize,
    used: usize,
}

impl Allowance {
    pub(super) fn new(bytes_max: usize) -> Allowance {
        Allowance { bytes_max, used: 0 }
    }

    /// Counts one item, whose key and value or other strings are `parts`, and fails if the limit is
    /// exceeded. A control character counts as six bytes, the most that it takes when escaped.
    pub(super) fn spend(&mut self, parts: &[&[u8]]) -> Result<(), Failure> {
        let size = |part: &&[u8]| part.len() + 5 * part.iter().filter(|it| **it < b' ').count();
        self.used += ITEM_BYTES + parts.iter().map(size).sum::<usize>();
        if self.used <= self.bytes_max {
            return Ok(());
        }
        let message = format!("the response is larger than {} MiB", self.bytes_max >> 20);
        Err(Failure::new(Code::TooLarge, message, "request less data at a time"))
    }
}

/// Returns whether the response to `request` may need [`complete`].
pub fn may_be_partial(request: &Request) -> bool {
    match request {
        Request::Txn { txn, .. } => txn_results::returns_keys(txn),
        Request::ShowLease { keys, .. } => *keys,
        Request::ListLeases => true,
        _ => false,
    }
}

/// Returns whether `response` lacks a part of what `request` asked for, or may lack it.
pub fn is_partial(request: &Request, response: &Response) -> bool {
    match (request, response) {
        (Request::Txn { txn, .. }, Response::Txn(result)) => txn_results::is_partial(txn, result),
        (Request::ShowLease { .. }, Response::Lease(lease)) => lease.more_keys,
        (Request::ListLeases, Response::Leases { leases, count }) => {
            (leases.len() as u64) < *count || lacks_holders(leases)
        }
        _ => false,
    }
}

/// Adds the missing part to `response`, if there is one. Fetches at most `bytes_max` bytes.
///
/// # Errors
/// Fails if the missing part cannot be fetched. For a transaction that was applied, the error says
/// so, and never has a code that means that nothing was written.
pub fn complete<'a>(
    cluster: &'a dyn KvClient,
    request: &'a Request,
    response: &'a mut Response,
    bytes_max: usize,
) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        if !is_partial(request, response) {
            return Ok(());
        }
        let allowance = &mut Allowance::new(bytes_max);
        match (request, response) {
            (Request::Txn { txn, consistency }, Response::Txn(result)) => {
                txn_results::complete(cluster, txn, *consistency, result, allowance).await
            }
            (_, Response::Lease(lease)) => {
                add_keys(cluster, lease, allowance).await.map_err(|failure| {
                    let cause = failure.message;
                    let message = format!("the lease has too many keys for one response: {cause}");
                    Failure { message, ..failure }
                })
            }
            (_, Response::Leases { leases, count }) => {
                add_leases(cluster, leases, allowance).await?;
                *count = leases.len() as u64;
                Ok(())
            }
            _ => Err(mismatch()),
        }
    })
}

/// Builds a *search*: a read of all keys that the user may read. The client does not know which
/// keys those are. A node recognizes a search because both branches have the same read, and
/// replaces it with one read for each range that a restricted user may read, in order.
fn search(read: RangeRead) -> Txn {
    let reads = vec![Op::Get(read)];
    Txn { otherwise: reads.clone(), ..Txn::of(reads) }
}

/// Returns the read of a transaction that `search` has built.
pub fn as_search(txn: &Txn) -> Option<&RangeRead> {
    let ([], [Op::Get(read)]) = (&txn.compares[..], &txn.otherwise[..]) else { return None };
    let is_all = matches!(&read.keys, KeyRange::Prefix(prefix) if prefix.is_empty());
    (is_all && read.detail == Detail::Keys && txn.then == txn.otherwise).then_some(read)
}

/// Searches the store for the keys of a lease that follow the listed ones.
async fn add_keys(
    cluster: &dyn KvClient,
    lease: &mut LeaseInfo,
    allowance: &mut Allowance,
) -> Result<(), Failure> {
    let mut read = RangeRead::new(KeyRange::prefix("")).with_detail(Detail::Keys);
    read.limit = Some(PAGE_KEYS);
    read.after = lease.keys.last().cloned();
    while lease.more_keys {
        let result = txn(cluster, search(read.clone())).await?;
        // The first page fixes the revision for all later pages.
        read.revision.get_or_insert(result.revision);
        let start = read.after.clone();
        lease.more_keys = false;
        for range in result.results.ok_or_else(mismatch)? {
            let OpResult::Get(found) = range else { return Err(mismatch()) };
            for item in found.items {
                // The ranges that a user may read can overlap.
                if Some(&item.key) <= read.after.as_ref() {
                    continue;
                }
                if item.lease == Some(lease.id) {
                    allowance.spend(&[&item.key[..]])?;
                    // Copy the key, so that it does not keep the page's buffer alive.
                    lease.keys.push(item.key.to_vec().into());
                }
                read.after = Some(item.key);
            }
            if found.more {
                lease.more_keys = true;
                break;
            }
        }
        if lease.more_keys && read.after == start {
            return Err(mismatch());
        }
    }
    Ok(())
}

/// Returns whether the last leases in the list may lack their holders. A node omits further holders
/// once those in the list have reached `HOLDERS_BYTES_MAX`.
fn lacks_holders(leases: &[LeaseInfo]) -> bool {
    let holders = leases.iter().flat_map(|lease| &lease.holder);
    holders.map(LeaseHolder::bytes).sum::<usize>() >= HOLDERS_BYTES_MAX
}

/// Appends the remaining leases. Any leases at the end of the list whose holders the node has
/// omitted are dropped first, and fetched again with their holders.
async fn add_leases(
    cluster: &dyn KvClient,
    leases: &mut Vec<LeaseInfo>,
    allowance: &mut Allowance,
) -> Result<(), Failure> {
    if lacks_holders(leases) {
        while leases.pop_if(|lease| lease.holder.is_none()).is_some() {}
    }
    loop {
        let after = leases.last().map(|lease| lease.id);
        let request = Request::FindLeases(Box::new(LeaseFilter::ALL), after);
        let response = cluster.send(request, cluster.timeout()).await?;
        let Response::Leases { leases: page, .. } = response else { return Err(mismatch()) };
        if page.is_empty() {
            return Ok(());
        }
        for lease in &page {
            let note = lease.holder.as_ref().and_then(|holder| holder.note.as_deref());
            allowance.spend(&[note.unwrap_or_default().as_bytes()])?;
        }
        leases.extend(page);
    }
}
