//! Lets a node without a store serve clients. The node picks a learner as its *upstream*. The
//! upstream runs the clients' reads (*lookups*) and reports the outcomes of their writes.
//!
//! This node still owns the requests: it numbers them, retries them and enforces their deadlines.
//! It can therefore fail over to any other learner without losing or repeating a write. It does so
//! when the upstream is silent or *stuck*. A stuck upstream responds to polls but delivers no
//! results, for example because it is cut off from the other nodes.
//!
//! The cost is one extra hop per read, and a paginated listing fails if its upstream goes away.

use super::job::Job;
use super::pools::RENEWALS_MAX;
use super::removal;
use super::submit::ProposalQueue;
use super::table::{Expiring, Table};
use super::waiting::{PROBE_KEY, READS_WAITING_MAX};
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::store_call::{Found, Query, StoreAnswer, StoreCall};
use crate::node::state::caller::Caller;
use crate::node::state::events::{Lookup, Reply, RequestError};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::probes::{PROBE_INTERVAL, Probes};
use crate::node::state::stopwatch::Stopwatch;
use crate::node::state::world::World;
use crate::tenants::Resource;
use crate::tenants::pool::{Permit, Pool, with_reserve};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::answer::{Answer, Question};
use paxos_ssh_core::store::request::Request;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often this node polls the upstream while requests are pending (the heartbeat interval). The
/// upstream sends outcomes unasked, so polls only recover lost messages and test its liveness.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// This node fails over if the upstream responds to no poll within the *silence timeout*. This is
/// the lower bound of that timeout, and allows for three polls. Silence accumulates across
/// requests, so it is detected even if each request times out sooner.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(175);

/// The upper bound of the silence timeout. The timeout doubles with each consecutive failover,
/// because the network itself may be slow.
const SILENCE_TIMEOUT_MAX: Duration = Duration::from_secs(4);

/// The silence timeout is this many times the upstream's last response time.
const SILENCE_FACTOR: u32 = 4;

/// The lower bound of the *stuck timeout*: an upstream that delivers no result for that long counts
/// as stuck. The bound is long enough to send a full page over a slow link. It is short enough that
/// a request with the default timeout can still succeed at the next upstream.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// The stuck timeout is at least this many election timeouts, to allow for electing a leader.
const STUCK_ELECTIONS: u32 = 2;

/// The stuck timeout is at least this many times the silence timeout.
const STUCK_FACTOR: u32 = 4;

/// The stuck timeout doubles with each consecutive stuck upstream, up to this many times. If all
/// learners are stuck, frequent failovers would not help, and would abort the listings in progress.
const STUCK_DOUBLINGS_MAX: u32 = 3;

/// The interval at which an unanswered lookup is resent.
const LOOKUP_RETRY: Duration = Duration::from_millis(500);

/// During a listing, the upstream keeps a *view* (a frozen state of its store), which expires after
/// 30 idle seconds. Keep-alives are sent at this interval, so the view survives the loss of two.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long a client may pause between pages, for example while a person reads. After that the
/// listing is dropped, because its view pins old data in the upstream's memory.
const LIST_IDLE_MAX: Duration = Duration::from_secs(600);

/// The maximum number of forwarded watches per user. Each is normally resent every `LOOKUP_RETRY`.
const POLLS_MAX: usize = 16 * 1024;

/// A watch with long keys counts as several watches towards `POLLS_MAX`: one more for every
/// `POLL_BYTES` of its keys. Resending many such watches could otherwise saturate the link.
const POLL_BYTES: usize = 256;

/// The permits for forwarded watches. The name refers to a watch's requests for events. These are
/// unrelated to the polls that this node sends every `POLL_INTERVAL` for the outcomes of writes.
struct Polls(Arc<Pool>);

impl Default for Polls {
    fn default() -> Polls {
        Polls(Pool::new(Resource::Watches, POLLS_MAX))
    }
}

/// A paginated listing in progress.
struct OpenListing {
    /// When the latest page arrived.
    read: Duration,
    /// When the view was last used or kept alive.
    kept: Duration,
}

/// A request for the upstream, with the callback for its response.
enum Wanted {
    Page { query: Query, linearizable: bool, reply: Reply<Found> },
    Query { query: Question, caller: Caller, reply: Reply<Answer>, permit: Option<Permit> },
}

