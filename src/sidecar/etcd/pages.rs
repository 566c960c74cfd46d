//! Completes the results of a transaction that did not fit into one frame.
//!
//! What is missing is read page by page from the history. A key changes at most once in a revision,
//! so an operation sees it as it is after the transaction if an earlier operation wrote it, and
//! else as it was before.

use super::Etcd;
use crate::store::past::sort;
use crate::store::range::{Detail, Item, Items, KeyRange, RangeRead, SortBy};
use crate::store::request::Consistency;
use crate::store::txn::{Op, OpResult, Txn};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use std::sync::Arc;

/// Bytes that are read for all operations of a transaction but the largest. One range may have any
/// size, but thousands of operations must not multiply it.
const FURTHER_BYTES_MAX: usize = 128 << 20;

/// The revisions before and after a transaction, and the keys that it has written so far.
struct Point {
    revisions: (u64, u64),
    written: Vec<KeyRange>,
    /// Bytes that were read for the current operation, also those that its limit leaves out.
    bytes: usize,
}

impl Point {
    /// Keeps the items that were written so far, or the others. They are in the order of keys.
    fn retain(&self, items: &mut Vec<Item>, written: bool) {
        // How many ranges begin at each item, less those that end there.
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
        "the operations of a transaction read more than {} MiB beside the largest of them",
        FURTHER_BYTES_MAX >> 20
    );
    Failure::new(Code::TooLarge, message, "read large ranges one by one, at the same revision")
}

/// The operations on the path that was taken, with their results.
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
    pub(super) async fn complete(
        &self,
        operations: &[Op],
        results: &mut [OpResult],
        revisions: (u64, u64),
    ) -> Result<(), Failure> {
        let (mut path, mut point) =
            (Vec::new(), Point { revisions, written: Vec::new(), bytes: 0 });
        let (mut largest, mut further) = (0, 0);
        flatten(operations, results, &mut path);
        for pair in path {
            match pair {
                (Op::Get(read), OpResult::Get(found)) => {
                    self.read_on(read, found, &mut point).await?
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
                        let after = previous.last().map(|item| item.key.clone());
                        let rest = RangeRead { after, ..RangeRead::new(keys.clone()) };
                        previous.extend(self.read_at(rest, &mut point).await?);
                    }
                    point.written.push(keys.clone());
                }
                _ => return Err(mismatch()),
            }
            let bytes = std::mem::take(&mut point.bytes);
            (largest, further) = (bytes.max(largest), further + bytes.min(largest));
            if further > FURTHER_BYTES_MAX {
                let failure = too_many_large_reads();
                crate::sidecar::keys::log_refusal(&self.tenant, &failure);
                return Err(failure);
            }
        }
        Ok(())
    }

    async fn read_on(
        &self,
        read: &RangeRead,
        found: &mut Items,
        point: &mut Point,
    ) -> Result<(), Failure> {
        let limit = read.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        if !found.more || found.items.len() >= limit {
            return Ok(());
        }
        let mut rest = RangeRead { sort_by: SortBy::Key, descending: false, ..read.clone() };
        if rest == *read {
            // One more than the limit shows whether there are more.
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

    /// At least the keys up to the read's limit, in order, as an operation sees them.
    async fn read_at(&self, read: RangeRead, point: &mut Point) -> Result<Vec<Item>, Failure> {
        let (before, after) = point.revisions;
        if read.revision.is_some() || point.written.is_empty() {
            let revision = read.revision.or(Some(before));
            return self.all(RangeRead { revision, ..read }, &mut point.bytes).await;
        }
        let at = |revision| RangeRead { revision: Some(revision), limit: None, ..read.clone() };
        let mut items = self.all(at(before), &mut point.bytes).await?;
        point.retain(&mut items, false);
        let mut newer = self.all(at(after), &mut point.bytes).await?;
        point.retain(&mut newer, true);
        items.append(&mut newer);
        items.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(items)
    }

    /// Adds their size to `bytes`.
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
