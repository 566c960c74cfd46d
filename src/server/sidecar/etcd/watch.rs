//! Implements etcd's Watch service. One gRPC stream can carry many watches, each of which
//! long-polls the cluster for pages of events. A single task handles all watches of a stream, so
//! the stream's messages are totally ordered.
//!
//! The task never blocks on the client. If a page does not fit in the stream's memory budget, the
//! page is dropped and fetched again later. For a slow client, the sidecar therefore only has to
//! keep the position of each watch.
//!
//! A *progress notification* tells the client that it has received all events up to some revision.
//! When the client requests one, the task picks a target revision. Every watch delivers its events
//! up to that revision and pauses. The task then sends the notification, and the watches resume. As
//! a result, a notification never overtakes an event, and never reports a revision lower than that
//! of an event already sent.

use super::Etcd;
use super::bodies::{Input, Sink};
use super::memory::{Charge, WATCH_BYTES};
use super::requests::{key_range, positive};
use super::share::EVICTED;
use super::watcher::{POLL_WAIT, Polled, Watcher};
use crate::etcd::frames::Format;
use crate::etcd::messages::{Header, WatchCreate, WatchRequest, WatchResponse};
use crate::etcd::status::{Status, UNAVAILABLE};
use crate::tenants::Resource;
use bytes::Bytes;
use futures::future::{Abortable, BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use paxos_ssh_core::store::events::{Events, Position};
use paxos_ssh_core::store::range::{Detail, KeyRange, RangeRead};
use paxos_ssh_core::store::request::{Consistency, Request};
use paxos_ssh_core::store::txn::{Op, TXN_OPERATIONS_MAX, Txn};
use paxos_ssh_interface::recipes::origin::Origin;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The watch id in a message that does not refer to a particular watch.
const NO_WATCH: i64 = -1;

/// The maximum number of dropped pages that are refetched concurrently. The stream has memory for
/// only a few pages, so additional pages would just be dropped again.
const RETRIES_MAX: usize = 4;

/// The polling interval while a progress notification is delayed. It is delayed if the connected
/// node lags behind the target revision, or if a watch starts at a future revision.
const PROGRESS_PAUSE: Duration = Duration::from_millis(50);

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const ID_IN_USE: &str = "mvcc: duplicate watch ID provided on the WatchStream";

#[derive(Default)]
enum Progress {
    #[default]
    Idle,
    /// A notification was requested, but has to wait because a watch starts at a future revision.
    Requested,
    /// A notification for `revision` is pending. The watches in `behind` have not reached that
    /// revision. The watches in `held` are paused because they have later events.
    At { revision: u64, behind: BTreeSet<i64>, held: BTreeSet<i64> },
}

struct Stream<'a> {
    etcd: &'a Etcd,
    sink: &'a Sink,
    /// Cancelling this token closes the stream. That happens if the sidecar has too many watches,
    /// and evicts one of this stream's watches in order to admit another user's watch.
    lost: &'a CancellationToken,
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    polls: FuturesUnordered<Abortable<BoxFuture<'static, Polled>>>,
    /// The watches whose page was dropped for lack of memory. A watch moves to `retrying` while its
    /// page is fetched again.
    starved: VecDeque<i64>,
    retrying: BTreeSet<i64>,
    progress: Progress,
    /// Whether another progress request arrived while a notification was pending.
    is_requested_again: bool,
}

