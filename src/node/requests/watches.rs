//! The watches at a node with a store. Each is a cursor into the history.
//!
//! A client polls for one page at a time, so a slow one holds nothing here but its position. New
//! changes are matched against an index of the watched ranges, and only their watches are woken.
//! The others move on with the history, so a compaction never overtakes a quiet watch.

use crate::disk::engine::MemoryEngine;
use crate::node::state::event::{Answered, Reply, RequestError};
use crate::paxos::depths::Depth;
use crate::store::Store;
use crate::store::events::{Events, Poll, Position};
use crate::store::range::KeyRange;
use crate::store::request::Response;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Watches at one node; each takes about half a kilobyte here.
pub(crate) const WATCHES_MAX: usize = 100_000;

/// How often waits are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A cursor is kept for this long after its last answer: its client is slow, or gone.
const CURSOR_KEPT: Duration = Duration::from_secs(15);

/// A watch lags if its next event is older than this, in nanoseconds of replicated time.
const LAGGING_FROM: u64 = 5_000_000_000;

/// A node that knows no leader for this long sends its watchers elsewhere.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);

/// What one answer counts against the node's time. It takes less; the rest is left to writes.
const ANSWER_COST: Duration = Duration::from_micros(500);

/// Answers that count so much follow each other without a rest.
const BURST: Duration = Duration::from_millis(8);

/// The longest rest of a watch between two answers.
const REST_MAX: Duration = Duration::from_millis(20);

/// Makes many busy watches take their events in larger pages, so that they do not starve writes.
#[derive(Default)]
struct Pace {
    /// Until when the answers so far count.
    spent_until: Duration,
    /// Watches with news, by the end of their rest.
    resting: BTreeSet<(Duration, u64)>,
}

impl Pace {
    /// Counts an answer, and says until when its watch rests.
    fn count_answer(&mut self, now: Duration) -> Duration {
        self.spent_until = (self.spent_until.max(now) + ANSWER_COST).min(now + BURST + REST_MAX);
        self.spent_until.saturating_sub(BURST)
    }
}

struct Cursor {
    id: u64,
    keys: KeyRange,
    previous: bool,
    /// Where the client is.
    given: Position,
    /// Where to read on; none while no change since `given` has matched.
    behind: Option<Position>,
    /// The poll that waits.
    reply: Option<Reply<Answered>>,
    /// When that is answered without events, or else when the cursor is dropped.
    until: Duration,
    /// It gets no events before this time, unless its poll ends sooner.
    rests_until: Duration,
}

impl Cursor {
    fn answer(&mut self, answer: Result<Answered, RequestError>, now: Duration) {
        if let Some(reply) = self.reply.take() {
            self.until = now + CURSOR_KEPT;
            reply(answer);
        }
    }

    /// Tells the client nothing new; it polls again.
    fn release(&mut self, now: Duration) {
        let page = Events { events: Vec::new(), next: self.given };
        self.answer(Ok(Ok(Response::Events(page))), now);
    }

    /// Answers the poll if there are events, or its time is up.
    fn serve(&mut self, store: &Store<MemoryEngine>, pace: &mut Pace, now: Duration) {
        if self.reply.is_none() {
            return;
        }
        if now < self.rests_until.min(self.until) {
            pace.resting.extend(self.behind.map(|_| (self.rests_until, self.id)));
            return;
        }
        let end = Position::at(store.revision() + 1);
        let from = self.behind.unwrap_or(self.given.max(end));
        match store.history().events((&self.keys, self.previous), from, store.revision()) {
            Err(refusal) => self.answer(Ok(Err(refusal.into())), now),
            Ok(page) => {
                self.behind = Some(page.next).filter(|next| *next < end);
                if !page.events.is_empty() && self.behind.is_none() {
                    self.rests_until = pace.count_answer(now);
                }
                if !page.events.is_empty() || self.behind.is_some() || self.until <= now {
                    self.given = page.next;
                    self.answer(Ok(Ok(Response::Events(page))), now);
                }
            }
        }
    }

    /// A change at this revision may be one of its own. Says whether that is news.
    fn wake(&mut self, revision: u64) -> bool {
        let is_news = self.behind.is_none() && revision >= self.given.revision;
        if is_news {
            self.behind = Some(self.given.max(Position::at(revision)));
        }
        is_news
    }
}

/// Finds the watches that may cover a key.
#[derive(Default)]
struct Index {
    /// Those of one key.
    keys: BTreeMap<Bytes, BTreeSet<u64>>,
    /// The others, by the length of their common prefix and then by that prefix.
    prefixes: BTreeMap<usize, BTreeMap<Bytes, BTreeSet<u64>>>,
}

impl Index {
    fn table(&mut self, keys: &KeyRange) -> &mut BTreeMap<Bytes, BTreeSet<u64>> {
        match keys {
            KeyRange::Key(_) => &mut self.keys,
            _ => self.prefixes.entry(keys.common_prefix().len()).or_default(),
        }
    }

