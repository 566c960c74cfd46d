//! What a node with a store does for nodes without one: tells them what became of their commands,
//! and looks things up for them.
//!
//! A downstream node is served for a moment after each call and then forgotten, so a downstream
//! node that is gone costs nothing. Everything is bounded: one downstream node a member, and for
//! each so many views kept for lists that are read page by page.

use super::answer_budget::AnswerBudget;
use super::job::Job;
use super::waiting::Requests;
use crate::disk::engine::MemoryEngine;
use crate::disk::engine::old_views::{OldView, VIEW_ENDED};
use crate::node::state::applied::StoreView;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Read, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::depths::Depth;
use crate::store::Store;
use crate::store::answer::Question;
use crate::store::command::SessionId;
use crate::store::operation::{Command, Operation};
use crate::store::outcome::Outcome;
use crate::store::outcome::code::OutcomeCode;
use crate::transport::pki::identity::node_principal;
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::store_call::{Found, LISTED_MAX, Query, StoreAnswer, StoreCall};
use crate::wire::show::answer::Record;
use crate::wire::words::request::TIMEOUT_MAX;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long a downstream node is sent outcomes after it asked last. It asks twenty times as often
/// while it waits for any.
const SUBSCRIPTION: Duration = Duration::from_secs(1);

/// Views kept for one downstream node's lists that are read page by page, so that slow lists at one
/// node take no view from another. `disk::old_views` bounds the memory that they keep.
const VIEWS_MAX: usize = 32;

/// How long a view is kept after its last page. A downstream node whose client reads slowly asks
/// three times meanwhile that it be kept; one that is gone asks no more.
const VIEW_KEPT: Duration = Duration::from_secs(30);

/// How long a view is kept after the last page of its list was sent: should that page get lost, it
/// is asked for again every half second. A downstream node that has it says so.
const ENDED_KEPT: Duration = Duration::from_secs(5);

/// How long it is remembered that a downstream node let go of a view: a repeated question that was
/// on its way meanwhile would else make another view, which no node would release.
const LEFT_REMEMBERED: Duration = Duration::from_secs(1);

/// How many such downstream nodes are remembered. What is forgotten costs a view for half a minute.
const LEFT_MAX: usize = 1024;

/// Bytes of keys and values in one answer: a fraction of a frame, on a lane of its own.
const FOUND_BYTES_MAX: usize = 1 << 20;

/// A node that waits for outcomes.
struct Downstream {
    principal: String,
    nonce: u128,
    session: SessionId,
    until: Duration,
    /// To be told at the end of the batch.
    news: Vec<(u64, OutcomeCode)>,
    is_due: bool,
}

struct Kept {
    view: OldView<Arc<StoreView>>,
    until: Duration,
}

/// Which page of which of the downstream node's views.
#[derive(Debug, Clone, Copy)]
struct PagePosition {
    token: u64,
    page: u64,
}

impl PagePosition {
    fn unreadable(self, busy: bool, why: &str) -> StoreAnswer {
        let PagePosition { token, page } = self;
        StoreAnswer::Unreadable { token, page, busy, why: why.to_owned() }
    }

    fn failed(self, error: &RequestError) -> StoreAnswer {
        self.unreadable(matches!(error, RequestError::Busy(_)), &error.to_string())
    }
}

/// A look-up that waits for its round.
struct Awaited {
    from: NodeId,
    place: PagePosition,
    query: Query,
    allowed: Result<(), RequestError>,
}

/// The nodes without a store that this one serves.
#[derive(Default)]
pub(crate) struct Downstreams {
    /// The cluster's name; with its id it makes the principal of a node's session.
    cluster: String,
    nodes: BTreeMap<NodeId, Downstream>,
    views: BTreeMap<(NodeId, u64), Kept>,
    /// Look-ups that wait for their round. They are asked for again meanwhile, and each waits once
    /// among the reads of this node, of which there are only so many.
    awaited: BTreeSet<(NodeId, u64)>,
    /// The clients of the questions that are being answered.
    askers: BTreeMap<(NodeId, u64), Caller>,
    /// Until when it is remembered that the downstream node wants no more of this.
    left: BTreeMap<(NodeId, u64), Duration>,
    /// Filled in by the replies of reads, which know nothing of this node.
    ready: Arc<Mutex<Vec<Awaited>>>,
    /// The same for questions: who asked under which token, and the answer.
    answers: Arc<Mutex<Vec<(NodeId, u64, StoreAnswer)>>>,
    budget: AnswerBudget,
}

