//! Limits the memory that the sidecar uses for requests and responses on its HTTP API and its local
//! socket. Each kind of buffer is charged to an `Account`, which is a byte counter with a limit.
//!
//! The size of a response is unknown until it arrives from the cluster. If a large read response
//! does not fit, the sidecar drops it and repeats the read when memory is available. A write cannot
//! be repeated, so the sidecar reserves memory for its largest possible result before sending it.

use super::cluster::Cluster;
use super::keys;
use crate::api::http::Accounts;
use crate::tenants::memory::{Account, Charge, ResponseBuffer, SMALL_BYTES};
use bytes::Bytes;
use paxos_ssh_core::store::answer::RESPONSE_BYTES_MAX;
use paxos_ssh_core::store::command::{KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX};
use paxos_ssh_interface::command::show::answer::{CommandResult, write_line};
use paxos_ssh_interface::command::words::request::Format;
use paxos_ssh_interface::recipes::{KvClient, PendingResponse, remainder};
use paxos_ssh_interface::wire::client_request::{
    ClientRequest, Detail, KeyRange, Op, Request, Response, Txn,
};
use paxos_ssh_interface::wire::error::Failure;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The total memory limit for request bodies and responses.
///
/// The example manifest `k8s/examples/application.yaml` limits the sidecar's container to 128 MiB.
/// This constant is much lower, because the sidecar also needs memory for the process itself and
/// for the copies that parsers make. In addition, a response is admitted whenever usage is below
/// the limit, so the limit can be exceeded by one response.
const MEMORY_BYTES_MAX: usize = 40 << 20;

/// The limits of the individual accounts within the total. Request bodies have the lowest limit,
/// because they are copied during parsing.
const REQUESTS_BYTES_MAX: usize = 8 << 20;
const RESPONSES_BYTES_MAX: usize = 16 << 20;
const RESULTS_BYTES_MAX: usize = 24 << 20;
const RELAYED_BYTES_MAX: usize = 32 << 20;

/// The memory that each account may use even when `MEMORY_BYTES_MAX` has been reached, so that no
/// account can starve another.
const RESERVE_BYTES: usize = 2 << 20;

/// How long to wait for memory in two cases: for the next output of a stream, and for the response
/// to a write that was already applied. During the wait, the sidecar frees memory by disconnecting
/// clients that have stopped reading. The time is long enough to disconnect several such clients in
/// succession.
const LONG_WAIT_MAX: Duration = Duration::from_secs(60);

/// The largest factor by which data grows when rendered as text: JSON writes a zero byte as
/// `\u0000`.
pub(super) const AS_TEXT: usize = 6;

/// The growth factor for data that is returned as raw bytes.
pub(super) const AS_BYTES: usize = 1;

/// The memory accounts of a sidecar.
#[derive(Debug)]
pub(super) struct Budget {
    /// Request bodies that are being read or processed.
    pub(super) requests: Arc<Account>,
    /// Responses that clients have not read yet.
    pub(super) responses: Arc<Account>,
    /// Reserved for the results of writes in progress.
    results: Arc<Account>,
    /// Output relayed from commands that run on a node, and the responses that a batch cannot write
    /// yet. The sidecar cannot apply backpressure to this output.
    pub(super) relayed: Arc<Account>,
}

/// The time limits of a request, and the growth factor of its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestLimits {
    pub(super) timeout: Duration,
    /// How long the request may wait for memory.
    memory_wait: Duration,
    /// The factor by which the response can grow when rendered: [`AS_TEXT`] or [`AS_BYTES`].
    growth: usize,
}

impl RequestLimits {
    /// Returns the limits for a single request. It may spend three quarters of `timeout` waiting
    /// for memory, which leaves at least a quarter for the cluster.
    pub(super) fn of_call(timeout: Duration, growth: usize) -> RequestLimits {
        RequestLimits { timeout, memory_wait: timeout - timeout / 4, growth }
    }

    pub(super) fn of_stream(timeout: Duration) -> RequestLimits {
        RequestLimits { timeout, memory_wait: LONG_WAIT_MAX, growth: AS_TEXT }
    }
}

