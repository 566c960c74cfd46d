//! The handle through which async tasks send requests to the driver and read its published state.
//! The driver is the event loop that owns the node's state.
//!
//! The handle is cheap to clone. The driver publishes the node's status and a view of the store,
//! and the handle reads both without a lock. The status is always available, even if the driver is
//! stuck. The view is withdrawn while the driver applies slots, and readers must then wait for the
//! next view.
//!
//! The driver completes every request by its deadline, unless the driver itself is stuck. To cover
//! that case, each request also needs a timer outside the driver. The handle normally sets this
//! timer. Reads and writes are the exception: they are frequent, and their callers (such as `api`)
//! already have a timer.

use super::gossip::GossipView;
use super::inbox::Inbox;
use super::key_reads::KeyReads;
pub(crate) use super::key_reads::Stored;
use super::replies::{NoResponse, channel, receive};
use crate::config::live::LiveSettings;
pub use crate::disk::engine::old_views::ViewOrigin;
pub(crate) use crate::disk::engine::old_views::{OldView, VIEW_REVOKED};
pub use crate::disk::snapshots::backup::SnapshotStream;
use crate::formats::peer::store_call::{Found, Query};
use crate::network::counters::Counters;
use crate::network::keyring::{Keyring, SignedBundle};
use crate::node::observe::node_status::{NodeStatus, StatusCell};
use crate::node::observe::recorder::Recalled;
use crate::node::observe::status::{HttpStatus, RoleName};
use crate::node::observe::trace::Traced;
use crate::node::requests::pools::{Permits, Pools};
use crate::node::requests::upstream::list_lost;
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::{
    Asked, CallResult, ChangeMembers, Event, Lookup, Read, Recall, RequestError, TakeSnapshot,
    Trace, Transfer, Write,
};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::watchdog::Watchdog;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime, NodeId, Slot};
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::Consistency;
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Failure;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

/// The time in a published status counts as current for this long.
const TIME_AGE_MAX: Duration = Duration::from_secs(5);

/// A handle to a running node, for use by other tasks.
#[derive(Clone)]
pub struct NodeHandle {
    inbox: Arc<Inbox>,
    views: Arc<ArcSwapOption<StoreView>>,
    reads: Arc<KeyReads>,
    pools: Arc<Pools>,
    status: Arc<dyn StatusCell>,
    metrics: Arc<Metrics>,
    watchdog: Watchdog,
    /// The instant at which the node's clock read zero.
    started: Instant,
    pub(crate) keyring: Option<Arc<Keyring>>,
    counters: Arc<Counters>,
    stopping: Arc<AtomicBool>,
    http: Arc<ArcSwapOption<HttpStatus>>,
    gossip: Arc<GossipView>,
    settings: Arc<OnceLock<Arc<LiveSettings>>>,
}

impl NodeHandle {
    /// Creates a handle to the node that reads from `inbox` and publishes to `views` and `status`.
    /// `started` is the instant at which the node's clock read zero.
    pub fn for_node(
        inbox: Arc<Inbox>,
        views: Arc<ArcSwapOption<StoreView>>,
        status: Arc<dyn StatusCell>,
        metrics: Arc<Metrics>,
        watchdog: Watchdog,
        started: Instant,
    ) -> NodeHandle {
        let reads = KeyReads::new(Arc::clone(&inbox), Arc::clone(&views), Arc::clone(&status));
        NodeHandle {
            inbox,
            views,
            reads: Arc::new(reads),
            pools: Arc::default(),
            status,
            metrics,
            watchdog,
            started,
            keyring: None,
            counters: Arc::default(),
            stopping: Arc::default(),
            http: Arc::default(),
            gossip: Arc::default(),
            settings: Arc::default(),
        }
    }

    /// Adds the keyring, so that the status can report on the node's certificates.
    pub fn with_keyring(self, keyring: Arc<Keyring>) -> NodeHandle {
        NodeHandle { keyring: Some(keyring), ..self }
    }

