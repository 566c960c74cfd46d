//! Serves watch polls from the pages that a node pushes.
//!
//! Callers poll for one page at a time. A watch is *busy* if its last page had events. When a busy
//! watch polls for the following page, the request carries [`CREDIT`], and the node sends pages as
//! they become ready. Further polls take those pages without sending a request. When the last page
//! has been taken, the next poll grants new credit. Idle watches and single polls grant none.
//!
//! A page goes only to a poll that starts exactly where the previous page ended. It is always safe
//! to forget a watch and its pages, because the caller's next poll states its position.

use super::{GRACE, PendingCall, RpcResult};
use paxos_ssh_interface::wire::client_request::{Event, Events, Poll, Response};
use paxos_ssh_interface::wire::rpc::{Credit, is_continued};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// How much a node may send in response to one poll.
const CREDIT: Credit = Credit { pages: 32, bytes: 256 << 10 };

/// The maximum number of busy watches per channel. Further watches request each page.
const WATCHES_MAX: usize = 4096;

/// The limit on the unread pages of a channel. A watch whose page does not fit is forgotten.
const UNREAD_BYTES_MAX: usize = 4 << 20;

/// A watch that is not polled for this long is forgotten at the next check. The checks are at most
/// this far apart.
pub(super) const UNUSED_MAX: Duration = Duration::from_secs(15);

type Waiting = BTreeMap<u64, PendingCall>;

/// How a call gets its response.
pub(super) enum Source {
    /// The caller must send its request, with this credit.
    Request(Option<Credit>),
    /// The response to an earlier request completes the call.
    Pushed,
}

#[derive(Debug)]
struct Watch {
    /// The poll that continues after the last page that a caller was given.
    next: Poll,
    /// The id of the request with credit, until its last response arrives.
    request: Option<u64>,
    /// Whether `request` has had a response. Until then, the request may never have been sent,
    /// because its caller may have been cancelled.
    is_confirmed: bool,
    /// The longest time that the node waits before it sends the next page.
    wait: Duration,
    /// The id of the latest call, which may have completed or been cancelled.
    caller: Option<u64>,
    /// The responses that no caller has taken, and their sizes.
    unread: VecDeque<(RpcResult, usize)>,
    /// When the watch became busy, or a caller last received one of its pages.
    used: Instant,
}

impl Watch {
    /// Returns the call that is waiting for this watch's next page, if any.
    fn waiter<'a>(&self, waiting: &'a mut Waiting) -> Option<&'a mut PendingCall> {
        waiting.get_mut(&self.caller?).filter(|call| call.reply.is_none())
    }

    /// Gives a response to `call`. Returns whether the watch is still busy.
    fn deliver(&mut self, result: RpcResult, call: &mut PendingCall) -> bool {
        let next = events_of(&result).map(|page| page.next);
        if let Some(position) = next {
            self.next.from = position;
        }
        self.caller = None;
        self.used = Instant::now();
        call.reply(result);
        next.is_some()
    }
}

/// Returns the page in `result`, if it has events.
fn events_of(result: &RpcResult) -> Option<&Events> {
    match result {
        Ok(Response::Events(page)) if !page.events.is_empty() => Some(page),
        _ => None,
    }
}

/// The busy watches of a channel.
#[derive(Debug, Default)]
pub(super) struct BusyWatches {
    /// Whether the server's greeting offers to push pages.
    pub(super) is_offered: bool,
    by_watcher: BTreeMap<u64, Box<Watch>>,
    /// The watcher ID for each `Watch::request`.
    by_request: BTreeMap<u64, u64>,
    unread_bytes: usize,
}

impl BusyWatches {
    /// Notes the result of a poll. Returns whether the watch has become busy.
    pub(super) fn note(&mut self, poll: &Poll, result: &RpcResult) -> bool {
        let may_add =
            self.is_offered && poll.wait_millis > 0 && !self.by_watcher.contains_key(&poll.watcher);
        if !may_add {
            return false;
        }
        let Some(page) = events_of(result) else { return false };
        if self.by_watcher.len() >= WATCHES_MAX && !self.evict_near(poll.watcher) {
            return false;
        }
        let watch = Watch {
            next: Poll { from: page.next, ..poll.clone() },
            request: None,
            is_confirmed: false,
            wait: Duration::ZERO,
            caller: None,
            unread: VecDeque::new(),
            used: Instant::now(),
        };
        self.by_watcher.insert(poll.watcher, Box::new(watch));
        true
    }

    /// Tries to evict one unused watch, and returns whether it did. A client that waits for a lock,
    /// for example, abandons its watch after a single page. Only the watch whose ID follows
    /// `watcher` is considered. Watcher IDs are random, so this is a random choice.
    fn evict_near(&mut self, watcher: u64) -> bool {
        let candidate = self.by_watcher.range(watcher..).chain(&self.by_watcher).next();
        let unused = candidate.filter(|(_, it)| it.request.is_none() && it.unread.is_empty());
        let Some((&id, _)) = unused else { return false };
        self.by_watcher.remove(&id).is_some()
    }

