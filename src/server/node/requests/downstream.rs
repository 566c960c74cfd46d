//! Serves *downstream* nodes, which have no store of their own. This node sends them the outcomes
//! of their writes, and runs their reads.
//!
//! A *lookup* is a forwarded `get` or `list`, and is identified by a number called its *token*. All
//! pages of a listing must show the same revision. This node therefore *pins* a view of the store:
//! it keeps that immutable view in memory until the listing ends.
//!
//! The state for a downstream node expires shortly after its last request, so a node that has gone
//! away uses no memory here. All state is bounded: there is one entry per member, and each member
//! may pin a limited number of views.

use super::job::Job;
use super::response_budget::ResponseBudget;
use super::waiting::{PROBE_KEY, Requests};
use crate::disk::engine::MemoryEngine;
use crate::disk::engine::old_views::{OldView, VIEW_REVOKED};
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::store_call::{
    Found, LISTED_MAX, Query, StoreAnswer, StoreCall, TimeReport,
};
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Read, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::answer::Question;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::outcome::code::OutcomeCode;
use paxos_ssh_interface::command::show::answer::Record;
use paxos_ssh_interface::command::words::request::TIMEOUT_MAX;
use paxos_ssh_interface::transport::pki::identity::node_principal;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long this node keeps sending write outcomes to a downstream node after that node's latest
/// poll. A downstream node with pending writes polls twenty times within this time.
const SUBSCRIPTION_TTL: Duration = Duration::from_secs(1);

/// The maximum number of views pinned for paginated listings. It applies per downstream node, so
/// that slow listings at one node cannot starve another node. `disk::engine::old_views` bounds the
/// views' memory.
const VIEWS_MAX: usize = 32;

/// How long a view is kept after the last page request or keep-alive. While a client pauses between
/// pages, the downstream node sends a keep-alive every 10 seconds.
const VIEW_TTL: Duration = Duration::from_secs(30);

/// How long a view is kept after the final page was sent, in case that page is lost. The downstream
/// node repeats its request every half second until it has the page. It then tells this node to
/// release the view.
const ENDED_VIEW_TTL: Duration = Duration::from_secs(5);

/// How long this node remembers the token of a finished listing, in order to ignore retries that
/// arrive late. Such a retry would otherwise look like a new listing. It would pin a new view,
/// which the downstream node would never release.
const RELEASED_TTL: Duration = Duration::from_secs(1);

/// The maximum number of finished listings whose tokens are remembered. Beyond this limit, a late
/// retry is not recognized, and may pin a view until `VIEW_TTL` has passed.
const RELEASED_MAX: usize = 1024;

/// The maximum bytes of keys and values in one response. This is well below the maximum frame size.
/// These responses use a separate connection, so they do not delay consensus messages.
const FOUND_BYTES_MAX: usize = 1 << 20;

/// A downstream node that is waiting for the outcomes of its writes.
struct Downstream {
    /// The user name under which the downstream node opens its session.
    principal: String,
    /// The random number in the node's `OpenSession` command. It identifies the session as long as
    /// `session` is `SessionId::NONE`.
    nonce: u128,
    session: SessionId,
    /// When the subscription expires.
    until: Duration,
    /// The sequence numbers and outcomes to send at the end of this loop iteration.
    unsent: Vec<(u64, OutcomeCode)>,
    /// Whether there is news to send: outcomes, or the id of the session.
    is_due: bool,
}

struct PinnedView {
    view: OldView<Arc<StoreView>>,
    until: Duration,
}

/// Identifies one page of a downstream node's lookup.
#[derive(Debug, Clone, Copy)]
struct PagePosition {
    token: u64,
    page: u64,
}

impl PagePosition {
    /// Builds an error response. `busy` is true if the cause is an overload.
    fn unreadable(self, busy: bool, why: &str) -> StoreAnswer {
        let PagePosition { token, page } = self;
        StoreAnswer::Unreadable { token, page, busy, why: why.to_owned() }
    }

    fn failed(self, error: &RequestError) -> StoreAnswer {
        self.unreadable(matches!(error, RequestError::Busy(_)), &error.to_string())
    }
}

/// A linearizable lookup, with the result of its read-index request.
struct ReadyLookup {
    from: NodeId,
    position: PagePosition,
    query: Query,
    allowed: Result<(), RequestError>,
}