pub(super) async fn serve(
    etcd: &Etcd,
    input: &mut Input,
    sink: &Sink,
    lost: &CancellationToken,
) -> Result<(), Status> {
    let mut stream = Stream {
        etcd,
        sink,
        lost,
        watchers: BTreeMap::new(),
        next_id: 0,
        polls: FuturesUnordered::new(),
        starved: VecDeque::new(),
        retrying: BTreeSet::new(),
        progress: Progress::Idle,
        is_requested_again: false,
    };
    let mut is_open = true;
    let mut timer = tokio::time::interval(PROGRESS_PAUSE);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let may_retry = !stream.starved.is_empty() && stream.retrying.len() < RETRIES_MAX;
        tokio::select! {
            Some(polled) = stream.polls.next() => {
                if let Ok(polled) = polled {
                    stream.polled(polled).await?;
                }
            }
            () = sink.account.wait_for_capacity(), if may_retry => stream.retry(),
            _ = timer.tick(), if matches!(stream.progress, Progress::Requested) => {
                stream.pick_target();
            }
            next = async {
                sink.account.wait_for_capacity().await;
                input.next().await
            }, if is_open => {
                match next? {
                    Some(request) => is_open = Box::pin(stream.requests(request, input)).await?,
                    // The client has closed its sending side, but its watches continue. A JSON
                    // client typically does this right after it has sent its request.
                    None => is_open = false,
                }
            }
            else => std::future::pending().await,
        }
        stream.report_progress()?;
    }
}

