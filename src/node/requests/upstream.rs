//! How a node without a store serves its clients all the same: it has one node with a store tell it
//! what becomes of its commands, and look things up.
//!
//! Requests stay here, where they came in: this node numbers its commands, proposes them again, and
//! keeps their deadlines. Of the other node, its upstream, it needs only what the log says anyway,
//! so any other learner will do as soon as this one falls silent, or answers without any result: it
//! may be cut off from all other nodes. Nothing is lost by a change and nothing happens twice.
//!
//! The cost: a read takes one hop more, and a list that is read page by page ends with an error if
//! its upstream goes away.

use super::job::Job;
use super::pools::RENEWALS_MAX;
use super::removal;
use super::submit::Handout;
use super::table::{Table, Waits};
use super::waiting::READS_WAITING_MAX;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Lookup, Reply, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::probes::{PROBE_EVERY, Probes};
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::depths::Depth;
use crate::store::answer::{Answer, Question};
use crate::store::outcome::Refusal;
use crate::store::request::Request;
use crate::store::versions::SNAPSHOTS_VERSION;
use crate::tenants::Resource;
use crate::tenants::pool::{Place, Pool, with_reserve};
use crate::wire::peer::envelope::PeerMessage;
use crate::wire::peer::store_call::{Found, Query, StoreAnswer, StoreCall};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the upstream is asked while anything waits: as often as a leader sends heartbeats.
/// Outcomes are sent as they come; asking again finds what got lost, and shows that the upstream
/// lives.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// An upstream node that does not answer for so long is left for another, if its answers usually
/// come quickly: three questions in vain, be it by requests of which each gives up sooner.
const UPSTREAM_PATIENCE: Duration = Duration::from_millis(175);

/// Each upstream node that is left in a row gets twice the time of the one before, for it may be
/// the network that is slow; but no more than this.
const UPSTREAM_PATIENCE_MAX: Duration = Duration::from_secs(4);

/// How many times its usual answer an upstream node may take.
const ANSWERS_PER_PATIENCE: u32 = 4;

/// An upstream node that answers, but has told neither an outcome nor what was looked up for so
/// long while both were due, is left for another. Long enough for a full page over a slow link, and
/// short enough that a request of the usual timeout succeeds at the next upstream node.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// And no sooner than after so many election timeouts: new leaders take that long.
const STUCK_ELECTIONS: u32 = 2;

/// And no sooner than after so many times what it may be silent.
const STUCK_PATIENCES: u32 = 4;

/// How often the time doubles if no upstream node after the other gets anywhere: then it is not
/// they, and changing costs lists. 16 s at the least.
const STUCK_DOUBLINGS_MAX: u32 = 3;

/// A look-up that was sent longer ago than this is sent again.
const LOOKUP_RETRY: Duration = Duration::from_millis(500);

/// How often the upstream is asked to keep the view of a list whose client reads slowly: three
/// times in the half minute that it keeps one by itself, so that two may get lost.
const KEEP_EVERY: Duration = Duration::from_secs(10);

/// How long such a client may rest before the next page: a person reads, or fetches a coffee. After
/// that its list is lost, for the view holds on to what the store has replaced since.
const LIST_IDLE_MAX: Duration = Duration::from_secs(600);

/// Watches of one user that are passed on. Each is asked for twice a second.
const POLLS_MAX: usize = 16 * 1024;

/// One with longer keys counts several times, or their repetitions would fill the link.
const POLL_BYTES: usize = 256;

/// The places of these.
struct Polls(Arc<Pool>);

impl Default for Polls {
    fn default() -> Polls {
        Polls(Pool::new(Resource::Watches, POLLS_MAX))
    }
}

/// A list of which some pages were read.
struct Begun {
    /// When the last of them came.
    read: Duration,
    /// When the upstream was told last that it is wanted.
    kept: Duration,
}

/// What the upstream is asked, and where its answer goes.
enum Wanted {
    Page { query: Query, linearizable: bool, reply: Reply<Found> },
    Answer { question: Question, caller: Caller, reply: Reply<Answer>, place: Option<Place> },
}