impl Downstreams {
    /// No node has asked yet.
    pub(crate) fn new(cluster: String) -> Downstreams {
        Downstreams { cluster, ..Downstreams::default() }
    }

    /// A command was applied: the downstream nodes that wait for it get its outcome.
    pub(crate) fn applied(&mut self, command: &Command, outcome: Outcome, cluster_version: u16) {
        for downstream in self.nodes.values_mut().filter(|c| c.principal == command.principal) {
            if let Operation::OpenSession { nonce } = &command.operation {
                let awaits = downstream.session == SessionId::NONE && *nonce == downstream.nonce;
                if let (Outcome::SessionOpened(id), true) = (outcome, awaits) {
                    downstream.session = id;
                    downstream.is_due = true;
                }
            } else if command.session == downstream.session {
                downstream.news.push((command.sequence, OutcomeCode::of(outcome, cluster_version)));
                downstream.is_due = true;
            }
        }
    }

    /// How many lists are being read through this node by the downstream node that reads most, and
    /// how many were left by their readers.
    pub(crate) fn depths(&self) -> [Depth; 2] {
        let mut of_nodes: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (downstream, _) in self.views.keys() {
            *of_nodes.entry(*downstream).or_default() += 1;
        }
        let most = of_nodes.into_values().max().unwrap_or(0);
        [
            Depth::new("views kept for the lists of one downstream node", most, VIEWS_MAX),
            Depth::new("lists left by their readers", self.left.len(), LEFT_MAX),
        ]
    }

    /// Forgets downstream nodes that are gone, and what was kept for them.
    pub(crate) fn forget_the_gone(&mut self, now: Duration) {
        self.nodes.retain(|_, downstream| downstream.until > now);
        self.views.retain(|_, kept| kept.until > now);
        self.left.retain(|_, until| *until > now);
    }

    fn leave(&mut self, from: NodeId, token: u64, now: Duration) {
        if let Some(asker) = self.askers.get(&(from, token)) {
            return asker.leave();
        }
        self.views.remove(&(from, token));
        if self.left.len() < LEFT_MAX {
            self.left.insert((from, token), now + LEFT_REMEMBERED);
        }
    }

    /// The job for a peer's question; none if it is being answered already, or cannot be here.
    pub(crate) fn question(
        &mut self,
        from: NodeId,
        token: u64,
        patience: Duration,
        question: Question,
        node: &Node<impl World>,
    ) -> Option<Job> {
        let is_served = node.is_member(from) && node.applied.store().is_some();
        if !is_served || self.askers.contains_key(&(from, token)) {
            return None;
        }
        // No connection of this node's own clients has so high a number.
        let caller = Caller::on(!from.0, question.requester.clone(), question.insight.clone());
        self.askers.insert((from, token), caller.clone());
        let answers = Arc::clone(&self.answers);
        let reply = Box::new(move |answer| {
            let answer = match answer {
                Ok(answer) => StoreAnswer::Answered { token, answer },
                Err(error) => PagePosition { token, page: 0 }.failed(&error),
            };
            answers.lock().unwrap_or_else(PoisonError::into_inner).push((from, token, answer));
        });
        Some(Job { question, caller, deadline: node.now() + patience.min(TIMEOUT_MAX), reply })
    }

