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
use std::time::Duration;

/// How long the check may delay the response to the put.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the result of `call` should be passed to [`warning`]. The writes of the client
/// libraries are not checked, because nobody would see the warning.
pub fn needs_check(call: &ClientRequest) -> bool {
    let may_detach = match &call.request {
        Request::Put { lease: Attach::None, condition, .. } => *condition != Condition::Absent,
        request => matches!(request, Request::Txn { .. }),
    };
    may_detach && call.request_id.as_deref().and_then(ClientSequence::parse).is_none()
}

/// Returns the line for standard error if the put or transaction has detached a key.
pub async fn warning(cluster: &dyn KvClient, result: &CommandResult) -> Option<String> {
    let mut keys = Vec::new();
    let revision = match result {
        CommandResult::Written { key, revision } => {
            keys.push(key.clone());
            *revision
        }
        CommandResult::Response(exchange) => {
            let (Request::Txn { txn, .. }, Response::Txn(result)) = &**exchange else {
                return None;
            };
            let results = result.results.as_deref()?;
            add_permanent_keys(txn.branch(result.succeeded), results, &mut keys);
            result.revision
        }
        _ => return None,
    };
    let before = revision.checked_sub(1).filter(|before| *before > 0)?;
    let mut detached = Vec::new();
    for keys in keys.chunks(TXN_OPERATIONS_MAX) {
        detached.extend(leased_at(cluster, keys, Some(before)).await?);
    }
    Some(format!("paxos: warning: {}\n", describe(&detached)?))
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

/// Returns those of `keys` that had a lease at `revision`, or have one now if that is `None`.
pub(super) async fn leased_at(
    cluster: &dyn KvClient,
    keys: &[Bytes],
    revision: Option<u64>,
) -> Option<Vec<Bytes>> {
    let get = |key: &Bytes| {
        let read = RangeRead::new(KeyRange::Key(key.clone())).with_detail(Detail::Keys);
        Op::Get(RangeRead { revision, ..read })
    };
    let txn = Txn::of(keys.iter().map(get).collect()).into();
    let request = Request::Txn { txn, consistency: Consistency::Local };
    let Ok(Response::Txn(result)) = cluster.send(request, TIMEOUT).await else { return None };
    let items = result.results?.into_iter().flat_map(|result| match result {
        OpResult::Get(found) => found.items,
        _ => Vec::new(),
    });
    Some(items.filter(|item| item.lease.is_some()).map(|item| item.key).collect())
}