    fn insert(&mut self, keys: &KeyRange, id: u64) {
        let prefix = keys.start().slice(..keys.common_prefix().len());
        self.table(keys).entry(prefix).or_default().insert(id);
    }

    fn remove(&mut self, keys: &KeyRange, id: u64) {
        let (table, prefix) = (self.table(keys), keys.common_prefix());
        if table.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            table.remove(prefix);
        }
        if self.prefixes.get(&prefix.len()).is_some_and(BTreeMap::is_empty) {
            self.prefixes.remove(&prefix.len());
        }
    }

    fn candidates(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let tables = self.prefixes.range(..=key.len()).filter(|_| !planted!(PrefixWatchNotWoken));
        let by_prefix = tables.filter_map(move |(length, table)| table.get(&key[..*length]));
        self.keys.get(key).into_iter().chain(by_prefix).flatten().copied()
    }
}

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct Watches {
    cursors: BTreeMap<u64, Cursor>,
    index: Index,
    /// The changes up to this revision were matched.
    matched: u64,
    /// Cursors with news.
    woken: Vec<u64>,
    pace: Pace,
    next_look: Duration,
    /// When this node last knew a leader.
    led: Duration,
    lagging: usize,
}

impl Watches {
    /// How many watches there are, and how many of them lag.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.cursors.len(), self.lagging)
    }

    pub(crate) fn depth(&self) -> Depth {
        Depth::new("watches", self.cursors.len(), WATCHES_MAX)
    }

    /// A client asks for the next page of its watch.
    pub(crate) fn poll(
        &mut self,
        poll: &Poll,
        (deadline, reply): (Duration, Reply<Answered>),
        store: &Store<MemoryEngine>,
        now: Duration,
    ) {
        self.follow(store);
        let (id, given) = (poll.watcher, poll.from);
        if self.cursors.get(&id).is_some_and(|cursor| cursor.keys != poll.keys) {
            self.remove(id, now);
        }
        if !self.cursors.contains_key(&id) {
            if self.cursors.len() >= WATCHES_MAX {
                let why = format!("this node serves {WATCHES_MAX} watches already; use another");
                return reply(Err(RequestError::Busy(why)));
            }
            self.index.insert(&poll.keys, id);
        }
        let cursor = self.cursors.entry(id).or_insert_with(|| {
            let (keys, behind) = (poll.keys.clone(), Some(given));
            let (previous, reply, until, rests_until) = (false, None, now, now);
            Cursor { id, keys, previous, given, behind, reply, until, rests_until }
        });
        cursor.release(now);
        if cursor.given != given {
            (cursor.given, cursor.behind) = (given, Some(given));
        }
        cursor.until = deadline.min(now.saturating_add(Duration::from_millis(poll.wait_millis)));
        (cursor.previous, cursor.reply) = (poll.previous, Some(reply));
        cursor.serve(store, &mut self.pace, now);
    }

    fn remove(&mut self, id: u64, now: Duration) {
        if let Some(mut cursor) = self.cursors.remove(&id) {
            self.index.remove(&cursor.keys, id);
            cursor.release(now);
        }
    }

    /// Matches the changes that are new. It comes after each slot, so before their compaction.
    pub(crate) fn follow(&mut self, store: &Store<MemoryEngine>) {
        let first = std::mem::replace(&mut self.matched, store.revision()) + 1;
        if self.cursors.is_empty() || first > store.revision() {
            return;
        }
        let history = store.history();
        if first < history.first() {
            // Changes went by unseen, in a snapshot. Those who needed them are told so.
            for (id, cursor) in &mut self.cursors {
                cursor.behind.get_or_insert(cursor.given.max(Position::at(first)));
                self.woken.push(*id);
            }
            return;
        }
        for change in history.from(history.index_of(first)) {
            for id in self.index.candidates(&change.key) {
                let cursor = self.cursors.get_mut(&id).expect("the index has only cursors");
                if cursor.keys.contains(&change.key) && cursor.wake(change.revision) {
                    self.woken.push(id);
                }
            }
        }
    }

    /// At the end of a batch: answers the watches with news.
    pub(crate) fn serve(&mut self, store: Option<&Store<MemoryEngine>>, now: Duration) {
        let Some(store) = store else {
            // Their next polls are passed on to a node with a store.
            while let Some(id) = self.cursors.keys().next().copied() {
                self.remove(id, now);
            }
            return;
        };
        self.follow(store);
        while self.pace.resting.first().is_some_and(|(until, _)| *until <= now) {
            self.woken.extend(self.pace.resting.pop_first().map(|(_, id)| id));
        }
        for id in self.woken.drain(..) {
            if let Some(cursor) = self.cursors.get_mut(&id) {
                cursor.serve(store, &mut self.pace, now);
            }
        }
    }

    /// Ends the polls whose time is up, and forgets the watches of clients that are gone.
    pub(crate) fn tick(&mut self, store: &Store<MemoryEngine>, has_leader: bool, now: Duration) {
        if has_leader {
            self.led = now;
        }
        if now < self.next_look {
            return;
        }
        self.next_look = now + LOOK_EVERY;
        self.follow(store);
        if now > self.led + LEADERLESS_MAX {
            self.refuse(no_leader, now);
        }
        let (history, mut gone) = (store.history(), Vec::new());
        self.lagging = 0;
        for (id, cursor) in &mut self.cursors {
            match (cursor.until <= now, &cursor.reply) {
                (true, Some(_)) => cursor.serve(store, &mut self.pace, now),
                (true, None) => gone.push(*id),
                (false, _) => {}
            }
            let next = cursor.behind.and_then(|behind| history.get(history.index_at(behind)));
            let lags = next.is_some_and(|next| next.time.0 + LAGGING_FROM < store.time().0);
            self.lagging += usize::from(lags);
        }
        gone.into_iter().for_each(|id| self.remove(id, now));
    }

    /// Ends all polls.
    pub(crate) fn refuse(&mut self, error: fn() -> RequestError, now: Duration) {
        let waiting = self.cursors.values_mut().filter(|cursor| cursor.reply.is_some());
        waiting.for_each(|cursor| cursor.answer(Err(error()), now));
    }
}

