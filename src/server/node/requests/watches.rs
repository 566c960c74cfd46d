//! Serves watches on a node with a store. Each watch is a cursor into the history of changes.
//!
//! A client polls for one page of events at a time, so nothing is buffered for a slow client. A
//! watch with no unread events is *quiet*. The [`Matcher`] looks up the key of each new change in
//! an index of the quiet watches, and wakes the watches that cover the key. The other quiet watches
//! count as having read that change, so removing it from the history later does not invalidate
//! them.
//!
//! The work in one *turn* (iteration of the event loop) is limited. There is one [`Budget`] for
//! matching changes, one for serving watches that are nearly current, and one for serving watches
//! that are far behind. When a budget runs out, the remaining watches stay queued for the next
//! turn. The queues are served round-robin by tenant.

use super::pools::WATCHES_MAX;
use super::watch_compactions::CompactedChanges;
use super::watch_index::Span;
use super::watch_matcher::{Budget, Hit, ITERATION_WORK, Matcher, WATCH_WORK};
use crate::disk::engine::MemoryEngine;
use crate::node::health::stale_polls::{StalePolls, behind};
use crate::node::state::events::{CallResult, Reply, RequestError};
use crate::tenants::fair_queue::{ConnectionKey, FairQueue};
use crate::tenants::pool::{Permit, Pool, with_reserve};
use crate::tenants::{Resource, Tenant};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::events::{EventQuery, Events, Poll, Position, key_work};
use paxos_ssh_core::store::history::History;
use paxos_ssh_core::store::request::Response;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The limit on the total size of the start and end keys of all watches. Without this limit, these
/// keys could take 800 MB.
const KEY_BYTES_MAX: usize = 32 << 20;

/// A watch that is more than this many changes behind goes into a separate queue, so that it does
/// not delay current watches.
const NEAR_CHANGES_MAX: usize = 256;

/// How often polls and cursors are checked for expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a cursor is kept after its last response if the client does not poll again.
const CURSOR_TTL: Duration = Duration::from_secs(15);

/// A watch is reported as lagging if its oldest unread event is older than this many nanoseconds.
/// The age is measured on the cluster's replicated clock.
const LAGGING_FROM: u64 = 5_000_000_000;

/// After this long without a leader, polls fail so that clients fail over to another node.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);

/// The processing time that the throttle (`WatchThrottle`) assumes for one response. It is
/// deliberately higher than the real cost, so that the event loop has time left for writes.
const RESPONSE_COST: Duration = Duration::from_micros(500);

/// The size of a burst that is not throttled. Throttling starts once the assumed backlog of
/// responses, at `RESPONSE_COST` each, exceeds this duration.
const BURST: Duration = Duration::from_millis(8);

/// The longest cooldown between two responses to one watch.
const COOLDOWN_MAX: Duration = Duration::from_millis(20);

/// Throttles responses when many watches are busy, so that watches do not starve writes. After a
/// response, a throttled watch must wait for a *cooldown*, so it gets fewer and larger pages.
#[derive(Default)]
struct WatchThrottle {
    /// The time at which all responses so far would be finished, if each took `RESPONSE_COST`.
    spent_until: Duration,
    /// The watches that have events but are cooling down, ordered by the end of their cooldown.
    cooling: BTreeSet<(Duration, u64)>,
}

impl WatchThrottle {
    /// Accounts for one response to a watch, and returns when that watch's cooldown ends.
    fn count_response(&mut self, now: Duration) -> Duration {
        self.spent_until =
            (self.spent_until.max(now) + RESPONSE_COST).min(now + BURST + COOLDOWN_MAX);
        self.spent_until.saturating_sub(BURST)
    }
}

/// A queue of watches to serve, with its work budget.
#[derive(Default)]
struct Queue {
    ids: FairQueue<u64>,
    last_number: u64,
    budget: Budget,
}

impl Queue {
    fn push(&mut self, cursor: &Cursor) {
        self.last_number += 1;
        self.ids.push((&cursor.tenant, 0), self.last_number, cursor.span.id);
    }

    fn next(&mut self) -> Option<u64> {
        if !self.budget.is_left() {
            return None;
        }
        let id = self.ids.pop_if(|_| true)?;
        self.budget.spend(WATCH_WORK);
        Some(id)
    }
}

#[derive(Clone, Copy)]
enum Progress {
    /// The watch has no unread events. The matcher will wake it for a change at or after this
    /// revision.
    Quiet(u64),
    /// The watch may have unread events, starting at this position.
    Behind(Position),
}

