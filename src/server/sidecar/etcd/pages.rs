//! Fetches the rest of a transaction's results when a node has truncated them to fit into one
//! response frame.
//!
//! The missing items are read page by page from the store's history. An operation's result must
//! reflect the writes of earlier operations in the same transaction, but the history has no
//! revision for such an intermediate state. However, a transaction changes each key at most once,
//! so the state can be reconstructed from two revisions:
//!
//! * Keys that an earlier operation wrote are read at the revision after the transaction.
//! * All other keys are read at the revision before the transaction.

use super::Etcd;
use crate::store::past::sort;
use crate::store::range::{Detail, Item, Items, KeyRange, RangeRead, SortBy};
use crate::store::request::Consistency;
use crate::store::txn::{Op, OpResult, Txn};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use std::sync::Arc;

/// The limit on the bytes fetched to complete one transaction, not counting the operation with the
/// largest result. A transaction can therefore read one range of any size, but cannot read a huge
/// range thousands of times.
const FURTHER_BYTES_MAX: usize = 128 << 20;

/// A position within a transaction: the revisions before and after the transaction, and the keys
/// written by the operations so far.
struct TxnPosition {
    revisions: (u64, u64),
    written: Vec<KeyRange>,
    /// The bytes fetched for the current operation. This includes items that are later discarded
    /// because they exceed the operation's `limit`.
    bytes: usize,
}

impl TxnPosition {
    /// Filters `items`, which must be sorted by key. If `written` is true, keeps the items that
    /// earlier operations wrote. If it is false, keeps all other items.
    fn retain(&self, items: &mut Vec<Item>, written: bool) {
        // `steps` is a difference array. For each written range, add 1 at the index of its first
        // item, and subtract 1 at the index after its last item. An item lies in a written range if
        // the running sum at its index is positive.
        let mut steps = vec![0_i32; items.len() + 1];
        for keys in &self.written {
            let first = items.partition_point(|item| item.key < *keys.start());
            steps[first] += 1;
            steps[first + items[first..].partition_point(|item| keys.contains(&item.key))] -= 1;
        }
        let (mut steps, mut covering) = (steps.into_iter(), 0);
        items.retain(|_| {
            covering += steps.next().unwrap_or(0);
            (covering > 0) == written
        });
    }
}

fn too_many_large_reads() -> Failure {
    let message = format!(
        "the transaction reads more than {} MiB, not counting its largest operation",
        FURTHER_BYTES_MAX >> 20
    );
    Failure::new(Code::TooLarge, message, "read large ranges one by one, at the same revision")
}

/// Appends each executed operation and its result to `path`, descending into nested transactions.
fn flatten<'a>(
    operations: &'a [Op],
    results: &'a mut [OpResult],
    path: &mut Vec<(&'a Op, &'a mut OpResult)>,
) {
    for pair in operations.iter().zip(results) {
        match pair {
            (Op::Txn(nested), OpResult::Txn { succeeded, results }) => {
                flatten(nested.branch(*succeeded), results, path);
            }
            pair => path.push(pair),
        }
    }
}