struct Waiting {
    wanted: Wanted,
    /// How many pages of its list were read before.
    page: u64,
    deadline: Duration,
    tried: Option<Duration>,
    /// When this upstream node was asked first.
    asked: Option<Duration>,
}

impl Waiting {
    fn call(&self, token: u64, now: Duration) -> StoreCall {
        let (page, patience) = (self.page, self.deadline.saturating_sub(now));
        match &self.wanted {
            &Wanted::Page { ref query, linearizable, .. } => {
                StoreCall::Read { token, page, linearizable, patience, query: query.clone() }
            }
            Wanted::Answer { question, .. } => {
                StoreCall::Ask { token, patience, question: question.clone() }
            }
        }
    }

    /// Whether it is to be sent, or sent again. A watch with long keys is repeated less often.
    fn is_due(&self, now: Duration) -> bool {
        let places = match &self.wanted {
            Wanted::Answer { place: Some(place), .. } => place.amount() as u32,
            _ => 1,
        };
        self.tried.is_none_or(|tried| now.saturating_sub(tried) > LOOKUP_RETRY * places.isqrt())
    }

    /// Whether its time depends on how many keys it, or a read before it, looks at.
    fn may_take_long(&self) -> bool {
        matches!(&self.wanted, Wanted::Answer { question, .. }
            if !matches!(question.request, Request::RenewLease(_) | Request::Watch(_)))
    }

    fn fail(self, error: RequestError) {
        match self.wanted {
            Wanted::Page { reply, .. } => reply(Err(error)),
            Wanted::Answer { reply, .. } => reply(Err(error)),
        }
    }
}

impl Waits for Waiting {
    const NAME: &'static str = "look-ups waiting";
    const WAITING_MAX: usize = READS_WAITING_MAX + with_reserve(POLLS_MAX) + 2 * RENEWALS_MAX;

    fn is_over(&self, now: Duration) -> bool {
        self.deadline <= now
            || matches!(&self.wanted, Wanted::Answer { caller, .. } if caller.is_gone())
    }
}

/// How long something has been waited for in vain. Rests in between do not count, and do not make
/// it start over either: requests that give up one after the other all wait for the same answer.
#[derive(Default)]
struct Vain {
    since: Option<Duration>,
    /// What was waited before the last rest.
    before: Duration,
}

impl Vain {
    fn goes_on(&mut self, now: Duration) {
        self.since.get_or_insert(now);
    }

    fn rests(&mut self, now: Duration) {
        if let Some(since) = self.since.take() {
            self.before += now.saturating_sub(since);
        }
    }

    /// It came, or is no longer expected. Answers how long it took since the last rest.
    fn ends(&mut self, now: Duration) -> Option<Duration> {
        let took = self.since.map(|since| now.saturating_sub(since));
        *self = Vain::default();
        took
    }

    /// How long so far.
    fn lasted(&self, now: Duration) -> Duration {
        self.before + self.since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}

/// The node that serves this one, and what is awaited from it.
#[derive(Default)]
pub(crate) struct Upstream {
    /// Added to the tokens of this process, which count from 0, on their way to an upstream node
    /// and taken off again: an answer to an earlier life of this node then matches no token.
    base: u64,
    /// The node that serves this one.
    id: Option<NodeId>,
    asked: Option<Duration>,
    /// The upstream's answer to a question.
    unanswered: Vain,
    patience: Duration,
    lookups: Table<Waiting>,
    polls: Polls,
    /// Lists whose views the upstream keeps.
    begun: BTreeMap<u64, Begun>,
    /// Since when writes have waited and the upstream has told no outcome.
    unsettled: Option<Duration>,
    /// When this node last knew no leader: no upstream node gets anywhere then.
    leaderless: Duration,
    /// How many upstream nodes were left in a row because they got nowhere.
    stuck: u32,
    probes: Probes,
}

impl Upstream {
    /// None is chosen yet. `base` is random.
    pub(crate) fn new(base: u64) -> Upstream {
        Upstream { base, ..Upstream::default() }
    }