struct Cursor {
    span: Arc<Span>,
    tenant: Tenant,
    /// The number of the connection that has polled last.
    connection: u64,
    _permits: [Permit; 2],
    /// Whether each event includes the key's previous value.
    previous: bool,
    /// The position up to which the client has received events.
    given: Position,
    progress: Progress,
    /// Whether the position that the client last chose was in the history at that time. Only then
    /// may the watch read changes that were compacted since.
    began_in_history: bool,
    /// The callback of the pending poll, if any.
    reply: Option<Reply<CallResult>>,
    /// If set, the pending poll fails with this error when the cursor is next served.
    refusal: Option<fn() -> RequestError>,
    /// If a poll is pending, the time at which the poll times out and returns an empty page. If no
    /// poll is pending, the time at which the cursor is dropped.
    until: Duration,
    /// The end of the cooldown. No events are sent before then, unless the poll times out.
    cooldown_end: Duration,
    /// Whether the cursor is in one of the queues.
    is_queued: bool,
}

impl Cursor {
    fn new(
        span: Span,
        tenant: Tenant,
        permits: [Permit; 2],
        given: Position,
        now: Duration,
    ) -> Cursor {
        Cursor {
            span: Arc::new(span),
            tenant,
            connection: 0,
            _permits: permits,
            previous: false,
            given,
            progress: Progress::Behind(given),
            began_in_history: false,
            reply: None,
            refusal: None,
            until: now,
            cooldown_end: now,
            is_queued: false,
        }
    }

    fn behind(&self) -> Option<Position> {
        match self.progress {
            Progress::Quiet(_) => None,
            Progress::Behind(position) => Some(position),
        }
    }

    fn enqueue(&mut self, queue: &mut Queue) {
        if !std::mem::replace(&mut self.is_queued, true) {
            queue.push(self);
        }
    }

    fn respond(&mut self, response: Result<CallResult, RequestError>, now: Duration) {
        if let Some(reply) = self.reply.take() {
            self.until = now + CURSOR_TTL;
            reply(self.refusal.take().map_or(response, |refusal| Err(refusal())));
        }
    }

    /// Completes the pending poll with an empty page, after which the client polls again.
    fn release(&mut self, now: Duration) {
        let page = Events { events: Vec::new(), next: self.given };
        self.respond(Ok(Ok(Response::Events(page))), now);
    }

    /// Moves the cursor to `given`, and removes it from the matcher.
    fn rewind(&mut self, given: Position, matcher: &mut Matcher) {
        if let Progress::Quiet(revision) = self.progress {
            matcher.remove(&self.span, revision);
        }
        self.given = given;
        self.progress = Progress::Behind(given);
    }

    /// Responds to the poll if there are events or it has timed out. Returns the work done.
    fn serve(
        &mut self,
        (history, compacted): (&History, &CompactedChanges),
        matcher: &mut Matcher,
        throttle: &mut WatchThrottle,
        now: Duration,
    ) -> usize {
        let last = matcher.matched();
        let keys = &self.span.keys;
        let end = Position::at(last + 1);
        let mut page = Events { events: Vec::new(), next: self.given.max(end) };
        let mut work = 0;
        if let Some(from) = self.behind() {
            let reading = EventQuery { keys, previous: self.previous, from, last };
            // Read from the copy of recently compacted changes if it covers this position.
            let kept = self.began_in_history.then(|| compacted.events(&reading)).flatten();
            let read = || history.events(&reading, &matcher.runs, &mut matcher.order);
            (page, work) = match kept.map_or_else(read, Ok) {
                Ok(read) => read,
                Err(refusal) => {
                    self.respond(Ok(Err(refusal.into())), now);
                    return 0;
                }
            };
            self.progress = Progress::Behind(page.next);
            if matcher.is_before(page.next.revision) {
                self.progress = Progress::Quiet(page.next.revision);
                matcher.add(&self.span, page.next.revision);
                work += WATCH_WORK * key_work(keys.start());
            }
        }

        let has_more = page.next < end;
        if !page.events.is_empty() && !has_more {
            self.cooldown_end = throttle.count_response(now);
        }
        if !page.events.is_empty() || has_more || self.until <= now {
            self.given = page.next;
            self.respond(Ok(Ok(Response::Events(page))), now);
        }
        work
    }
}

/// The permits that limit the number of watches and the memory of their keys.
struct WatchPools {
    count: Arc<Pool>,
    key_bytes: Arc<Pool>,
}

impl Default for WatchPools {
    fn default() -> WatchPools {
        WatchPools {
            count: Pool::new(Resource::Watches, WATCHES_MAX),
            key_bytes: Pool::new(Resource::WatchKeys, KEY_BYTES_MAX),
        }
    }
}

/// All watches of a node.
#[derive(Default)]
pub(crate) struct Watches {
    /// The cursors by watch id. They are boxed to save memory: a B-tree leaves about a third of its
    /// allocated entries unused, and each of those then takes only the size of a pointer.
    cursors: BTreeMap<u64, Box<Cursor>>,
    pools: WatchPools,
    matcher: Matcher,
    compacted: CompactedChanges,
    /// The cursors that have new events or have timed out.
    ready: Queue,
    /// The ready cursors that are more than `NEAR_CHANGES_MAX` changes behind.
    far_behind: Queue,
    /// The cursors that cannot be served yet, because their next events belong to a revision that
    /// the matcher has processed only in part.
    early: Vec<u64>,
    /// The value of `Matcher::matched` (the last fully processed revision) when it was last
    /// checked. When the matcher finishes another revision, the `early` cursors are moved back to
    /// `ready`.
    early_after: u64,
    throttle: WatchThrottle,
    next_expiry: Duration,
    /// When this node last knew a leader.
    led: Duration,
    /// Decides which polls to refuse because this node is behind its peers.
    pub(crate) stale: StalePolls,
    /// The number of lagging watches at the last expiry check. See `LAGGING_FROM`.
    lagging: usize,
}