struct Forwarded {
    wanted: Wanted,
    /// How many pages of the listing have already been read.
    page: u64,
    deadline: Duration,
    tried: Option<Duration>,
    /// When the request was first sent to the current upstream.
    sent: Option<Duration>,
}

impl Forwarded {
    fn call(&self, token: u64, now: Duration) -> StoreCall {
        let page = self.page;
        let timeout = self.deadline.saturating_sub(now);
        match &self.wanted {
            &Wanted::Page { ref query, linearizable, .. } => StoreCall::Read {
                token,
                page,
                linearizable,
                patience: timeout,
                query: query.clone(),
            },
            Wanted::Query { query, .. } => {
                StoreCall::Ask { token, patience: timeout, question: query.clone() }
            }
        }
    }

    /// Returns whether to send or resend the request. Watches with long keys are resent less often.
    fn is_due(&self, now: Duration) -> bool {
        let permits = match &self.wanted {
            Wanted::Query { permit: Some(permit), .. } => permit.amount() as u32,
            _ => 1,
        };
        self.tried.is_none_or(|tried| now.saturating_sub(tried) > LOOKUP_RETRY * permits.isqrt())
    }

    /// Returns whether the request may scan many keys, or be queued behind a read that does.
    fn may_take_long(&self) -> bool {
        matches!(&self.wanted, Wanted::Query { query, .. }
            if !matches!(query.request, Request::RenewLease(_) | Request::Watch(_)))
    }

    fn is_health_probe(&self) -> bool {
        matches!(&self.wanted, Wanted::Page { query: Query::Get { key }, .. } if key == PROBE_KEY)
    }

    fn fail(self, error: RequestError) {
        match self.wanted {
            Wanted::Page { reply, .. } => reply(Err(error)),
            Wanted::Query { reply, .. } => reply(Err(error)),
        }
    }
}

impl Expiring for Forwarded {
    const NAME: &'static str = "look-ups waiting";
    const WAITING_MAX: usize = READS_WAITING_MAX + with_reserve(POLLS_MAX) + 2 * RENEWALS_MAX;

    fn is_expired(&self, now: Duration) -> bool {
        self.deadline <= now
            || matches!(&self.wanted, Wanted::Query { caller, .. } if caller.is_gone())
    }
}

/// The current upstream, and the requests that are waiting for it.
#[derive(Default)]
pub(crate) struct Upstream {
    /// A random offset that is added to each token (request number) on the wire. After a restart, a
    /// late response to a request from before the restart then matches no pending request.
    base: u64,
    /// The current upstream.
    id: Option<NodeId>,
    /// When the upstream was last polled for the outcomes of writes.
    polled: Option<Duration>,
    /// How long the upstream has left polls unanswered.
    silence: Stopwatch,
    /// The silence timeout, before the lower bound `SILENCE_TIMEOUT` is applied.
    timeout: Duration,
    lookups: Table<Forwarded>,
    polls: Polls,
    /// The listings for which the upstream holds a view.
    listings: BTreeMap<u64, OpenListing>,
    /// The time since which writes have been waiting without any result from the upstream.
    unsettled: Option<Duration>,
    /// The last time at which this node knew no leader. No upstream can make progress without a
    /// leader, so the stuck timeout starts no earlier than this time.
    leaderless: Duration,
    /// How many consecutive upstreams were abandoned as stuck.
    stuck: u32,
    /// The trivial reads that test whether the upstream is stuck; see `Upstream::probe`. They are
    /// separate from this node's health probes, which are ordinary entries of `lookups`.
    probes: Probes,
}

impl Upstream {
    /// Creates the state with no upstream selected. `base` must be random.
    pub(crate) fn new(base: u64) -> Upstream {
        Upstream { base, ..Upstream::default() }
    }

    /// Returns the current upstream, if any.
    pub(crate) fn id(&self) -> Option<NodeId> {
        self.id
    }

    /// Returns the number of pending lookups.
    pub(crate) fn pending(&self) -> usize {
        self.lookups.len()
    }

    /// Returns whether to postpone a failover because it would abort a listing in progress. This
    /// requires that all pending lookups are health probes, sent less than `STUCK_AFTER` ago.
    fn protects_listing(&self, now: Duration) -> bool {
        let is_recent = |it: &Forwarded| it.sent.is_none_or(|sent| now < sent + STUCK_AFTER);
        !self.listings.is_empty()
            && self.lookups.values().all(|it| it.is_health_probe() && is_recent(it))
    }