    /// The node that serves this one, if any does.
    pub(crate) fn id(&self) -> Option<NodeId> {
        self.id
    }

    /// Look-ups that wait.
    pub(crate) fn pending(&self) -> usize {
        self.lookups.len()
    }

    /// How many look-ups wait.
    pub(crate) fn depth(&self) -> Depth {
        self.lookups.depth()
    }

    /// Whether that page is what a client waits for.
    fn awaits(&self, token: u64, page: u64) -> bool {
        self.lookups.get(&token).is_some_and(|waiting| waiting.page == page)
    }

    /// The upstream told an outcome, or what was looked up.
    fn got_on(&mut self) {
        self.unsettled = None;
        self.stuck = 0;
    }

    /// Whether the upstream answers for longer than `limit` without telling what is awaited. Pages
    /// of a list that was begun do not count: no other upstream node has them.
    fn is_stuck(&self, limit: Duration, now: Duration) -> bool {
        let limit = limit * 2_u32.pow(self.stuck.min(STUCK_DOUBLINGS_MAX));
        let waited = |since: Duration| now.saturating_sub(since) > limit;
        let waits = |waiting: &Waiting| {
            let needs_leader = !matches!(waiting.wanted, Wanted::Page { linearizable: false, .. });
            let mut floor = if needs_leader { self.leaderless } else { Duration::ZERO };
            if waiting.may_take_long() {
                floor = floor.max(self.probes.answered);
            }
            waiting.page == 0 && waiting.asked.is_some_and(|asked| waited(asked.max(floor)))
        };
        self.unsettled.is_some_and(|since| waited(since.max(self.leaderless)))
            || self.lookups.values().any(|it| waits(it))
    }

    /// The next probe, if a read has waited for long.
    fn probe(&mut self, now: Duration) -> Option<StoreCall> {
        let is_slow = |waiting: &Waiting| {
            waiting.may_take_long() && waiting.asked.is_some_and(|at| now >= at + PROBE_EVERY)
        };
        (self.probes.is_due(now) && self.lookups.values().any(|it| is_slow(it))).then(|| {
            let (token, question) = self.probes.next(now);
            StoreCall::Ask { token: self.base.wrapping_add(token), patience: STUCK_AFTER, question }
        })
    }

    /// A client of this node wants to know something.
    pub(crate) fn look_up(&mut self, lookup: Lookup) {
        let Lookup { token, linearizable, page, query, deadline, reply } = lookup;
        self.wait_for(token, Wanted::Page { query, linearizable, reply }, page, deadline);
    }

    /// The same for a question.
    pub(crate) fn ask(&mut self, token: u64, job: Job) {
        let Job { question, caller, deadline, reply } = job;
        let poll = matches!(question.request, Request::Watch(_))
            .then(|| self.polls.0.take(caller.tenant(), 1 + question.request.bytes() / POLL_BYTES));
        if let Some(None) = poll {
            return reply(Err(RequestError::Busy(format!(
                "this node keeps no store, and passes on {POLLS_MAX} watches already; watch at a \
                 learner: `paxos members` lists them"
            ))));
        }
        let wanted = Wanted::Answer { question, caller, reply, place: poll.flatten() };
        self.wait_for(token, wanted, 0, deadline);
    }

    fn wait_for(&mut self, token: u64, wanted: Wanted, page: u64, deadline: Duration) {
        let waiting = Waiting { wanted, page, deadline, tried: None, asked: None };
        if self.lookups.is_full() {
            let why =
                format!("{} reads wait at this node already; try again shortly", self.pending());
            return waiting.fail(RequestError::Busy(why));
        }
        self.lookups.insert(token, waiting);
    }

    /// The client has read enough of a list.
    pub(crate) fn leave(&mut self, token: u64, network: &mut Network<impl Peers>) {
        self.lookups.remove(&token);
        self.leave_view(token, network);
    }

