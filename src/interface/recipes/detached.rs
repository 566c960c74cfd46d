//! Warns if a put has detached a key from its lease, which makes the key permanent.
//!
//! The response to a put does not include the key's previous state, so that state is read from the
//! history afterwards. If the read fails, there is no warning, because the put has succeeded.

use super::KvClient;
use crate::command::show::answer::CommandResult;
use crate::command::show::escape::printable;
use crate::wire::client_request::{
    Attach, ClientRequest, ClientSequence, Condition, Consistency, Detail, KeyRange, Op, OpResult,
    RangeRead, Request, Response, TXN_OPERATIONS_MAX, Txn,
};
use bytes::Bytes;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// How long the check may delay the response to the put.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a batch collects puts before it checks a group that is not full.
const GROUP_WAIT: Duration = Duration::from_millis(100);

/// The memory for the unchecked puts of one batch. They pile up only while the reads are stuck.
const UNCHECKED_BYTES_MAX: usize = 1 << 20;

/// Returns whether the result of `call` should be passed to [`warning`]. The writes of the client
/// libraries are not checked, because they have no standard error.
pub fn needs_check(call: &ClientRequest) -> bool {
    let may_detach = match &call.request {
        Request::Put { lease: Attach::None, condition, .. } => *condition != Condition::Absent,
        request => matches!(request, Request::Txn { .. }),
    };
    may_detach && call.request_id.as_deref().and_then(ClientSequence::parse).is_none()
}

/// A key that was put without a lease, and the revision of that put.
type Put = (Bytes, u64);

/// Calls `add` with the key and the revision of each put without a lease in `result`.
fn puts_in(result: &CommandResult, mut add: impl FnMut(&Bytes, u64)) {
    match result {
        CommandResult::Written { key, revision } => add(key, *revision),
        CommandResult::Response(exchange) => {
            if let (Request::Txn { txn, .. }, Response::Txn(result)) = &**exchange
                && let Some(results) = result.results.as_deref()
            {
                let mut keys = Vec::new();
                add_permanent_keys(txn.branch(result.succeeded), results, &mut keys);
                keys.iter().for_each(|key| add(key, result.revision));
            }
        }
        _ => {}
    }
}

/// Returns the line for standard error if the put or transaction has detached a key.
pub async fn warning(cluster: &dyn KvClient, result: &CommandResult) -> Option<String> {
    let mut puts = Vec::new();
    puts_in(result, |key, revision| puts.push((key.clone(), revision)));
    warning_about(cluster, puts).await
}

async fn warning_about(cluster: &dyn KvClient, mut puts: Vec<Put>) -> Option<String> {
    // The first revision has no predecessor.
    puts.retain(|(_, revision)| *revision > 1);
    let mut detached = Vec::new();
    for puts in puts.chunks(TXN_OPERATIONS_MAX) {
        let before = puts.iter().map(|(key, revision)| (key.clone(), Some(revision - 1)));
        let Some(leased) = leased_at(cluster, before.collect()).await else { break };
        detached.extend(leased);
    }
    Some(format!("paxos: warning: {}\n", describe(&detached)?))
}

/// Checks the puts of a batch in groups, so that no response has to wait.
#[derive(Default)]
pub struct BatchCheck {
    unchecked: Mutex<Unchecked>,
    /// Signals the first put of a group, a full group, and the end of the batch.
    changed: Notify,
}

#[derive(Default)]
struct Unchecked {
    puts: Vec<Put>,
    /// The memory that `puts` uses.
    bytes: usize,
    has_ended: bool,
}

impl BatchCheck {
    fn lock(&self) -> MutexGuard<'_, Unchecked> {
        self.unchecked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the result of a request for which [`needs_check`] is true.
    pub fn add(&self, result: &CommandResult) {
        let unchecked = &mut *self.lock();
        puts_in(result, |key, revision| {
            if unchecked.bytes < UNCHECKED_BYTES_MAX {
                unchecked.bytes += key.len() + size_of::<Put>();
                // Copy the key, because it may share its memory with a large value.
                unchecked.puts.push((Bytes::copy_from_slice(key), revision));
            }
            if [1, TXN_OPERATIONS_MAX].contains(&unchecked.puts.len()) {
                self.changed.notify_one();
            }
        });
    }