impl Default for Budget {
    fn default() -> Budget {
        let whole = Account::new(MEMORY_BYTES_MAX);
        Budget {
            requests: whole.child(REQUESTS_BYTES_MAX, RESERVE_BYTES),
            responses: whole.child(RESPONSES_BYTES_MAX, RESERVE_BYTES),
            results: whole.child(RESULTS_BYTES_MAX, RESERVE_BYTES),
            relayed: whole.child(RELAYED_BYTES_MAX, RESERVE_BYTES),
        }
    }
}

impl Budget {
    pub(super) fn for_http(&self) -> Accounts {
        Accounts { requests: Arc::clone(&self.requests), responses: Arc::clone(&self.responses) }
    }

    /// Runs a request like [`keys::send`], within the memory limits.
    ///
    /// A large response is returned with a `Charge`, which reserves the memory for rendering the
    /// response. The caller must keep the `Charge` until it has rendered the response. From then
    /// on, the output is charged to the account of the client that will receive it.
    pub(super) async fn send(
        &self,
        cluster: &Cluster,
        request: &mut ClientRequest,
        RequestLimits { timeout, memory_wait, growth }: RequestLimits,
    ) -> Result<(Response, Option<Charge>), Failure> {
        let started = Instant::now();
        // The time left for the cluster after a wait for memory: at least a quarter of the timeout.
        let after_wait = || timeout.saturating_sub(started.elapsed()).max(timeout / 4);

        // Reserve memory for the largest possible result of a write.
        let result_bytes_max = match &request.request {
            Request::Txn { txn, .. } if txn.may_write() => results_bytes_max(txn),
            Request::Contend { contender, .. } => results_bytes_max(&contender.join()),
            _ => 0,
        };
        let (_result_memory, time_left) = if result_bytes_max > SMALL_BYTES {
            (Some(self.results.reserve(result_bytes_max, memory_wait).await?), after_wait())
        } else {
            (None, timeout)
        };

        let mut response = keys::send(cluster, request, time_left).await?;
        let bytes = response.bytes();
        if bytes <= SMALL_BYTES {
            return Ok((response, None));
        }
        if let Some(charge) = self.responses.try_reserve(bytes * growth) {
            return Ok((response, Some(charge)));
        }

        if request.writes() {
            let charge = self.responses.reserve(bytes * growth, LONG_WAIT_MAX).await.ok();
            if let (Response::Txn(result), None) = (&mut response, &charge) {
                // No memory became available. Returning an error here would hide that the write
                // was applied. Omit the results instead; `complete` reports that they are missing.
                result.results = None;
            }
            return Ok((response, charge));
        }

        // The read's response does not fit. Drop it, wait for memory, and repeat the read.
        drop(response);
        let memory_wait = memory_wait.saturating_sub(started.elapsed());
        let _reserved = self.responses.reserve(bytes * growth, memory_wait).await?;
        let response = Box::pin(keys::send(cluster, request, after_wait())).await?;
        let charge = self.responses.charge(response.bytes() * growth);
        Ok((response, Some(charge)))
    }
}

/// Fetches the rest of a response from [`Budget::send`] if the node has truncated it.
///
/// The fetched data is not charged to any account, so the caller must keep the `Charge` from `send`
/// until this function returns. That charge is what limits how many responses are completed at the
/// same time: a truncated response is large, so its charge uses much of the `responses` account,
/// and other large responses wait while that account is full.
pub(super) async fn complete(
    cluster: &Cluster,
    request: &Request,
    response: &mut Response,
    timeout: Duration,
) -> Result<(), Failure> {
    if !remainder::is_partial(request, response) {
        return Ok(());
    }
    let cluster = Prepaid(cluster, timeout);
    remainder::complete(&cluster, request, response, remainder::SERVED_BYTES_MAX).await
}

/// A client whose requests go through [`Budget::send`]. It keeps the memory reservation for each
/// response until the next request.
pub(super) struct Budgeted<'a> {
    budget: &'a Budget,
    cluster: &'a Cluster,
    limits: RequestLimits,
    reserved: Mutex<Option<Charge>>,
}

