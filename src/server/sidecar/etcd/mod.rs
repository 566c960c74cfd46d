//! Serves etcd's v3 API from the sidecar, over gRPC and JSON. See `docs/use/etcd.md` for the user
//! documentation.
//!
//! The cluster's store has the same data model as etcd, so the sidecar only translates requests and
//! holds no authoritative state.
//!
//! * [`listeners`] opens the listeners: a Unix socket and each [`tcp_port`]. [`tls`] performs TLS
//!   handshakes with the certificates loaded by [`tls_files`].
//! * [`auth`] authenticates clients against a shared token or a list of [`users`]. [`tokens`]
//!   derives their login tokens, and [`login_limit`] rate-limits failed logins. [`import`] rejects
//!   calls until a migration from etcd is complete.
//! * [`server`] accepts connections, [`calls`] admits and routes each call, and [`bodies`] reads
//!   and writes its messages. [`authority`] fixes a header that some clients get wrong.
//! * [`memory`] defines the memory limits, and [`share`] tracks the resources that one user holds
//!   on one connection.
//! * [`requests`] translates key-value requests, and [`kv`] runs them.
//! * [`watch`], [`leases`], [`locks`], [`member`] and [`health`] implement the other services.
//!   [`series`] exports metrics under etcd's names.

mod auth;
mod authority;
mod bodies;
mod calls;
mod health;
mod import;
mod kv;
mod leases;
mod listeners;
mod locks;
mod login_limit;
mod member;
mod memory;
mod requests;
mod series;
mod server;
mod share;
mod tcp_port;
mod tls;
mod tls_files;
mod tokens;
mod users;
mod watch;
mod watcher;

pub(super) use auth::Token;
pub(super) use listeners::open;
pub use requests::translates;

use super::cluster::Cluster;
use super::delegate::Delegate;
use super::keys::{self, ClusterHandle};
use super::limiter::{Drain, RequestLimiter};
use super::metrics::{Interface, Metrics};
use crate::etcd::messages::Header;
use crate::etcd::status::{FAILED_PRECONDITION, INTERNAL, INVALID_ARGUMENT, Status};
use crate::tenants::activity::Activity;
use crate::tenants::pool::Pool;
use crate::tenants::revocable::RevocablePool;
use crate::tenants::{Resource, Tenant};
use memory::Account;
use paxos_ssh_interface::log::{debug, warn};
use paxos_ssh_interface::recipes::{KvClient, PendingResponse};
use paxos_ssh_interface::transport::pki::delegation::Delegation;
use paxos_ssh_interface::wire::client_request::{
    Consistency, Effect, Request, Response, Txn, TxnResult,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The timeout of a request, as in etcd.
const TIMEOUT: Duration = Duration::from_secs(7);

/// How much of its timeout a request may spend waiting for a concurrency permit. After a longer
/// wait, too little time would remain to make sending it worthwhile.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a request may wait until enough memory is free to hold its response. This matches
/// Kubernetes' timeout for a list request.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(60);

/// An etcd client can mark a call as requiring a leader (the `hasleader` header). Such calls fail
/// once the cluster has had no quorum for this long.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// How often the sidecar probes for a quorum. The probe is skipped if a recent client request
/// reached a quorum.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of watches per sidecar. They may all share one channel to a node, so this
/// must be below the node's limit on watches per channel.
const WATCHES_MAX: usize = 30_000;

/// How many oversized results may be assembled concurrently. A result is oversized if a node must
/// split it into several responses. Examples are a large read, and a revision with many watch
/// events.
const LARGE_RESPONSES_MAX: usize = 2;

/// Values for etcd's response headers. A sidecar reports `MEMBER_ID` unless it runs with
/// `--etcd-advertise`. Every sidecar reports the constant `RAFT_TERM`.
const MEMBER_ID: u64 = 0x7061_786f_7373_7368;
const RAFT_TERM: u64 = 1;

/// The API handle of one user, shared by all of that user's calls. [`Etcd::for_user`] sets the
/// per-user fields; the other fields are common to the whole sidecar.
#[derive(Clone)]
pub(super) struct Etcd {
    /// The user's connection to the cluster, or `None` if clients act with the sidecar's own
    /// permissions.
    user: Option<Arc<Delegate>>,
    tenant: Tenant,
    /// Cancelled when the user's entry in the users file, or the shared token, changes.
    revoked: CancellationToken,
    /// Cancelled when the user is removed from the users file.
    removed: CancellationToken,
    /// The sidecar's member id, if it advertises a URL in the member list.
    advertised_id: Option<u64>,
    /// Whether calls are rejected until an import from etcd is complete.
    awaits_import: Arc<AtomicBool>,
    /// Whether the sidecar has found the import incomplete at least once since it started.
    has_checked_import: Arc<AtomicBool>,
    cluster: Arc<Cluster>,
    limiter: Arc<RequestLimiter>,
    metrics: Arc<Metrics>,
    series: Arc<series::EtcdMetrics>,
    drain: Drain,
    /// Cancelled at the end of a shutdown, after the drain.
    stop: CancellationToken,
    has_leader: tokio::sync::watch::Sender<bool>,
    /// Counts the completed requests that needed a quorum. As long as the count keeps increasing,
    /// the cluster has a quorum.
    served: Arc<AtomicU64>,
    /// The memory accounts for requests, unauthenticated calls and responses. See `memory`.
    requests: Arc<Account>,
    anonymous: Arc<Account>,
    responses: Arc<Account>,
    watches: Arc<RevocablePool>,
    large_responses: Arc<Pool>,
}

impl KvClient for Etcd {
    fn send(&self, request: Request, _timeout: Duration) -> PendingResponse<'_> {
        Box::pin(Etcd::send(self, request))
    }

    fn timeout(&self) -> Duration {
        TIMEOUT
    }
}