    pub(crate) fn depth(&self) -> Depth {
        self.lookups.depth()
    }

    /// Returns whether a client is waiting for this page.
    fn awaits(&self, token: u64, page: u64) -> bool {
        self.lookups.get(&token).is_some_and(|waiting| waiting.page == page)
    }

    /// Records that the upstream has delivered a result, and so is not stuck.
    fn made_progress(&mut self) {
        self.unsettled = None;
        self.stuck = 0;
    }

    /// Returns whether a request has waited for its result for longer than `limit`. Requests that
    /// continue a listing are ignored, because no other upstream could serve them.
    fn is_stuck(&self, limit: Duration, now: Duration) -> bool {
        let limit = limit * 2_u32.pow(self.stuck.min(STUCK_DOUBLINGS_MAX));
        let is_overdue = |since: Duration| now.saturating_sub(since) > limit;
        let is_lookup_stuck = |waiting: &Forwarded| {
            let needs_leader = !matches!(waiting.wanted, Wanted::Page { linearizable: false, .. });
            // Do not count the time without a leader. For an expensive request, also do not count
            // the time before the upstream last responded to a probe.
            let mut not_before = if needs_leader { self.leaderless } else { Duration::ZERO };
            if waiting.may_take_long() {
                not_before = not_before.max(self.probes.responded);
            }
            waiting.page == 0 && waiting.sent.is_some_and(|sent| is_overdue(sent.max(not_before)))
        };
        self.unsettled.is_some_and(|since| is_overdue(since.max(self.leaderless)))
            || self.lookups.values().any(|it| is_lookup_stuck(it))
    }

    /// If a client's read is slow, returns a trivial read to send to the upstream. If the upstream
    /// responds to that, it is not stuck, and the client's read is merely expensive.
    fn probe(&mut self, now: Duration) -> Option<StoreCall> {
        let is_slow = |waiting: &Forwarded| {
            waiting.may_take_long() && waiting.sent.is_some_and(|at| now >= at + PROBE_INTERVAL)
        };
        (self.probes.is_due(now) && self.lookups.values().any(|it| is_slow(it))).then(|| {
            let (token, query) = self.probes.next(now);
            StoreCall::Ask {
                token: self.base.wrapping_add(token),
                patience: STUCK_AFTER,
                question: query,
            }
        })
    }

    /// Queues a client's lookup for the upstream.
    pub(crate) fn look_up(&mut self, lookup: Lookup) {
        let Lookup { token, linearizable, page, query, deadline, reply } = lookup;
        self.wait_for(token, Wanted::Page { query, linearizable, reply }, page, deadline);
    }

    /// Queues a client's query for the upstream.
    pub(crate) fn query(&mut self, token: u64, job: Job) {
        let Job { query, caller, deadline, reply } = job;
        let poll = matches!(query.request, Request::Watch(_))
            .then(|| self.polls.0.take(caller.tenant(), 1 + query.request.bytes() / POLL_BYTES));
        if let Some(None) = poll {
            return reply(Err(RequestError::Busy(format!(
                "this node stores no data, and is already forwarding {POLLS_MAX} watches; watch \
                 on a learner: `paxos members` lists them"
            ))));
        }
        let wanted = Wanted::Query { query, caller, reply, permit: poll.flatten() };
        self.wait_for(token, wanted, 0, deadline);
    }

    fn wait_for(&mut self, token: u64, wanted: Wanted, page: u64, deadline: Duration) {
        let waiting = Forwarded { wanted, page, deadline, tried: None, sent: None };
        if self.lookups.is_full() {
            let why = format!(
                "{} reads are already queued on this node; try again shortly",
                self.pending()
            );
            return waiting.fail(RequestError::Busy(why));
        }
        self.lookups.insert(token, waiting);
    }

    /// Ends a listing that the client has abandoned.
    pub(crate) fn release(&mut self, token: u64, network: &mut Network<impl Peers>) {
        self.lookups.remove(&token);
        self.release_view(token, network);
    }

    /// Tells the upstream to drop the view that it keeps for this token.
    fn release_view(&mut self, token: u64, network: &mut Network<impl Peers>) {
        self.listings.remove(&token);
        if let Some(upstream) = self.id {
            let token = self.base.wrapping_add(token);
            network.send(&[upstream], PeerMessage::Call(StoreCall::Leave { token }));
        }
    }