impl Stream<'_> {
    fn message(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.etcd.header_at(revision), watch_id, ..Default::default() }
    }

    /// Handles `first` and the requests that have already arrived behind it. Consecutive requests
    /// to create a watch share one check of the permissions, which is a round trip to a node.
    /// Returns whether the client may send more requests.
    async fn requests(&mut self, first: WatchRequest, input: &mut Input) -> Result<bool, Status> {
        let mut plans = Vec::new();
        // The first input that is not in `plans`, if it has arrived.
        let mut next = Some(Ok(Some(first)));
        while let Some(Ok(Some(request))) = &mut next
            && let Some(plan) = request.create_request.take()
        {
            next = None;
            match NewWatch::of(plan, input) {
                Ok(watch) => plans.push(watch),
                Err(status) => {
                    next = Some(Err(status));
                    break;
                }
            }
            if plans.len() < TXN_OPERATIONS_MAX && input.account().has_capacity() {
                next = input.next().now_or_never();
            }
        }

        let mut checked_at = None;
        if plans.len() > 1 {
            let ranges = plans.iter().map(|watch| watch.keys.clone());
            // After a failure, each watch is checked by itself, to find those that it concerns.
            checked_at = check_permission(self.etcd, ranges).await.ok();
        }
        for watch in plans {
            let created = self.create(watch, checked_at, input).await?;
            let (id, revision) = created.clone().unwrap_or((NO_WATCH, self.etcd.revision()));
            let canceled = created.is_err();
            let cancel_reason = created.err().unwrap_or_default();
            let message = self.message(id, revision);
            self.sink.send(&WatchResponse { created: true, canceled, cancel_reason, ..message })?;
        }
        match next.transpose()? {
            Some(Some(request)) => self.cancel_or_report(request).await.map(|()| true),
            // The client has closed its sending side.
            Some(None) => Ok(false),
            None => Ok(true),
        }
    }

    async fn cancel_or_report(&mut self, request: WatchRequest) -> Result<(), Status> {
        if let Some(cancel) = request.cancel_request {
            if self.remove(cancel.watch_id) {
                let message = self.message(cancel.watch_id, self.etcd.revision());
                self.sink.send(&WatchResponse { canceled: true, ..message })?;
            }
        } else if request.progress_request.is_some() && !self.watchers.is_empty() {
            if !matches!(self.progress, Progress::Idle) {
                self.is_requested_again = true;
                return Ok(());
            }
            // Refresh the known revision, so that it includes writes made through other sidecars.
            // If that fails, use the revision that is already known.
            let _ = self.etcd.run(Arc::default(), Consistency::Local).await;
            self.pick_target();
        }
        Ok(())
    }

    /// Creates a watch, and returns its id and the current revision. The inner error rejects only
    /// this watch; the outer error closes the stream. `checked_at` is the result of
    /// [`check_permission`], if the keys have already passed it.
    async fn create(
        &mut self,
        NewWatch { keys, plan, charge }: NewWatch,
        checked_at: Option<u64>,
        input: &Input,
    ) -> Result<Result<(i64, u64), String>, Status> {
        let checked = match checked_at {
            Some(revision) => Ok(revision),
            None => check_permission(self.etcd, [keys.clone()]).await,
        };
        // A temporary error closes the stream, so that the client retries. Others reject the watch.
        let revision = match checked {
            Ok(revision) => revision,
            Err(failure) => match Status::from(failure) {
                status if status.code == UNAVAILABLE => return Err(status),
                status if status == Status::TOO_MANY_REQUESTS => return Err(EVICTED),
                status if status == Status::DENIED && self.etcd.is_key_rejected() => {
                    return Err(status);
                }
                status if status == Status::DENIED => return Ok(Err(DENIED.to_owned())),
                status => return Ok(Err(status.message.into())),
            },
        };
        if !input.account().has_capacity() {
            return Ok(Err(self.etcd.refuse(Resource::RequestMemory).message.into()));
        }

        let id = match plan.watch_id {
            _ if plan.start_revision < 0 => return Ok(Err(Status::COMPACTED.message.into())),
            _ if matches!(&keys, KeyRange::Between(start, end) if start >= end) => {
                return Ok(Err(EMPTY_RANGE.to_owned()));
            }
            // Id 0 asks the server to pick an unused id.
            0 => loop {
                let id = self.next_id;
                self.next_id += 1;
                if !self.watchers.contains_key(&id) {
                    break id;
                }
            },
            id if self.watchers.contains_key(&id) => return Ok(Err(ID_IN_USE.to_owned())),
            id => id,
        };
        let Some(permit) = self.etcd.watches.take(&self.etcd.tenant, self.lost.clone()) else {
            return Ok(Err(Status::TOO_MANY_REQUESTS.message.into()));
        };
        let start = positive(plan.start_revision).unwrap_or(revision + 1);
        let origin = Origin::of(&self.etcd.cluster_handle());
        self.watchers.insert(id, Watcher::new(keys, start, origin, plan, (permit, charge)));
        self.poll(id, POLL_WAIT);
        if !matches!(self.progress, Progress::Idle) {
            self.pick_target();
        }
        Ok(Ok((id, revision)))
    }

    /// Removes a watch, and returns whether it existed.
    fn remove(&mut self, id: i64) -> bool {
        if let Progress::At { behind, .. } = &mut self.progress {
            behind.remove(&id);
        }
        self.retrying.remove(&id);
        self.watchers.remove(&id).is_some()
    }

    fn poll(&mut self, id: i64, wait: Duration) {
        let is_behind =
            matches!(&self.progress, Progress::At { behind, .. } if behind.contains(&id));
        let wait = if is_behind { wait.min(PROGRESS_PAUSE) } else { wait };
        if let Some(watcher) = self.watchers.get_mut(&id) {
            let poll =
                watcher.poll(id, wait, self.etcd.cluster_handle(), &self.etcd.large_responses);
            self.polls.push(poll);
        }
    }

    fn retry(&mut self) {
        if let Some(id) = self.starved.pop_front().filter(|id| self.watchers.contains_key(id)) {
            self.retrying.insert(id);
            self.poll(id, Duration::ZERO);
        }
    }

    /// Picks the target revision for a progress notification, unless a watch starts at a future
    /// revision.
    fn pick_target(&mut self) {
        let revision = self.etcd.revision();
        let (catching_up, mut to_poll) =
            match std::mem::replace(&mut self.progress, Progress::Requested) {
                Progress::At { behind, held, .. } => (behind, held),
                Progress::Idle | Progress::Requested => Default::default(),
            };
        if self.watchers.values().all(|watcher| watcher.start <= revision + 1) {
            let is_behind = |(_, watcher): &(&i64, &Watcher)| watcher.reached() < revision;
            let behind: BTreeSet<i64> =
                self.watchers.iter().filter(is_behind).map(|(id, _)| *id).collect();
            // A watch that is behind the target may be waiting in a long poll, so restart it with a
            // poll that returns at once. The watches in `catching_up` were already restarted for an
            // earlier target. Restarting them again could discard a response that is about to
            // arrive.
            to_poll.extend(behind.difference(&catching_up));
            self.progress = Progress::At { revision, behind, held: BTreeSet::new() };
        }
        // Watches that are waiting for memory are polled when it becomes available.
        for id in &self.starved {
            to_poll.remove(id);
        }
        for id in to_poll {
            self.poll(id, Duration::ZERO);
        }
    }

    /// Sends the pending progress notification once all watches have reached its revision.
    fn report_progress(&mut self) -> Result<(), Status> {
        while matches!(&self.progress, Progress::At { behind, .. } if behind.is_empty())
            && let Progress::At { revision, held, .. } = std::mem::take(&mut self.progress)
        {
            if !self.watchers.is_empty() {
                self.sink.send(&self.message(NO_WATCH, revision))?;
            }
            held.into_iter().for_each(|id| self.poll(id, POLL_WAIT));
            if std::mem::take(&mut self.is_requested_again) {
                self.pick_target();
            }
        }
        Ok(())
    }

    async fn failed(&mut self, id: i64, failure: Failure) -> Result<(), Status> {
        if failure.code == Code::Denied {
            // The watch was permitted when it was created, so the sidecar's own certificate must
            // have lost a permission since then. That certificate limits what the sidecar's users
            // may do.
            let ranges = self.watchers.values().map(Watcher::keys).collect();
            // Cancel the other polls first. They may hold resources that the permission checks in
            // `status_after_denial` need, and they cannot run while this task awaits those checks.
            self.polls.clear();
            return Err(status_after_denial(self.etcd, ranges).await);
        } else if failure.code != Code::Compacted {
            // Close the whole stream, because some clients never check whether a single watch was
            // cancelled.
            return Err(failure.into());
        }
        self.remove(id);
        let compact_revision = failure.revision.unwrap_or(1).cast_signed();
        let header = self.etcd.header().map(|header| Header { revision: 0, ..header });
        let ended = WatchResponse { header, watch_id: id, canceled: true, ..Default::default() };
        self.sink.send(&WatchResponse { compact_revision, ..ended })?;
        if compact_revision.cast_unsigned() > self.etcd.revision() {
            // The oldest revision that can be watched is after the store's current revision. A
            // client such as Patroni restarts its watch at the current revision, and would fail
            // again. So advance the store to a new revision, without changing any keys.
            Box::pin(self.etcd.send(Request::Begin)).await?;
        }
        // Patroni, a JSON client, ignores the cancellation message. Close the stream too, which
        // makes Patroni read its keys again.
        if self.sink.format == Format::Json && self.watchers.is_empty() {
            return Err(Status::COMPACTED);
        }
        Ok(())
    }

    /// Handles the result of a poll: sends its events if there is memory, and starts the next poll.
    async fn polled(&mut self, (id, page, permit): Polled) -> Result<(), Status> {
        self.retrying.remove(&id);
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        // A watch that is collecting a multi-page revision continues even if memory is short.
        let is_assembling = watcher.permit.is_some();
        let has_space = is_assembling || self.sink.account.has_capacity();
        let mut page = match page {
            Ok(page) if has_space || page.events.is_empty() => page,
            Err(failure) if has_space => return Box::pin(self.failed(id, failure)).await,
            _ => {
                self.starved.push_back(id);
                return Ok(());
            }
        };
        watcher.permit = watcher.permit.take().or(permit);

        // While a progress notification is pending, hold back the events after its revision.
        let is_held = match &self.progress {
            Progress::At { revision, .. } => {
                truncate_page(&mut page, watcher.position(), *revision)
            }
            Progress::Idle | Progress::Requested => false,
        };
        // If the page ends within a revision, fetch it again with a permit to buffer that revision.
        let is_cut = page.events.last().is_some_and(|last| last.revision == page.next.revision);
        if is_cut && watcher.permit.is_none() {
            watcher.needs_permit = true;
            self.poll(id, Duration::ZERO);
            return Ok(());
        }

        let mut messages = watcher.take(page).into_iter().peekable();
        let reached = watcher.reached();
        let has_started = watcher.start <= self.etcd.revision() + 1;
        let may_notify = has_space && has_started && !matches!(self.progress, Progress::At { .. });
        if may_notify && watcher.is_due() {
            self.sink.send(&self.message(id, reached))?;
        }
        while let Some(events) = messages.next() {
            let fragment = messages.peek().is_some();
            self.sink.send(&WatchResponse { events, fragment, ..self.message(id, reached) })?;
        }

        if let Progress::At { revision, behind, held } = &mut self.progress {
            if reached >= *revision {
                behind.remove(&id);
            }
            if is_held {
                held.insert(id);
                return Ok(());
            }
        }
        self.poll(id, POLL_WAIT);
        Ok(())
    }
}