    /// Tells the upstream that the view which it keeps for this token is no longer needed.
    fn leave_view(&mut self, token: u64, network: &mut Network<impl Peers>) {
        self.begun.remove(&token);
        if let Some(upstream) = self.id {
            let token = self.base.wrapping_add(token);
            network.send(&[upstream], PeerMessage::Call(StoreCall::Leave { token }));
        }
    }

    /// At the end of a batch: asks the upstream for what is awaited.
    pub(crate) fn call(
        &mut self,
        node: &Node<impl World>,
        handout: &Handout,
        network: &mut Network<impl Peers>,
    ) {
        // Look-ups that began before this node had a store end where they began.
        let has_store = node.applied.store().is_some();
        if (has_store && self.lookups.is_empty() && self.begun.is_empty())
            || node.replica().is_none()
        {
            return;
        }
        let awaits_outcomes = !has_store && !handout.requests.writes.is_empty();
        let now = node.now();
        self.keep_views(now, network);
        if handout.is_leaderless() {
            self.leaderless = now;
        }
        if awaits_outcomes {
            self.unsettled.get_or_insert(now);
        } else {
            self.unsettled = None;
        }
        if !awaits_outcomes && self.lookups.is_empty() {
            self.unanswered.rests(now);
            return;
        }
        self.choose(node, network);
        let Some(upstream) = self.id else { return };
        for (token, waiting) in self.lookups.rows_mut() {
            if waiting.is_due(now) {
                waiting.tried = Some(now);
                waiting.asked.get_or_insert(now);
                let call = waiting.call(self.base.wrapping_add(*token), now);
                network.send(&[upstream], PeerMessage::Call(call));
            }
        }
        if self.asked.is_none_or(|asked| now.saturating_sub(asked) >= ASK_EVERY) {
            self.asked = Some(now);
            self.unanswered.goes_on(now);
            network.send(&[upstream], PeerMessage::Call(handout.ask_outcomes()));
            if let Some(probe) = self.probe(now) {
                network.send(&[upstream], PeerMessage::Call(probe));
            }
        }
    }

    /// Has the upstream keep the views of lists that are read slowly.
    fn keep_views(&mut self, now: Duration, network: &mut Network<impl Peers>) {
        self.begun.retain(|_, list| now.saturating_sub(list.read) < LIST_IDLE_MAX);
        let Some(upstream) = self.id else { return };
        for (token, list) in &mut self.begun {
            if now.saturating_sub(list.kept) >= KEEP_EVERY {
                list.kept = now;
                let token = self.base.wrapping_add(*token);
                network.send(&[upstream], PeerMessage::Call(StoreCall::Keep { token }));
            }
        }
    }

    /// Whether the upstream answers and gets nowhere. Looked at as often as it is asked.
    fn gets_nowhere(&self, election_timeout: Duration, now: Duration) -> bool {
        if self.asked.is_some_and(|asked| now.saturating_sub(asked) < ASK_EVERY) {
            return false;
        }
        let elections = election_timeout * STUCK_ELECTIONS;
        let patience = self.patience.max(UPSTREAM_PATIENCE) * STUCK_PATIENCES;
        self.is_stuck(STUCK_AFTER.max(elections).max(patience), now)
    }

