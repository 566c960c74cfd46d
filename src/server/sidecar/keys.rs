//! Sends data requests to the cluster on behalf of all the sidecar's interfaces. The requests are
//! RPC calls on the sidecar's persistent connection.
//!
//! This module also keeps reads monotonic, using the revision [floor](super::floor): the highest
//! revision that the sidecar has returned so far.

use super::cluster::Cluster;
use super::delegate::Delegate;
use super::floor::Floor;
use crate::tenants::Tenant;
use crate::tenants::activity::Activity;
use bytes::Bytes;
use paxos_ssh_client::TIMEOUT_MAX;
use paxos_ssh_core::store::view::KeyValue;
use paxos_ssh_interface::command::show::answer::not_found;
use paxos_ssh_interface::recipes::{KvClient, PendingResponse};
use paxos_ssh_interface::wire::client_request::{
    At, ClientRequest, Consistency, Item, KeyRange, Op, OpResult, RangeRead, Request, Response, Txn,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::{ClusterId, mismatch};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a response that has no revision may be delayed while the sidecar fetches a revision.
const COVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a request, with the timeout capped at [`TIMEOUT_MAX`]. The response never reflects an older
/// revision than an earlier response from this sidecar.
///
/// # Errors
/// Any error that the cluster returns. `no_quorum`, `busy` and `denied` mean that nothing was
/// written. `unknown_outcome` means that the write may have been applied.
pub(super) async fn send(
    cluster: &Cluster,
    request: &mut ClientRequest,
    timeout: Duration,
) -> Result<Response, Failure> {
    send_as(cluster, None, request, timeout).await
}

/// Like `send`, but with `user`'s permissions if a user is given.
pub(super) async fn send_as(
    cluster: &Cluster,
    user: Option<&Delegate>,
    request: &mut ClientRequest,
    timeout: Duration,
) -> Result<Response, Failure> {
    let floor = cluster.floor();
    let started = Instant::now();
    let left = || timeout.saturating_sub(started.elapsed());
    if floor.is_incomplete() && is_local_read(&request.request) {
        Box::pin(complete_floor(cluster, &floor, timeout)).await?;
    }
    let outcome = send_above(cluster, &floor, user, request, left()).await;
    if floor.record(&request.request, &outcome) {
        return outcome;
    }

    // The outcome shows the state of keys without a revision, as "not found" does.
    if let Request::Get { key, consistency, at } = &request.request {
        if let At::AtLeast(reached) = at {
            floor.raise_to(*reached);
        }
        return Box::pin(get_with_revision(cluster, &floor, user, key, *consistency, left())).await;
    }
    Box::pin(cover_response(cluster, &floor)).await;
    outcome
}

/// Returns whether a request may return stale data from a lagging node. That is the case for a
/// local read, unless it is a get or a list at a fixed revision.
fn is_local_read(request: &Request) -> bool {
    let consistency = match request {
        Request::Get { at: At::Revision(_), .. } => return false,
        Request::List(scan) if matches!(scan.at, At::Revision(_)) => return false,
        Request::Get { consistency, .. } | Request::Txn { consistency, .. } => consistency,
        Request::List(scan) => &scan.consistency,
        _ => return false,
    };
    *consistency == Consistency::Local
}

/// Reads a key in a transaction, whose result has a revision even if the key does not exist. A
/// separate request for the revision could reach another node, or would need a quorum.
async fn get_with_revision(
    cluster: &Cluster,
    floor: &Floor,
    user: Option<&Delegate>,
    key: &Bytes,
    consistency: Consistency,
    timeout: Duration,
) -> Result<Response, Failure> {
    let txn = Txn::of(vec![Op::Get(RangeRead::new(KeyRange::Key(key.clone())))]).into();
    let request = &mut Request::Txn { txn, consistency }.into();
    let Response::Txn(result) = send_above(cluster, floor, user, request, timeout).await? else {
        return Err(mismatch());
    };
    floor.raise_to(result.revision);
    let Some(OpResult::Get(mut found)) = result.results.and_then(|mut all| all.pop()) else {
        return Err(mismatch());
    };
    let Item { value, revision, create_revision, version, .. } =
        found.items.pop().ok_or_else(|| not_found(key))?;
    Ok(Response::Value(KeyValue { value, create_revision, mod_revision: revision, version }))
}

/// Makes later local reads at least as new as a response that had no revision. If the cluster
/// does not respond now, records a gap, which the next local read has to close.
pub(super) async fn cover_response(cluster: &Cluster, floor: &Floor) {
    if complete_floor(cluster, floor, COVER_TIMEOUT).await.is_err() {
        floor.add_gap();
    }
}

/// Raises the floor to the cluster's current revision, which needs a quorum.
async fn complete_floor(
    cluster: &Cluster,
    floor: &Floor,
    timeout: Duration,
) -> Result<(), Failure> {
    let gaps = floor.gaps();
    let nothing = &mut Request::txn(Txn::default()).into();
    let Response::Txn(result) = cluster.request(None, nothing, timeout).await? else {
        return Err(mismatch());
    };
    floor.close_gaps(gaps, result.revision);
    Ok(())
}

/// Sends a request, and makes sure that a local read is not older than the floor.
async fn send_above(
    cluster: &Cluster,
    floor: &Floor,
    user: Option<&Delegate>,
    request: &mut ClientRequest,
    timeout: Duration,
) -> Result<Response, Failure> {
    let revision_min = floor.revision();
    let started = Instant::now();
    floor.apply_to(&mut request.request);
    let mut outcome = cluster.request(user, request, timeout).await;
    // A read with `Consistency::Local` may be served by a lagging node. For a get or a list,
    // `apply_to` has set a minimum revision that the node must reach first. A transaction has no
    // such field. So if a read-only transaction returned older data than the sidecar has already
    // served, repeat the transaction as a linearizable read.
    if matches!(&outcome, Ok(Response::Txn(result)) if result.revision < revision_min)
        && !request.writes()
        && let Request::Txn { consistency: level @ Consistency::Local, .. } = &mut request.request
    {
        *level = Consistency::Linearizable;
        outcome = cluster.request(user, request, timeout.saturating_sub(started.elapsed())).await;
    }
    outcome
}

/// Keeps reads monotonic for commands that the sidecar forwards to a node as command lines. The
/// sidecar does not parse the output of such a command, so it cannot see which revision was read.
///
/// Call this function both before and after the command. The first call waits until the node has
/// reached the highest revision that the sidecar has served. The second call records the node's
/// current revision as the minimum for later reads.
pub(super) async fn sync_revision_floor(
    cluster: &Cluster,
    timeout: Duration,
) -> Result<(), Failure> {
    let nothing = Request::Txn { txn: Arc::default(), consistency: Consistency::Local };
    match send(cluster, &mut nothing.into(), timeout.min(TIMEOUT_MAX)).await {
        // Ignore `denied`. It means that the sidecar's certificate has no read permission, so the
        // command cannot return stale data either.
        Err(failure) if failure.code != Code::Denied => Err(failure),
        _ => Ok(()),
    }
}

/// Logs the error message and the hint for a rejected request. Clients of the etcd API receive
/// neither, because that API has a fixed text for each error.
pub(super) fn log_refusal(tenant: &Tenant, Failure { code, message, hint, .. }: &Failure) {
    if matches!(code, Code::Denied | Code::NoSpace | Code::TooLarge | Code::Busy) {
        Activity::of(tenant).refused_by(code.name(), &format_args!("{message}; {hint}"));
    }
}

/// A cluster handle for multi-request operations such as watches and locks. It keeps working when
/// the sidecar's credentials are reloaded.
pub(super) struct ClusterHandle {
    pub(super) cluster: Arc<Cluster>,
    pub(super) user: Option<Arc<Delegate>>,
    pub(super) tenant: Tenant,
    pub(super) timeout: Duration,
}

impl KvClient for ClusterHandle {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(async move {
            let outcome =
                send_as(&self.cluster, self.user.as_deref(), &mut request.into(), timeout).await;
            outcome.inspect_err(|failure| log_refusal(&self.tenant, failure))
        })
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.id()
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }
}
