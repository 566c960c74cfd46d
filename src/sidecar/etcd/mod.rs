//! etcd's v3 API at the sidecar, as gRPC and as JSON. `docs/use/etcd.md` is its manual.
//!
//! The sidecar only translates: the store has etcd's model, and no state here decides anything.
//!
//! * [`doors`] opens the socket and the [`tcp_port`], and [`gate`] decides who gets in there:
//!   by its token or its [`users`], with [`delays`] for a source that guesses. [`tls`] finishes
//!   handshakes by the [`tls_files`]. [`import`] holds calls back during a move.
//! * [`server`] accepts connections, [`calls`] routes and guards each call, and [`bodies`] reads
//!   and writes its messages. [`memory`] bounds what they hold. [`authority`] mends a header
//!   that some clients get wrong. A [`share`] is what one user holds on one connection.
//! * [`requests`] translates requests about keys, and [`kv`] runs them; [`pages`] completes answers
//!   that are larger than a frame.
//! * [`watch`], [`leases`], [`locks`], [`member`] and [`health`] are the other services.
//!   [`series`] has the metrics with etcd's names.

mod authority;
mod bodies;
mod calls;
mod delays;
mod doors;
mod gate;
mod health;
mod import;
mod kv;
mod leases;
mod locks;
mod member;
mod memory;
mod pages;
mod requests;
mod series;
mod server;
mod share;
mod tcp_port;
mod tls;
mod tls_files;
mod users;
mod watch;
mod watcher;

pub(super) use doors::open;
pub(super) use gate::Token;
pub use requests::translates;

use super::cluster::Cluster;
use super::delegate::Delegate;
use super::keys::{self, Through};
use super::metrics::{Interface, Metrics};
use super::room::Room;
use crate::etcd::messages::Header;
use crate::etcd::status::{FAILED_PRECONDITION, INTERNAL, INVALID_ARGUMENT, Status};
use crate::tenants::activity::Activity;
use crate::tenants::loans::Loans;
use crate::tenants::pool::Pool;
use crate::tenants::{Resource, Tenant};
use crate::transport::pki::delegation::Delegation;
use crate::wire::client_request::{Consistency, Effect, Request, Response, Txn, TxnResult};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use memory::Account;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

/// The time for one request, as in etcd.
const TIMEOUT: Duration = Duration::from_secs(7);

/// How much of that it may wait for a place. With less time left it is not worth sending.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a request waits for memory for its answer: as long as Kubernetes waits for a list.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(60);

/// Calls that ask for a leader fail after this long without a quorum.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// How often the quorum is tried while no request shows that there is one.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Watches of one sidecar: fewer than a node takes on one channel.
const WATCHES_MAX: usize = 30_000;

/// Answers above a frame's size, and revisions above a page's, that are put together at a time.
const LARGE_ANSWERS_MAX: usize = 2;

/// The id of a sidecar that does not advertise. No sidecar ever changes its term.
const MEMBER_ID: u64 = 0x7061_786f_7373_7368;
const RAFT_TERM: u64 = 1;

/// What the calls of one user share. [`Etcd::for_user`] shows what differs between users.
#[derive(Clone)]
pub(super) struct Etcd {
    /// None where clients have the sidecar's own rights.
    user: Option<Arc<Delegate>>,
    tenant: Tenant,
    /// Its entry in the list of users has changed.
    revoked: CancellationToken,
    /// It is no longer in that list.
    removed: CancellationToken,
    /// Its id in a list of several sidecars.
    advertised_id: Option<u64>,
    awaits_import: Arc<AtomicBool>,
    cluster: Arc<Cluster>,
    room: Arc<Room>,
    metrics: Arc<Metrics>,
    series: Arc<series::Series>,
    stop: CancellationToken,
    has_leader: tokio::sync::watch::Sender<bool>,
    /// Answers that took a quorum.
    served: Arc<AtomicU64>,
    requests: Arc<Account>,
    strangers: Arc<Account>,
    answers: Arc<Account>,
    watches: Arc<Loans>,
    large_answers: Arc<Pool>,
}

