//! Reads the *candidates* of a lock or an election, which are the keys that form its queue.
//!
//! The candidates of the lock `NAME` have the prefix `NAME/`. Unrelated keys may have that prefix
//! too, and a node cannot leave them out of a read. A read with a limit may therefore miss some
//! candidates. In that case, a *scan* pages through all keys with the prefix instead.

use super::watch::Pages;
use super::{KvClient, txn};
use crate::wire::client_request::{
    Item, Items, KeyRange, Op, OpResult, RangeRead, TXN_OPERATIONS_MAX, Txn, first_of,
    is_candidate, lock_prefix, queue_position,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;

/// The number of keys in each response of a scan. Their values are not read.
const PAGE_KEYS: u64 = 8192;

/// The maximum number of attempts at a scan. A scan starts over if its revision is compacted.
const SCANS_MAX: usize = 3;

/// A part of a lock's queue.
#[derive(Debug, Default)]
pub struct Candidates {
    /// The selected candidates, in the order of the queue.
    pub items: Vec<Item>,
    /// The length of the whole queue.
    pub count: u64,
    /// The revision at which the queue was read.
    pub revision: u64,
}

/// The candidates that a scan returns.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    /// This many from the front of the queue.
    Front(usize),
    /// The last `count` of those whose [`queue_position`] is at most `position`.
    UpTo { position: (u64, &'a [u8]), count: usize },
}

impl Selection<'_> {
    fn apply(self, items: &mut Vec<Item>) {
        items.sort_by(|one, other| queue_position(one).cmp(&queue_position(other)));
        match self {
            Selection::Front(count) => items.truncate(count),
            Selection::UpTo { position, count } => {
                items.retain(|item| queue_position(item) <= position);
                items.drain(..items.len().saturating_sub(count));
            }
        }
    }
}

/// Reads the oldest keys under `NAME/`, and the revision of the read.
async fn oldest_keys(
    cluster: &dyn KvClient,
    name: &[u8],
    limit: usize,
) -> Result<(Items, u64), Failure> {
    let read = RangeRead { limit: Some(limit as u64), ..first_of(name) };
    let result = txn(cluster, Txn::of(vec![Op::Get(read)])).await?;
    match result.results.and_then(|mut all| all.pop()) {
        Some(OpResult::Get(found)) => Ok((found, result.revision)),
        _ => Err(mismatch()),
    }
}

/// Reads the leader of an election, if it has one, and the revision of the read.
pub async fn leader(cluster: &dyn KvClient, name: &[u8]) -> Result<(Option<Item>, u64), Failure> {
    let (mut found, revision) = oldest_keys(cluster, name, 1).await?;
    found.items.retain(|item| is_candidate(name, item));
    if found.items.is_empty() && found.more {
        let mut front = Box::pin(scan(cluster, name, Selection::Front(1))).await?;
        return Ok((front.items.pop(), front.revision));
    }
    Ok((found.items.pop(), revision))
}

/// Reads the first `limit` candidates, and counts all of them.
pub(super) async fn front(
    cluster: &dyn KvClient,
    name: &[u8],
    limit: usize,
) -> Result<Candidates, Failure> {
    let (Items { mut items, more, .. }, revision) = oldest_keys(cluster, name, limit).await?;
    if more {
        return Box::pin(scan(cluster, name, Selection::Front(limit))).await;
    }
    items.retain(|item| is_candidate(name, item));
    Ok(Candidates { count: items.len() as u64, items, revision })
}

/// Reads all keys under `NAME/` at one revision, and returns the selected candidates.
pub(super) async fn scan(
    cluster: &dyn KvClient,
    name: &[u8],
    selection: Selection<'_>,
) -> Result<Candidates, Failure> {
    for _ in 0..SCANS_MAX {
        match scan_once(cluster, name, selection).await {
            Err(failure) if failure.code == Code::Compacted => {}
            scanned => return scanned,
        }
    }
    let message = "the history was compacted while the keys under the lock's name were read";
    Err(Failure::new(Code::Busy, message, "try again, or keep fewer keys under the lock's name"))
}

async fn scan_once(
    cluster: &dyn KvClient,
    name: &[u8],
    selection: Selection<'_>,
) -> Result<Candidates, Failure> {
    let mut pages = Pages::without_values(KeyRange::Prefix(lock_prefix(name)), PAGE_KEYS);
    let mut found = Candidates::default();
    while let Some(mut page) = pages.next(cluster).await? {
        page.retain(|item| is_candidate(name, item));
        found.count += page.len() as u64;
        found.items.append(&mut page);
        selection.apply(&mut found.items);
    }
    found.revision = pages.revision;
    found.items = with_values(cluster, &found.items, found.revision).await?;
    Ok(found)
}

/// Reads `keys` again with their values, at a `revision` at which they all exist.
async fn with_values(
    cluster: &dyn KvClient,
    keys: &[Item],
    revision: u64,
) -> Result<Vec<Item>, Failure> {
    let read = |item: &Item| {
        let newest = RangeRead::new(KeyRange::Key(item.key.clone()));
        Op::Get(RangeRead { revision: Some(revision), ..newest })
    };
    let item_of = |result| match result {
        OpResult::Get(mut found) => found.items.pop(),
        _ => None,
    };
    let mut items = Vec::new();
    while items.len() < keys.len() {
        let known = items.len();
        let reads = keys[known..].iter().take(TXN_OPERATIONS_MAX).map(read).collect();
        let results = txn(cluster, Txn::of(reads)).await?.results.unwrap_or_default();
        // If the response is full, its last results are empty. The next iteration reads them again.
        items.extend(results.into_iter().map_while(item_of));
        if items.len() == known {
            return Err(mismatch());
        }
    }
    Ok(items)
}
