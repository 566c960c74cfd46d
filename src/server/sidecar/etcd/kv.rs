//! Implements etcd's KV service. Every read and write except a plain put is translated into a store
//! transaction.

use super::memory::Account;
use super::requests::{self, key_value};
use super::{Etcd, MEMORY_WAIT_MAX};
use crate::etcd::messages::{
    AtRevision, DeleteRequest, DeleteResponse, Done, Header, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use crate::etcd::status::Status;
use crate::sidecar::keys::log_refusal;
use crate::tenants::Resource;
use crate::tenants::pool::Permit;
use paxos_ssh_core::store::answer::RESPONSE_BYTES_MAX;
use paxos_ssh_core::store::command::{Condition, LARGE_VALUE_BYTES_MAX};
use paxos_ssh_core::store::request::{Consistency, Request, Response, bytes_of_results};
use paxos_ssh_core::store::txn::{Op, OpResult, Txn};
use paxos_ssh_interface::recipes::txn_results::{fetch_missing, wrote};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use prost::Message;
use std::sync::Arc;

/// If a connection has used up its memory budget, a read response above this size is discarded. The
/// sidecar repeats the read once memory is available.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// Converts operation results into etcd responses.
///
/// The header of each response has the store's revision just after that operation. The caller sets
/// `revision` to the revision before the transaction, and `last` to the revision after it. The
/// headers use `revision` until an operation writes, and `last` from that operation on.
fn responses(results: Vec<OpResult>, revision: &mut u64, last: u64) -> Vec<ResponseOp> {
    let response = |result| {
        let mut response = ResponseOp::default();
        let mut header = |has_written: bool| {
            if has_written {
                *revision = last;
            }
            Some(Header { revision: revision.cast_signed(), ..Header::default() })
        };
        match result {
            OpResult::Get(found) => {
                let kvs = found.items.into_iter().map(key_value).collect();
                let header = header(false);
                let more = found.more;
                let count = found.count.cast_signed();
                response.response_range = Some(RangeResponse { header, kvs, more, count });
            }
            OpResult::Put { previous } => {
                let header = header(true);
                let prev_kv = previous.map(key_value);
                response.response_put = Some(PutResponse { header, prev_kv });
            }
            OpResult::Delete { count, previous } => {
                let prev_kvs = previous.into_iter().map(key_value).collect();
                let header = header(count > 0);
                let deleted = count.cast_signed();
                response.response_delete_range = Some(DeleteResponse { header, deleted, prev_kvs });
            }
            OpResult::Txn { succeeded, results } => {
                let header = Some(Header::default());
                let responses = responses(results, revision, last);
                response.response_txn = Some(TxnResponse { header, succeeded, responses });
            }
        }
        response
    };
    results.into_iter().map(response).collect()
}

/// Checks the size of a request. As in etcd, the limit applies to the encoded size, and only to
/// requests that may write.
fn check_size(request: &impl Message) -> Result<(), Status> {
    if request.encoded_len() > LARGE_VALUE_BYTES_MAX { Err(Status::TOO_LARGE) } else { Ok(()) }
}

/// Returns the in-memory size of a transaction's comparisons and operations. For small operations,
/// this is much larger than their encoded size.
fn bytes_of_parts(txn: &Txn) -> usize {
    let of_operation = |operation: &Op| match operation {
        Op::Txn(nested) => size_of::<Op>() + bytes_of_parts(nested),
        _ => size_of::<Op>(),
    };
    let operations = txn.then.iter().chain(&txn.otherwise);
    size_of_val(&txn.compares[..]) + operations.map(of_operation).sum::<usize>()
}

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Local } else { Consistency::Linearizable }
}

/// Returns whether the transaction consists only of reads that allow stale data, which etcd calls
/// serializable.
fn is_serializable(request: &TxnRequest) -> bool {
    let is_stale = |it: &RequestOp| it.request_range.as_ref().is_some_and(|it| it.serializable);
    let mut all = request.success.iter().chain(&request.failure).peekable();
    all.peek().is_some() && all.all(is_stale)
}