impl Etcd {
    pub(super) fn new(
        (cluster, limiter, metrics): (Arc<Cluster>, Arc<RequestLimiter>, Arc<Metrics>),
        drain: Drain,
        stop: CancellationToken,
    ) -> Etcd {
        Etcd {
            user: None,
            tenant: Tenant::default(),
            revoked: CancellationToken::new(),
            removed: CancellationToken::new(),
            advertised_id: None,
            awaits_import: Arc::default(),
            has_checked_import: Arc::default(),
            cluster,
            limiter,
            metrics,
            drain,
            stop,
            has_leader: tokio::sync::watch::Sender::new(true),
            series: Arc::default(),
            served: Arc::default(),
            requests: Account::new(memory::REQUESTS.sidecar),
            anonymous: Account::new(memory::ANONYMOUS.sidecar),
            responses: Account::new(memory::RESPONSES.sidecar),
            watches: RevocablePool::new(Resource::Watches, WATCHES_MAX),
            large_responses: Pool::new(Resource::LargeMessages, LARGE_RESPONSES_MAX),
        }
    }

    /// Creates the API handle for the clients that log in with the current shared token. When the
    /// token changes, the caller cancels the handle's `revoked` and creates a new handle.
    fn for_token(&self) -> Arc<Etcd> {
        Arc::new(Etcd { revoked: CancellationToken::new(), ..self.clone() })
    }

    /// Creates the API handle for a user.
    fn for_user(&self, delegation: &Delegation, removed: CancellationToken) -> Etcd {
        let child_of = |parent: &Arc<Account>| parent.child(usize::MAX, memory::USER_RESERVE_BYTES);
        Etcd {
            user: Some(Arc::new(Delegate::new(delegation))),
            tenant: Tenant::named(delegation.user.as_str()),
            revoked: CancellationToken::new(),
            removed,
            requests: child_of(&self.requests),
            responses: child_of(&self.responses),
            ..self.clone()
        }
    }

    /// Records that a call was rejected because `resource` is exhausted, and returns the error for
    /// the client.
    fn refuse(&self, resource: Resource) -> Status {
        Activity::of(&self.tenant).refused(resource);
        Status::TOO_MANY_REQUESTS
    }

    /// Waits until buffered responses use less memory than their limit. `responses` tracks that
    /// memory.
    async fn wait_for_space(&self, responses: &Account) -> Result<(), Status> {
        if responses.has_capacity() {
            return Ok(());
        }
        Resource::Buffers.count_full();
        let waited = tokio::time::timeout(MEMORY_WAIT_MAX, responses.wait_for_capacity()).await;
        waited.map_err(|_| self.refuse(Resource::Buffers))
    }