    /// A node without a store asks; the answer goes back to it.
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
            StoreCall::Read { token, page, linearizable, patience, query } => {
                let place = PagePosition { token, page };
                if node.applied.store().is_none() {
                    // It is no learner any more. The node that asks turns to the next one.
                    None
                } else if let Some(kept) = self.views.get(&(from, token)) {
                    // Also for a first page that is asked for again: one token is one view.
                    Some(match kept.view.with(|view| Arc::clone(view)) {
                        Some(view) => self.answer_lookup(from, place, &query, &view, now),
                        None => place.unreadable(true, VIEW_ENDED),
                    })
                } else if page > 0 {
                    Some(place.unreadable(false, "the view is gone"))
                } else if self.left.contains_key(&(from, token)) {
                    // A repetition that came late.
                    None
                } else if linearizable {
                    // It joins the reads of this node's own clients, unless it is among them.
                    if self.awaited.insert((from, token)) {
                        let ready = Arc::clone(&self.ready);
                        let deadline = now + patience.min(TIMEOUT_MAX);
                        let reply = Box::new(move |allowed| {
                            let awaited = Awaited { from, place, query, allowed };
                            ready.lock().unwrap_or_else(PoisonError::into_inner).push(awaited);
                        });
                        requests.push_read(Read { deadline, reply });
                    }
                    None
                } else {
                    let view = Arc::new(node.applied.view()?);
                    Some(self.answer_lookup(from, place, &query, &view, now))
                }
            }
            // See `Downstreams::question`.
            StoreCall::Ask { .. } => None,
            StoreCall::Keep { token } => {
                if let Some(kept) = self.views.get_mut(&(from, token)) {
                    kept.until = kept.until.max(now + VIEW_KEPT);
                }
                None
            }
            StoreCall::Leave { token } => {
                self.leave(from, token, now);
                None
            }
        }
    }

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
        // A downstream node may still name a session that ended; its next command tells it so. The
        // session is not looked up by its nonce then: the command that opened it may have come
        // twice, and late enough to open another one, of which its downstream node knows nothing.
        let session = match session {
            SessionId::NONE => store.session_of(&principal, nonce).unwrap_or(session),
            named => named,
        };
        let outcome = |sequence: &u64| {
            store.kept_outcome(&principal, session, *sequence).map(|outcome| (*sequence, outcome))
        };
        let outcomes = sequences.iter().filter_map(outcome).collect();
        let until = now + SUBSCRIPTION;
        let downstream =
            Downstream { principal, nonce, session, until, news: Vec::new(), is_due: false };
        self.nodes.insert(from, downstream);
        StoreAnswer::Outcomes { nonce, session, outcomes }
    }

    pub(crate) fn send(
        &mut self,
        to: NodeId,
        answer: StoreAnswer,
        network: &mut Network<impl Peers>,
    ) {
        if self.budget.admits(&answer) {
            network.send(&[to], PeerMessage::Answer(answer));
        }
    }

    /// At the end of a batch: sends what was applied, and what may be read now.
    pub(crate) fn serve(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let ready = std::mem::take(&mut *self.ready.lock().unwrap_or_else(PoisonError::into_inner));
        if !ready.is_empty()
            && let Some(view) = node.applied.view().map(Arc::new)
        {
            for Awaited { from, place, query, allowed } in ready {
                self.awaited.remove(&(from, place.token));
                let answer = match allowed {
                    Ok(()) if self.left.contains_key(&(from, place.token)) => continue,
                    Ok(()) => self.answer_lookup(from, place, &query, &view, node.now()),
                    Err(error) => place.failed(&error),
                };
                self.send(from, answer, network);
            }
        }
        let answers = std::mem::take(&mut *self.answers.lock().unwrap_or_else(|e| e.into_inner()));
        for (to, token, answer) in answers {
            self.askers.remove(&(to, token));
            self.send(to, answer, network);
        }
        self.budget = AnswerBudget::default();
        for (id, downstream) in self.nodes.iter_mut().filter(|(_, node)| node.is_due) {
            downstream.is_due = false;
            let (nonce, session) = (downstream.nonce, downstream.session);
            let outcomes = std::mem::take(&mut downstream.news);
            let answer = StoreAnswer::Outcomes { nonce, session, outcomes };
            network.send(&[*id], PeerMessage::Answer(answer));
        }
    }

    fn answer_lookup(
        &mut self,
        to: NodeId,
        place: PagePosition,
        query: &Query,
        view: &Arc<StoreView>,
        now: Duration,
    ) -> StoreAnswer {
        let PagePosition { token, page } = place;
        let found = look_up(view, query);
        let is_list = matches!(query, Query::List { .. });
        if is_list && !found.ended {
            let kept = self.views.contains_key(&(to, token));
            let views = self.views.range((to, 0)..=(to, u64::MAX)).count();
            if !kept && views >= VIEWS_MAX {
                let why = "too many lists are being read through this node; try again shortly";
                return place.unreadable(true, why);
            }
            let until = now + VIEW_KEPT;
            let view = OldView::new(Arc::new(view.without_history()), Some(view.rows().origin()));
            self.views.insert((to, token), Kept { view, until });
        } else if let Some(kept) = self.views.get_mut(&(to, token)) {
            kept.until = kept.until.min(now + ENDED_KEPT);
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