    /// Keeps the upstream while it answers, gets on and its link stands; else takes the next
    /// learner whose link stands, or any.
    fn choose(&mut self, node: &Node<impl World>, network: &Network<impl Peers>) {
        let now = node.now();
        let patience = self.patience.max(UPSTREAM_PATIENCE);
        let silent = self.unanswered.lasted(now) > patience;
        let link = |id: NodeId| network.outlook.link(id);
        let Some(newest) = node.newest() else { return };
        let keeps_store = |id: &NodeId| {
            let peer = network.outlook.peer(*id);
            *id != node.id() && peer.is_none_or(|peer| peer.keeps_store != Some(false))
        };
        let mut learners: Vec<NodeId> = newest.learners().filter(keeps_store).collect();
        if silent || learners.is_empty() {
            // The report of a store that was built since may be lost.
            learners = newest.learners().filter(|id| *id != node.id()).collect();
        }
        // An upstream node whose link broke is left at once, but only for one whose link stands;
        // and so is one that gets nowhere.
        let better =
            |upstream| learners.iter().any(|id| *id != upstream && link(*id) == Some(true));
        let is_stuck = self.gets_nowhere(network.election_timeout(), now);
        let broken = |upstream| link(upstream) == Some(false);
        if self.id.is_some_and(|upstream| {
            !silent && !((broken(upstream) || is_stuck) && better(upstream))
        }) {
            return;
        }
        // The nodes that are served this way spread over the learners; an upstream node that failed
        // is tried last.
        let start = match self.id {
            Some(upstream) => learners.iter().position(|id| *id == upstream).map_or(0, |at| at + 1),
            None => usize::try_from(node.id().0).unwrap_or(0),
        };
        let in_turn = (0..learners.len())
            .map(|at| learners[(start + at) % learners.len()])
            .collect::<Vec<_>>();
        // One that was silent is not asked again at once because no other link is known to stand:
        // what is known of links may be old.
        let is_apt = |id: NodeId| !silent || Some(id) != self.id;
        let stands = in_turn.iter().find(|id| link(**id) == Some(true) && is_apt(**id));
        let next = stands.or(in_turn.first()).copied();
        if silent {
            self.patience = (patience * 2).min(UPSTREAM_PATIENCE_MAX);
        } else if is_stuck {
            self.stuck += 1;
        }
        self.unanswered = Vain::default();
        self.unsettled = None;
        if next != self.id {
            self.id = next;
            self.fail_continued();
            // The new one is asked at once.
            self.asked = None;
            for (_, waiting) in self.lookups.rows_mut() {
                (waiting.tried, waiting.asked) = (None, None);
            }
        }
    }

    /// Lists of which pages were read go on at no other node: their view was there.
    fn fail_continued(&mut self) {
        self.begun.clear();
        for waiting in self.lookups.take(|waiting| waiting.page > 0) {
            waiting.fail(list_lost());
        }
    }

    fn on_found(&mut self, token: u64, found: Found) {
        match self.lookups.remove(&token).map(|waiting| waiting.wanted) {
            Some(Wanted::Page { reply, .. }) => reply(Ok(found)),
            // The upstream's program knows no questions.
            Some(Wanted::Answer { reply, .. }) => {
                reply(Ok(Answer::Refused(Refusal::Version(SNAPSHOTS_VERSION))));
            }
            None => {}
        }
    }

    fn on_answered(&mut self, token: u64, answer: Answer, is_upstream: bool, now: Duration) {
        if is_upstream {
            self.probes.on_answer(token, now);
        }
        let is_question = |waiting: &Waiting| matches!(waiting.wanted, Wanted::Answer { .. });
        if self.lookups.get(&token).is_some_and(|it| is_question(it))
            && let Some(Wanted::Answer { reply, .. }) =
                self.lookups.remove(&token).map(|it| it.wanted)
        {
            if is_upstream {
                self.got_on();
            }
            reply(Ok(answer));
        }
    }