impl Etcd {
    /// Runs a transaction. First waits until `account`, the connection's memory budget for
    /// responses, has free capacity.
    async fn execute(
        &self,
        txn: Txn,
        consistency: Consistency,
        account: &Arc<Account>,
    ) -> Result<TxnResponse, Status> {
        let may_write = txn.may_write();
        let txn = Arc::new(txn);
        // A result that the node has truncated must be completed page by page, which needs a
        // permit. If a read returns a large result while the connection has no memory for it, or
        // while that permit is unavailable, the loop discards the result, waits, and repeats the
        // read.
        let mut permit = None;
        let mut needs_permit = false;
        loop {
            self.wait_for_space(account).await?;
            if needs_permit && permit.is_none() {
                permit = Some(self.large_response_permit().await?);
            }
            let result = self.run(Arc::clone(&txn), consistency).await?;
            // After applying a transaction, the node computes its results from the store's history.
            // The results are missing if that part of the history has already been compacted. The
            // transaction has still taken effect.
            let mut results = result.results.ok_or(Status::TIMED_OUT)?;
            let bytes = bytes_of_results(&results);
            let last = result.revision;
            let mut before = if wrote(&results) { last - 1 } else { last };

            needs_permit = bytes >= RESPONSE_BYTES_MAX;
            if !may_write && bytes > KEPT_BYTES_MAX {
                if needs_permit && permit.is_none() && self.responses.has_capacity() {
                    permit = self.large_responses.try_take(&self.tenant, 1);
                }
                if !account.has_capacity() || (needs_permit && permit.is_none()) {
                    permit = None;
                    continue;
                }
            }

            if needs_permit {
                let _permit = match permit {
                    Some(permit) => permit,
                    None => self.large_response_permit().await.map_err(|_| Status::TIMED_OUT)?,
                };
                let branch = txn.branch(result.succeeded);
                // `before < last` means that the transaction wrote. The error must then not suggest
                // that it had no effect.
                let fetching = fetch_missing(self, branch, &mut results, (before, last));
                let completed = Box::pin(fetching).await;
                if let Err(failure @ Failure { code: Code::TooLarge, .. }) = &completed {
                    log_refusal(&self.tenant, failure);
                }
                match completed {
                    Err(_) if before < last => return Err(Status::TIMED_OUT),
                    completed => completed?,
                }
            }

            let header = self.header_at(last);
            let succeeded = result.succeeded;
            let responses = responses(results, &mut before, last);
            return Ok(TxnResponse { header, succeeded, responses });
        }
    }

    /// Waits for a permit to assemble a very large response, which a node sends in several pages.
    /// Then waits until there is free memory for responses.
    pub(super) async fn large_response_permit(&self) -> Result<Permit, Status> {
        let permit = self.large_responses.wait_for(&self.tenant, MEMORY_WAIT_MAX).await;
        let permit = permit.ok_or(Status::TOO_MANY_REQUESTS)?;
        self.wait_for_space(&self.responses).await.map(|()| permit)
    }

    async fn execute_one(
        &self,
        (operation, consistency): (Op, Consistency),
        responses: &Arc<Account>,
    ) -> Result<(Option<Header>, ResponseOp), Status> {
        let mut done = self.execute(Txn::of(vec![operation]), consistency, responses).await?;
        Ok((done.header, done.responses.pop().ok_or_else(mismatch)?))
    }

    pub(super) async fn range(
        &self,
        request: RangeRequest,
        responses: &Arc<Account>,
    ) -> Result<RangeResponse, Status> {
        let consistency = consistency(request.serializable);
        let read = Op::Get(requests::read(request)?);
        let (header, done) = self.execute_one((read, consistency), responses).await?;
        Ok(RangeResponse { header, ..done.response_range.ok_or_else(mismatch)? })
    }

    pub(super) async fn put(
        &self,
        request: PutRequest,
        responses: &Arc<Account>,
    ) -> Result<PutResponse, Status> {
        check_size(&request)?;
        match requests::put(request)? {
            Op::Put { key, value: Some(value), lease, previous: false } => {
                let put = Request::Put { key, value, condition: Condition::Always, lease };
                let Response::Written { revision } = self.send(put).await? else {
                    return Err(mismatch().into());
                };
                Ok(PutResponse { header: self.header_at(revision), prev_kv: None })
            }
            put => {
                let executing = self.execute_one((put, consistency(false)), responses);
                let (header, done) = Box::pin(executing).await?;
                Ok(PutResponse { header, ..done.response_put.ok_or_else(mismatch)? })
            }
        }
    }

    pub(super) async fn delete(
        &self,
        request: DeleteRequest,
        responses: &Arc<Account>,
    ) -> Result<DeleteResponse, Status> {
        let delete = (requests::delete(request)?, consistency(false));
        let (header, done) = self.execute_one(delete, responses).await?;
        Ok(DeleteResponse { header, ..done.response_delete_range.ok_or_else(mismatch)? })
    }

    pub(super) async fn txn(
        &self,
        request: TxnRequest,
        memory: &Arc<Account>,
        responses: &Arc<Account>,
    ) -> Result<TxnResponse, Status> {
        let consistency = consistency(is_serializable(&request));
        // Check the size before the request is consumed. The limit applies only to writes.
        let size_check = check_size(&request);
        let txn = requests::txn(request)?;
        if txn.may_write() {
            size_check?;
        }
        if !memory.has_capacity() {
            return Err(self.refuse(Resource::RequestMemory));
        }
        let _parts = memory.charge(bytes_of_parts(&txn));
        self.execute(txn, consistency, responses).await
    }

    pub(super) async fn compact(&self, request: AtRevision) -> Result<Done, Status> {
        let revision = requests::positive(request.revision).ok_or(Status::COMPACTED)?;
        self.send(Request::Compact(revision)).await?;
        Ok(Done { header: self.header() })
    }
}