fn no_leader() -> RequestError {
    let why = "this node knows no leader, so it may miss changes; watch at another node";
    RequestError::NoQuorum(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::ClusterTime;
    use crate::store::command::{Command, Condition, Operation, SessionId};
    use std::sync::{Arc, Mutex};

    /// Watches of one key that poll again at once, and the events that each has got.
    struct Rig {
        store: Store<MemoryEngine>,
        watches: Watches,
        answers: Arc<Mutex<Vec<(u64, Events)>>>,
        seen: Vec<Vec<u64>>,
        now: Duration,
    }

    impl Rig {
        fn new(watchers: u64) -> Rig {
            let store = Store::new(MemoryEngine::default()).begin_anew(4);
            let (watches, answers, now) = Default::default();
            let seen = vec![Vec::new(); watchers as usize];
            let mut rig = Rig { store, watches, answers, seen, now };
            rig.apply(SessionId::NONE, Operation::OpenSession { nonce: 1 });
            (0..watchers).for_each(|watcher| rig.poll(watcher, Position::at(1)));
            rig
        }

        fn apply(&mut self, session: SessionId, operation: Operation) {
            let (slot, principal) = (self.store.applied().next(), String::new());
            let (sequence, acknowledged_below, request_id) = (slot.0, slot.0, None);
            let command =
                Command { session, sequence, acknowledged_below, principal, request_id, operation };
            self.store.apply(slot, ClusterTime(0), Some(&command));
        }

        fn poll(&mut self, watcher: u64, from: Position) {
            let (keys, answers) = (KeyRange::key("k"), Arc::clone(&self.answers));
            let reply = Box::new(move |answer| {
                let Ok(Ok(Response::Events(page))) = answer else { panic!("{answer:?}") };
                answers.lock().unwrap().push((watcher, page));
            });
            let poll = Poll { watcher, keys, from, previous: false, wait_millis: 60_000 };
            self.watches.poll(&poll, (Duration::MAX, reply), &self.store, self.now);
        }

        /// One millisecond. Returns the number of answers in it.
        fn step(&mut self, has_write: bool) -> usize {
            self.now += Duration::from_millis(1);
            if has_write {
                let (key, value, condition) = ("k".into(), Bytes::new(), Condition::Always);
                self.apply(SessionId(1), Operation::Put { key, value, condition });
            }
            self.watches.serve(Some(&self.store), self.now);
            let answers = std::mem::take(&mut *self.answers.lock().unwrap());
            for (watcher, page) in &answers {
                self.seen[*watcher as usize].extend(page.events.iter().map(|event| event.revision));
                self.poll(*watcher, page.next);
            }
            answers.len()
        }
    }

    #[test]
    fn a_few_watches_get_each_event_at_once() {
        let mut rig = Rig::new(2);
        assert!((0..200).all(|_| rig.step(true) == 2));
    }

    #[test]
    fn many_busy_watches_get_all_events_in_fewer_answers() {
        let mut rig = Rig::new(100);
        let answers: usize = (0..200).map(|_| rig.step(true)).sum();
        assert!(answers < 100 * 200 / 10, "{answers}");
        (0..REST_MAX.as_millis()).for_each(|_| _ = rig.step(false));
        assert!(rig.seen.iter().all(|seen| seen.iter().copied().eq(1..=200)));
    }
}
