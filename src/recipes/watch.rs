//! Follows changes, and reads keys page by page at one revision.
//!
//! A watch is only a position in the history, which means the same on every node. So it goes on
//! wherever its next poll is answered.

use super::{Ask, insist, is_passing, pause, txn};
use crate::wire::client_request::{
    ClientRequest, Event, Item, KeyRange, Op, OpResult, Poll, Position, RangeRead, Request,
    Response, Txn,
};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use crate::wire::words::recipe::WatchPlan;
use bytes::Bytes;
use std::time::Duration;

/// How long a poll waits for an event. A node that hangs is left after about this time.
const POLL_WAIT: Duration = Duration::from_secs(10);

/// A client gives each node a third of a request's time.
const POLL_TIMEOUT_IN_WAITS: u32 = 3;

/// Keys in a page: a node reads that many without another thread.
const PAGE_KEYS: u64 = 1024;

/// A position in the changes of some keys.
#[derive(Debug, Clone)]
pub(crate) struct Follower(Poll);

impl Follower {
    pub(crate) fn new(keys: KeyRange, from: u64, previous: bool) -> Follower {
        let (watcher, from) = (rand::random(), Position::at(from));
        Follower(Poll { watcher, keys, from, previous, wait_millis: 0 })
    }

    /// Other keys under the same name, so that a node keeps one cursor for both.
    pub(crate) fn turn_to(&mut self, keys: KeyRange, from: u64) {
        (self.0.keys, self.0.from) = (keys, Position::at(from));
    }

    /// Leaves out what happened before this revision.
    pub(crate) fn skip_to(&mut self, revision: u64) {
        self.0.from = Position::at(revision);
    }

    /// All events up to this revision were given.
    pub(crate) fn reached(&self) -> u64 {
        self.0.from.revision.saturating_sub(1)
    }

    /// The next events; none if `wait` passes without one. Cancelling is safe.
    pub(crate) async fn next(
        &mut self,
        cluster: &impl Ask,
        wait: Duration,
    ) -> Result<Vec<Event>, Failure> {
        let poll = Poll { wait_millis: wait.as_millis() as u64, ..self.0.clone() };
        let timeout = cluster.timeout().max(wait * POLL_TIMEOUT_IN_WAITS);
        let Response::Events(page) = insist(cluster, Request::Watch(poll), timeout).await? else {
            return Err(mismatch());
        };
        self.0.from = page.next;
        Ok(page.events)
    }
}

/// The keys of a range at one revision.
#[derive(Debug)]
pub(crate) struct Pages {
    /// None after the last page.
    read: Option<RangeRead>,
    /// That of the first page.
    pub(crate) revision: u64,
}

impl Pages {
    /// Without a revision, at the newest.
    pub(crate) fn new(keys: KeyRange, revision: Option<u64>) -> Pages {
        let mut read = RangeRead::new(keys);
        (read.revision, read.limit) = (revision, Some(PAGE_KEYS));
        Pages { read: Some(read), revision: revision.unwrap_or_default() }
    }

    /// The next keys; none after the last. Cancelling is safe.
    pub(crate) async fn next(&mut self, cluster: &impl Ask) -> Result<Option<Vec<Item>>, Failure> {
        let Some(read) = &mut self.read else { return Ok(None) };
        let result = txn(cluster, Txn::of(vec![Op::Get(read.clone())])).await?;
        let Some(OpResult::Get(found)) = result.results.and_then(|mut all| all.pop()) else {
            return Err(mismatch());
        };
        self.revision = *read.revision.get_or_insert(result.revision);
        read.after = found.items.last().map(|item| Bytes::copy_from_slice(&item.key));
        self.read.take_if(|read| !found.more || read.after.is_none());
        Ok(Some(found.items))
    }
}

/// What a watch got at once.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) events: Vec<Event>,
    /// With them, all events up to this revision are given; none amid the first keys.
    pub(crate) reached: Option<u64>,
}

/// A watch as a client asked for it.
#[derive(Debug)]
pub(crate) struct Watching {
    initial: Option<Pages>,
    follower: Follower,
    /// The first poll does not wait, so that a refusal comes at once.
    wait: Duration,
}

impl Watching {
    /// Fixes the revision at which it begins.
    pub(crate) async fn open(cluster: &impl Ask, plan: &WatchPlan) -> Result<Watching, Failure> {
        let mut follower = Follower::new(plan.keys.clone(), 0, plan.previous);
        ClientRequest::from(Request::Watch(follower.0.clone())).check()?;
        let next = txn(cluster, Txn::default()).await?.revision + 1;
        let from = plan.from.unwrap_or(next);
        if from > next {
            let why = format!(
                "the revision is in the future: the cluster is at revision {}, and {from} is not \
                 next",
                next - 1
            );
            return Err(Failure::new(
                Code::FutureRevision,
                why,
                format!("begin at {next} or before"),
            ));
        }
        let before = Some(from.saturating_sub(1));
        let initial = plan.initial.then(|| Pages::new(plan.keys.clone(), before));
        follower.skip_to(from);
        Ok(Watching { initial, follower, wait: Duration::ZERO })
    }

    /// The next events, or only how far it has come. Cancelling is safe.
    pub(crate) async fn next(&mut self, cluster: &impl Ask) -> Result<Batch, Failure> {
        while let Some(pages) = &mut self.initial {
            let items = match pages.next(cluster).await {
                Ok(Some(items)) => items,
                Ok(None) => break,
                Err(failure) if is_passing(&failure) && !cluster.is_one_node() => {
                    pause().await;
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            let reached = pages.read.is_none().then_some(pages.revision);
            return Ok(Batch { events: items.into_iter().map(Event::put).collect(), reached });
        }
        let events = self.follower.next(cluster, self.wait).await?;
        self.wait = POLL_WAIT;
        Ok(Batch { events, reached: Some(self.follower.reached()) })
    }
}
