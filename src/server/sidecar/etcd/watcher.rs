//! A single etcd watch. It tracks its position in the store's history, long-polls the cluster for
//! pages of events, and converts the events to etcd's format.
//!
//! A revision with many events can span several pages. The watch buffers all of those pages before
//! it sends the events to the client. To limit memory usage, a watch must acquire one of a few
//! shared permits before it buffers such a revision.

use super::memory::Charge;
use super::requests::key_value;
use crate::etcd::messages::{self as etcd, KeyValue, WatchCreate};
use crate::sidecar::keys::ClusterHandle;
use crate::tenants::pool::{Permit, Pool};
use crate::tenants::revocable::RevocablePermit;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use paxos_ssh_core::store::events::{Event, Events, Poll, Position};
use paxos_ssh_core::store::range::KeyRange;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::recipes::origin::Origin;
use paxos_ssh_interface::recipes::retry_request;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc::mismatch;
use prost::Message;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a node keeps a poll open while there are no events. If the node hangs, the watch
/// switches to another node after about this time.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(4);

/// The total timeout of a poll, including retries. The sidecar tries another node once a third of
/// this time has passed without a response, but not before the poll's wait has ended.
const POLL_TIMEOUT: Duration = POLL_WAIT.saturating_mul(3);

/// How long a watch with `progress_notify` stays idle before it gets a progress notification.
/// etcd's default is ten minutes; five seconds is the value that kubeadm configures.
const NOTIFY_AFTER: Duration = Duration::from_secs(5);

/// The size at which a response is split into several messages, if the client has set the watch's
/// `fragment` option.
const FRAGMENT_BYTES: usize = 512 << 10;

/// Values of `WatchCreate::filters` and of `Event::kind`.
const NO_PUT: i32 = 0;
const NO_DELETE: i32 = 1;
const DELETE: i32 = 1;

/// The result of a poll. The fields are the watch's ID, the next page of events, and an optional
/// permit. The permit is present if the poll acquired it in order to buffer a multi-page revision.
pub(super) type Polled = (i64, Result<Events, Failure>, Option<Permit>);

pub(super) struct Watcher {
    poll: Poll,
    /// The cluster in which the watch began. Its revisions mean nothing in another cluster.
    origin: Origin,
    /// The revision at which the watch starts.
    pub(super) start: u64,
    /// The options from the client's request to create the watch.
    plan: WatchCreate,
    /// The events collected so far for a revision that spans several pages.
    partial: Vec<Event>,
    /// The permit to collect a multi-page revision. Only a few watches may do so at the same time.
    pub(super) permit: Option<Permit>,
    /// Whether the next poll must first acquire `permit`.
    pub(super) needs_permit: bool,
    polling: Option<AbortHandle>,
    last_message: Instant,
    _resources: (RevocablePermit, Charge),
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
        origin: Origin,
        mut plan: WatchCreate,
        resources: (RevocablePermit, Charge),
    ) -> Watcher {
        // Remove duplicate and unknown filters. The list stays in memory for the life of the watch,
        // and a client could send a very long one.
        plan.filters =
            [NO_PUT, NO_DELETE].into_iter().filter(|it| plan.filters.contains(it)).collect();
        let watcher = rand::random();
        let from = Position::at(start);
        let previous = plan.prev_kv;
        Watcher {
            poll: Poll { watcher, keys, from, previous, wait_millis: 0 },
            origin,
            start,
            plan,
            partial: Vec::new(),
            permit: None,
            needs_permit: false,
            polling: None,
            last_message: Instant::now(),
            _resources: resources,
        }
    }

    pub(super) fn keys(&self) -> KeyRange {
        self.poll.keys.clone()
    }

    pub(super) fn position(&self) -> Position {
        self.poll.from
    }

    /// Returns the revision up to which all events have been delivered.
    pub(super) fn reached(&self) -> u64 {
        self.poll.from.revision - 1
    }

    fn stop_polling(&mut self) {
        if let Some(polling) = self.polling.take() {
            polling.abort();
        }
    }

    /// Cancels the previous poll, and returns a future that fetches the next page from any
    /// available node.
    pub(super) fn poll(
        &mut self,
        id: i64,
        wait: Duration,
        cluster: ClusterHandle,
        permits: &Arc<Pool>,
    ) -> Abortable<BoxFuture<'static, Polled>> {
        let poll = Poll { wait_millis: wait.as_millis() as u64, ..self.poll.clone() };
        let permits = (self.needs_permit && self.permit.is_none()).then(|| Arc::clone(permits));
        let origin = self.origin;
        let polling = async move {
            let permit = match permits {
                Some(permits) => Some(permits.wait(&cluster.tenant).await),
                None => None,
            };
            let page = match retry_request(&cluster, Request::Watch(poll), POLL_TIMEOUT).await {
                Ok(Response::Events(page)) => Ok(page),
                other => Err(other.err().unwrap_or_else(mismatch)),
            };
            (id, origin.check(&cluster, page), permit)
        };
        let (handle, registration) = AbortHandle::new_pair();
        self.stop_polling();
        self.polling = Some(handle);
        Abortable::new(Box::pin(polling), registration)
    }

    /// Processes a page of events, and advances the watch's position. Returns the events of the
    /// revisions that have now been received completely. Each inner vector becomes one message to
    /// the client.
    pub(super) fn take(&mut self, Events { events, next }: Events) -> Vec<Vec<etcd::Event>> {
        self.poll.from = next;
        self.partial.extend(events);
        let whole = self.partial.partition_point(|event| event.revision < next.revision);
        let rest = self.partial.split_off(whole);
        let events = std::mem::replace(&mut self.partial, rest);
        if self.partial.is_empty() {
            self.permit = None;
            self.needs_permit = false;
        }

        let is_wanted = |event: &Event| {
            !self.plan.filters.contains(if event.item.is_some() { &NO_PUT } else { &NO_DELETE })
        };
        let mut messages = Vec::<Vec<etcd::Event>>::new();
        let mut bytes = 0;
        for event in events.into_iter().filter(is_wanted).map(translated) {
            if messages.is_empty() || bytes >= FRAGMENT_BYTES {
                messages.push(Vec::new());
                bytes = 0;
            }
            bytes += if self.plan.fragment { event.encoded_len() } else { 0 };
            messages.last_mut().expect("a message was added above").push(event);
        }
        if !messages.is_empty() {
            self.last_message = Instant::now();
        }
        messages
    }

    /// Returns whether a periodic progress notification is due, and restarts the timer if so.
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