    /// Sends the requests and polls that are due. Called at the end of each loop iteration.
    pub(crate) fn call(
        &mut self,
        node: &Node<impl World>,
        proposals: &ProposalQueue,
        network: &mut Network<impl Peers>,
    ) {
        // A node that has just obtained a store still finishes its pending lookups at the upstream.
        let has_store = node.applied.store().is_some();
        if (has_store && self.lookups.is_empty() && self.listings.is_empty())
            || node.replica().is_none()
        {
            return;
        }

        let awaits_outcomes = !has_store && !proposals.requests.writes.is_empty();
        let now = node.now();
        self.keep_views(now, network);
        if proposals.is_leaderless() {
            self.leaderless = now;
        }
        if awaits_outcomes {
            self.unsettled.get_or_insert(now);
        } else {
            self.unsettled = None;
        }
        if !awaits_outcomes && self.lookups.is_empty() {
            self.silence.pause(now);
            return;
        }

        if awaits_outcomes || !self.protects_listing(now) {
            self.choose(node, network);
        }
        let Some(upstream) = self.id else { return };
        for (token, waiting) in self.lookups.rows_mut() {
            if waiting.is_due(now) {
                waiting.tried = Some(now);
                waiting.sent.get_or_insert(now);
                let call = waiting.call(self.base.wrapping_add(*token), now);
                network.send(&[upstream], PeerMessage::Call(call));
            }
        }
        if self.polled.is_none_or(|sent| now.saturating_sub(sent) >= POLL_INTERVAL) {
            self.polled = Some(now);
            self.silence.resume(now);
            network.send(&[upstream], PeerMessage::Call(proposals.outcomes_request()));
            if let Some(probe) = self.probe(now) {
                network.send(&[upstream], PeerMessage::Call(probe));
            }
        }
    }

    /// Sends keep-alives for the views of slowly read listings.
    fn keep_views(&mut self, now: Duration, network: &mut Network<impl Peers>) {
        self.listings.retain(|_, list| now.saturating_sub(list.read) < LIST_IDLE_MAX);
        let Some(upstream) = self.id else { return };
        for (token, list) in &mut self.listings {
            if now.saturating_sub(list.kept) >= KEEPALIVE_INTERVAL {
                list.kept = now;
                let token = self.base.wrapping_add(*token);
                network.send(&[upstream], PeerMessage::Call(StoreCall::Keep { token }));
            }
        }
    }

    /// Returns whether the upstream is stuck. This is evaluated only once per poll interval.
    fn check_stuck(&self, election_timeout: Duration, now: Duration) -> bool {
        if self.polled.is_some_and(|sent| now.saturating_sub(sent) < POLL_INTERVAL) {
            return false;
        }
        let elections = election_timeout * STUCK_ELECTIONS;
        let timeout = self.timeout.max(SILENCE_TIMEOUT) * STUCK_FACTOR;
        self.is_stuck(STUCK_AFTER.max(elections).max(timeout), now)
    }