    /// Adds the SSH server's counters, so that the status can report why logins fail.
    pub(crate) fn with_counters(self, counters: Arc<Counters>) -> NodeHandle {
        NodeHandle { counters, ..self }
    }

    /// Adds the state of the HTTP listener to the status.
    pub fn with_http(self, http: Arc<ArcSwapOption<HttpStatus>>) -> NodeHandle {
        NodeHandle { http, ..self }
    }

    /// Adds the gossiped state of other nodes to the status.
    pub fn with_gossip(self, gossip: Arc<GossipView>) -> NodeHandle {
        NodeHandle { gossip, ..self }
    }

    /// Marks the node as shutting down in its status.
    pub fn begin_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Stores the settings, so that they can be reported in the status and shown to clients. This
    /// also affects all existing clones of this handle.
    pub(crate) fn attach_settings(&self, settings: Arc<LiveSettings>) {
        // Only the first call has an effect.
        let _ = self.settings.set(settings);
    }

    /// Returns the settings, or `None` if the node has no settings file.
    pub(crate) fn live_settings(&self) -> Option<Arc<LiveSettings>> {
        self.settings.get().cloned()
    }

    /// Returns the active trust bundle, or `None` if the handle has no keyring.
    pub fn bundle(&self) -> Option<Arc<SignedBundle>> {
        self.keyring.as_ref().map(|keyring| keyring.signed_bundle())
    }