    /// Decides how the poll with the call ID `id` gets its page: from the unread pages, from the
    /// next page that the node pushes, or with a request of its own. The call is already in
    /// `waiting`.
    pub(super) fn poll(
        &mut self,
        id: u64,
        poll: &Poll,
        timeout: Duration,
        waiting: &mut Waiting,
    ) -> Source {
        let Some(watch) = self.by_watcher.get_mut(&poll.watcher) else {
            return Source::Request(None);
        };
        if watch.next == *poll && watch.waiter(waiting).is_none() {
            if let Some((result, bytes)) = watch.unread.pop_front() {
                self.unread_bytes -= bytes;
                let call = waiting.get_mut(&id).expect("only its caller removes a call");
                if !watch.deliver(result, call) {
                    self.forget(poll.watcher, waiting);
                }
                return Source::Pushed;
            }
            if watch.request.is_none() {
                watch.request = Some(id);
                watch.caller = Some(id);
                watch.is_confirmed = false;
                watch.wait = timeout.min(Duration::from_millis(poll.wait_millis));
                self.by_request.insert(id, poll.watcher);
                return Source::Request(Some(CREDIT));
            }
            // The next page must be due within this call's timeout. Callers compute their timeouts
            // from deadlines, so allow for a small difference.
            if watch.is_confirmed && watch.wait.saturating_sub(timeout) <= GRACE / 10 {
                watch.caller = Some(id);
                return Source::Pushed;
            }
        }
        self.forget(poll.watcher, waiting);
        Source::Request(None)
    }

    /// Returns the watcher ID of the request `id`, if that request has credit.
    pub(super) fn watcher_of(&self, id: u64) -> Option<u64> {
        self.by_request.get(&id).copied()
    }

    /// Delivers or stores a response for a watcher that `watcher_of` has returned.
    pub(super) fn receive(
        &mut self,
        watcher: u64,
        result: RpcResult,
        body: &[u8],
        waiting: &mut Waiting,
    ) {
        let watch = self.by_watcher.get_mut(&watcher).expect("every request has a watch");
        watch.is_confirmed = true;
        // The last response to a request ends its credit.
        if let Some(id) = watch.request.take_if(|_| !is_continued(body)) {
            self.by_request.remove(&id);
        }
        let is_kept = if let Some(call) = watch.waiter(waiting) {
            watch.deliver(result, call)
        } else if result.is_err() {
            // No call is waiting, so discard the error but keep the watch. The error may be
            // outdated by the time of the next poll, which can send a new request.
            true
        } else {
            let events = events_of(&result).map_or(0, |page| page.events.len());
            let bytes = size_of::<RpcResult>() + body.len() + events * size_of::<Event>();
            watch.unread.push_back((result, bytes));
            self.unread_bytes += bytes;
            self.unread_bytes <= UNREAD_BYTES_MAX
        };
        if !is_kept {
            self.forget(watcher, waiting);
        }
    }

    /// Drops a watch. A waiting call gets an empty page, as it does when a node replaces a poll.
    fn forget(&mut self, watcher: u64, waiting: &mut Waiting) {
        let Some(watch) = self.by_watcher.remove(&watcher) else { return };
        self.unread_bytes -= watch.unread.iter().map(|(_, bytes)| bytes).sum::<usize>();
        if let Some(id) = watch.request {
            self.by_request.remove(&id);
        }
        if let Some(call) = watch.waiter(waiting) {
            call.reply(Ok(Response::Events(Events { events: Vec::new(), next: watch.next.from })));
        }
    }

    /// Forgets the watches that are not being polled. Returns the time of the next check.
    pub(super) fn expire(&mut self, now: Instant, waiting: &mut Waiting) -> Option<Instant> {
        let old = self.by_watcher.values().filter(|watch| watch.used + UNUSED_MAX <= now);
        let unused = old.filter(|watch| watch.waiter(waiting).is_none());
        for watcher in unused.map(|watch| watch.next.watcher).collect::<Vec<_>>() {
            self.forget(watcher, waiting);
        }
        (!self.by_watcher.is_empty()).then(|| now + UNUSED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Item;
    use paxos_ssh_interface::wire::client_request::{KeyRange, Position};

    fn page() -> Response {
        let event = Event::put(Item::new("k".into(), "v".into(), 1, 1, 1, None));
        Response::Events(Events { events: vec![event], next: Position::at(2) })
    }

    fn poll(watcher: u64) -> Poll {
        let keys = KeyRange::prefix("k");
        let from = Position::at(2);
        Poll { watcher, keys, from, previous: false, wait_millis: 1 }
    }

    #[test]
    fn watches_that_ended_after_one_page_leave_room_for_new_watches() {
        let mut watches = BusyWatches { is_offered: true, ..BusyWatches::default() };
        for watcher in 0..2 * WATCHES_MAX as u64 {
            assert!(watches.note(&poll(watcher), &Ok(page())));
        }
        assert_eq!(watches.by_watcher.len(), WATCHES_MAX);
    }

    #[test]
    fn abandoned_watches_are_bounded_and_expire() {
        for bytes in [0, 100_000] {
            let mut watches = BusyWatches { is_offered: true, ..BusyWatches::default() };
            let waiting = &mut Waiting::new();
            let body = vec![0; bytes];
            for watcher in 0..2 * WATCHES_MAX as u64 {
                let poll = poll(watcher);
                watches.note(&poll, &Ok(page()));
                watches.poll(watcher, &poll, GRACE, waiting);
                if let Some(watcher) = watches.watcher_of(watcher).filter(|id| id.is_multiple_of(2))
                {
                    watches.receive(watcher, Ok(page()), &body, waiting);
                }
                assert!(watches.by_watcher.len() <= WATCHES_MAX);
                assert!(watches.unread_bytes <= UNREAD_BYTES_MAX);
            }
            assert!(watches.unread_bytes > 0 && !watches.by_request.is_empty());
            assert_eq!(watches.expire(Instant::now() + UNUSED_MAX, waiting), None);
            assert_eq!((watches.unread_bytes, watches.by_request.len()), (0, 0));
        }
    }
}