    /// The upstream answers.
    pub(crate) fn on_answer(
        &mut self,
        from: NodeId,
        answer: StoreAnswer,
        node: &mut Node<impl World>,
        handout: &mut Handout,
        network: &mut Network<impl Peers>,
    ) {
        let newest = node.newest();
        if !newest.is_some_and(|newest| newest.learners().any(|learner| learner == from)) {
            return;
        }
        let is_upstream = self.id == Some(from);
        let now = node.now();
        match answer {
            StoreAnswer::Outcomes { nonce, session, outcomes } => {
                if is_upstream && let Some(took) = self.unanswered.ends(now) {
                    self.patience = (took * ANSWERS_PER_PATIENCE).min(UPSTREAM_PATIENCE_MAX);
                }
                if node.applied.store().is_some() {
                    // Outcomes come from there alone. A node that learned of the end of its session
                    // before it applied the writes under it would have them executed again.
                    return;
                }
                let is_opened = handout.session_opened(session, nonce, node);
                if is_upstream && (is_opened || !outcomes.is_empty()) {
                    self.got_on();
                }
                for (sequence, outcome) in outcomes {
                    handout.settle_by_code(session, sequence, outcome, node);
                }
                handout.answer(&node.applied);
            }
            StoreAnswer::Found { token, page, found } => {
                let token = token.wrapping_sub(self.base);
                // Answers may come twice and late, and from an upstream node that was left: only
                // the page that is waited for counts, and those behind it could not be had there.
                if !self.awaits(token, page) || !(found.ended || is_upstream) {
                    return;
                }
                if is_upstream {
                    self.got_on();
                    if !found.ended {
                        self.begun.insert(token, Begun { read: now, kept: now });
                    } else if page > 0 {
                        self.leave_view(token, network);
                    }
                }
                self.on_found(token, found);
            }
            StoreAnswer::Answered { token, answer } => {
                self.on_answered(token.wrapping_sub(self.base), answer, is_upstream, now);
            }
            StoreAnswer::Unreadable { token, page, busy, why } => {
                let token = token.wrapping_sub(self.base);
                if !is_upstream || !self.awaits(token, page) {
                    return;
                }
                self.begun.remove(&token);
                let error = match (page > 0, busy) {
                    (_, true) => RequestError::Busy(why),
                    (true, false) => list_lost(),
                    (false, false) => RequestError::NoQuorum(why),
                };
                if let Some(waiting) = self.lookups.remove(&token) {
                    waiting.fail(error);
                }
            }
        }
    }

    /// This node was removed: refuses all look-ups.
    pub(crate) fn give_up(&mut self) {
        for waiting in self.lookups.take(|_| true) {
            waiting.fail(removal::refusal());
        }
    }

    /// Refuses look-ups whose time is up, and has the upstream stop working for clients that left.
    pub(crate) fn expire(&mut self, now: Duration, why: &str, network: &mut Network<impl Peers>) {
        for token in self.lookups.tokens(|waiting| waiting.is_over(now)) {
            let Some(waiting) = self.lookups.remove(&token) else { continue };
            if waiting.deadline > now {
                self.leave_view(token, network);
            }
            waiting.fail(RequestError::NoQuorum(format!(
                "this node keeps no store, and no learner answered the read before its \
                     deadline ({why}); try again, or ask a learner: `paxos members` lists them"
            )));
        }
    }
}

pub(crate) fn list_lost() -> RequestError {
    RequestError::NoQuorum(
        "the node from whose store the list was read went away in the middle of it; list again"
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::answer::Purpose;
    use crate::store::range::LeaseId;

    /// Whether the upstream counts as stuck after this request has waited for ten seconds.
    fn is_stuck_with(request: Request, answers_probes: bool) -> bool {
        let (mut upstream, end) = (Upstream::new(0), Duration::from_secs(10));
        let job = Job::new(request, Purpose::Respond, Caller::named(""), end, Box::new(drop));
        upstream.ask(1, job);
        upstream.lookups.get_mut(&1).unwrap().asked = Some(Duration::ZERO);
        for now in (0..=200).map(|step| ASK_EVERY * step) {
            if let Some(StoreCall::Ask { token, .. }) = upstream.probe(now) {
                let answer = Answer::Refused(Refusal::NoLease);
                upstream.on_answered(token, answer, answers_probes, now);
            }
        }
        upstream.is_stuck(STUCK_AFTER, end)
    }

    #[test]
    fn a_slow_read_is_no_reason_to_leave_an_upstream_that_answers_quick_ones() {
        assert!(!is_stuck_with(Request::ListLeases, true));
        assert!(is_stuck_with(Request::ListLeases, false));
        assert!(is_stuck_with(Request::RenewLease(LeaseId(1)), true));
    }
}
