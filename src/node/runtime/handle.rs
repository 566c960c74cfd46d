//! How the asynchronous side of the program reaches the node: requests in, answers out, and what
//! can be read without asking.
//!
//! Cloned freely. The store's view and the node's status are published whole by the node's thread
//! and read here without a lock, so they answer even when that thread is busy or stuck. Only while
//! it applies slots is the view withdrawn, and a reader waits for it.
//!
//! The node's thread ends every request by its deadline. Should that thread be stuck, writes and
//! reads still wait for it here: their callers have a timer of their own (as `api` does), and a
//! second one would cost each request as much as the first. Requests that are rare, or that have no
//! such timer above them, have one here.

use super::gossip::GossipView;
use super::inbox::Inbox;
use super::key_reads::KeyReads;
pub(crate) use super::key_reads::Stored;
use crate::config::live::LiveSettings;
pub use crate::disk::engine::old_views::ViewOrigin;
pub(crate) use crate::disk::engine::old_views::{OldView, VIEW_ENDED};
pub use crate::disk::snapshots::backup::SnapshotStream;
use crate::node::observe::node_status::{NodeStatus, StatusCell};
use crate::node::observe::recorder::Recalled;
use crate::node::observe::status::HttpStatus;
use crate::node::observe::trace::Traced;
use crate::node::requests::pools::{Places, Pools};
use crate::node::requests::upstream::list_lost;
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::{
    Answered, Asked, ChangeMembers, Event, Lookup, Read, Recall, Reply, RequestError, TakeSnapshot,
    Trace, Transfer, Write,
};
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::members::change::MemberChange;
use crate::store::operation::Operation;
use crate::store::outcome::Outcome;
use crate::store::request::Consistency;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::watchdog::Watchdog;
use crate::transport::pki::keyring::{Keyring, SignedBundle};
use crate::wire::client_request::ClientRequest;
use crate::wire::error::Failure;
use crate::wire::peer::member_call::MembersChanged;
use crate::wire::peer::store_call::{Found, Query};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::oneshot;

/// The node's thread keeps the deadlines, and knows best what became of a request. Only if it does
/// not answer for this much longer is it taken for stuck, so that the caller never waits for ever.
const STUCK_AFTER: Duration = Duration::from_millis(500);

/// A running node, as other tasks reach it.
#[derive(Clone)]
pub struct NodeHandle {
    inbox: Arc<Inbox>,
    views: Arc<ArcSwapOption<StoreView>>,
    reads: Arc<KeyReads>,
    pools: Arc<Pools>,
    status: Arc<dyn StatusCell>,
    metrics: Arc<Metrics>,
    watchdog: Watchdog,
    /// When the node's clock read zero.
    started: Instant,
    keyring: Option<Arc<Keyring>>,
    stopping: Arc<AtomicBool>,
    http: Arc<ArcSwapOption<HttpStatus>>,
    gossip: Arc<GossipView>,
    settings: Arc<OnceLock<Arc<LiveSettings>>>,
}

