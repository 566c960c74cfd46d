//! Acquires and holds locks.
//!
//! A lock is a queue of keys ordered by create revision. Each *contender* adds a key with a lease,
//! and holds the lock when that key reaches the front. [`Contender`] defines the key layout and the
//! rules. A `LockPlan` holds the options of a lock request, such as the name and the time limit.

use super::arrival::{CLEANUP_TIMEOUT, JoinAttempts};
use super::candidates::{self, Selection};
use super::clock::Moment;
use super::lease::{HeldLease, lost};
use super::origin::Origin;
use super::queue::explained;
use super::watch::WatchCursor;
use super::{KvClient, Retrying, is_transient, pause, txn};
use crate::advice::rounded;
use crate::command::show::answer::CommandResult;
use crate::command::show::escape::printable;
use crate::command::show::fields::Fields;
use crate::command::words::operands::whole_seconds;
use crate::command::words::recipe::LockPlan;
use crate::wire::client_request::{Contender, Event, KeyRange, LeaseId, Standing, TxnResult};
use crate::wire::error::{Code, Failure, Reason};
use bytes::Bytes;
use futures::FutureExt;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// How long each long-poll request of a watch waits for a change. If the polled node hangs, a
/// waiting contender may take this long to notice that the lock is free. Locks therefore use a
/// shorter time than other watches.
const POLL_WAIT: Duration = Duration::from_secs(2);

/// How long [`QueueEntry::keep_leaving`] tries to remove a key from the queue. After that, the key
/// remains until its lease ends.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

const NO_LIMIT: &str =
    "waiting for the lock indefinitely; to limit the wait, use --wait, not --timeout";

/// A contender's entry in the queue of a lock.
#[derive(Debug)]
pub struct QueueEntry {
    contender: Contender,
    lease: LeaseId,
    /// A watch on the contender's own key.
    own: WatchCursor,
    /// Identifies the cluster in which the contender joined the queue. This lets the contender
    /// detect that the cluster has been replaced, for example by a restore from a backup.
    origin: Origin,
    /// The result of the join transaction, if that transaction has already run.
    joined: Option<TxnResult>,
    /// Whether the contender's key may be in the queue, so that a failed request must remove it.
    may_be_queued: bool,
    /// Whether a join transaction had an unknown outcome, and so may add the key at any time.
    has_unknown_join: bool,
    /// The fencing token, once the lock is held.
    pub token: u64,
}

/// Waits for an event for which `matters` returns true, and returns true. Returns false if the
/// watch may have missed such an event, because the history was compacted or the cluster replaced.
pub(super) async fn changed(
    cluster: &dyn KvClient,
    cursor: &mut WatchCursor,
    matters: impl Fn(&Event) -> bool,
) -> Result<bool, Failure> {
    loop {
        match cursor.next(cluster, POLL_WAIT).await {
            Ok(events) if events.iter().any(&matters) => return Ok(true),
            Ok(_) => {}
            Err(failure) if failure.code == Code::Compacted => return Ok(false),
            Err(failure) => return Err(failure),
        }
    }
}

/// Returns the error for a lock that was still held by another client when the wait ended.
fn not_acquired(plan: &LockPlan) -> Failure {
    let message = match plan.wait.filter(|wait| !wait.is_zero()) {
        Some(wait) => format!("timed out after {}", rounded(wait)),
        None => "it is held".to_owned(),
    };
    let name = printable(&plan.name);
    let verb = if plan.value.is_some() { "elect" } else { "lock" };
    // The suggested command includes the lock's name only if it can be typed as an argument.
    let is_typed = name.as_bytes() == plan.name && !name.starts_with('-');
    let typed = if is_typed { shell_words::quote(&name) } else { "NAME".into() };
    let hint =
        paxos_hint!("wait longer with --wait, or see its queue: {}", "{verb} --show {typed}");
    Failure::new(
        Code::NotAcquired,
        format!("the lock \"{name}\" was not acquired: {message}"),
        hint,
    )
}

impl QueueEntry {
    pub fn new(plan: &LockPlan, lease: LeaseId) -> QueueEntry {
        let contender = plan.contender(lease);
        let own = WatchCursor::new(KeyRange::Key(contender.key().clone()), false);
        QueueEntry {
            contender,
            lease,
            own,
            origin: Origin::default(),
            joined: None,
            may_be_queued: false,
            has_unknown_join: false,
            token: 0,
        }
    }

    pub fn key(&self) -> &Bytes {
        self.contender.key()
    }