impl<'a> Budgeted<'a> {
    pub(super) fn new(
        budget: &'a Budget,
        cluster: &'a Cluster,
        limits: RequestLimits,
    ) -> Budgeted<'a> {
        Budgeted { budget, cluster, limits, reserved: Mutex::default() }
    }

    /// Returns the memory reservation of the last response.
    pub(super) fn into_reserved(self) -> Option<Charge> {
        self.reserved.into_inner()
    }
}

impl KvClient for Budgeted<'_> {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let mut reserved = self.reserved.lock().await;
            *reserved = None;
            let limits = RequestLimits { timeout, ..self.limits };
            let (response, charge) =
                self.budget.send(self.cluster, &mut request.into(), limits).await?;
            *reserved = charge;
            Ok(response)
        })
    }

    fn timeout(&self) -> Duration {
        self.limits.timeout
    }
}

/// A client whose requests bypass the budget. It is for callers that already hold a memory
/// reservation. Such callers must not wait for a second reservation, because each could end up
/// waiting for memory that the others hold.
pub(super) struct Prepaid<'a>(pub(super) &'a Cluster, pub(super) Duration);

impl KvClient for Prepaid<'_> {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move { keys::send(self.0, &mut request.into(), timeout).await })
    }

    fn timeout(&self) -> Duration {
        self.1
    }
}

/// Returns an upper bound on the size of a transaction's results, in bytes.
fn results_bytes_max(txn: &Txn) -> usize {
    const ITEM_BYTES_MAX: usize = KEY_BYTES_MAX + LARGE_VALUE_BYTES_MAX;
    const PAGE_BYTES_MAX: usize = RESPONSE_BYTES_MAX + ITEM_BYTES_MAX;
    let of_keys = |keys: &KeyRange, limit: Option<u64>, each: usize| {
        let limit = if matches!(keys, KeyRange::Key(_)) { Some(1) } else { limit };
        let count = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        count.saturating_mul(each).min(PAGE_BYTES_MAX)
    };
    let of_operation = |operation: &Op| match operation {
        Op::Put { previous: false, .. } | Op::Delete { previous: false, .. } => 0,
        Op::Put { .. } => ITEM_BYTES_MAX,
        Op::Delete { keys, .. } => of_keys(keys, None, ITEM_BYTES_MAX),
        Op::Get(read) => match read.detail {
            Detail::Count => 0,
            Detail::Keys => of_keys(&read.keys, read.limit, KEY_BYTES_MAX),
            Detail::Values => of_keys(&read.keys, read.limit, ITEM_BYTES_MAX),
        },
        Op::Txn(nested) => results_bytes_max(nested),
    };
    let of_branch = |branch: &[Op]| branch.iter().map(of_operation).sum::<usize>();
    of_branch(&txn.then).max(of_branch(&txn.otherwise)).min(PAGE_BYTES_MAX)
}

/// Renders a response as chunks that are charged to the `client` account.
pub(super) fn render(answer: &CommandResult, format: Format, client: &Arc<Account>) -> Vec<Bytes> {
    match format {
        Format::Table => client.hold_in_chunks(&answer.render(format)),
        Format::Json => {
            let mut out = ResponseBuffer::new(client);
            write_line(&mut out, None, Ok(answer));
            out.finish()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_interface::wire::client_request::RangeRead;

    #[test]
    fn only_a_transaction_that_can_return_values_needs_memory_first() {
        let one = RangeRead::new(KeyRange::Key("k".into()));
        let most = |read: RangeRead| results_bytes_max(&Txn::of(vec![Op::Get(read)]));
        assert!(most(one.clone().with_detail(Detail::Keys)) <= SMALL_BYTES);
        assert!((LARGE_VALUE_BYTES_MAX..RESPONSE_BYTES_MAX).contains(&most(one)));
        let mut all = RangeRead::new(KeyRange::prefix(""));
        all.limit = Some(u64::MAX);
        assert!((RESPONSE_BYTES_MAX..2 * RESPONSE_BYTES_MAX).contains(&most(all)));
    }
}