/// The state for all downstream nodes that this node serves.
#[derive(Default)]
pub(crate) struct Downstreams {
    /// The cluster's name. It is part of the user name (principal) under which a node opens its
    /// session.
    cluster: String,
    nodes: BTreeMap<NodeId, Downstream>,
    views: BTreeMap<(NodeId, u64), PinnedView>,
    /// The lookups that are waiting for a read index. Retries of them are ignored, so that each
    /// lookup takes only one entry in this node's bounded read queue.
    awaited: BTreeSet<(NodeId, u64)>,
    /// The queries in progress, keyed by downstream node and token. The `Caller` is used to cancel
    /// a query if its client disconnects.
    callers: BTreeMap<(NodeId, u64), Caller>,
    /// The tokens of recently released views, each with the time at which it may be forgotten.
    released: BTreeMap<(NodeId, u64), Duration>,
    /// Lookups whose read-index request has completed. Reply callbacks push them here, because they
    /// cannot borrow `self`.
    ready: Arc<Mutex<Vec<ReadyLookup>>>,
    /// Completed queries, pushed by their reply callbacks: the node, the token and the response.
    responses: Arc<Mutex<Vec<(NodeId, u64, StoreAnswer)>>>,
    budget: ResponseBudget,
}

fn report_time(store: &Store<MemoryEngine>) -> StoreAnswer {
    StoreAnswer::Time(TimeReport { time: store.time(), cluster_version: store.cluster_version() })
}

impl Downstreams {
    pub(crate) fn new(cluster: String) -> Downstreams {
        Downstreams { cluster, ..Downstreams::default() }
    }

    /// Queues the outcome of an applied command for the downstream node that is waiting for it.
    #[inline]
    pub(crate) fn applied(&mut self, command: &Command, outcome: Outcome, cluster_version: u16) {
        for downstream in self.nodes.values_mut().filter(|c| c.principal == command.principal) {
            if let Operation::OpenSession { nonce } = &command.operation {
                let awaits = downstream.session == SessionId::NONE && *nonce == downstream.nonce;
                if awaits && let Outcome::SessionOpened(id) = outcome {
                    downstream.session = id;
                    downstream.is_due = true;
                }
            } else if command.session == downstream.session {
                downstream
                    .unsent
                    .push((command.sequence, OutcomeCode::of(outcome, cluster_version)));
                downstream.is_due = true;
            }
        }
    }

    /// Returns the largest number of views that any downstream node has pinned, and the number of
    /// remembered tokens.
    pub(crate) fn depths(&self) -> [Depth; 2] {
        let mut of_nodes: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (downstream, _) in self.views.keys() {
            *of_nodes.entry(*downstream).or_default() += 1;
        }
        let most = of_nodes.into_values().max().unwrap_or(0);
        [
            Depth::new("views kept for the lists of one downstream node", most, VIEWS_MAX),
            Depth::new("lists abandoned by their readers", self.released.len(), RELEASED_MAX),
        ]
    }

    /// Removes expired subscriptions, views and tokens.
    pub(crate) fn expire(&mut self, now: Duration) {
        self.nodes.retain(|_, downstream| downstream.until > now);
        self.views.retain(|_, kept| kept.until > now);
        self.released.retain(|_, until| *until > now);
    }

    /// Cancels the query with this token if it is in progress. Otherwise ends the listing, and
    /// drops its view.
    fn release(&mut self, from: NodeId, token: u64, now: Duration) {
        if let Some(caller) = self.callers.get(&(from, token)) {
            return caller.leave();
        }
        self.views.remove(&(from, token));
        if self.released.len() < RELEASED_MAX {
            self.released.insert((from, token), now + RELEASED_TTL);
        }
    }

    /// Creates the job for a peer's query. Returns `None` if the query is already in progress, or
    /// if this node cannot serve it.
    pub(crate) fn start_query(
        &mut self,
        from: NodeId,
        token: u64,
        timeout: Duration,
        query: Question,
        node: &Node<impl World>,
    ) -> Option<Job> {
        let is_served = node.is_member(from) && node.applied.store().is_some();
        if !is_served || self.callers.contains_key(&(from, token)) {
            return None;
        }
        // A `Caller` needs a number that identifies the client's connection. For a peer, use the
        // bitwise complement of its node id. The result is very large, so it cannot collide with
        // the number of a local client's connection.
        let caller = Caller::on(!from.0, query.requester.clone(), query.visibility.clone());
        self.callers.insert((from, token), caller.clone());
        let responses = Arc::clone(&self.responses);
        let reply = Box::new(move |response| {
            let response = match response {
                Ok(response) => StoreAnswer::Answered { token, answer: response },
                Err(error) => PagePosition { token, page: 0 }.failed(&error),
            };
            responses.lock().unwrap_or_else(PoisonError::into_inner).push((from, token, response));
        });
        Some(Job { query, caller, deadline: node.now() + timeout.min(TIMEOUT_MAX), reply })
    }