impl Watches {
    /// Returns the number of watches, and the number of lagging watches.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.cursors.len(), self.lagging)
    }

    pub(crate) fn depth(&self) -> Depth {
        Depth::new("watches", self.cursors.len(), with_reserve(WATCHES_MAX))
    }

    /// Returns whether [`Watches::serve`] has left work for the next turn.
    pub(crate) fn has_work(&self) -> bool {
        self.matcher.has_work() || !self.ready.ids.is_empty() || !self.far_behind.ids.is_empty()
    }

    /// Handles a client's poll for the next page of its watch.
    pub(crate) fn poll(
        &mut self,
        poll: &Poll,
        (user, connection): ConnectionKey<'_>,
        deadline: Duration,
        reply: Reply<CallResult>,
        store: &Store<MemoryEngine>,
        now: Duration,
    ) {
        if self.stale.refuses((user, connection), now) {
            return reply(Err(behind()));
        }
        self.follow(store);
        if self.cursors.get(&poll.watcher).is_none_or(|cursor| cursor.span.keys != poll.keys)
            && let Err(error) = self.open(poll, user, now)
        {
            return reply(Err(error));
        }
        let cursor = self.cursors.get_mut(&poll.watcher).expect("the cursor is open");
        // The new poll supersedes any poll of this watch that is still pending.
        cursor.release(now);
        if cursor.given != poll.from {
            cursor.rewind(poll.from, &mut self.matcher);
            cursor.began_in_history = false;
        }
        cursor.began_in_history |= poll.from.revision >= store.history().first();
        cursor.until = deadline.min(now.saturating_add(Duration::from_millis(poll.wait_millis)));
        cursor.previous = poll.previous;
        cursor.reply = Some(reply);
        cursor.connection = connection;
        let is_first = self.ready.ids.is_empty();
        cursor.enqueue(&mut self.ready);
        if is_first {
            self.serve_queues(store.history(), now);
        }
    }

    /// Creates the cursor for a poll, replacing any cursor with the same id.
    fn open(&mut self, poll: &Poll, user: &Tenant, now: Duration) -> Result<(), RequestError> {
        let id = poll.watcher;
        let span = Span::new(poll.watcher, &poll.keys);
        let replaced = self.cursors.get(&id);
        let count = self.pools.count.take(user, 1).ok_or_else(|| {
            RequestError::Busy(format!(
                "this node is already serving {WATCHES_MAX} watches; use another node"
            ))
        })?;
        let bytes = self.pools.key_bytes.take(user, span.bytes()).ok_or_else(|| {
            RequestError::Busy(format!(
                "the keys watched on this node already use {KEY_BYTES_MAX} bytes; watch a common \
                 prefix, or use another node"
            ))
        })?;
        let is_queued = replaced.is_some_and(|cursor| cursor.is_queued);
        self.remove(id, now);
        let cursor =
            Cursor { is_queued, ..Cursor::new(span, user.clone(), [count, bytes], poll.from, now) };
        self.cursors.insert(id, Box::new(cursor));
        Ok(())
    }

    fn remove(&mut self, id: u64, now: Duration) {
        if let Some(mut cursor) = self.cursors.remove(&id) {
            cursor.rewind(cursor.given, &mut self.matcher);
            // A new poll supersedes any poll of this watch that is still pending.
            cursor.release(now);
        }
    }

    /// Passes the changes of a newly applied slot to the matcher. This must be called after every
    /// slot, because the next slot may be a compaction that removes those changes from the history.
    #[inline]
    pub(crate) fn follow_slot(&mut self, store: &Store<MemoryEngine>) {
        if !self.cursors.is_empty() {
            self.follow(store);
        }
    }

    /// Passes new changes to the matcher.
    fn follow(&mut self, store: &Store<MemoryEngine>) {
        let history = store.history();
        let revision = store.revision();
        let seen = self.matcher.seen();
        // After a compaction, keep the changes from the lowest revision that any watch needs.
        self.compacted.follow(history, || {
            let behind = self.cursors.values().filter_map(|it| Some(it.behind()?.revision));
            let unmatched = self.cursors.first_key_value().map(|_| self.matcher.matched() + 1);
            behind.chain(unmatched).min().unwrap_or(u64::MAX)
        });
        if revision == seen {
            return;
        }
        if self.cursors.is_empty() {
            return self.matcher.restart(revision);
        }
        if revision > seen && seen + 1 >= history.first() {
            self.matcher.follow(history, revision);
            return self.wake();
        }
        // The store was replaced by a snapshot, so the matcher has missed some changes. Make every
        // watch read from its own position. A watch that needs the missing changes gets an error.
        let unmatched = Position::at(self.matcher.matched().min(revision) + 1);
        for cursor in self.cursors.values_mut() {
            cursor.progress =
                Progress::Behind(cursor.behind().unwrap_or(cursor.given.max(unmatched)));
            cursor.enqueue(&mut self.ready);
        }
        self.matcher.restart(revision);
        self.queue_early();
    }

    fn queue_early(&mut self) {
        for cursor in self.early.drain(..).filter_map(|id| self.cursors.get(&id)) {
            self.ready.push(cursor);
        }
    }

    /// Queues the watches for which the matcher has found changes.
    fn wake(&mut self) {
        for Hit { id, at } in self.matcher.hits.drain(..) {
            let cursor = self.cursors.get_mut(&id).expect("every indexed id has a cursor");
            cursor.progress = Progress::Behind(cursor.given.max(at));
            if cursor.reply.is_some() {
                cursor.enqueue(&mut self.ready);
            }
        }
        let matched = self.matcher.matched();
        if std::mem::replace(&mut self.early_after, matched) != matched {
            self.queue_early();
        }
    }

    /// Responds to watches that have events, as far as the budgets allow. Called at the end of each
    /// turn.
    pub(crate) fn serve(&mut self, store: Option<&Store<MemoryEngine>>, now: Duration) {
        if self.cursors.is_empty() && !self.has_work() {
            return;
        }
        let Some(store) = store else { return self.drop_some(now) };
        self.follow(store);
        self.matcher.catch_up(store.history());
        self.wake();
        while self.throttle.cooling.first().is_some_and(|(until, _)| *until <= now) {
            let cooled =
                self.throttle.cooling.pop_first().and_then(|(_, id)| self.cursors.get_mut(&id));
            if let Some(cursor) = cooled {
                cursor.enqueue(&mut self.ready);
            }
        }
        self.serve_queues(store.history(), now);
        (self.matcher.budget, self.ready.budget, self.far_behind.budget) = Default::default();
    }

    /// Drops the watches after this node has lost its store. Each call drops only as many as one
    /// turn's budget allows. The clients' next polls are forwarded to a node that has a store.
    fn drop_some(&mut self, now: Duration) {
        let ids: Vec<u64> =
            self.cursors.keys().copied().take(ITERATION_WORK / WATCH_WORK).collect();
        ids.into_iter().for_each(|id| self.remove(id, now));
        if self.cursors.is_empty() {
            let stale = std::mem::take(&mut self.stale);
            *self = Watches { led: self.led, stale, ..Watches::default() };
        }
    }

    fn serve_queues(&mut self, history: &History, now: Duration) {
        // A watch that has not read past this change is far behind.
        let far = history.len().checked_sub(NEAR_CHANGES_MAX + 1).and_then(|at| history.get(at));
        while let Some(id) = self.ready.next() {
            let Some(cursor) = self.cursors.get(&id) else { continue };
            if cursor.behind().zip(far).is_some_and(|(behind, far)| behind.revision <= far.revision)
            {
                self.far_behind.push(cursor);
            } else {
                let work = self.serve_one(id, history, now);
                self.ready.budget.spend(work);
            }
        }
        while let Some(id) = self.far_behind.next() {
            let work = self.serve_one(id, history, now);
            self.far_behind.budget.spend(work);
        }
    }

    /// Serves one queued watch, and returns the work done.
    fn serve_one(&mut self, id: u64, history: &History, now: Duration) -> usize {
        let Some(cursor) = self.cursors.get_mut(&id) else { return 0 };
        cursor.is_queued = false;
        if cursor.reply.is_none() {
            if cursor.until <= now {
                self.remove(id, now);
            }
        } else if cursor.refusal.is_some() {
            cursor.release(now);
        } else if now < cursor.cooldown_end.min(cursor.until) {
            self.throttle.cooling.extend(cursor.behind().map(|_| (cursor.cooldown_end, id)));
        } else {
            let work = cursor.serve(
                (history, &self.compacted),
                &mut self.matcher,
                &mut self.throttle,
                now,
            );
            // The poll got no response, because its next revision is only partly matched.
            if cursor.reply.is_some() && cursor.behind().is_some() {
                cursor.is_queued = true;
                self.early.push(id);
            }
            return work;
        }
        0
    }

    /// Completes the polls that have timed out, and drops the cursors that are no longer polled.
    pub(crate) fn tick(&mut self, store: &Store<MemoryEngine>, has_leader: bool, now: Duration) {
        if has_leader {
            self.led = now;
        }
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + EXPIRY_INTERVAL;
        self.follow(store);
        self.compacted.expire(now);
        if now > self.led + LEADERLESS_MAX {
            self.refuse(no_leader, now);
        }
        let history = store.history();

        // A watch is lagging if it has not read past the newest change that is older than
        // `LAGGING_FROM`.
        let old = history.partition(|_, change| change.time.0 + LAGGING_FROM < store.time().0);
        let newest_old = old.checked_sub(1).and_then(|index| history.get(index));
        self.lagging = 0;
        for cursor in self.cursors.values_mut() {
            if cursor.reply.is_some()
                && self.stale.refuses((&cursor.tenant, cursor.connection), now)
            {
                cursor.refusal = Some(behind);
                cursor.enqueue(&mut self.ready);
            } else if cursor.until <= now {
                cursor.enqueue(&mut self.ready);
            }
            let next = cursor.behind().zip(newest_old);
            if next.is_some_and(|(at, old)| at.revision <= old.revision) {
                self.lagging += 1;
            }
        }
        self.serve_queues(history, now);
    }

    /// Fails all pending polls with `error`. If this turn's budget runs out, the remaining polls
    /// are queued and fail in later turns.
    pub(crate) fn refuse(&mut self, error: fn() -> RequestError, now: Duration) {
        for cursor in self.cursors.values_mut().filter(|cursor| cursor.reply.is_some()) {
            cursor.refusal = Some(error);
            if self.ready.budget.is_left() {
                self.ready.budget.spend(WATCH_WORK);
                cursor.release(now);
            } else {
                cursor.enqueue(&mut self.ready);
            }
        }
    }
}

