//! Decides whether a watch poll continues after a page of events.
//!
//! A poll that carries [`Credit`] (an allowance of pages and bytes) may get several pages. After
//! each page, the channel polls the driver (the node's event loop) again on the client's behalf. It
//! does so only when the page has been handed to the connection. The pages therefore stay in order,
//! and the channel holds at most one for each watch.

use paxos_ssh_core::store::events::Poll;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::wire::error::Failure;
use paxos_ssh_interface::wire::rpc::Credit;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Once a poll is this old, its next page is the last, whatever credit is left. An abandoned watch
/// therefore lasts at most this much longer than it would without credit.
const PUSH_TIME_MAX: Duration = Duration::from_secs(2);

/// A poll with credit.
pub(super) struct Push {
    /// The id of the request, which each page repeats.
    pub(super) id: u64,
    /// The poll for the next page.
    pub(super) poll: Poll,
    /// The timeout for each page.
    pub(super) timeout: Duration,
    credit: Credit,
    started: Instant,
}

/// The request id of each poll with credit on a channel, by watcher ID.
#[derive(Default)]
pub(super) struct Pushes(BTreeMap<u64, u64>);

impl Pushes {
    /// Registers a client's poll, which replaces any earlier poll of the same watcher. Returns
    /// `None` if the poll has no credit.
    pub(super) fn start(
        &mut self,
        id: u64,
        poll: &Poll,
        timeout: Duration,
        credit: Option<Credit>,
    ) -> Option<Box<Push>> {
        self.0.remove(&poll.watcher);
        let credit = credit?;
        self.0.insert(poll.watcher, id);
        Some(Box::new(Push { id, poll: poll.clone(), timeout, credit, started: Instant::now() }))
    }

    pub(super) fn is_replaced(&self, push: &Push) -> bool {
        self.0.get(&push.poll.watcher) != Some(&push.id)
    }

    /// Charges a response of `bytes` to the credit. Returns whether another response will follow.
    pub(super) fn advance(
        &mut self,
        push: &mut Push,
        result: &Result<Response, Failure>,
        bytes: usize,
    ) -> bool {
        if self.is_replaced(push) {
            return false;
        }
        if let Ok(Response::Events(page)) = result
            && !page.events.is_empty()
            && push.started.elapsed() < PUSH_TIME_MAX
            && let Some(credit) = push.credit.after_page(bytes)
        {
            push.credit = credit;
            push.poll.from = page.next;
            return true;
        }
        self.0.remove(&push.poll.watcher);
        false
    }
}