    /// Records that no further result will be added.
    pub fn end(&self) {
        self.lock().has_ended = true;
        self.changed.notify_one();
    }

    /// Waits for the next line for standard error. Returns `None` once the batch has ended, and all
    /// its puts have been checked.
    pub async fn next_warning(&self, cluster: &dyn KvClient) -> Option<String> {
        loop {
            let (count, has_ended) = {
                let unchecked = self.lock();
                (unchecked.puts.len(), unchecked.has_ended)
            };
            match (count, has_ended) {
                (0, true) => return None,
                (0, false) => {
                    self.changed.notified().await;
                    continue;
                }
                (..TXN_OPERATIONS_MAX, false) => {
                    let _ = tokio::time::timeout(GROUP_WAIT, self.changed.notified()).await;
                }
                _ => {}
            }
            let puts = {
                let mut unchecked = self.lock();
                unchecked.bytes = 0;
                std::mem::take(&mut unchecked.puts)
            };
            if let Some(warning) = warning_about(cluster, puts).await {
                return Some(warning);
            }
        }
    }
}

/// Returns the warning about these detached keys, or `None` if there are none.
pub(super) fn describe(detached: &[Bytes]) -> Option<String> {
    let key = printable(detached.first()?);
    let what = match detached.len() - 1 {
        0 => format!("\"{key}\" had a lease, but is now permanent"),
        more => format!("\"{key}\" and {more} more had a lease, but are now permanent"),
    };
    Some(format!("{what}; to let a key still expire, put it with --keep-lease"))
}

/// Appends the keys that the executed operations have put without a lease.
fn add_permanent_keys(operations: &[Op], results: &[OpResult], keys: &mut Vec<Bytes>) {
    for step in operations.iter().zip(results) {
        match step {
            (Op::Put { key, lease: Attach::None, .. }, _) => keys.push(key.clone()),
            (Op::Txn(nested), OpResult::Txn { succeeded, results }) => {
                add_permanent_keys(nested.branch(*succeeded), results, keys);
            }
            _ => {}
        }
    }
}

/// Returns those of `keys` that had a lease at their revision, or have one now if that is `None`.
pub(super) async fn leased_at(
    cluster: &dyn KvClient,
    keys: Vec<(Bytes, Option<u64>)>,
) -> Option<Vec<Bytes>> {
    let get = |(key, revision)| {
        let read = RangeRead::new(KeyRange::Key(key)).with_detail(Detail::Keys);
        Op::Get(RangeRead { revision, ..read })
    };
    let txn = Txn::of(keys.into_iter().map(get).collect()).into();
    let request = Request::Txn { txn, consistency: Consistency::Local };
    let Ok(Response::Txn(result)) = cluster.send(request, TIMEOUT).await else { return None };
    let items = result.results?.into_iter().flat_map(|result| match result {
        OpResult::Get(found) => found.items,
        _ => Vec::new(),
    });
    Some(items.filter(|item| item.lease.is_some()).map(|item| item.key).collect())
}

/// Returns true if `range` is known to be empty, so that no put in it can detach a key.
pub(super) async fn has_no_keys(cluster: &dyn KvClient, range: KeyRange) -> bool {
    let count = Op::Get(RangeRead::new(range).with_detail(Detail::Count));
    let request =
        Request::Txn { txn: Txn::of(vec![count]).into(), consistency: Consistency::Local };
    let Ok(Response::Txn(result)) = cluster.send(request, TIMEOUT).await else { return false };
    matches!(result.results.as_deref(), Some([OpResult::Get(found)]) if found.count == 0)
}
