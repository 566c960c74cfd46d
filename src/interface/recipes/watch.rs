//! Watches keys for changes, and reads keys page by page at one revision.
//!
//! A watch is a series of long polls. Its only state is a position in the change history, which is
//! the same on every node, so the watch can continue on any node.

use super::origin::Origin;
use super::{KvClient, is_transient, pause, retry_request, txn};
use crate::command::words::recipe::WatchPlan;
use crate::wire::client_request::{
    ClientRequest, Detail, Event, Item, KeyRange, Op, OpResult, Poll, Position, RangeRead, Request,
    Response, Txn,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use bytes::Bytes;
use std::time::Duration;

/// How long a node holds a poll open if there are no events. During this time, the client cannot
/// tell an idle node from a hung node. Failover from a hung node therefore takes about this long.
const POLL_WAIT: Duration = Duration::from_secs(10);

/// The number of keys per page. A node can read this many without offloading the work to another
/// thread.
const PAGE_KEYS: u64 = 1024;

/// A cursor over the changes to a key range.
#[derive(Debug, Clone)]
pub(crate) struct WatchCursor {
    poll: Poll,
    origin: Origin,
}

impl WatchCursor {
    /// Creates a cursor without a position. Call [`WatchCursor::skip_to`] before polling it.
    /// `previous` is whether events include the key's previous value.
    pub(crate) fn new(keys: KeyRange, previous: bool) -> WatchCursor {
        let watcher = rand::random();
        let from = Position::at(0);
        let poll = Poll { watcher, keys, from, previous, wait_millis: 0 };
        WatchCursor { poll, origin: Origin::default() }
    }

    /// Switches to another key range. The watcher ID stays the same, so the node reuses the state
    /// that it keeps for this watch.
    pub(crate) fn set_keys(&mut self, keys: KeyRange) {
        self.poll.keys = keys;
    }

    /// Moves the cursor to `revision`. `origin` identifies the cluster that the revision came from.
    pub(crate) fn skip_to(&mut self, revision: u64, origin: Origin) {
        self.poll.from = Position::at(revision);
        self.origin = origin;
    }

    /// Returns the revision up to which all events have been delivered.
    pub(crate) fn reached(&self) -> u64 {
        self.poll.from.revision.saturating_sub(1)
    }

    /// Returns the next events, or an empty list if none occur within `wait`. Fails with
    /// `compacted` if the cluster was replaced. Cancel safe.
    pub(crate) async fn next(
        &mut self,
        cluster: &dyn KvClient,
        wait: Duration,
    ) -> Result<Vec<Event>, Failure> {
        let poll = Poll { wait_millis: wait.as_millis() as u64, ..self.poll.clone() };
        let timeout = wait + cluster.timeout();
        let response = retry_request(cluster, Request::Watch(poll), timeout).await;
        let Response::Events(page) = self.origin.check(cluster, response)? else {
            return Err(mismatch());
        };
        self.poll.from = page.next;
        Ok(page.events)
    }
}

/// A paginated read of a key range at a fixed revision.
#[derive(Debug)]
pub struct Pages {
    /// The request for the next page, or `None` after the last page.
    read: Option<RangeRead>,
    /// The revision at which all pages are read. It is known once the first page has arrived.
    pub(crate) revision: u64,
    /// The cluster that `revision` belongs to.
    pub(super) origin: Origin,
}

impl Pages {
    /// Starts a read at `revision`, or at the latest revision if `revision` is `None`.
    pub fn new(keys: KeyRange, revision: Option<u64>) -> Pages {
        let mut read = RangeRead::new(keys);
        read.revision = revision;
        read.limit = Some(PAGE_KEYS);
        Pages {
            read: Some(read),
            revision: revision.unwrap_or_default(),
            origin: Origin::default(),
        }
    }

    /// Starts a read at the latest revision that omits the values, in pages of `page_keys` keys.
    pub(super) fn without_values(keys: KeyRange, page_keys: u64) -> Pages {
        let read = RangeRead { limit: Some(page_keys), ..RangeRead::new(keys) };
        Pages { read: Some(read.with_detail(Detail::Keys)), revision: 0, origin: Origin::default() }
    }

    /// Returns the next page, or `None` after the last page. Cancel safe.
    pub async fn next(&mut self, cluster: &dyn KvClient) -> Result<Option<Vec<Item>>, Failure> {
        let Some(read) = &mut self.read else { return Ok(None) };
        let result = txn(cluster, Txn::of(vec![Op::Get(read.clone())])).await;
        let result = self.origin.check(cluster, result)?;
        self.origin = Origin::of(cluster);
        let Some(OpResult::Get(found)) = result.results.and_then(|mut all| all.pop()) else {
            return Err(mismatch());
        };
        // The first page fixes the revision for all later pages.
        self.revision = *read.revision.get_or_insert(result.revision);
        read.after = found.items.last().map(|item| Bytes::copy_from_slice(&item.key));
        if !found.more || read.after.is_none() {
            self.read = None;
        }
        Ok(Some(found.items))
    }
}

/// The events from one response.
#[derive(Debug)]
pub struct Batch {
    pub events: Vec<Event>,
    /// The revision up to which all events have been delivered, including this batch. `None` until
    /// the initial listing of keys is complete.
    pub(crate) reached: Option<u64>,
}

/// A client's watch: an optional initial listing of the keys, followed by their changes.
#[derive(Debug)]
pub struct Watching {
    initial: Option<Pages>,
    cursor: WatchCursor,
    /// The wait time of the next poll. It is zero for the first poll, so that errors are reported
    /// immediately.
    wait: Duration,
}

impl Watching {
    /// Opens a watch and determines its start revision.
    pub async fn open(cluster: &dyn KvClient, plan: &WatchPlan) -> Result<Watching, Failure> {
        let mut cursor = WatchCursor::new(plan.keys.clone(), plan.previous);
        ClientRequest::from(Request::Watch(cursor.poll.clone())).check()?;
        // An empty transaction only reads the current revision.
        let next = txn(cluster, Txn::default()).await?.revision + 1;
        let from = plan.from.unwrap_or(next);
        if from > next {
            let why = format!(
                "the revision is in the future: the cluster is at revision {}, but {from} was \
                 requested",
                next - 1
            );
            return Err(Failure::new(
                Code::FutureRevision,
                why,
                format!("start at revision {next} or earlier"),
            ));
        }
        let before = Some(from.saturating_sub(1));
        let origin = Origin::of(cluster);
        let initial =
            plan.initial.then(|| Pages { origin, ..Pages::new(plan.keys.clone(), before) });
        cursor.skip_to(from, origin);
        Ok(Watching { initial, cursor, wait: Duration::ZERO })
    }

    /// Returns the next events. The batch may be empty, and then only reports `reached`. Cancel
    /// safe.
    pub async fn next(&mut self, cluster: &dyn KvClient) -> Result<Batch, Failure> {
        while let Some(pages) = &mut self.initial {
            let items = match pages.next(cluster).await {
                Ok(Some(items)) => items,
                Ok(None) => break,
                Err(failure) if is_transient(&failure) && !cluster.is_one_node() => {
                    pause().await;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let reached = pages.read.is_none().then_some(pages.revision);
            return Ok(Batch { events: items.into_iter().map(Event::put).collect(), reached });
        }
        let events = self.cursor.next(cluster, self.wait).await?;
        self.wait = POLL_WAIT;
        Ok(Batch { events, reached: Some(self.cursor.reached()) })
    }
}