    /// Converts a deadline to the node's clock.
    fn on_node_clock(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.started)
    }

    /// Replicates a write, and resolves once it has been applied on this node.
    ///
    /// # Errors
    /// The error's variant shows whether the write may have been applied.
    pub(crate) async fn replicate(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
        deadline: Instant,
    ) -> Result<Outcome, RequestError> {
        let (reply, receiver) = channel();
        let write = Write {
            caller: Caller::named(principal),
            operation,
            request_id,
            sent_after: None,
            deadline: self.on_node_clock(deadline),
            reply,
        };
        self.push(Event::Write(write))?;
        // No timer here; see the module's documentation.
        receiver.await.map_err(|_| {
            RequestError::unknown_outcome("the node stopped while the write was in flight")
        })?
    }

    /// Submits a write to the driver, which calls `reply` once the write has been applied on this
    /// node or has failed.
    pub(crate) fn start_write(
        &self,
        caller: &Caller,
        ClientRequest { request, request_id, sent_after }: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        let Some(reply) = with_permits(self.pools.take(caller, &request), reply) else { return };
        let caller = caller.clone();
        let operation = Operation::Request(request);
        let deadline = self.on_node_clock(deadline);
        let reply = Box::new(reply);
        let write = Write { caller, operation, request_id, sent_after, deadline, reply };
        self.inbox.push_admitted(Event::Write(write));
    }

    /// Submits a request of any kind to the driver, which calls `reply` with the result.
    pub(crate) fn start_request(
        &self,
        caller: &Caller,
        ClientRequest { request, request_id, sent_after }: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<CallResult, RequestError>) + Send + 'static,
    ) {
        let activity = Arc::clone(caller.activity());
        let reply = move |result: Result<CallResult, RequestError>| {
            if let Ok(Ok(response)) = &result {
                activity.responded(response.bytes());
            }
            reply(result);
        };
        let Some(reply) = with_permits(self.pools.take(caller, &request), reply) else { return };
        let caller = caller.clone();
        let deadline = self.on_node_clock(deadline);
        let reply = Box::new(reply);
        let call = Asked { caller, request, request_id, sent_after, deadline, reply };
        self.inbox.push_admitted(Event::Request(call));
    }

    /// Calls `read` with the newest view of this node's own store, if there is one at the moment.
    pub(crate) fn with_view<T>(&self, read: impl FnOnce(&StoreView) -> T) -> Option<T> {
        self.views.load().as_deref().map(read)
    }

    /// Reads one key. `reply` is called exactly once, possibly before this function returns.
    pub(crate) fn start_read(
        &self,
        caller: &Caller,
        key: Bytes,
        consistency: Consistency,
        deadline: Instant,
        reply: impl FnOnce(Stored) + Send + 'static,
    ) {
        let activity = Arc::clone(caller.activity());
        activity.requested(key.len());
        let reply = move |stored: Stored| {
            if let Ok(Some(stored)) = &stored {
                activity.responded(stored.value.len());
            }
            reply(stored);
        };
        if consistency == Consistency::Local
            && let Some(view) = &*self.views.load()
        {
            return reply(Ok(view.get(&key)));
        }
        if let Some(reply) = with_permits(self.pools.take_read(caller, &key), reply) {
            self.reads.read(key, consistency, self.on_node_clock(deadline), reply);
        }
    }

    /// Returns the published view. If the view is currently withdrawn, requests it from the driver.
    async fn view(&self, deadline: Instant) -> Result<Option<Arc<StoreView>>, RequestError> {
        if let Some(view) = self.views.load_full() {
            return Ok(Some(view));
        }
        let (reply, receiver) = channel();
        self.push(Event::View(reply))?;
        receive(receiver, deadline).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// Returns a view of the local store, or of a peer's store if this node has none. If
    /// `linearizable` is set, the view includes every write that any node acknowledged before the
    /// call.
    ///
    /// # Errors
    /// Fails if no quorum confirms a linearizable read in time.
    pub(crate) async fn store_view(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<ReadView, RequestError> {
        if self.reads.has_store() {
            if linearizable {
                self.read_barrier(deadline).await?;
            }
            // The node may have discarded its store meanwhile.
            if let Some(view) = self.view(deadline).await? {
                return Ok(ReadView::Here(Arc::new(view.without_history())));
            }
        }
        // No read barrier is needed here. The first query carries `linearizable` and the deadline
        // to the remote node, which enforces both.
        let token = self.reads.token();
        Ok(ReadView::Elsewhere(Borrowed {
            node: self.clone(),
            token,
            linearizable,
            deadline,
            page: AtomicU64::new(0),
            revision: AtomicU64::new(0),
        }))
    }

    /// Returns a snapshot of the local store, with the same consistency as
    /// [`NodeHandle::store_view`], or `None` if this node has no store.
    ///
    /// # Errors
    /// Fails if no quorum confirms the read in time, or if the node is overloaded or has stopped.
    pub(crate) async fn snapshot(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Option<SnapshotStream>, RequestError> {
        if !self.reads.has_store() {
            return Ok(None);
        }
        if linearizable {
            self.read_barrier(deadline).await?;
        }
        let (reply, receiver) = channel();
        self.push(Event::TakeSnapshot(TakeSnapshot { reply }))?;
        let taken = receive(receiver, deadline).await.unwrap_or_else(|why| Err(why.into()))?;
        Ok(taken.map(SnapshotStream::new))
    }

    /// Resolves once the view shows everything that was acknowledged before the call.
    async fn read_barrier(&self, deadline: Instant) -> Result<(), RequestError> {
        let (reply, receiver) = channel();
        self.push(Event::Read(Read { deadline: self.on_node_clock(deadline), reply }))?;
        // No timer here; see the module's documentation.
        receiver.await.map_err(|_| RequestError::from(NoResponse::Stopped))?
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.status.latest().cluster_id
    }

    /// Returns the replicated time, unless this node is behind or has just been paused.
    pub(crate) fn replicated_time(&self) -> Option<ClusterTime> {
        let status = self.status.latest();
        let age = self.started.elapsed().saturating_sub(status.uptime);
        if age < TIME_AGE_MAX { status.time } else { None }
    }

    /// Returns the status for a client. On a node that is neither an acceptor nor a proposer, this
    /// also starts the health probes, which such a node runs only on demand.
    pub(crate) fn requested_status(&self) -> Arc<NodeStatus> {
        let status = self.node_status();
        if status.roles.iter().all(|role| *role == RoleName::Learner) {
            // If the inbox is full, a later request for the status starts the probes.
            let _ = self.inbox.offer_request(Event::HealthRequested);
        }
        status
    }

    /// Returns the status that the driver last published, together with its age and any stalls that
    /// the watchdog has detected. This does not wait for the driver, so it works even if the driver
    /// is stuck.
    pub(crate) fn node_status(&self) -> Arc<NodeStatus> {
        let published = self.status.latest();
        let now = self.started.elapsed();
        let mut status = NodeStatus::clone(&published).seen(now, self.watchdog.stalls());
        status.stopping = self.stopping.load(Ordering::Relaxed);
        status.http = self.http.load().as_deref().cloned();
        status.gossip = self.gossip.load_full();
        if let Some(why) = self.pools.problem() {
            status.add_problem(
                &why,
                "find the user with `paxos users`, and reduce its concurrent requests",
            );
        }
        let faults = &self.counters.login_faults;
        let wall = SystemTime::now();
        if let Some(error) = faults.accept_error(Instant::now()) {
            status.add_problem(
                &format!("this node cannot accept connections: {error}"),
                "close idle clients, or raise the node's limit of open files and restart it",
            );
        }
        let status = match &self.keyring {
            Some(keyring) => status
                .with_clock(wall, keyring.valid_from(), faults.newest_start())
                .with_keys(keyring.standing(wall)),
            None => status,
        };
        Arc::new(match self.settings.get() {
            Some(settings) => status.with_settings_problems(&settings.standing()),
            None => status,
        })
    }

    /// Transfers leadership to `to`, or to the most suitable node if `to` is `None`. Returns the
    /// new leader.
    ///
    /// # Errors
    /// Fails if leadership has not moved by the deadline.
    pub(crate) async fn transfer_leadership(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, RequestError> {
        let (reply, receiver) = channel();
        let by = self.on_node_clock(deadline);
        self.push(Event::Transfer(Transfer { to, deadline: by, reply }))?;
        receive(receiver, deadline).await.unwrap_or_else(|why| {
            let text = format!(
                "{}; leadership may still move: check which node is the leader",
                why.describe()
            );
            Err(RequestError::UnknownOutcome(text))
        })
    }

    /// Changes the membership. Returns the configuration that includes the change, or the reason
    /// for refusing it.
    ///
    /// # Errors
    /// Fails if the result is not known by the deadline.
    pub(crate) async fn request_change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Result<MembersChanged, Failure>, RequestError> {
        let (reply, receiver) = channel();
        let by = self.on_node_clock(deadline);
        self.push(Event::ChangeMembers(ChangeMembers { change, deadline: by, reply }))?;
        receive(receiver, deadline).await.unwrap_or_else(|why| {
            let text = format!("{}; the members may have been changed", why.describe());
            Err(RequestError::UnknownOutcome(text))
        })
    }

    /// Lets the acceptor vote at once. An acceptor whose log may have been rolled back normally
    /// waits until it has checked the log with its peers. Returns whether the acceptor was waiting.
    ///
    /// # Errors
    /// Fails if the driver does not respond by the deadline.
    pub(crate) async fn end_wait(&self, deadline: Instant) -> Result<bool, RequestError> {
        let (reply, receiver) = channel();
        self.push(Event::AcceptLog(reply))?;
        receive(receiver, deadline).await.unwrap_or_else(|why| {
            let text = format!("{}; the log may have been accepted", why.describe());
            Err(RequestError::UnknownOutcome(text))
        })
    }

    /// Returns one page of recorded protocol events, starting at number `since`.
    ///
    /// # Errors
    /// Fails if the node is overloaded or has stopped.
    pub(crate) async fn recorded_events(&self, since: u64) -> Result<Recalled, RequestError> {
        let (reply, receiver) = channel();
        self.push(Event::Recall(Recall { since, reply }))?;
        // The driver responds in its next loop iteration, so use the current time as the deadline.
        // `receive` still waits for `STUCK_AFTER` beyond that.
        receive(receiver, Instant::now()).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// Returns the slot that produced a recent revision, if this node applied that slot itself.
    pub(crate) async fn find_slot(
        &self,
        revision: u64,
        deadline: Instant,
    ) -> Result<Option<Slot>, RequestError> {
        let (reply, receiver) = channel();
        self.push(Event::FindSlot(revision, reply))?;
        receive(receiver, deadline).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// Collects the events that the members recorded while a slot was being chosen.
    ///
    /// # Errors
    /// Fails if the node is overloaded or has stopped.
    pub(crate) async fn trace_slot(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> Result<Traced, RequestError> {
        let (reply, receiver) = channel();
        let by = self.on_node_clock(deadline);
        self.push(Event::Trace(Trace { slot: Slot(slot), deadline: by, reply }))?;
        receive(receiver, deadline).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// Renders the metrics as text.
    pub fn metrics(&self) -> String {
        self.metrics.render()
    }

    fn push(&self, event: Event) -> Result<(), RequestError> {
        self.inbox.offer_request(event).map_err(|_| RequestError::inbox_full())
    }
}

/// Wraps `reply` so that it holds the request's permits until it is called. If the permits were
/// refused, calls `reply` with the error and returns `None`.
fn with_permits<T, F: FnOnce(Result<T, RequestError>)>(
    permits: Result<Permits, RequestError>,
    reply: F,
) -> Option<impl FnOnce(Result<T, RequestError>) + use<T, F>> {
    match permits {
        Ok(permits) => Some(move |result| {
            drop(permits);
            reply(result);
        }),
        Err(busy) => {
            reply(Err(busy));
            None
        }
    }
}

/// A consistent view of the store, either local or remote.
pub enum ReadView {
    /// An immutable view of this node's store.
    Here(Arc<StoreView>),
    /// A view of another node's store, fetched page by page. All pages come from the same revision.
    Elsewhere(Borrowed),
}

/// A view that another node holds on behalf of a client of this node.
pub struct Borrowed {
    node: NodeHandle,
    token: u64,
    linearizable: bool,
    deadline: Instant,
    /// The number of pages received, reset to 0 after the final page. While it is above 0, the peer
    /// is holding the view, and must be told to release it when this value is dropped.
    page: AtomicU64,
    /// The revision of the first page.
    revision: AtomicU64,
}

/// The timeout for each page after the first. The request's deadline does not apply to later pages,
/// because the client reads at its own pace.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(5);

impl Borrowed {
    /// Runs a query against the remote view, and returns the next page.
    ///
    /// # Errors
    /// Fails if no node with a store responds in time.
    pub(crate) async fn query(&self, query: Query) -> Result<Found, RequestError> {
        let (reply, receiver) = channel();
        let page = self.page.load(Ordering::Relaxed);
        let deadline = if page > 0 { Instant::now() + PAGE_WAIT_MAX } else { self.deadline };
        let lookup = Lookup {
            token: self.token,
            linearizable: self.linearizable,
            page,
            query,
            deadline: self.node.on_node_clock(deadline),
            reply,
        };
        self.node.push(Event::Lookup(lookup))?;
        let found = receive(receiver, deadline).await.unwrap_or_else(|why| Err(why.into()))?;
        let before = self.revision.swap(found.revision, Ordering::Relaxed);
        if page > 0 && before != found.revision {
            // The pages come from different revisions, so the listing would be inconsistent. This
            // can happen if this node switched from peer A to peer B and back, and A has meanwhile
            // created a new view for the same `token`.
            return Err(list_lost());
        }
        self.page.store(if found.ended { 0 } else { page + 1 }, Ordering::Relaxed);
        Ok(found)
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        if self.page.load(Ordering::Relaxed) > 0 {
            // Tell the peer to release its view. If this event were dropped, the peer would keep
            // the view in memory for a long time, so use the queue that never drops events. That
            // queue stays bounded, because each listing adds at most one event.
            self.node.inbox.push_news(Event::Leave(self.token));
        }
    }
}