    /// Monitors whether the cluster has a quorum and updates `has_leader`, until the sidecar stops.
    pub(super) async fn monitor_quorum(self: Arc<Etcd>) {
        // `logged` is the last error code that was logged. `unserved` counts the timer ticks since
        // a request last reached a quorum.
        let mut logged = None;
        let mut unserved = 0;
        let probing = async {
            loop {
                let before = self.served.load(Ordering::Relaxed);
                tokio::time::sleep(POLL_INTERVAL).await;
                // Skip the probe while client requests succeed. Under load, the probe could exceed
                // its short timeout. The sidecar would then wrongly conclude that the node is dead,
                // and move all requests to another node.
                if self.served.load(Ordering::Relaxed) != before {
                    continue;
                }
                let empty_txn = &mut Request::txn(Txn::default()).into();
                let failure = keys::send(&self.cluster, empty_txn, LEADERLESS_MAX).await.err();
                let code = failure.as_ref().map(|failure| failure.code);
                if code != Some(Code::NoQuorum) {
                    self.served.fetch_add(1, Ordering::Relaxed);
                    // Log the error and its hint for the operator. Clients do not see them, because
                    // they receive only etcd's standard error messages.
                    if logged != code
                        && let Some(Failure { message, hint, .. }) = failure
                    {
                        warn!("etcd's API cannot be served: {message}; {hint}");
                    }
                    logged = code;
                }
            }
        };

        // Count timer ticks instead of elapsed time, so that a pause of this process is not
        // mistaken for a loss of quorum.
        let counting = async {
            loop {
                let before = self.served.load(Ordering::Relaxed);
                tokio::time::sleep(POLL_INTERVAL / 2).await;
                let was_served = self.served.load(Ordering::Relaxed) != before;
                unserved = if was_served { 0 } else { unserved + 1 };
                let has_leader = POLL_INTERVAL / 2 * unserved < LEADERLESS_MAX + POLL_INTERVAL;
                self.has_leader.send_if_modified(|had| std::mem::replace(had, has_leader) != *had);
            }
        };
        let series = Box::pin(self.series.follow(&self.cluster));
        self.stop.run_until_cancelled(futures::future::join3(probing, counting, series)).await;
    }

    /// Waits for a concurrency permit, and then sends one request to the cluster.
    async fn send(&self, request: Request) -> Result<Response, Failure> {
        let started = Instant::now();
        let effect = request.properties().effect;
        let needs_quorum = !matches!(effect, Effect::Query(Consistency::Local));
        let mut write = matches!(effect, Effect::Write { .. }).then(|| self.series.begin_write());
        let sending = async {
            let _permit = self.limiter.wait(&self.tenant, &request, QUEUE_WAIT_MAX).await?;
            self.ensure_first_revision().await?;
            let left = TIMEOUT.saturating_sub(started.elapsed());
            let result =
                keys::send_as(&self.cluster, self.user.as_deref(), &mut request.into(), left).await;
            result.inspect_err(|failure| keys::log_refusal(&self.tenant, failure))
        };
        let has_leader = self.has_leader.subscribe();
        let mut result = sending.await;

        // A request that times out fails with `NoQuorum`, whatever the cause. If the cluster had a
        // quorum the whole time, the cause was a long queue, so change the error to `Busy`.
        if let Err(Failure { code: code @ Code::NoQuorum, .. }) = &mut result
            && started.elapsed() >= QUEUE_WAIT_MAX
            && *has_leader.borrow()
            && has_leader.has_changed().is_ok_and(|has| !has)
        {
            *code = Code::Busy;
            self.refuse(Resource::Requests);
        }

        if let Some(write) = &mut write {
            let code = result.as_ref().err().map(|failure| failure.code);
            write.has_outcome = !matches!(code, Some(Code::NoQuorum | Code::UnknownOutcome));
        }
        if needs_quorum && result.is_ok() {
            self.served.fetch_add(1, Ordering::Relaxed);
        }
        self.metrics.count_response(Interface::Etcd, result.as_ref().err(), started.elapsed());
        result
    }

    /// Advances an empty store to revision 1. An empty etcd starts at revision 1, and Kubernetes
    /// rejects revision 0.
    async fn ensure_first_revision(&self) -> Result<(), Failure> {
        // The empty transaction fetches the current revision. `Begin` is sent only if that is 0.
        for request in [Request::txn(Txn::default()), Request::Begin] {
            if self.revision() == 0 {
                Box::pin(keys::send(&self.cluster, &mut request.into(), TIMEOUT)).await?;
            }
        }
        Ok(())
    }