    /// Handles a request from a downstream node. Returns the response if it is available
    /// immediately.
    pub(crate) fn on_call(
        &mut self,
        from: NodeId,
        call: StoreCall,
        node: &Node<impl World>,
        requests: &mut Requests,
    ) -> Option<StoreAnswer> {
        if !node.is_member(from) {
            return None;
        }
        let now = node.now();
        match call {
            StoreCall::AskOutcomes { nonce, session, sequences } => {
                let store = node.applied.store()?;
                Some(self.outcomes(from, nonce, session, &sequences, store, now))
            }
            StoreCall::Read { token, page, linearizable, patience: timeout, query } => {
                let position = PagePosition { token, page };
                if node.applied.store().is_none() {
                    // This node has no store any more. The sender will fail over to another
                    // learner.
                    None
                } else if let Some(pinned) = self.views.get(&(from, token)) {
                    // This listing has already pinned a view. Use that view even for a retry of the
                    // first page, so that all pages show the same revision.
                    Some(match pinned.view.with(|view| Arc::clone(view)) {
                        Some(view) => self.serve_lookup(from, position, &query, &view, now),
                        None => position.unreadable(true, VIEW_REVOKED),
                    })
                } else if page > 0 {
                    Some(position.unreadable(false, "the data being listed is no longer available"))
                } else if self.released.contains_key(&(from, token)) {
                    // A delayed retry of a lookup that has already finished.
                    None
                } else if linearizable {
                    // Queue the lookup with the local clients' reads, unless it is already queued.
                    if self.awaited.insert((from, token)) {
                        let is_probe = matches!(&query, Query::Get { key } if key == PROBE_KEY);
                        let push =
                            if is_probe { Requests::push_probe } else { Requests::push_read };
                        let ready = Arc::clone(&self.ready);
                        let deadline = now + timeout.min(TIMEOUT_MAX);
                        let reply = Box::new(move |allowed| {
                            let lookup = ReadyLookup { from, position, query, allowed };
                            ready.lock().unwrap_or_else(PoisonError::into_inner).push(lookup);
                        });
                        push(requests, Read { deadline, reply });
                    }
                    None
                } else {
                    let view = Arc::new(node.applied.view()?);
                    Some(self.serve_lookup(from, position, &query, &view, now))
                }
            }
            // This arm is not reached: the event loop passes `Ask` to `Downstreams::start_query`
            // instead.
            StoreCall::Ask { .. } => None,
            StoreCall::AskTime => node.applied.store().map(report_time),
            StoreCall::Keep { token } => {
                if let Some(pinned) = self.views.get_mut(&(from, token)) {
                    pinned.until = pinned.until.max(now + VIEW_TTL);
                }
                None
            }
            StoreCall::Leave { token } => {
                self.release(from, token, now);
                None
            }
        }
    }

    /// Returns the known outcomes of the writes `sequences`, and subscribes `from` to later ones.
    fn outcomes(
        &mut self,
        from: NodeId,
        nonce: u128,
        session: SessionId,
        sequences: &[u64],
        store: &Store<MemoryEngine>,
        now: Duration,
    ) -> StoreAnswer {
        let principal = node_principal(from, &self.cluster);
        // If the downstream node knows its session id, use that id. Otherwise, look up the session
        // by the nonce from its `OpenSession` command. The id is preferred because a delayed
        // duplicate of that command may have opened a second session with the same nonce.
        //
        // The id is not validated here. If the session has expired, the downstream node finds out
        // when its next command fails.
        let session = match session {
            SessionId::NONE => store.session_of(&principal, nonce).unwrap_or(session),
            named => named,
        };
        let outcome = |sequence: &u64| {
            store.kept_outcome(&principal, session, *sequence).map(|outcome| (*sequence, outcome))
        };
        let outcomes = sequences.iter().filter_map(outcome).collect();
        let until = now + SUBSCRIPTION_TTL;
        let downstream =
            Downstream { principal, nonce, session, until, unsent: Vec::new(), is_due: false };
        self.nodes.insert(from, downstream);
        StoreAnswer::Outcomes { nonce, session, outcomes }
    }

