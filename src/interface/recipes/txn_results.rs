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

use super::KvClient;
use super::remainder::Allowance;
use crate::wire::client_request::{
    Consistency, Detail, Item, Items, KeyRange, Op, OpResult, RESPONSE_BYTES_MAX, RangeRead,
    Request, Response, SortBy, Txn, TxnResult, bytes_of_results, sort,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;

/// The limit on the bytes fetched to complete one transaction, not counting the operation with the
/// largest result. A transaction can therefore read one range of any size, but cannot read a huge
/// range thousands of times.
const FURTHER_BYTES_MAX: usize = 128 << 20;

/// Reads the store as it was at a position within a transaction.
struct Reader<'a> {
    cluster: &'a dyn KvClient,
    consistency: Consistency,
    allowance: &'a mut Allowance,
    /// The revisions before and after the transaction.
    revisions: (u64, u64),
    /// The keys written by the operations so far.
    written: Vec<KeyRange>,
    /// The bytes fetched for the current operation. This includes items that are later discarded
    /// because they exceed the operation's `limit`.
    bytes: usize,
}

/// Returns whether any operation of a transaction returns keys or a count of keys.
pub(super) fn returns_keys(txn: &Txn) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(is_read)
}

fn is_read(operation: &Op) -> bool {
    match operation {
        Op::Put { previous, .. } | Op::Delete { previous, .. } => *previous,
        Op::Get(_) => true,
        Op::Txn(nested) => returns_keys(nested),
    }
}

/// Returns whether any of the operations changed a key, and so created a new revision.
pub fn wrote(results: &[OpResult]) -> bool {
    results.iter().any(|result| match result {
        OpResult::Put { .. } => true,
        OpResult::Delete { count, .. } => *count > 0,
        OpResult::Get(_) => false,
        OpResult::Txn { results, .. } => wrote(results),
    })
}

/// Returns whether the result may lack keys that the executed branch has read.
pub(super) fn is_partial(txn: &Txn, result: &TxnResult) -> bool {
    match &result.results {
        Some(results) => bytes_of_results(results) >= RESPONSE_BYTES_MAX,
        None => txn.branch(result.succeeded).iter().any(is_read),
    }
}

/// Fetches the items that are missing from `result`.
pub(super) async fn complete(
    cluster: &dyn KvClient,
    txn: &Txn,
    consistency: Consistency,
    result: &mut TxnResult,
    allowance: &mut Allowance,
) -> Result<(), Failure> {
    let Some(results) = &mut result.results else {
        return Err(applied_without_results(result, Code::Internal, "they are no longer kept"));
    };
    let after = result.revision;
    let before = if wrote(results) { after.saturating_sub(1) } else { after };
    let revisions = (before, after);
    let mut reader =
        Reader { cluster, consistency, allowance, revisions, written: Vec::new(), bytes: 0 };
    let completed = reader.complete(txn.branch(result.succeeded), results).await;
    completed.map_err(|failure| {
        if before == after {
            let cause = failure.message;
            let message = format!("nothing was written, and the results are incomplete: {cause}");
            return Failure { message, ..failure };
        }
        // The transaction has written keys, so do not pass on `failure.code`, which would tell the
        // client that nothing was written. For a transient failure, report an unknown outcome: a
        // retry with the same request id then returns the results.
        let code =
            if super::is_transient(&failure) { Code::UnknownOutcome } else { Code::Internal };
        applied_without_results(result, code, &failure.message)
    })
}

fn applied_without_results(result: &TxnResult, code: Code, cause: &str) -> Failure {
    let revision = result.revision;
    let branch = if result.succeeded { "then" } else { "else" };
    let message = format!(
        "the transaction was applied at revision {revision}, with its \"{branch}\" operations, but \
         its results cannot be delivered: {cause}"
    );
    let before = revision.saturating_sub(1);
    let hint = paxos_hint!(
        "do not run it again as a new request; while the history lasts, this prints the earlier \
         values: {}",
        "export PREFIX --revision {before}"
    );
    Failure::new(code, message, hint)
}