fn no_leader() -> RequestError {
    let why = "this node has no leader, so it may miss changes; watch on another node";
    RequestError::NoQuorum(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use paxos_ssh_core::paxos::ballot::ClusterTime;
    use paxos_ssh_core::store::command::{Condition, SessionId};
    use paxos_ssh_core::store::import::Imported;
    use paxos_ssh_core::store::machine::Contents;
    use paxos_ssh_core::store::operation::{Command, Operation};
    use paxos_ssh_core::store::range::{Item, KeyRange};
    use paxos_ssh_core::store::request::Request;
    use paxos_ssh_core::store::txn::{Op, Txn};
    use paxos_ssh_core::store::upkeep::Upkeep;
    use std::sync::Mutex;

    /// A fixture with several watches on one key. After each response, the fixture records the
    /// events and immediately polls that watch again.
    struct Fixture {
        store: Store<MemoryEngine>,
        watches: Watches,
        responses: Arc<Mutex<Vec<(u64, Events)>>>,
        seen: Vec<Vec<u64>>,
        /// The tenant used for subsequent polls.
        tenant: Tenant,
        now: Duration,
    }

    impl Fixture {
        fn new(watchers: u64) -> Fixture {
            let store = Store::new(MemoryEngine::default()).begin_anew(4);
            let (watches, responses, tenant, now) = Default::default();
            let seen = vec![Vec::new(); watchers as usize];
            let mut fixture = Fixture { store, watches, responses, seen, tenant, now };
            fixture.apply(SessionId::NONE, Operation::OpenSession { nonce: 1 });
            (0..watchers).for_each(|watcher| fixture.poll(watcher, Position::at(1)));
            fixture
        }

        fn apply(&mut self, session: SessionId, operation: Operation) {
            let slot = self.store.applied().next();
            let principal = String::new();
            let sequence = slot.0;
            let acknowledged_below = slot.0;
            let request_id = None;
            let command = Command {
                session,
                sequence,
                acknowledged_below,
                principal,
                requester: None,
                request_id,
                operation,
            };
            let contents = Contents { command: Some(command), ..Contents::default() };
            self.store.apply_slot(slot, ClusterTime(0), &contents);
        }

        fn poll(&mut self, watcher: u64, from: Position) {
            self.poll_keys(watcher, KeyRange::key("k"), from);
        }

        fn poll_keys(&mut self, watcher: u64, keys: KeyRange, from: Position) {
            let responses = Arc::clone(&self.responses);
            let reply = Box::new(move |response| {
                let Ok(Ok(Response::Events(page))) = response else { panic!("{response:?}") };
                responses.lock().unwrap().push((watcher, page));
            });
            let poll = Poll { watcher, keys, from, previous: false, wait_millis: 600_000 };
            self.watches.poll(
                &poll,
                (&self.tenant, 0),
                Duration::MAX,
                reply,
                &self.store,
                self.now,
            );
        }

        /// Advances time by one millisecond, and returns the number of responses.
        fn step(&mut self, has_write: bool) -> usize {
            self.now += Duration::from_millis(1);
            if has_write {
                let key = "k".into();
                let value = Bytes::new();
                let condition = Condition::Always;
                self.apply(SessionId(1), Operation::put(key, value, condition));
            }
            self.watches.serve(Some(&self.store), self.now);
            let responses = std::mem::take(&mut *self.responses.lock().unwrap());
            for (watcher, page) in &responses {
                self.seen[*watcher as usize].extend(page.events.iter().map(|event| event.revision));
                self.poll(*watcher, page.next);
            }
            responses.len()
        }
    }

    #[test]
    fn a_few_watches_get_each_event_at_once() {
        let mut fixture = Fixture::new(2);
        assert!((0..200).all(|_| fixture.step(true) == 2));
    }

    #[test]
    fn many_busy_watches_get_all_events_in_fewer_answers() {
        let mut fixture = Fixture::new(100);
        let responses: usize = (0..200).map(|_| fixture.step(true)).sum();
        assert!(responses < 100 * 200 / 10, "{responses}");
        (0..COOLDOWN_MAX.as_millis()).for_each(|_| _ = fixture.step(false));
        assert!(fixture.seen.iter().all(|seen| seen.iter().copied().eq(1..=200)));
    }

    fn compact(fixture: &mut Fixture) {
        apply_upkeep(fixture, Upkeep::Compact(fixture.store.revision() + 1));
    }

    fn apply_upkeep(fixture: &mut Fixture, upkeep: Upkeep) {
        let slot = fixture.store.applied().next();
        let contents = Contents { upkeep: Some(upkeep), ..Default::default() };
        fixture.store.apply_slot(slot, ClusterTime(0), &contents);
        fixture.watches.follow_slot(&fixture.store);
        fixture.store.free_history();
    }

    #[test]
    fn events_that_are_held_back_survive_compactions() {
        for every in [1, 2, 7, 50] {
            let mut fixture = Fixture::new(100);
            for write in 1..=200 {
                fixture.step(true);
                if write % every == 0 {
                    compact(&mut fixture);
                }
            }
            (0..200).for_each(|_| _ = fixture.step(false));
            assert!(fixture.seen.iter().all(|seen| seen.iter().copied().eq(1..=200)), "{every}");
        }
    }

    #[test]
    fn compacted_events_are_neither_for_new_watches_nor_for_slow_clients() {
        let mut fixture = Fixture::new(2);
        fixture.apply(SessionId(1), Operation::put("k".into(), Bytes::new(), Condition::Always));
        fixture.watches.serve(Some(&fixture.store), fixture.now);
        fixture.apply(SessionId(1), Operation::put("k".into(), Bytes::new(), Condition::Always));
        fixture.watches.follow_slot(&fixture.store);
        compact(&mut fixture);
        let mut is_served = |watcher, seconds| {
            let now = Duration::from_secs(seconds);
            let (reply, result) = std::sync::mpsc::channel();
            let keys = KeyRange::key("k");
            let from = Position::at(2);
            let poll = Poll { watcher, keys, from, previous: false, wait_millis: 0 };
            let reply = Box::new(move |it| reply.send(matches!(it, Ok(Ok(_)))).unwrap());
            fixture.watches.tick(&fixture.store, true, now);
            fixture.watches.poll(
                &poll,
                (&fixture.tenant, 0),
                Duration::MAX,
                reply,
                &fixture.store,
                now,
            );
            result.try_recv().unwrap()
        };
        assert_eq!([is_served(0, 1), is_served(9, 1), is_served(1, 3)], [true, false, false]);
    }

    #[test]
    fn a_watch_is_cancelled_by_changes_that_events_cannot_describe() {
        let item = Item::new("k".into(), Bytes::new(), 5, 5, 1, None);
        let import = Request::Import(Imported::new(9, true, Vec::new(), vec![item]).into());
        let changes: [&dyn Fn(&mut Fixture); 2] = [
            &|fixture| fixture.apply(SessionId(1), Operation::Request(import.clone())),
            &|fixture| apply_upkeep(fixture, Upkeep::RevisionJump(9)),
        ];
        for change in changes {
            let mut fixture = Fixture::new(0);
            let (reply, result) = std::sync::mpsc::channel();
            let keys = KeyRange::key("k");
            let from = Position::at(1);
            let poll = Poll { watcher: 0, keys, from, previous: false, wait_millis: 1000 };
            let reply = Box::new(move |it| reply.send(format!("{it:?}")).unwrap());
            fixture.watches.poll(
                &poll,
                (&fixture.tenant, 0),
                Duration::MAX,
                reply,
                &fixture.store,
                fixture.now,
            );
            change(&mut fixture);
            fixture.step(false);
            assert_eq!(result.try_recv().unwrap(), "Ok(Err(Refused(Compacted { oldest: 10 })))");
        }
    }

    /// A fixture with watches on arbitrary ranges, which poll again after each turn.
    struct Crowd {
        fixture: Fixture,
        ranges: Vec<KeyRange>,
        /// For each watch, the keys of the events that it has received.
        got: Vec<Vec<Bytes>>,
        responses: usize,
    }

    fn key(number: usize) -> String {
        format!("k/{number:06}")
    }

    impl Crowd {
        /// Creates a store with `keys` keys, and a quiet watch for each range.
        fn new(keys: usize, ranges: impl Iterator<Item = KeyRange>) -> Crowd {
            let ranges: Vec<KeyRange> = ranges.collect();
            let got = vec![Vec::new(); ranges.len()];
            let mut crowd = Crowd { fixture: Fixture::new(0), ranges, got, responses: 0 };
            for first in (0..keys).step_by(100) {
                let puts = (first..first + 100).map(|number| Op::put(key(number), ""));
                crowd.write(Request::txn(Txn::of(puts.collect())));
            }
            let from = Position::at(crowd.fixture.store.revision() + 1);
            (0..crowd.ranges.len()).for_each(|watcher| crowd.poll(watcher as u64, from));
            crowd.settle();
            crowd
        }

        fn apply(&mut self, contents: &Contents) {
            let Fixture { store, watches, .. } = &mut self.fixture;
            store.apply_slot(store.applied().next(), ClusterTime(0), contents);
            watches.follow(store);
        }

        fn write(&mut self, request: Request) {
            let sequence = self.fixture.store.applied().next().0;
            let command = Command {
                session: SessionId(1),
                sequence,
                acknowledged_below: sequence,
                principal: String::new(),
                request_id: None,
                requester: None,
                operation: Operation::Request(request),
            };
            self.apply(&Contents { command: Some(command), ..Contents::default() });
        }

        fn delete_all(&mut self) {
            self.write(Request::DeleteRange(KeyRange::prefix("k/")));
        }

        fn put(&mut self, key: &str) {
            self.write(Request::txn(Txn::of(vec![Op::put(key, "")])));
        }

        fn poll(&mut self, watcher: u64, from: Position) {
            self.fixture.poll_keys(watcher, self.ranges[watcher as usize].clone(), from);
        }

        /// Runs one turn, and returns the number of events sent.
        fn iterate(&mut self) -> usize {
            self.fixture.now += COOLDOWN_MAX;
            self.fixture.watches.serve(Some(&self.fixture.store), self.fixture.now);
            let responses = std::mem::take(&mut *self.fixture.responses.lock().unwrap());
            for (watcher, page) in &responses {
                self.got[*watcher as usize]
                    .extend(page.events.iter().map(|event| event.key.clone()));
                self.poll(*watcher, page.next);
            }
            self.responses += responses.len();
            responses.iter().map(|(_, page)| page.events.len()).sum()
        }

        /// Runs turns until no work is left, and returns the largest number of events sent in one
        /// turn.
        fn settle(&mut self) -> usize {
            let mut most = 0;
            loop {
                let before = self.responses;
                most = most.max(self.iterate());
                if self.responses == before && !self.fixture.watches.has_work() {
                    return most;
                }
            }
        }
    }

    #[test]
    fn many_woken_watches_are_served_over_several_turns() {
        let mut crowd = Crowd::new(1000, (0..100).map(|_| KeyRange::prefix("k/")));
        crowd.delete_all();
        let most = crowd.settle();
        assert!(most <= 10_000, "{most} events in one iteration");
        assert!(crowd.got.iter().all(|got| got.iter().eq(&crowd.got[0]) && got.len() == 1000));
    }

    #[test]
    fn polls_that_arrive_together_are_served_over_several_turns() {
        let mut crowd = Crowd::new(1000, (0..100).map(|_| KeyRange::prefix("k/")));
        (0..100).for_each(|watcher| crowd.poll(watcher, Position::at(1)));
        let responses = std::mem::take(&mut *crowd.fixture.responses.lock().unwrap());
        let events: usize = responses.iter().map(|(_, page)| page.events.len()).sum();
        assert!(events <= 10_000, "{events} events in one iteration");
    }

    #[test]
    fn a_watch_finds_its_few_keys_in_a_large_deletion_with_one_answer() {
        let ten = |first| KeyRange::Between(key(first).into(), key(first + 10).into());
        let mut crowd = Crowd::new(20_000, (0..20_000).step_by(400).map(ten));
        crowd.delete_all();
        crowd.settle();
        assert_eq!(crowd.responses, 50);
        for (got, first) in crowd.got.iter().zip((0..).step_by(400)) {
            assert_eq!(*got, (first..first + 10).map(key).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_quiet_watch_outlives_the_compaction_of_changes_that_are_not_matched_yet() {
        let mut crowd = Crowd::new(20_000, [KeyRange::key("quiet")].into_iter());
        crowd.delete_all();
        for _ in 0..10 {
            crowd.put("other");
            let upkeep = Some(Upkeep::Compact(crowd.fixture.store.revision() + 1));
            crowd.apply(&Contents { upkeep, ..Contents::default() });
            assert_eq!(crowd.fixture.store.history().len(), 0);
        }
        crowd.put("quiet");
        crowd.settle();
        assert_eq!(crowd.got, [["quiet"]]);
    }

    #[test]
    fn a_watch_that_is_up_to_date_does_not_wait_for_those_far_behind() {
        let ranges = (0..100).map(|_| KeyRange::prefix("k/")).chain([KeyRange::key("lock")]);
        let mut crowd = Crowd::new(1000, ranges);
        crowd.delete_all();
        crowd.put("lock");
        crowd.iterate();
        assert!(crowd.got[100] == ["lock"] && crowd.got[..100].iter().any(Vec::is_empty));
    }

    #[test]
    fn the_keys_of_all_watches_are_bounded_and_keep_no_larger_buffer() {
        let mut fixture = Fixture::new(0);
        let buffer = Bytes::from(vec![b'k'; 1 << 20]);
        let refused = Arc::new(Mutex::new(0));
        for watcher in 0..4200 {
            let keys = KeyRange::Prefix(buffer.slice(..4096));
            let from = Position::at(1);
            let poll = Poll { watcher, keys, from, previous: false, wait_millis: 600_000 };
            let refused = Arc::clone(&refused);
            let reply = Box::new(move |response| {
                *refused.lock().unwrap() +=
                    usize::from(matches!(response, Err(RequestError::Busy(_))));
            });
            fixture.watches.poll(
                &poll,
                (&fixture.tenant, 0),
                Duration::MAX,
                reply,
                &fixture.store,
                fixture.now,
            );
        }
        assert_eq!((*refused.lock().unwrap(), buffer.is_unique()), (4200 - 4096, true));
    }

    #[test]
    fn matching_costs_watches_plus_changes() {
        let beside =
            |n| KeyRange::Between(format!("{}a", key(n)).into(), format!("{}b", key(n)).into());
        let ranges = (0..200).map(|_| KeyRange::prefix("k/")).chain((0..1000).map(beside));
        let mut crowd = Crowd::new(2000, ranges);
        crowd.delete_all();
        let Watches { matcher, ready, .. } = &crowd.fixture.watches;
        assert_eq!((matcher.matched(), ready.ids.len()), (crowd.fixture.store.revision(), 200));
        assert!(matcher.budget.0 <= 200 * WATCH_WORK + 2000 * 4, "{}", matcher.budget.0);
    }

    #[test]
    fn one_change_wakes_thousands_of_watches_over_several_turns_and_none_is_missed() {
        let mut crowd = Crowd::new(0, (0..3000).map(|_| KeyRange::prefix("a")));
        crowd.put("a1");
        assert!(crowd.fixture.watches.matcher.has_work());
        for key in ["a2", "a3", "a4"] {
            assert!(crowd.iterate() <= 3000);
            crowd.put(key);
        }
        crowd.settle();
        assert!(crowd.got.iter().all(|got| *got == ["a1", "a2", "a3", "a4"]));
    }

    /// The node examines only a limited number of changes for each response. A watch that scanned
    /// the whole history would need many responses, so the test counts the responses.
    #[test]
    fn watches_that_catch_up_do_not_each_walk_the_history() {
        const KEYS: usize = 70_000;
        let three = |first| KeyRange::Between(key(first).into(), key(first + 3).into());
        let mut crowd = Crowd::new(0, std::iter::empty());
        let written: Vec<usize> = (0..KEYS).map(|number| number * 7919 % KEYS).collect();
        for part in written.chunks(100) {
            crowd.write(Request::txn(Txn::of(
                part.iter().map(|it| Op::put(key(*it), "")).collect(),
            )));
        }
        // While it serves the first rounds, the node builds an index of the history by key. The
        // later rounds check that the index still works after compactions.
        for (round, from) in [1, 1, 1, 150, 400].into_iter().enumerate() {
            crowd.apply(&Contents { upkeep: Some(Upkeep::Compact(from)), ..Contents::default() });
            let watchers = round * 50..(round + 1) * 50;
            let before = crowd.responses;
            for watcher in watchers.clone() {
                crowd.ranges.push(three(watcher * 250));
                crowd.got.push(Vec::new());
                crowd.poll(watcher as u64, Position::at(from));
            }
            crowd.settle();
            assert!(round < 2 || crowd.responses - before <= 50, "{}", crowd.responses - before);
            for watcher in watchers {
                let kept = written[(from as usize - 1) * 100..].iter();
                let wanted = kept.filter(|it| (watcher * 250..watcher * 250 + 3).contains(it));
                assert_eq!(crowd.got[watcher], wanted.map(|it| key(*it)).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn a_tenant_catches_up_before_the_many_watches_of_another() {
        let mut crowd = Crowd::new(1000, std::iter::empty());
        (crowd.ranges, crowd.got) = (vec![KeyRange::prefix("k/"); 3001], vec![Vec::new(); 3001]);
        crowd.fixture.tenant = Tenant::via("sidecar", "noisy");
        (0..3000).for_each(|watcher| crowd.poll(watcher, Position::at(1)));
        crowd.fixture.tenant = Tenant::via("sidecar", "quiet");
        crowd.poll(3000, Position::at(1));
        (0..2).for_each(|_| _ = crowd.iterate());
        assert_eq!(crowd.got[3000].len(), 1000);
    }

    #[test]
    fn a_watch_from_a_later_revision_is_not_woken_before_it() {
        let mut crowd = Crowd::new(0, [KeyRange::prefix("a")].into_iter());
        crowd.poll(0, Position::at(3));
        crowd.fixture.responses.lock().unwrap().clear();
        for key in ["a1", "a2"] {
            crowd.put(key);
            assert!(!crowd.fixture.watches.has_work());
        }
        crowd.put("a3");
        crowd.settle();
        assert_eq!(crowd.got, [["a3"]]);
    }
}