    /// Returns the command output for a held lock: the fencing token, key and lease ID.
    pub fn shown(&self) -> CommandResult {
        let fields = Fields::default().with("token", self.token).with("key", self.key().clone());
        CommandResult::Short(fields.with("lease", self.lease.to_string()), self.token.to_string())
    }

    /// Records that an earlier request with the same lease may have left the key in the queue.
    pub fn assume_queued(&mut self) {
        self.may_be_queued = true;
    }

    /// Adds the contender's key to the queue. If rate limited, retries up to the deadline `until`.
    /// Without a deadline, also retries through an outage.
    async fn join(
        &mut self,
        cluster: &dyn KvClient,
        until: Option<Moment>,
    ) -> Result<TxnResult, Failure> {
        let was_queued = self.may_be_queued;
        let fail_over_at = Moment::now().plus(cluster.timeout());
        loop {
            // Set the flag first, because this future may be dropped with the request in flight.
            self.may_be_queued = true;
            let failure = match txn(cluster, self.contender.join()).await {
                Err(failure) => failure,
                joined => return joined,
            };
            self.has_unknown_join |= failure.code == Code::UnknownOutcome;
            self.may_be_queued = was_queued || self.has_unknown_join;
            let should_fail_over = cluster.is_one_node() && fail_over_at.left().is_zero();
            if failure.is_rate_limited() {
                retry_after(cluster, failure, until).await?;
            } else if until.is_some() || should_fail_over || !is_transient(&failure) {
                return Err(failure);
            } else {
                cluster.on_retry(&failure);
                pause().await;
            }
        }
    }

    /// Reads the queue. Returns the contender's status, which is never `Standing::Unknown`, and the
    /// revision of the read.
    async fn read_standing(&mut self, cluster: &dyn KvClient) -> Result<(Standing, u64), Failure> {
        let result = txn(cluster, self.contender.look()).await?;
        let standing = self.contender.judge(&result);
        if standing != Standing::Unknown {
            return Ok((standing, result.revision));
        }
        let contender = &self.contender;
        let selection = Selection::UpTo {
            position: contender.position(),
            count: contender.candidates_needed(),
        };
        let found = Box::pin(candidates::scan(cluster, contender.name(), selection)).await?;
        Ok((self.contender.judge_candidates(&found.items), found.revision))
    }

    /// Joins the queue and waits for the lock, with `until` as the deadline. Returns false if the
    /// contender's key was deleted or lost its lease.
    async fn wait(
        &mut self,
        cluster: &dyn KvClient,
        plan: &LockPlan,
        until: Option<Moment>,
    ) -> Result<bool, Failure> {
        let deadline_passed = || async {
            match until {
                Some(until) => Moment::sleep_until(|| until).await,
                None => std::future::pending().await,
            }
        };
        let joined = match self.joined.take() {
            Some(result) => result,
            None => self.join(cluster, until).await?,
        };
        self.origin = Origin::of(cluster);

        // Watches the keys ahead of this contender. The cursor starts with the contender's key as a
        // placeholder, which `set_keys` replaces before the first poll.
        let mut cursor = WatchCursor::new(KeyRange::Key(self.key().clone()), false);
        let mut explains_wait = plan.explains_wait;
        let mut read = (self.contender.judge(&joined), joined.revision);
        loop {
            let (standing, revision) = read;
            self.own.skip_to(revision + 1, Origin::of(cluster));
            cursor.skip_to(revision + 1, Origin::of(cluster));
            let keys = match standing {
                Standing::Holds(token) => {
                    self.token = token;
                    return Ok(true);
                }
                Standing::Gone => return Ok(false),
                // The deadline must not interrupt this read, because `--wait 0s` could then fail to
                // take a free lock. Retries could run far past the deadline, so the read is retried
                // only if there is no deadline.
                Standing::Unknown => {
                    read = match until {
                        Some(_) => self.read_standing(cluster).await?,
                        None => self.read_standing(&Retrying(cluster)).await?,
                    };
                    continue;
                }
                Standing::Waits(keys) => keys,
            };
            if std::mem::take(&mut explains_wait) {
                cluster.notify(NO_LIMIT).await;
            }

            let reread = async {
                cursor.set_keys(keys);
                // Each read scans the whole queue, so skip the changes that cannot free the lock.
                let ahead: BTreeSet<&Bytes> = self.contender.keys_ahead().collect();
                tokio::select! {
                    moved = changed(cluster, &mut cursor, |it| ahead.contains(&it.key)) => moved?,
                    moved = changed(cluster, &mut self.own, |_| true) => moved?,
                };
                self.read_standing(&Retrying(cluster)).await
            };
            read = tokio::select! {
                biased;
                () = deadline_passed() => return Err(not_acquired(plan)),
                reread = reread => reread?,
            };
        }
    }