fn overlap(one: &KeyRange, other: &KeyRange) -> bool {
    one.contains(other.start()) || other.contains(one.start())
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

impl Reader<'_> {
    async fn complete(
        &mut self,
        operations: &[Op],
        results: &mut [OpResult],
    ) -> Result<(), Failure> {
        let mut path = Vec::new();
        let mut largest = 0;
        let mut further = 0;
        flatten(operations, results, &mut path);
        for pair in path {
            match pair {
                (Op::Get(read), OpResult::Get(found)) => self.read_remainder(read, found).await?,
                (Op::Put { key, previous: is_wanted, .. }, OpResult::Put { previous }) => {
                    let keys = KeyRange::Key(key.clone());
                    if *is_wanted && previous.is_none() {
                        *previous = self.read_at(RangeRead::new(keys.clone())).await?.pop();
                    }
                    self.written.push(keys);
                }
                (
                    Op::Delete { keys, previous: is_wanted },
                    OpResult::Delete { count, previous },
                ) => {
                    if *is_wanted && (previous.len() as u64) < *count {
                        let mut rest = RangeRead::new(keys.clone());
                        rest.after = previous.last().map(|item| item.key.clone());
                        previous.extend(self.read_at(rest).await?);
                    }
                    self.written.push(keys.clone());
                }
                _ => return Err(mismatch()),
            }
            let bytes = std::mem::take(&mut self.bytes);
            // `further` is the total for all operations except the largest.
            further += bytes.min(largest);
            largest = largest.max(bytes);
            if further > FURTHER_BYTES_MAX {
                return Err(too_many_large_reads());
            }
        }
        Ok(())
    }

    async fn read_remainder(&mut self, read: &RangeRead, found: &mut Items) -> Result<(), Failure> {
        let limit = read.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        if !found.more || found.items.len() >= limit {
            return Ok(());
        }
        let mut rest = read.clone();
        rest.sort_by = SortBy::Key;
        rest.descending = false;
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
        found.items.extend(self.read_at(rest).await?);
        sort(&mut found.items, read);
        found.more = found.items.len() > limit;
        found.items.truncate(limit);
        if read.detail == Detail::Keys {
            found.items.iter_mut().for_each(|item| item.value.clear());
        }
        Ok(())
    }

    /// Reads a range in key order, as an operation at this position saw it. May return more items
    /// than `read.limit`.
    async fn read_at(&mut self, mut read: RangeRead) -> Result<Vec<Item>, Failure> {
        let (before, after) = self.revisions;
        let is_written = self.written.iter().any(|keys| overlap(keys, &read.keys));
        if read.revision.is_some() || !is_written {
            read.revision = read.revision.or(Some(before));
            return self.all(read).await;
        }

        // Combine the unwritten keys from before the transaction with the written keys after it.
        let whole_range_at = |revision| {
            let mut whole = read.clone();
            whole.revision = Some(revision);
            whole.limit = None;
            whole
        };
        let mut items = self.all(whole_range_at(before)).await?;
        self.retain(&mut items, false);
        let mut newer = self.all(whole_range_at(after)).await?;
        self.retain(&mut newer, true);
        items.append(&mut newer);
        items.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(items)
    }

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
        let mut steps = steps.into_iter();
        let mut covering = 0;
        items.retain(|_| {
            covering += steps.next().unwrap_or(0);
            (covering > 0) == written
        });
    }

    /// Reads all pages of a range, and counts the size of the items.
    async fn all(&mut self, mut read: RangeRead) -> Result<Vec<Item>, Failure> {
        let mut items = Vec::new();
        loop {
            let txn = Txn::of(vec![Op::Get(read.clone())]).into();
            let request = Request::Txn { txn, consistency: self.consistency };
            let response = self.cluster.send(request, self.cluster.timeout()).await?;
            let Response::Txn(result) = response else { return Err(mismatch()) };
            let Some(OpResult::Get(page)) = result.results.and_then(|mut all| all.pop()) else {
                return Err(mismatch());
            };
            read.limit = read.limit.map(|limit| limit.saturating_sub(page.items.len() as u64));
            read.after = page.items.last().map(|item| item.key.clone());
            for item in &page.items {
                self.bytes += item.bytes();
                self.allowance.spend(&[&item.key[..], &item.value[..]])?;
            }
            items.extend(page.items);
            if !page.more || read.after.is_none() || read.limit == Some(0) {
                return Ok(items);
            }
        }
    }
}

/// Completes a result for a caller that reports errors in its own way. Unlike
/// [`complete`](super::remainder::complete), this returns the cause of a failure unchanged.
pub async fn fetch_missing(
    cluster: &dyn KvClient,
    operations: &[Op],
    results: &mut [OpResult],
    revisions: (u64, u64),
) -> Result<(), Failure> {
    let allowance = &mut Allowance::new(usize::MAX);
    let consistency = Consistency::Local;
    let mut reader =
        Reader { cluster, consistency, allowance, revisions, written: Vec::new(), bytes: 0 };
    reader.complete(operations, results).await
}