/// A request to create a watch.
struct NewWatch {
    keys: KeyRange,
    /// The rest of the request.
    plan: WatchCreate,
    charge: Charge,
}

impl NewWatch {
    fn of(mut plan: WatchCreate, input: &Input) -> Result<NewWatch, Status> {
        // Copy the keys, so that they do not keep the whole request buffer alive.
        let [key, end] = [&mut plan.key, &mut plan.range_end]
            .map(|it| Bytes::copy_from_slice(&std::mem::take(it)));
        let charge = input.account().charge(WATCH_BYTES + key.len() + end.len());
        // As in etcd, an empty key stands for the smallest key, a single zero byte.
        let key = if key.is_empty() { Bytes::from_static(&[0]) } else { key };
        Ok(NewWatch { keys: key_range(key, end)?, plan, charge })
    }
}

/// Checks that the user may read all `ranges`, and returns the current revision.
///
/// The check is a transaction that has no conditions, and reads the ranges in its "else" branch.
/// That branch never runs, so no keys are read. But the node checks the permissions for both
/// branches.
async fn check_permission(
    etcd: &Etcd,
    ranges: impl IntoIterator<Item = KeyRange>,
) -> Result<u64, Failure> {
    let read = |keys| Op::Get(RangeRead::new(keys).with_detail(Detail::Count));
    let check = Txn { otherwise: ranges.into_iter().map(read).collect(), ..Txn::default() };
    Ok(etcd.run(Arc::new(check), Consistency::Local).await?.revision)
}

/// Returns the status with which to close a stream after one of its polls was denied. `ranges` has
/// the keys of all watches on the stream.
///
/// If the stream closes with "permission denied", the client gives up all of its watches. That
/// status is therefore used only if every watch has lost its permission. Otherwise the status is
/// retryable: the client creates its watches again, and only the affected ones are rejected.
///
/// Cancelling the affected watches directly would hide the cause from the application, because
/// etcd's Go client discards the reason when a running watch is cancelled.
async fn status_after_denial(etcd: &Etcd, ranges: Vec<KeyRange>) -> Status {
    for keys in ranges {
        let is_denied = !etcd.is_key_rejected()
            && check_permission(etcd, [keys]).await.is_err_and(|it| it.code == Code::Denied);
        if !is_denied {
            return Status::NOT_SERVED;
        }
    }
    Status::DENIED
}

/// Removes the events after `revision` from a page that started at `from`. Returns whether any
/// event was removed.
fn truncate_page(page: &mut Events, from: Position, revision: u64) -> bool {
    let within = page.events.partition_point(|event| event.revision <= revision);
    let is_beyond = within < page.events.len();
    if is_beyond {
        page.events.truncate(within);
        page.next = from.max(Position::at(revision + 1));
    }
    is_beyond
}