impl NodeHandle {
    /// A handle to the node that reads this inbox and publishes there; `started` is when its clock
    /// read zero.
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
            stopping: Arc::default(),
            http: Arc::default(),
            gossip: Arc::default(),
            settings: Arc::default(),
        }
    }

    /// With the keys that the status is to tell of.
    pub fn with_keyring(self, keyring: Arc<Keyring>) -> NodeHandle {
        NodeHandle { keyring: Some(keyring), ..self }
    }

    /// With what is known of the listener for HTTP, which the status is to tell as well.
    pub fn with_http(self, http: Arc<ArcSwapOption<HttpStatus>>) -> NodeHandle {
        NodeHandle { http, ..self }
    }

    /// With what gossip brings, which the status is to tell as well.
    pub fn with_gossip(self, gossip: Arc<GossipView>) -> NodeHandle {
        NodeHandle { gossip, ..self }
    }

    /// From now on the status says that the node stops.
    pub fn begin_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Makes these settings known to the status and to clients, through all handles.
    pub(crate) fn attach_settings(&self, settings: Arc<LiveSettings>) {
        let _first = self.settings.set(settings);
    }

    /// The settings; none if there is no file of them.
    pub(crate) fn live_settings(&self) -> Option<Arc<LiveSettings>> {
        self.settings.get().cloned()
    }

    /// The active trust bundle; none without keys.
    pub fn bundle(&self) -> Option<Arc<SignedBundle>> {
        self.keyring.as_ref().map(|keyring| keyring.signed_bundle())
    }

    /// The deadline on the node's clock.
    fn on_node_clock(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.started)
    }

    /// Replicates a write; resolves once it is applied on this node.
    ///
    /// # Errors
    /// Says whether the write may have been applied.
    pub(crate) async fn replicate(
        &self,
        principal: &str,
        operation: Operation,
        request_id: Option<String>,
        deadline: Instant,
    ) -> Result<Outcome, RequestError> {
        let (reply, answer) = channel();
        let write = Write {
            caller: Caller::named(principal),
            operation,
            request_id,
            deadline: self.on_node_clock(deadline),
            reply,
        };
        self.push(Event::Write(write))?;
        // No timer here; see the module's documentation.
        answer.await.map_err(|_| {
            RequestError::unknown_outcome("the node stopped while the write was under way")
        })?
    }

    /// Hands a write to the driver, which calls `reply` once it is applied on this node.
    pub(crate) fn start_write(
        &self,
        caller: &Caller,
        ClientRequest { request, request_id }: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Outcome, RequestError>) + Send + 'static,
    ) {
        let Some(reply) = holding(self.pools.take(caller, &request), reply) else { return };
        let (caller, operation) = (caller.clone(), Operation::Request(request));
        let (deadline, reply) = (self.on_node_clock(deadline), Box::new(reply));
        self.inbox.push_admitted(Event::Write(Write {
            caller,
            operation,
            request_id,
            deadline,
            reply,
        }));
    }

    /// Hands any request to the driver.
    pub(crate) fn start_request(
        &self,
        caller: &Caller,
        ClientRequest { request, request_id }: ClientRequest,
        deadline: Instant,
        reply: impl FnOnce(Result<Answered, RequestError>) + Send + 'static,
    ) {
        let activity = Arc::clone(caller.activity());
        let reply = move |answer: Result<Answered, RequestError>| {
            if let Ok(Ok(response)) = &answer {
                activity.answered(response.bytes());
            }
            reply(answer);
        };
        let Some(reply) = holding(self.pools.take(caller, &request), reply) else { return };
        let (caller, deadline, reply) =
            (caller.clone(), self.on_node_clock(deadline), Box::new(reply));
        self.inbox.push_admitted(Event::Ask(Asked {
            caller,
            request,
            request_id,
            deadline,
            reply,
        }));
    }

    /// Reads one key, and calls `reply` once, perhaps before it returns.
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
                activity.answered(stored.value.len());
            }
            reply(stored);
        };
        if consistency == Consistency::Local
            && let Some(view) = &*self.views.load()
        {
            return reply(Ok(view.get(&key)));
        }
        if let Some(reply) = holding(self.pools.take_read(caller, &key), reply) {
            self.reads.read(key, consistency, self.on_node_clock(deadline), reply);
        }
    }

    /// The published view. The driver is asked for one that is withdrawn at this moment.
    async fn view(&self, deadline: Instant) -> Result<Option<Arc<StoreView>>, RequestError> {
        if let Some(view) = self.views.load_full() {
            return Ok(Some(view));
        }
        let (reply, answer) = channel();
        self.push(Event::View(reply))?;
        answered(answer, deadline).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// The store, on this node or on another: as new as anything that was acknowledged, anywhere,
    /// before the call, or as this node has applied it.
    ///
    /// # Errors
    /// When no quorum confirmed that in time.
    pub(crate) async fn store_view(
        &self,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Sight, RequestError> {
        if self.reads.has_store() {
            if linearizable {
                self.read_barrier(deadline).await?;
            }
            // The node may have discarded its store meanwhile.
            if let Some(view) = self.view(deadline).await? {
                return Ok(Sight::Here(Arc::new(view.without_history())));
            }
        }
        // The node that has the store looks at the deadline with the first question.
        let token = self.reads.token();
        Ok(Sight::Elsewhere(Borrowed {
            node: self.clone(),
            token,
            linearizable,
            deadline,
            page: AtomicU64::new(0),
            revision: AtomicU64::new(0),
        }))
    }

    /// A snapshot of this node's store, as new as [`NodeHandle::store_view`] would show it; none on
    /// a node that keeps no store.
    ///
    /// # Errors
    /// When no quorum confirmed in time that it is new, or the node has too much to do, or stopped.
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
        let (reply, answer) = channel();
        self.push(Event::TakeSnapshot(TakeSnapshot { reply }))?;
        let taken = answered(answer, deadline).await.unwrap_or_else(|why| Err(why.into()))?;
        Ok(taken.map(SnapshotStream::new))
    }

    /// Resolves once the view shows everything that was acknowledged before the call.
    async fn read_barrier(&self, deadline: Instant) -> Result<(), RequestError> {
        let (reply, answer) = channel();
        self.push(Event::Read(Read { deadline: self.on_node_clock(deadline), reply }))?;
        // No timer here; see the module's documentation.
        answer.await.map_err(|_| RequestError::from(Unanswered::Stopped))?
    }

    /// What the node knows of itself and the others, and which loops of its process stand still.
    /// Answers when the node's thread does not: with what it published last, and how old that is.
    pub(crate) fn node_status(&self) -> Arc<NodeStatus> {
        let published = self.status.latest();
        let now = self.started.elapsed();
        let mut status = NodeStatus::clone(&published).seen(now, self.watchdog.stalls());
        status.stopping = self.stopping.load(Ordering::Relaxed);
        status.http = self.http.load().as_deref().cloned();
        status.gossip = self.gossip.load_full();
        if let Some(why) = self.pools.problem() {
            status.ails(&why, "find it with `paxos users`, and have it send fewer at a time");
        }
        let status = match &self.keyring {
            Some(keyring) => status.with_keys(keyring.standing(SystemTime::now())),
            None => status,
        };
        Arc::new(match self.settings.get() {
            Some(settings) => status.with_settings_problems(&settings.standing()),
            None => status,
        })
    }

    /// Has leadership passed to `to`, or to the best-placed node; answers which node leads then.
    ///
    /// # Errors
    /// When it did not move before the deadline.
    pub(crate) async fn transfer_leadership(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<NodeId, RequestError> {
        let (reply, answer) = channel();
        let by = self.on_node_clock(deadline);
        self.push(Event::Transfer(Transfer { to, deadline: by, reply }))?;
        answered(answer, deadline).await.unwrap_or_else(|why| {
            let text = format!("{}; leadership may still move: check which node leads", why.says());
            Err(RequestError::UnknownOutcome(text))
        })
    }

    /// Changes the members; answers the configuration that has the change, or why it is not made.
    ///
    /// # Errors
    /// When the node cannot say so before the deadline.
    pub(crate) async fn request_change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Result<MembersChanged, Failure>, RequestError> {
        let (reply, answer) = channel();
        let by = self.on_node_clock(deadline);
        self.push(Event::ChangeMembers(ChangeMembers { change, deadline: by, reply }))?;
        answered(answer, deadline).await.unwrap_or_else(|why| {
            let text = format!("{}; the members may have been changed", why.says());
            Err(RequestError::UnknownOutcome(text))
        })
    }

    /// What the recorder holds from number `since` on: a bounded part of it.
    ///
    /// # Errors
    /// When the node has too much to do, or stopped.
    pub(crate) async fn recorded_events(&self, since: u64) -> Result<Recalled, RequestError> {
        let (reply, answer) = channel();
        self.push(Event::Recall(Recall { since, reply }))?;
        // The node's thread answers at its next turn.
        answered(answer, Instant::now()).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// The slot that produced a recent revision, if this node applied that slot itself.
    pub(crate) async fn find_slot(
        &self,
        revision: u64,
        deadline: Instant,
    ) -> Result<Option<Slot>, RequestError> {
        let (reply, answer) = channel();
        self.push(Event::FindSlot(revision, reply))?;
        answered(answer, deadline).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// How a slot was chosen, as far as the members' recorders tell.
    ///
    /// # Errors
    /// When the node has too much to do, or stopped.
    pub(crate) async fn trace_slot(
        &self,
        slot: u64,
        deadline: Instant,
    ) -> Result<Traced, RequestError> {
        let (reply, answer) = channel();
        let by = self.on_node_clock(deadline);
        self.push(Event::Trace(Trace { slot: Slot(slot), deadline: by, reply }))?;
        answered(answer, deadline).await.unwrap_or_else(|why| Err(why.into()))
    }

    /// The page of metrics.
    pub fn metrics(&self) -> String {
        self.metrics.render()
    }

    fn push(&self, event: Event) -> Result<(), RequestError> {
        self.inbox.offer_request(event).map_err(|_| RequestError::inbox_full())
    }
}

/// A reply that holds the places of its request until it is called. Without places, it is called at
/// once.
fn holding<T, F: FnOnce(Result<T, RequestError>)>(
    places: Result<Places, RequestError>,
    reply: F,
) -> Option<impl FnOnce(Result<T, RequestError>) + use<T, F>> {
    match places {
        Ok(places) => Some(move |answer| {
            drop(places);
            reply(answer);
        }),
        Err(busy) => {
            reply(Err(busy));
            None
        }
    }
}

/// The store as a client sees it.
pub enum Sight {
    /// This node's own, unchanging.
    Here(Arc<StoreView>),
    /// Another node's, asked for piece by piece; its pieces are of one view as well.
    Elsewhere(Borrowed),
}

/// A view that another node keeps for a client of this one.
pub struct Borrowed {
    node: NodeHandle,
    token: u64,
    linearizable: bool,
    deadline: Instant,
    /// Answers so far; 0 again once nothing is kept for this view.
    page: AtomicU64,
    /// That of the first page.
    revision: AtomicU64,
}

/// How long a further page of a list may take: its client reads as it likes, so the deadline of the
/// request does not hold for it.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(5);

impl Borrowed {
    /// # Errors
    /// When no node with a store answered in time.
    pub(crate) async fn query(&self, query: Query) -> Result<Found, RequestError> {
        let (reply, answer) = channel();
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
        let found = answered(answer, deadline).await.unwrap_or_else(|why| Err(why.into()))?;
        let before = self.revision.swap(found.revision, Ordering::Relaxed);
        if page > 0 && before != found.revision {
            // A host that was left and taken again may have kept another view under our token.
            return Err(list_lost());
        }
        self.page.store(if found.ended { 0 } else { page + 1 }, Ordering::Relaxed);
        Ok(found)
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        if self.page.load(Ordering::Relaxed) > 0 {
            // However much clients want: the view would be kept for long. Each list that was begun
            // causes one.
            self.node.inbox.push_news(Event::Leave(self.token));
        }
    }
}

/// Why the node's thread said nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unanswered {
    /// It ended.
    Stopped,
    /// It does not come back.
    Stuck,
}

impl Unanswered {
    fn says(self) -> &'static str {
        match self {
            Unanswered::Stopped => "the node stopped",
            Unanswered::Stuck => "the node's thread did not answer in time (see `paxos status`)",
        }
    }
}

/// What to say of a request that changes nothing.
impl From<Unanswered> for RequestError {
    fn from(why: Unanswered) -> RequestError {
        RequestError::NoQuorum(format!("{}; ask another node", why.says()))
    }
}

/// What the node's thread answers a request with, and where the answer arrives.
fn channel<T: Send + 'static>() -> (Reply<T>, oneshot::Receiver<Result<T, RequestError>>) {
    let (sender, answer) = oneshot::channel();
    let reply = move |result| {
        // The receiver is gone when the client went away.
        let _ = sender.send(result);
    };
    (Box::new(reply), answer)
}

/// The node's answer, or why there is none.
async fn answered<T>(answer: oneshot::Receiver<T>, deadline: Instant) -> Result<T, Unanswered> {
    let limit = tokio::time::Instant::from_std(deadline + STUCK_AFTER);
    match tokio::time::timeout_at(limit, answer).await {
        Ok(answer) => answer.map_err(|_| Unanswered::Stopped),
        Err(_elapsed) => Err(Unanswered::Stuck),
    }
}
