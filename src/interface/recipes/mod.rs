//! Recipes: operations that take several requests, such as watches, lease renewal, locks, export
//! and import.
//!
//! Recipes send their requests through the [`KvClient`] trait. The same code therefore runs in a
//! node (for `ssh node paxos …`), in the local `paxos` command, in the sidecar and in the Rust
//! client. They take it as a trait object, so that they are not compiled again for each client.
//!
//! * [`watch`] streams changes, and reads keys page by page at one revision.
//! * [`mirror`] maintains a local copy of a key range.
//! * [`register`] creates a key, and recreates it whenever it is deleted.
//! * [`lease`] renews a lease, and uses [`clock`] to determine how long the lease is certain to
//!   remain valid.
//! * [`lock`] acquires a lock and detects its loss. [`arrival`] creates the lock's lease,
//!   [`candidates`] reads the keys of its queue, and [`queue`] lists the holders and waiters.
//!   [`observer`] follows the leader of an election.
//! * [`history`] lists past changes, and [`undo`] reverts them. [`deletion`] deletes a range and
//!   shows the user how to undo the deletion.
//! * [`prune`] revokes leases that have no keys or that belong to a given user.
//! * [`transfer`] implements `export` and `import`, and [`replace`] implements `import --prune`.
//! * [`key_leases`] adds the leases of keys to the JSON output of `get` and `list`.
//! * [`detached`] warns if a put has made a key with a lease permanent.
//! * [`remainder`] fetches the rest of a truncated response, using [`txn_results`] for a
//!   transaction.
//! * [`paced`] lets a recipe wait and continue when one of its writes is refused by a rate limit.
//! * [`tracked`] corrects the error of a recipe that fails after it has written.
//! * [`origin`] detects that a different cluster now runs at the same addresses, for example after
//!   a restore.
//! * [`command`] connects a recipe to a command's standard input and output.

mod arrival;
pub mod candidates;
pub mod clock;
pub mod command;
mod deletion;
pub mod detached;
pub mod history;
pub mod key_leases;
pub mod lease;
pub mod lock;
pub mod mirror;
pub mod observer;
pub mod origin;
pub mod paced;
mod prune;
pub mod queue;
pub mod register;
pub mod remainder;
mod replace;
pub mod tracked;
pub mod transfer;
pub mod txn_results;
mod undo;
pub mod watch;

use crate::wire::client_request::{Request, Response, Txn, TxnResult};
use crate::wire::error::{Code, Failure, Reason};
use crate::wire::rpc::{ClusterId, mismatch};
use futures::future::BoxFuture;
use std::time::{Duration, Instant};

/// The maximum delay before a retry. Each delay is chosen randomly between 50% and 100% of this
/// value.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// The future response to a request.
pub type PendingResponse<'a> = BoxFuture<'a, Result<Response, Failure>>;

/// A client through which a recipe sends requests to the cluster.
pub trait KvClient: Sync {
    /// Makes one request. A write is applied at most once.
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_>;

    /// Returns the default request timeout.
    fn timeout(&self) -> Duration;

    /// Returns the ID of the cluster that sent the latest response, if it is known.
    fn cluster_id(&self) -> Option<ClusterId> {
        None
    }

    /// Returns whether this client is tied to a single node. If so, recipes stop retrying after
    /// [`KvClient::timeout`], so that the user can fail over to another node.
    fn is_one_node(&self) -> bool {
        false
    }

    /// Called when a request has failed and the recipe is about to retry.
    fn on_retry(&self, _failure: &Failure) {}

    /// Shows a message to the user, separately from the command's output.
    fn notify<'a>(&'a self, _text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Warns the user about a problem that delays the recipe or may affect its result.
    fn warn<'a>(&'a self, text: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.notify(&format!("warning: {text}")).await })
    }

    /// Called before each lease renewal, which is sent only after this future completes. A node
    /// that renews a lease on behalf of a remote client overrides this method to wait for a sign of
    /// life from the client. The lease therefore expires if the client has died.
    fn wait_for_holder(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

pub async fn txn(cluster: &dyn KvClient, txn: Txn) -> Result<TxnResult, Failure> {
    match cluster.send(Request::txn(txn), cluster.timeout()).await? {
        Response::Txn(result) => Ok(result),
        _ => Err(mismatch()),
    }
}

/// Returns whether the failure is transient, so that a retry may succeed.
fn is_transient(failure: &Failure) -> bool {
    matches!(
        failure.code,
        Code::NoQuorum | Code::Busy | Code::UnknownOutcome | Code::SessionExpired
    )
}

/// Sends an idempotent request, and retries after transient failures. `each` is the timeout per
/// attempt.
///
/// Unless the client is tied to a single node, the retries are unlimited, because watches and lock
/// waits run until they are cancelled.
pub async fn retry_request(
    cluster: &dyn KvClient,
    request: Request,
    each: Duration,
) -> Result<Response, Failure> {
    let started = Instant::now();
    loop {
        match cluster.send(request.clone(), each).await {
            Err(failure) if is_transient(&failure) => {
                // A client that is tied to a lagging node gives up at once.
                let is_behind = failure.reason == Some(Reason::Behind);
                if cluster.is_one_node() && (is_behind || started.elapsed() >= cluster.timeout()) {
                    return Err(failure);
                }
                cluster.on_retry(&failure);
                pause().await;
            }
            response => return response,
        }
    }
}

/// A client that sends each request with [`retry_request`].
struct Retrying<'a>(&'a dyn KvClient);

impl KvClient for Retrying<'_> {
    fn send(&self, request: Request, timeout: Duration) -> PendingResponse<'_> {
        Box::pin(retry_request(self.0, request, timeout))
    }

    fn timeout(&self) -> Duration {
        self.0.timeout()
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.0.cluster_id()
    }
}

/// Waits for a short random time before a retry.
pub async fn pause() {
    tokio::time::sleep(RETRY_PAUSE_MAX.mul_f64(rand::random_range(0.5..1.0))).await;
}
