//! One watch of a stream: its position in the history, its polls, and its events as etcd's.

use super::memory::Charge;
use super::requests::key_value;
use crate::etcd::messages::{self as etcd, KeyValue, WatchCreate};
use crate::recipes::insist;
use crate::sidecar::keys::Through;
use crate::store::events::{Event, Events, Poll, Position};
use crate::store::range::KeyRange;
use crate::store::request::{Request, Response};
use crate::tenants::loans::Loan;
use crate::tenants::pool::{Place, Pool};
use crate::wire::error::Failure;
use crate::wire::rpc::mismatch;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use prost::Message;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a poll waits for an event. A node that hangs is left after about this time.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(4);

/// A client gives each node a third of a request's time.
const POLL_TIMEOUT: Duration = POLL_WAIT.saturating_mul(3);

/// A watch that asks for it gets its progress after this long without a message. etcd's default is
/// ten minutes, and kubeadm sets this.
const NOTIFY_AFTER: Duration = Duration::from_secs(5);

/// A message that may be split ends with the event that takes it beyond this size.
const FRAGMENT_BYTES: usize = 512 << 10;

/// Values of `WatchCreate::filters` and of `Event::kind`.
const NO_PUT: i32 = 0;
const NO_DELETE: i32 = 1;
const DELETE: i32 = 1;

/// The watch's id, its next page, and the turn that it has waited for.
pub(super) type Polled = (i64, Result<Events, Failure>, Option<Place>);

pub(super) struct Watcher {
    poll: Poll,
    /// The first revision that it wants.
    pub(super) start: u64,
    plan: WatchCreate,
    /// The events so far of a revision that is larger than a page.
    partial: Vec<Event>,
    /// Few such revisions are put together at a time.
    pub(super) turn: Option<Place>,
    pub(super) needs_turn: bool,
    polling: Option<AbortHandle>,
    last_message: Instant,
    _place: (Loan, Charge),
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.stop_polling();
    }
}

impl Watcher {
    pub(super) fn new(
        keys: KeyRange,
        start: u64,
        mut plan: WatchCreate,
        place: (Loan, Charge),
    ) -> Watcher {
        // The list may be as long as a request.
        plan.filters =
            [NO_PUT, NO_DELETE].into_iter().filter(|it| plan.filters.contains(it)).collect();
        let (watcher, from, previous) = (rand::random(), Position::at(start), plan.prev_kv);
        Watcher {
            poll: Poll { watcher, keys, from, previous, wait_millis: 0 },
            start,
            plan,
            partial: Vec::new(),
            turn: None,
            needs_turn: false,
            polling: None,
            last_message: Instant::now(),
            _place: place,
        }
    }

    pub(super) fn position(&self) -> Position {
        self.poll.from
    }

    /// All events up to this revision were given out.
    pub(super) fn reached(&self) -> u64 {
        self.poll.from.revision - 1
    }

    fn stop_polling(&mut self) {
        self.polling.take().iter().for_each(AbortHandle::abort);
    }

    /// Asks for the next page, at whichever node answers, in place of the poll before.
    pub(super) fn poll(
        &mut self,
        id: i64,
        wait: Duration,
        cluster: Through,
        turns: &Arc<Pool>,
    ) -> Abortable<BoxFuture<'static, Polled>> {
        let poll = Poll { wait_millis: wait.as_millis() as u64, ..self.poll.clone() };
        let turns = (self.needs_turn && self.turn.is_none()).then(|| Arc::clone(turns));
        let polling = async move {
            let turn = match turns {
                Some(turns) => Some(turns.wait(&cluster.tenant).await),
                None => None,
            };
            let page = match insist(&cluster, Request::Watch(poll), POLL_TIMEOUT).await {
                Ok(Response::Events(page)) => Ok(page),
                other => Err(other.err().unwrap_or_else(mismatch)),
            };
            (id, page, turn)
        };
        let (handle, registration) = AbortHandle::new_pair();
        self.stop_polling();
        self.polling = Some(handle);
        Abortable::new(Box::pin(polling), registration)
    }

    /// Moves past a page, and returns the events of whole revisions, for one message each.
    pub(super) fn take(&mut self, Events { events, next }: Events) -> Vec<Vec<etcd::Event>> {
        self.poll.from = next;
        self.partial.extend(events);
        let whole = self.partial.partition_point(|event| event.revision < next.revision);
        let rest = self.partial.split_off(whole);
        let events = std::mem::replace(&mut self.partial, rest);
        if self.partial.is_empty() {
            (self.turn, self.needs_turn) = (None, false);
        }
        let is_wanted = |event: &Event| {
            !self.plan.filters.contains(if event.item.is_some() { &NO_PUT } else { &NO_DELETE })
        };
        let (mut messages, mut bytes) = (Vec::<Vec<etcd::Event>>::new(), 0);
        for event in events.into_iter().filter(is_wanted).map(translated) {
            if messages.is_empty() || bytes >= FRAGMENT_BYTES {
                messages.push(Vec::new());
                bytes = 0;
            }
            bytes += if self.plan.fragment { event.encoded_len() } else { 0 };
            messages.last_mut().expect("one was added").push(event);
        }
        if !messages.is_empty() {
            self.last_message = Instant::now();
        }
        messages
    }

    /// Whether it has been quiet for long, and wants its progress then.
    pub(super) fn is_due(&mut self) -> bool {
        let is_due = self.plan.progress_notify && self.last_message.elapsed() >= NOTIFY_AFTER;
        if is_due {
            self.last_message = Instant::now();
        }
        is_due
    }
}

fn translated(Event { key, revision, item, previous, .. }: Event) -> etcd::Event {
    let deleted = KeyValue { key, mod_revision: revision.cast_signed(), ..KeyValue::default() };
    etcd::Event {
        kind: if item.is_some() { 0 } else { DELETE },
        kv: Some(item.map_or(deleted, key_value)),
        prev_kv: previous.map(key_value),
    }
}