    async fn run(&self, txn: Arc<Txn>, consistency: Consistency) -> Result<TxnResult, Failure> {
        match self.send(Request::Txn { txn, consistency }).await? {
            Response::Txn(result) => Ok(result),
            _ => Err(mismatch()),
        }
    }

    /// Returns a cluster handle that bypasses the concurrency limit, for long-running operations
    /// such as watches and locks.
    fn cluster_handle(&self) -> ClusterHandle {
        ClusterHandle {
            cluster: Arc::clone(&self.cluster),
            user: self.user.clone(),
            tenant: self.tenant.clone(),
            timeout: TIMEOUT,
        }
    }

    /// Returns the highest revision that the sidecar has seen.
    fn revision(&self) -> u64 {
        self.cluster.floor().revision()
    }

    fn member_id(&self) -> u64 {
        self.advertised_id.unwrap_or(MEMBER_ID)
    }

    /// Returns whether the nodes reject the sidecar's own credentials. In that case a `denied`
    /// error does not mean that the user lacks a permission.
    fn is_key_rejected(&self) -> bool {
        self.cluster.client_for(self.user.as_deref()).is_refused()
    }

    /// Returns the reason why the sidecar cannot serve calls yet, or `None` if it is ready.
    fn unready_reason(&self) -> Option<&'static str> {
        if self.awaits_import.load(Ordering::Acquire) {
            return Some("this sidecar is waiting for an import from etcd");
        }
        // A sidecar that advertises itself as an etcd member must report the same cluster id as the
        // other sidecars. It therefore cannot serve calls until a node has sent it the id.
        let lacks_id = self.advertised_id.is_some() && self.cluster.floor().cluster.get().is_none();
        lacks_id.then_some("no node has reported the cluster id yet")
    }

    /// Returns whether a sidecar that is not ready is only waiting for its first responses from the
    /// cluster, as it does for a moment after every restart.
    fn is_starting(&self) -> bool {
        let lacks_import = self.awaits_import.load(Ordering::Acquire)
            && self.has_checked_import.load(Ordering::Acquire);
        !lacks_import && *self.has_leader.borrow()
    }

    /// Builds a response header with `revision`, and records that the store has reached it.
    fn header_at(&self, revision: u64) -> Option<Header> {
        let floor = self.cluster.floor();
        floor.raise_to(revision);
        // etcd's cluster id has 64 bits, so use the last 16 hex digits of this cluster's id.
        let id = floor.cluster.get().and_then(|id| u128::from_str_radix(id, 16).ok());
        let cluster_id = id.unwrap_or(1) as u64;
        let revision = revision.cast_signed();
        Some(Header { cluster_id, member_id: self.member_id(), revision, raft_term: RAFT_TERM })
    }

    fn header(&self) -> Option<Header> {
        // Clients expect at least revision 1, but an empty store may still be at revision 0. Adjust
        // only the returned header. Calling `header_at(1)` would also record that the store has
        // reached revision 1, which is not true yet.
        let header = self.header_at(self.revision())?;
        Some(Header { revision: header.revision.max(1), ..header })
    }
}

/// Converts a failure into the corresponding etcd error.
impl From<Failure> for Status {
    #[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
    fn from(failure: Failure) -> Status {
        let Failure { code, message, hint, .. } = &failure;
        debug!("{message}; {hint}");
        let own = |code| Status::new(code, format!("paxos: {message}; {hint}"));
        match *code {
            Code::Compacted => Status::COMPACTED,
            Code::FutureRevision => Status::FUTURE_REVISION,
            Code::NoLease => Status::NO_LEASE,
            Code::NotFound => Status::NO_KEY,
            Code::NoQuorum | Code::SessionExpired | Code::Interrupted => Status::NO_LEADER,
            Code::UnknownOutcome => Status::TIMED_OUT,
            Code::Busy | Code::Lost => Status::TOO_MANY_REQUESTS,
            Code::Denied => Status::DENIED,
            Code::NoSpace => Status::NO_SPACE,
            Code::TooLarge => Status::TOO_LARGE,
            Code::Usage => own(INVALID_ARGUMENT),
            Code::ConditionFailed | Code::NotAcquired => own(FAILED_PRECONDITION),
            Code::Internal | Code::Corrupt | Code::BadSettings => own(INTERNAL),
            _ => own(INTERNAL),
        }
    }
}