    /// Selects the upstream. Keeps the current upstream unless it is silent, stuck or disconnected.
    /// Otherwise takes the next learner, preferring a connected learner.
    fn choose(&mut self, node: &Node<impl World>, network: &Network<impl Peers>) {
        let now = node.now();
        let timeout = self.timeout.max(SILENCE_TIMEOUT);
        let silent = self.silence.elapsed(now) > timeout;
        let link = |id: NodeId| network.peers.link(id);
        let Some(newest) = node.newest() else { return };
        let keeps_store = |id: &NodeId| {
            let peer = network.peers.peer(*id);
            *id != node.id() && peer.is_none_or(|peer| peer.keeps_store != Some(false))
        };
        let mut learners: Vec<NodeId> = newest.learners().filter(keeps_store).collect();
        if silent || learners.is_empty() {
            // Also try the learners that reported having no store. Such a learner may have built a
            // store since, and the message that announced it may have been lost.
            learners = newest.learners().filter(|id| *id != node.id()).collect();
        }

        // Leave a disconnected or stuck upstream only if another learner is connected.
        let has_alternative =
            |upstream| learners.iter().any(|id| *id != upstream && link(*id) == Some(true));
        let is_stuck = self.check_stuck(network.election_timeout(), now);
        let is_disconnected = |upstream| link(upstream) == Some(false);
        if self.id.is_some_and(|upstream| {
            !silent && !((is_disconnected(upstream) || is_stuck) && has_alternative(upstream))
        }) {
            return;
        }

        // The first choice depends on this node's id, to spread the load over the learners. After a
        // failure, the failed upstream is tried last.
        let start = match self.id {
            Some(upstream) => learners.iter().position(|id| *id == upstream).map_or(0, |at| at + 1),
            None => usize::try_from(node.id().0).unwrap_or(0),
        };
        let rotated = (0..learners.len())
            .map(|at| learners[(start + at) % learners.len()])
            .collect::<Vec<_>>();
        // Move on from a silent upstream even if no other learner appears connected, because the
        // connection states may be out of date.
        let is_eligible = |id: NodeId| !silent || Some(id) != self.id;
        let connected = rotated.iter().find(|id| link(**id) == Some(true) && is_eligible(**id));
        let next = connected.or(rotated.first()).copied();

        if silent {
            self.timeout = (timeout * 2).min(SILENCE_TIMEOUT_MAX);
        } else if is_stuck {
            self.stuck += 1;
        }
        self.silence = Stopwatch::default();
        self.unsettled = None;
        if next != self.id {
            self.id = next;
            self.fail_listings();
            // Send all pending requests to the new upstream at once.
            self.polled = None;
            for (_, waiting) in self.lookups.rows_mut() {
                (waiting.tried, waiting.sent) = (None, None);
            }
        }
    }

    /// Fails the listings in progress, because their views exist only on the previous upstream.
    fn fail_listings(&mut self) {
        self.listings.clear();
        for waiting in self.lookups.take(|waiting| waiting.page > 0) {
            waiting.fail(list_lost());
        }
    }

    fn on_found(&mut self, token: u64, found: Found, proposals: &mut ProposalQueue) {
        // Ignore a page that a faulty peer sends in response to a query.
        let is_page = |waiting: &Forwarded| matches!(waiting.wanted, Wanted::Page { .. });
        if self.lookups.get(&token).is_some_and(|it| is_page(it))
            && let Some(Wanted::Page { reply, linearizable, .. }) =
                self.lookups.remove(&token).map(|it| it.wanted)
        {
            proposals.requests.latencies.has_served_read |= linearizable;
            reply(Ok(found));
        }
    }

    fn on_query_result(&mut self, token: u64, response: Answer, is_upstream: bool, now: Duration) {
        if is_upstream {
            self.probes.on_response(token, now);
        }
        let is_query = |waiting: &Forwarded| matches!(waiting.wanted, Wanted::Query { .. });
        if self.lookups.get(&token).is_some_and(|it| is_query(it))
            && let Some(Wanted::Query { reply, .. }) =
                self.lookups.remove(&token).map(|it| it.wanted)
        {
            if is_upstream {
                self.made_progress();
            }
            reply(Ok(response));
        }
    }