    /// Acquires the lock. This function does not renew the contender's lease, so the lease's owner
    /// must do that.
    ///
    /// # Errors
    /// `unknown_outcome` if the contender's key may have stayed in the queue. After any other
    /// error, this call has left no key behind.
    pub async fn take(&mut self, cluster: &dyn KvClient, plan: &LockPlan) -> Result<(), Failure> {
        let until = plan.wait.map(|wait| Moment::now().plus(wait));
        let waited = self.wait(cluster, plan, until).await;
        let failure = match waited {
            Err(failure) if self.may_be_queued && failure.code != Code::NoLease => failure,
            ended => {
                self.may_be_queued = false;
                return if ended? { Ok(()) } else { Err(self.removed(cluster)) };
            }
        };

        // A client that is connected to a single node cannot fail over by itself, so its user is
        // expected to repeat the request at another node. Leave the key in the queue, so that the
        // repeated request keeps its position.
        let is_late = until.is_some_and(|until| until.left().is_zero());
        if cluster.is_one_node() && is_transient(&failure) && !is_late {
            self.may_be_queued = false;
            return Err(self.left_in_queue(&failure));
        }
        if self.leave(cluster).await? {
            return Ok(());
        }
        Err(if self.has_unknown_join { self.left_in_queue(&failure) } else { failure })
    }

    /// Leaves the queue, and retries for the duration of a request timeout. If the contender has
    /// acquired the lock in the meantime, keeps its key and returns true instead.
    pub(crate) async fn leave(&mut self, cluster: &dyn KvClient) -> Result<bool, Failure> {
        let result = self.leave_within(cluster, cluster.timeout()).await;
        result.map_err(|failure| self.left_in_queue(&failure))
    }

    /// Leaves the queue after [`QueueEntry::take`] has failed or was cancelled, and retries through
    /// an outage for up to `LEAVE_TIMEOUT`. A key that has reached the front stays.
    pub async fn keep_leaving(&mut self, cluster: &dyn KvClient) {
        if self.may_be_queued {
            let leaving = self.leave_within(cluster, LEAVE_TIMEOUT);
            // If this fails, the key is removed when its lease ends.
            let _ = timeout(LEAVE_TIMEOUT, leaving).await;
        }
    }

    async fn leave_within(
        &mut self,
        cluster: &dyn KvClient,
        limit: Duration,
    ) -> Result<bool, Failure> {
        let until = Moment::now().plus(limit);
        loop {
            match self.try_leave(cluster).await {
                Ok(holds) => {
                    self.may_be_queued = false;
                    return Ok(holds);
                }
                Err(failure) if !is_transient(&failure) || until.left().is_zero() => {
                    return Err(failure);
                }
                Err(_) => pause().await,
            }
        }
    }

    async fn try_leave(&mut self, cluster: &dyn KvClient) -> Result<bool, Failure> {
        match self.read_standing(cluster).await?.0 {
            Standing::Holds(token) => {
                self.token = token;
                Ok(true)
            }
            Standing::Gone => Ok(false),
            Standing::Waits(_) if txn(cluster, self.contender.leave()).await?.succeeded => {
                Ok(false)
            }
            Standing::Waits(_) | Standing::Unknown => {
                Err(Failure::new(Code::Busy, "the keys ahead of it keep changing", "try again"))
            }
        }
    }

    /// Returns the error for a request that ends because of `cause`, while the contender's key may
    /// be in the queue.
    pub fn left_in_queue(&self, cause: &Failure) -> Failure {
        let key = printable(self.key());
        let lease = self.lease;
        let message = format!(
            "the lock request failed, but its key \"{key}\" may still be in the queue and get the \
             lock: {}",
            cause.message
        );
        let hint = paxos_hint!(
            "repeat the request to keep waiting, or revoke the lease to leave the queue: {}",
            "lease revoke {lease}"
        );
        Failure::new(Code::UnknownOutcome, message, hint)
    }

    /// Returns the error for a contender whose key has disappeared from the queue.
    fn removed(&self, cluster: &dyn KvClient) -> Failure {
        if self.origin.is_replaced(cluster) == Some(true) {
            return lost(Reason::Replaced.words());
        }
        lost(&format!("its key \"{}\" was removed, or lost its lease", printable(self.key())))
    }