impl Etcd {
    pub(super) fn new(
        (cluster, room, metrics): (Arc<Cluster>, Arc<Room>, Arc<Metrics>),
        stop: CancellationToken,
    ) -> Etcd {
        Etcd {
            user: None,
            tenant: Tenant::default(),
            revoked: CancellationToken::new(),
            removed: CancellationToken::new(),
            advertised_id: None,
            awaits_import: Arc::default(),
            cluster,
            room,
            metrics,
            stop,
            has_leader: tokio::sync::watch::Sender::new(true),
            series: Arc::default(),
            served: Arc::default(),
            requests: Account::new(memory::REQUESTS.sidecar),
            strangers: Account::new(memory::STRANGERS.sidecar),
            answers: Account::new(memory::ANSWERS.sidecar),
            watches: Loans::new(Resource::Watches, WATCHES_MAX),
            large_answers: Pool::new(Resource::LargeMessages, LARGE_ANSWERS_MAX),
        }
    }

    /// The API as this user sees it.
    fn for_user(&self, delegation: &Delegation, removed: CancellationToken) -> Etcd {
        let part = |of: &Arc<Account>| of.part(usize::MAX, memory::USER_RESERVE_BYTES);
        Etcd {
            user: Some(Arc::new(Delegate::new(delegation))),
            tenant: Tenant::named(delegation.user.as_str()),
            revoked: CancellationToken::new(),
            removed,
            requests: part(&self.requests),
            answers: part(&self.answers),
            ..self.clone()
        }
    }

    /// Refuses a call for want of this.
    fn refuse(&self, resource: Resource) -> Status {
        Activity::of(&self.tenant).refused(resource);
        Status::TOO_MANY_REQUESTS
    }

    /// Waits until there is memory for an answer.
    async fn room_in(&self, answers: &Account) -> Result<(), Status> {
        if answers.has_room() {
            return Ok(());
        }
        Resource::Buffers.count_full();
        let waited = tokio::time::timeout(ROOM_WAIT_MAX, answers.room()).await;
        waited.map_err(|_| self.refuse(Resource::Buffers))
    }

    /// Finds out whether the cluster has a quorum, until the sidecar stops.
    pub(super) async fn follow_quorum(self: Arc<Etcd>) {
        let (mut said, mut unserved) = (None, 0);
        let trying = async {
            loop {
                let before = self.served.load(Ordering::Relaxed);
                tokio::time::sleep(LOOK_EVERY).await;
                // Under load, its short time would send all requests from node to node.
                if self.served.load(Ordering::Relaxed) != before {
                    continue;
                }
                let nothing = &mut Request::txn(Txn::default()).into();
                let failure = keys::ask(&self.cluster, nothing, LEADERLESS_MAX).await.err();
                let code = failure.as_ref().map(|failure| failure.code);
                if code != Some(Code::NoQuorum) {
                    self.served.fetch_add(1, Ordering::Relaxed);
                    // Calls get such a failure themselves, but without its hint.
                    if let Some(Failure { message, hint, .. }) = failure.filter(|_| said != code) {
                        warn!("etcd's API cannot be served: {message}; {hint}");
                    }
                    said = code;
                }
            }
        };
        // In steps and not by the clock: a pause of this process says nothing about the cluster.
        let counting = async {
            loop {
                let before = self.served.load(Ordering::Relaxed);
                tokio::time::sleep(LOOK_EVERY / 2).await;
                let was_served = self.served.load(Ordering::Relaxed) != before;
                unserved = if was_served { 0 } else { unserved + 1 };
                let has_leader = LOOK_EVERY / 2 * unserved < LEADERLESS_MAX + LOOK_EVERY;
                self.has_leader.send_if_modified(|had| std::mem::replace(had, has_leader) != *had);
            }
        };
        let series = Box::pin(self.series.follow(&self.cluster));
        self.stop.run_until_cancelled(futures::future::join3(trying, counting, series)).await;
    }