    /// Sends a response, or drops it if this iteration's byte budget is spent.
    pub(crate) fn send(
        &mut self,
        to: NodeId,
        response: StoreAnswer,
        network: &mut Network<impl Peers>,
    ) {
        if self.budget.admits(&response) {
            network.send(&[to], PeerMessage::Answer(response));
        }
    }

    /// Sends the queued outcomes and completed reads. Called at the end of each loop iteration.
    pub(crate) fn serve(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let ready = std::mem::take(&mut *self.ready.lock().unwrap_or_else(PoisonError::into_inner));
        if !ready.is_empty()
            && let Some(view) = node.applied.view().map(Arc::new)
        {
            for ReadyLookup { from, position, query, allowed } in ready {
                self.awaited.remove(&(from, position.token));
                let response = match allowed {
                    Ok(()) if self.released.contains_key(&(from, position.token)) => continue,
                    Ok(()) => self.serve_lookup(from, position, &query, &view, node.now()),
                    Err(error) => position.failed(&error),
                };
                self.send(from, response, network);
            }
        }

        let responses =
            std::mem::take(&mut *self.responses.lock().unwrap_or_else(|e| e.into_inner()));
        for (to, token, response) in responses {
            self.callers.remove(&(to, token));
            self.send(to, response, network);
        }
        self.budget = ResponseBudget::default();

        for (id, downstream) in self.nodes.iter_mut().filter(|(_, node)| node.is_due) {
            downstream.is_due = false;
            let nonce = downstream.nonce;
            let session = downstream.session;
            let outcomes = std::mem::take(&mut downstream.unsent);
            let response = StoreAnswer::Outcomes { nonce, session, outcomes };
            network.send(&[*id], PeerMessage::Answer(response));
        }
    }

    /// Reads one page from `view`. Pins the view if the listing has more pages.
    fn serve_lookup(
        &mut self,
        to: NodeId,
        position: PagePosition,
        query: &Query,
        view: &Arc<StoreView>,
        now: Duration,
    ) -> StoreAnswer {
        let PagePosition { token, page } = position;
        let found = look_up(view, query);
        let is_list = matches!(query, Query::List { .. });
        if is_list && !found.ended {
            let is_pinned = self.views.contains_key(&(to, token));
            let views = self.views.range((to, 0)..=(to, u64::MAX)).count();
            if !is_pinned && views >= VIEWS_MAX {
                let why = "too many lists are being read through this node; try again shortly";
                return position.unreadable(true, why);
            }
            let until = now + VIEW_TTL;
            let view = OldView::new(Arc::new(view.without_history()), Some(view.rows().origin()));
            self.views.insert((to, token), PinnedView { view, until });
        } else if let Some(kept) = self.views.get_mut(&(to, token)) {
            kept.until = kept.until.min(now + ENDED_VIEW_TTL);
        }
        StoreAnswer::Found { token, page, found }
    }
}

fn look_up(view: &StoreView, query: &Query) -> Found {
    let revision = view.revision();
    match query {
        Query::Get { key } => {
            let found = view.get(key).map(|found| Record::new(key.clone(), found));
            Found { revision, records: found.into_iter().collect(), ended: true }
        }
        Query::List { prefix, after, limit, keys_only } => {
            let limit = usize::try_from(*limit).unwrap_or(usize::MAX).min(LISTED_MAX);
            let mut records = Vec::new();
            let mut bytes = 0;
            // Read one extra row, to find out whether the listing continues.
            let rows = view.list(prefix, after.as_deref(), limit + 1);
            let count = rows.len();
            for (key, found) in rows.into_iter().take(limit) {
                let mut record = Record::new(key, found);
                if *keys_only {
                    record.value = None;
                }
                bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
                if bytes > FOUND_BYTES_MAX && !records.is_empty() {
                    break;
                }
                records.push(record);
            }
            let ended = records.len() == count;
            Found { revision, records, ended }
        }
    }
}