    /// Waits until the holder's key is deleted or loses its lease.
    async fn until_removed(&mut self, cluster: &dyn KvClient) -> Failure {
        loop {
            let is_loss = |event: &Event| !event.item.iter().any(|it| self.contender.owns(it));
            let reread = match changed(cluster, &mut self.own, is_loss).await {
                Ok(true) => return self.removed(cluster),
                Ok(false) => txn(&Retrying(cluster), self.contender.look()).await,
                Err(failure) => Err(failure),
            };
            match reread {
                Ok(result) if self.contender.judge(&result) == Standing::Gone => {
                    return self.removed(cluster);
                }
                Ok(result) => self.own.skip_to(result.revision + 1, Origin::of(cluster)),
                Err(failure) if is_transient(&failure) => pause().await,
                Err(failure) => return lost(&failure.message),
            }
        }
    }
}

/// A held lock with a dedicated lease.
#[derive(Debug)]
pub struct HeldLock {
    pub lease: std::sync::Arc<HeldLease>,
    pub entry: QueueEntry,
    /// When the lock was acquired.
    since: Moment,
}

/// Decides whether the contender should retry after `failure`. If so, sleeps briefly and returns
/// `Ok`. The failed attempt may have created a lease and a key, but they expire on their own.
async fn retry_after(
    cluster: &dyn KvClient,
    failure: Failure,
    until: Option<Moment>,
) -> Result<(), Failure> {
    if !is_transient(&failure) {
        return Err(failure);
    }
    let is_late = until.is_some_and(|until| until.left().is_zero());
    // A client that is tied to one node cannot switch nodes itself. It returns an error instead of
    // retrying, so that the user can fail over. The exception is a rate limit error, which does not
    // indicate a faulty node.
    let should_fail_over = cluster.is_one_node() && !failure.is_rate_limited();
    if is_late && failure.code == Code::Busy && !should_fail_over {
        return Err(failure);
    } else if is_late || should_fail_over {
        let message = format!("the lock request failed: {}", failure.message);
        let hint = paxos_hint!("\"{}\" shows what is missing", "status");
        return Err(Failure::new(Code::NoQuorum, message, hint));
    }
    cluster.on_retry(&failure);
    pause().await;
    Ok(())
}