impl Etcd {
    /// Fetches the items that are missing from `results`. `revisions` holds the revisions before
    /// and after the transaction.
    pub(super) async fn complete(
        &self,
        operations: &[Op],
        results: &mut [OpResult],
        revisions: (u64, u64),
    ) -> Result<(), Failure> {
        let (mut path, mut point) =
            (Vec::new(), TxnPosition { revisions, written: Vec::new(), bytes: 0 });
        let (mut largest, mut further) = (0, 0);
        flatten(operations, results, &mut path);
        for pair in path {
            match pair {
                (Op::Get(read), OpResult::Get(found)) => {
                    self.read_remainder(read, found, &mut point).await?
                }
                (Op::Put { key, previous: is_wanted, .. }, OpResult::Put { previous }) => {
                    let keys = KeyRange::Key(key.clone());
                    if *is_wanted && previous.is_none() {
                        *previous =
                            self.read_at(RangeRead::new(keys.clone()), &mut point).await?.pop();
                    }
                    point.written.push(keys);
                }
                (
                    Op::Delete { keys, previous: is_wanted },
                    OpResult::Delete { count, previous },
                ) => {
                    if *is_wanted && (previous.len() as u64) < *count {
                        let mut rest = RangeRead::new(keys.clone());
                        rest.after = previous.last().map(|item| item.key.clone());
                        previous.extend(self.read_at(rest, &mut point).await?);
                    }
                    point.written.push(keys.clone());
                }
                _ => return Err(mismatch()),
            }
            let bytes = std::mem::take(&mut point.bytes);
            // `further` is the total for all operations except the largest.
            (largest, further) = (bytes.max(largest), further + bytes.min(largest));
            if further > FURTHER_BYTES_MAX {
                let failure = too_many_large_reads();
                crate::sidecar::keys::log_refusal(&self.tenant, &failure);
                return Err(failure);
            }
        }
        Ok(())
    }

    async fn read_remainder(
        &self,
        read: &RangeRead,
        found: &mut Items,
        point: &mut TxnPosition,
    ) -> Result<(), Failure> {
        let limit = read.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        if !found.more || found.items.len() >= limit {
            return Ok(());
        }
        let mut rest = read.clone();
        (rest.sort_by, rest.descending) = (SortBy::Key, false);
        // A read in ascending key order continues after its last item. For any other order, read
        // the whole range again and sort it here.
        if rest == *read {
            // Read one item beyond the limit to find out whether more items exist.
            rest.limit = read.limit.map(|limit| limit - found.items.len() as u64 + 1);
            rest.after = found.items.last().map(|item| item.key.clone()).or(rest.after);
        } else {
            found.items.clear();
            rest.limit = None;
            rest.detail = if read.sort_by == SortBy::Value { Detail::Values } else { read.detail };
        }
        found.items.extend(self.read_at(rest, point).await?);
        sort(&mut found.items, read);
        found.more = found.items.len() > limit;
        found.items.truncate(limit);
        if read.detail == Detail::Keys {
            found.items.iter_mut().for_each(|item| item.value.clear());
        }
        Ok(())
    }

    /// Reads a range in key order, as an operation at `point` saw it. May return more items than
    /// `read.limit`.
    async fn read_at(
        &self,
        mut read: RangeRead,
        point: &mut TxnPosition,
    ) -> Result<Vec<Item>, Failure> {
        let (before, after) = point.revisions;
        if read.revision.is_some() || point.written.is_empty() {
            read.revision = read.revision.or(Some(before));
            return self.all(read, &mut point.bytes).await;
        }
        let at = |revision| {
            let mut whole = read.clone();
            (whole.revision, whole.limit) = (Some(revision), None);
            whole
        };
        let mut items = self.all(at(before), &mut point.bytes).await?;
        point.retain(&mut items, false);
        let mut newer = self.all(at(after), &mut point.bytes).await?;
        point.retain(&mut newer, true);
        items.append(&mut newer);
        items.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(items)
    }

    /// Reads all pages of a range, and adds the size of the items to `bytes`.
    async fn all(&self, mut read: RangeRead, bytes: &mut usize) -> Result<Vec<Item>, Failure> {
        let mut items = Vec::new();
        loop {
            let txn = Arc::new(Txn::of(vec![Op::Get(read.clone())]));
            let results = self.run(txn, Consistency::Local).await?.results;
            let Some(OpResult::Get(page)) = results.and_then(|mut all| all.pop()) else {
                return Err(mismatch());
            };
            read.limit = read.limit.map(|limit| limit.saturating_sub(page.items.len() as u64));
            read.after = page.items.last().map(|item| item.key.clone());
            *bytes += page.items.iter().map(Item::bytes).sum::<usize>();
            items.extend(page.items);
            if !page.more || read.after.is_none() || read.limit == Some(0) {
                return Ok(items);
            }
        }
    }
}