    /// Handles a response from the current upstream or from a previous upstream.
    pub(crate) fn on_response(
        &mut self,
        from: NodeId,
        response: StoreAnswer,
        node: &mut Node<impl World>,
        proposals: &mut ProposalQueue,
        network: &mut Network<impl Peers>,
    ) {
        if !node.newest().is_some_and(|newest| newest.learners().any(|learner| learner == from)) {
            return;
        }
        let is_upstream = self.id == Some(from);
        let now = node.now();
        match response {
            StoreAnswer::Outcomes { nonce, session, outcomes } => {
                if is_upstream && let Some(took) = self.silence.reset(now) {
                    self.timeout = (took * SILENCE_FACTOR).min(SILENCE_TIMEOUT_MAX);
                }
                if node.applied.store().is_some() {
                    // Rely on the local store instead. The peer may be ahead and report the session
                    // as expired, which would make this node resubmit already chosen writes.
                    return;
                }
                let is_opened = proposals.session_opened(session, nonce, node);
                if is_upstream && (is_opened || !outcomes.is_empty()) {
                    self.made_progress();
                }
                for (sequence, outcome) in outcomes {
                    proposals.settle_by_code(session, sequence, outcome, node);
                }
                proposals.respond(&node.applied);
            }
            StoreAnswer::Found { token, page, found } => {
                let token = token.wrapping_sub(self.base);
                // Ignore a page that no client is waiting for. From a previous upstream, accept
                // only a final page, because the current upstream could not continue that listing.
                if !self.awaits(token, page) || !(found.ended || is_upstream) {
                    return;
                }
                if is_upstream {
                    self.made_progress();
                    if !found.ended {
                        self.listings.insert(token, OpenListing { read: now, kept: now });
                    } else if page > 0 {
                        self.release_view(token, network);
                    }
                }
                self.on_found(token, found, proposals);
            }
            StoreAnswer::Answered { token, answer: response } => {
                self.on_query_result(token.wrapping_sub(self.base), response, is_upstream, now);
            }
            StoreAnswer::Time(report) => proposals.arrivals.on_report(report, node),
            StoreAnswer::Unreadable { token, page, busy, why } => {
                let token = token.wrapping_sub(self.base);
                if !is_upstream || !self.awaits(token, page) {
                    return;
                }
                self.listings.remove(&token);
                let error = match (page > 0, busy) {
                    (_, true) => RequestError::Busy(why),
                    (true, false) => list_lost(),
                    (false, false) => RequestError::parse_no_quorum(why),
                };
                if let Some(waiting) = self.lookups.remove(&token) {
                    waiting.fail(error);
                }
            }
        }
    }

    /// Fails all lookups, because this node has been removed from the cluster.
    pub(crate) fn fail_all(&mut self) {
        for waiting in self.lookups.take(|_| true) {
            waiting.fail(removal::refusal());
        }
    }

    /// Fails overdue lookups. If a client has disconnected, also cancels its work at the upstream.
    /// Returns whether a client's lookup timed out.
    pub(crate) fn expire(
        &mut self,
        now: Duration,
        why: &str,
        network: &mut Network<impl Peers>,
    ) -> bool {
        let mut has_timeout = false;
        for token in self.lookups.tokens(|waiting| waiting.is_expired(now)) {
            let Some(waiting) = self.lookups.remove(&token) else { continue };
            has_timeout |= waiting.deadline <= now && !waiting.is_health_probe();
            if waiting.deadline > now {
                self.release_view(token, network);
            }
            waiting.fail(RequestError::NoQuorum(format!(
                "the read timed out waiting for a learner ({why}); this node stores no data, so \
                 try a learner listed by `paxos members`"
            )));
        }
        has_timeout
    }
}

pub(crate) fn list_lost() -> RequestError {
    RequestError::NoQuorum("lost the node that was serving the list; list again".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::store::answer::Purpose;
    use paxos_ssh_core::store::outcome::Refusal;
    use paxos_ssh_core::store::range::LeaseId;

    /// Returns whether the upstream counts as stuck after this request has waited for ten seconds.
    fn is_stuck_with(request: Request, serves_probes: bool) -> bool {
        let mut upstream = Upstream::new(0);
        let end = Duration::from_secs(10);
        let job = Job::new(request, Purpose::Respond, Caller::named(""), end, Box::new(drop));
        upstream.query(1, job);
        upstream.lookups.get_mut(&1).unwrap().sent = Some(Duration::ZERO);
        for now in (0..=200).map(|step| POLL_INTERVAL * step) {
            if let Some(StoreCall::Ask { token, .. }) = upstream.probe(now) {
                let response = Answer::Refused(Refusal::NoLease);
                upstream.on_query_result(token, response, serves_probes, now);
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

    #[test]
    fn an_open_listing_delays_a_failover_only_briefly_and_only_for_a_probe() {
        for (key, is_probe) in [(PROBE_KEY, true), (&b"key"[..], false)] {
            let mut upstream = Upstream::new(0);
            let start = Duration::ZERO;
            upstream.listings.insert(1, OpenListing { read: start, kept: start });
            let query = Query::Get { key: bytes::Bytes::from_static(key) };
            let wanted = Wanted::Page { query, linearizable: true, reply: Box::new(drop) };
            upstream.wait_for(2, wanted, 0, LIST_IDLE_MAX);
            upstream.lookups.get_mut(&2).unwrap().sent = Some(start);
            assert_eq!(upstream.protects_listing(STUCK_AFTER / 2), is_probe);
            assert!(!upstream.protects_listing(STUCK_AFTER));
        }
    }
}