impl HeldLock {
    /// Waits for the lock. If `stop` completes first, leaves the queue and returns `None`.
    pub async fn acquire(
        cluster: &dyn KvClient,
        plan: &LockPlan,
        ttl_seconds: u64,
        note: &str,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<HeldLock>, Failure> {
        let mut arrival = JoinAttempts::new(plan, ttl_seconds, note);
        let contended = HeldLock::contend(cluster, plan, &mut arrival, stop).await;
        // Clean up if a request to join the queue was left with an unknown outcome.
        let remaining = arrival.withdraw(cluster).await;
        match contended {
            Err(failure) => {
                let mut failure = explained(cluster, plan, failure).await;
                if let Some(lease) = remaining {
                    failure.message +=
                        &format!("; its key may stay in the queue until the lease {lease} expires");
                    failure.hint = paxos_hint!(
                        "try again later; to leave the queue sooner, revoke the lease: {}",
                        "lease revoke {lease}"
                    );
                }
                Err(failure)
            }
            acquired => acquired,
        }
    }

    /// Creates a lease, joins the queue and waits for the lock. Starts over with a new lease if the
    /// lease or the key is lost during the wait.
    async fn contend(
        cluster: &dyn KvClient,
        plan: &LockPlan,
        arrival: &mut JoinAttempts<'_>,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<HeldLock>, Failure> {
        let until = plan.wait.map(|wait| Moment::now().plus(wait));
        let mut stop = std::pin::pin!(stop);
        let is_late = || until.is_some_and(|until| until.left().is_zero());
        loop {
            if stop.as_mut().now_or_never().is_some() {
                return Ok(None);
            }
            let mut attempt = Box::pin(arrival.attempt(cluster));
            let arrived = tokio::select! {
                biased;
                () = &mut stop => {
                    // Let the pending grant finish first, or the revocation could overtake it.
                    if let Ok(Ok((lease, _))) = timeout(CLEANUP_TIMEOUT, &mut attempt).await {
                        // If this fails, the lease expires after its TTL.
                        let _ = lease.revoke(cluster).await;
                    }
                    return Ok(None);
                }
                arrived = &mut attempt => arrived,
            };
            drop(attempt);
            let (lease, joined) = match arrived {
                Ok(arrived) => arrived,
                Err(failure) => {
                    retry_after(cluster, failure, until).await?;
                    continue;
                }
            };

            let mut entry = QueueEntry { joined, ..QueueEntry::new(plan, lease.id) };
            let waiting = async {
                let holds = entry.wait(cluster, plan, until).await?;
                // Start work only with a recently renewed lease, which is not about to expire.
                lease.fresh().await;
                Ok(holds)
            };
            // Renew the lease while waiting. Use `renew` instead of `keep`, because `keep` gives up
            // when a renewal is late. That is only necessary once the contender holds the lock.
            let waited = tokio::select! {
                biased;
                () = &mut stop => None,
                failure = lease.renew(cluster) => Some(Err(failure)),
                holds = waiting => Some(holds),
            };
            if waited == Some(Ok(true)) {
                return Ok(Some(HeldLock { lease: lease.into(), entry, since: Moment::now() }));
            }

            arrival.revoke(cluster, &lease).await;
            match waited {
                None => return Ok(None),
                Some(Err(failure)) if failure.code != Code::NoLease => {
                    retry_after(cluster, failure, until).await?;
                }
                _ if is_late() => return Err(not_acquired(plan)),
                // The lease has expired, so join the queue again.
                _ => pause().await,
            }
        }
    }

    /// Renews the lease, and returns when the lock must be considered lost. Cancel safe.
    pub async fn keep(&mut self, cluster: &dyn KvClient) -> Failure {
        tokio::select! {
            biased;
            failure = self.lease.keep(cluster) => failure,
            failure = self.entry.until_removed(cluster) => failure,
        }
    }

    /// Releases the lock. If it has been held for less than `at_least`, the cluster keeps it locked
    /// for the remainder of that time.
    pub async fn release(self, cluster: &dyn KvClient, at_least: Duration) -> Result<(), Failure> {
        loop {
            let left = self.since.plus(at_least).left();
            if left.is_zero() {
                break;
            }
            match txn(cluster, self.entry.contender.hold_for(whole_seconds(left))).await {
                Ok(_) => break,
                Err(failure) => {
                    retry_after(cluster, failure, Some(self.lease.expires_at())).await?
                }
            }
        }
        self.lease.revoke(cluster).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipes::PendingResponse;
    use crate::recipes::observer::Observer;
    use crate::wire::client_request::{Events, Item, Items, OpResult, Position, Request, Response};
    use futures::FutureExt;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// A fake cluster that returns a fixed queue for every read, and one change for each poll.
    struct Queue {
        keys: Vec<Item>,
        changes: Mutex<Vec<Item>>,
        reads: AtomicUsize,
    }

    fn contender(nth: u64) -> Item {
        let key = format!("job/{nth:x}").into();
        let value = "2".into();
        let lease = Some(LeaseId(nth.cast_signed()));
        Item { key, value, revision: nth, create_revision: nth, version: 1, lease }
    }

    impl Queue {
        /// Creates a fake that reports changes to 100 contenders at the back of the queue, then a
        /// change to the first contender.
        fn of(keys: &[u64]) -> Queue {
            let changes = Mutex::new([1].into_iter().chain(100..200).map(contender).collect());
            let keys = keys.iter().copied().map(contender).collect();
            Queue { keys, changes, reads: AtomicUsize::new(0) }
        }
    }

    impl KvClient for Queue {
        fn send(&self, request: Request, _: Duration) -> PendingResponse<'_> {
            Box::pin(async move {
                let Request::Watch(poll) = request else {
                    self.reads.fetch_add(1, Ordering::Relaxed);
                    let found = |keys: &[Item]| {
                        OpResult::Get(Items { items: keys.to_vec(), count: 0, more: false })
                    };
                    let results = Some(vec![found(&self.keys[..1]), found(&self.keys)]);
                    return Ok(Response::Txn(TxnResult { succeeded: true, revision: 9, results }));
                };
                let change = self.changes.lock().unwrap().pop_if(|it| poll.keys.contains(&it.key));
                let Some(change) = change else { return std::future::pending().await };
                Ok(Response::Events(Events {
                    events: vec![Event::put(change)],
                    next: Position::at(10),
                }))
            })
        }

        fn timeout(&self) -> Duration {
            POLL_WAIT
        }
    }

    #[tokio::test]
    async fn a_waiter_at_a_semaphore_reads_the_queue_only_when_a_key_before_it_changes() {
        let queue = Queue::of(&[3, 2, 1]);
        let plan = LockPlan { holders: 2, ..LockPlan::new("job".into(), None) };
        let mut entry = QueueEntry::new(&plan, LeaseId(3));
        assert!(entry.take(&queue, &plan).now_or_never().is_none());
        assert_eq!(queue.reads.into_inner(), 2);
    }

    #[tokio::test]
    async fn an_observer_reads_the_queue_only_when_the_leader_changes() {
        let queue = Queue::of(&[1]);
        let mut observer = Observer::new("job".into());
        while observer.next(&queue).now_or_never().is_some() {}
        assert_eq!(queue.reads.into_inner(), 2);
    }
}