    /// Makes one request, after it has waited for a place among those in progress.
    async fn ask(&self, request: Request) -> Result<Response, Failure> {
        let (started, effect) = (Instant::now(), request.facts().effect);
        let needs_quorum = !matches!(effect, Effect::Query(Consistency::Local));
        let mut write = matches!(effect, Effect::Write { .. }).then(|| self.series.begin_write());
        let asking = async {
            let _place = self.room.wait(&self.tenant, &request, QUEUE_WAIT_MAX).await?;
            self.begin().await?;
            let left = TIMEOUT.saturating_sub(started.elapsed());
            let answer =
                keys::ask_for(&self.cluster, self.user.as_deref(), &mut request.into(), left).await;
            answer.inspect_err(|failure| keys::log_refusal(&self.tenant, failure))
        };
        let has_leader = self.has_leader.subscribe();
        let mut answer = asking.await;
        // The cluster served others all the while, so its time went by in a queue.
        if let Err(Failure { code: code @ Code::NoQuorum, .. }) = &mut answer
            && started.elapsed() >= QUEUE_WAIT_MAX
            && *has_leader.borrow()
            && has_leader.has_changed().is_ok_and(|has| !has)
        {
            *code = Code::Busy;
            self.refuse(Resource::Requests);
        }
        if let Some(write) = &mut write {
            let code = answer.as_ref().err().map(|failure| failure.code);
            write.has_outcome = !matches!(code, Some(Code::NoQuorum | Code::UnknownOutcome));
        }
        if needs_quorum && answer.is_ok() {
            self.served.fetch_add(1, Ordering::Relaxed);
        }
        self.metrics.count_answer(Interface::Etcd, answer.as_ref().err(), started.elapsed());
        answer
    }

    /// An empty etcd is at revision 1, and Kubernetes refuses 0.
    async fn begin(&self) -> Result<(), Failure> {
        for request in [Request::txn(Txn::default()), Request::Begin] {
            if self.revision() == 0 {
                Box::pin(keys::ask(&self.cluster, &mut request.into(), TIMEOUT)).await?;
            }
        }
        Ok(())
    }

    async fn run(&self, txn: Arc<Txn>, consistency: Consistency) -> Result<TxnResult, Failure> {
        match self.ask(Request::Txn { txn, consistency }).await? {
            Response::Txn(result) => Ok(result),
            _ => Err(mismatch()),
        }
    }

    /// For what waits long, and so takes no place.
    fn through(&self) -> Through {
        Through {
            cluster: Arc::clone(&self.cluster),
            user: self.user.clone(),
            tenant: self.tenant.clone(),
            timeout: TIMEOUT,
        }
    }

    /// The highest revision that the sidecar has seen.
    fn revision(&self) -> u64 {
        self.cluster.floor().revision()
    }

    fn member_id(&self) -> u64 {
        self.advertised_id.unwrap_or(MEMBER_ID)
    }

    /// Whether no node lets the sidecar itself in. Then `denied` says nothing about a user.
    fn is_cut_off(&self) -> bool {
        self.cluster.client_for(self.user.as_deref()).is_refused()
    }

    /// Why it serves no calls yet.
    fn waits_for(&self) -> Option<&'static str> {
        if self.awaits_import.load(Ordering::Acquire) {
            return Some("this sidecar waits for an import from etcd");
        }
        // A member of a list must name the same cluster as the others.
        let lacks_id = self.advertised_id.is_some() && self.cluster.floor().cluster.get().is_none();
        lacks_id.then_some("no node has named the cluster's id yet")
    }

    fn header_at(&self, revision: u64) -> Option<Header> {
        let floor = self.cluster.floor();
        floor.raise_to(revision);
        // The last sixteen digits of the cluster's own id.
        let id = floor.cluster.get().and_then(|id| u128::from_str_radix(id, 16).ok());
        let (cluster_id, revision) = (id.unwrap_or(1) as u64, revision.cast_signed());
        Some(Header { cluster_id, member_id: self.member_id(), revision, raft_term: RAFT_TERM })
    }

    fn header(&self) -> Option<Header> {
        // Revision 1 is named before the store has been moved there, but not counted as seen.
        let header = self.header_at(self.revision())?;
        Some(Header { revision: header.revision.max(1), ..header })
    }
}

/// etcd's error for a failure.
impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        let Failure { code, message, hint, .. } = &failure;
        debug!("{message}; {hint}");
        let own = |code| Status::new(code, format!("paxos: {message}; {hint}"));
        match code {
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
        }
    }
}
