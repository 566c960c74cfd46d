//! Acquires and holds locks, and observes the leader of an election.
//!
//! A lock is a queue of keys ordered by create revision. Each *contender* adds a key with a lease,
//! and holds the lock when that key reaches the front. [`Contender`] defines the key layout and the
//! rules. A `LockPlan` holds the options of a lock request, such as the name and the time limit.

use super::arrival::{CLEANUP_TIMEOUT, JoinAttempts};
use super::clock::Moment;
use super::deployment::{DeploymentWait, Origin};
use super::lease::{HeldLease, lost};
use super::queue::{explained, stray_key_warning};
use super::watch::WatchCursor;
use super::{KvClient, first_txn, is_transient, pause, retry_request, txn};
use crate::advice::rounded;
use crate::wire::client_request::{
    Contender, Item, KeyRange, LeaseId, Op, OpResult, Request, Response, Standing, Txn, TxnResult,
    first_of, lock_prefix,
};
use crate::wire::error::{Code, Failure, Reason};
use crate::wire::rpc::mismatch;
use crate::wire::show::answer::CommandResult;
use crate::wire::show::escape::printable;
use crate::wire::show::fields::Fields;
use crate::wire::words::operands::whole_seconds;
use crate::wire::words::recipe::LockPlan;
use bytes::Bytes;
use futures::FutureExt;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long each long-poll request of a watch waits for a change. If the polled node hangs, a
/// waiting contender may take this long to notice that the lock is free. Locks therefore use a
/// shorter time than other watches.
const POLL_WAIT: Duration = Duration::from_secs(2);

/// A contender whose time limit (`--wait`) is longer than this prints a warning if a stray key
/// blocks the lock. A stray key is one that is under the lock's prefix but belongs to no contender.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(5);

/// The number of attempts to remove a disconnected client's key from the queue. If all attempts
/// fail, the key remains until its lease expires.
const LEAVE_TRIES: usize = 20;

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
    /// The fencing token, once the lock is held.
    pub token: u64,
}

async fn retry_txn(cluster: &dyn KvClient, txn: Txn) -> Result<TxnResult, Failure> {
    match retry_request(cluster, Request::txn(txn), cluster.timeout()).await? {
        Response::Txn(result) => Ok(result),
        _ => Err(mismatch()),
    }
}

/// Waits for a change to a key for which `matters` returns true. Also returns if the watch may have
/// missed such a change, because the history was compacted or the cluster was replaced.
pub(super) async fn changed(
    cluster: &dyn KvClient,
    cursor: &mut WatchCursor,
    matters: impl Fn(&Bytes) -> bool,
) -> Result<(), Failure> {
    loop {
        match cursor.next(cluster, POLL_WAIT).await {
            Ok(events) if !events.iter().any(|event| matters(&event.key)) => {}
            Err(failure) if failure.code != Code::Compacted => return Err(failure),
            _ => return Ok(()),
        }
    }
}

/// Extracts the contender's own key and the keys just ahead of it from the result of reading the
/// queue.
///
/// The contender rereads the queue only when one of these keys changes, because no other change can
/// give it the lock. Each read scans the whole queue, so rereading after every change would be
/// expensive.
fn keys_read(result: &TxnResult) -> &[Item] {
    match result.results.as_deref() {
        Some([.., OpResult::Get(found)]) => &found.items,
        _ => &[],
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
        QueueEntry { contender, lease, own, origin: Origin::default(), joined: None, token: 0 }
    }

    pub fn key(&self) -> &Bytes {
        self.contender.key()
    }

    /// Returns the command output for a held lock: the fencing token, key and lease ID.
    pub(crate) fn shown(&self) -> CommandResult {
        let fields = Fields::default().with("token", self.token).with("key", self.key().clone());
        CommandResult::Short(fields.with("lease", self.lease.to_string()), self.token.to_string())
    }

    /// Adds the contender's key to the queue. If rate limited, retries up to the deadline `until`.
    async fn join(
        &self,
        cluster: &dyn KvClient,
        until: Option<Moment>,
    ) -> Result<TxnResult, Failure> {
        loop {
            let joined = match until {
                Some(_) => txn(cluster, self.contender.join()).await,
                None => retry_txn(cluster, self.contender.join()).await,
            };
            match joined {
                Err(failure) if failure.is_rate_limited() => {
                    retry_after(cluster, failure, until).await?
                }
                joined => return joined,
            }
        }
    }

    /// Joins the queue and waits for the lock, with `until` as the deadline. Returns false if the
    /// contender's key was deleted.
    async fn wait(
        &mut self,
        cluster: &dyn KvClient,
        plan: &LockPlan,
        until: Option<Moment>,
    ) -> Result<bool, Failure> {
        let late = || async {
            match until {
                Some(until) => Moment::sleep_until(|| until).await,
                None => std::future::pending().await,
            }
        };
        let mut result = match self.joined.take() {
            Some(result) => result,
            None => self.join(cluster, until).await?,
        };
        self.origin = Origin::of(cluster);
        // Watches the keys ahead of this contender. The cursor starts with the contender's key as a
        // placeholder, which `set_keys` replaces before the first poll.
        let mut before = WatchCursor::new(KeyRange::Key(self.key().clone()), false);
        // Do not warn about a stray key that blocks the lock if the user gave `--quiet`, or if the
        // time limit is short. A short wait soon times out, with an error that reports that key.
        let is_silent = |wait| wait <= SILENT_WAIT_MAX || plan.conflict.is_quiet;
        let mut explains_wait = plan.explains_wait;
        let mut may_warn = !plan.wait.is_some_and(is_silent);
        loop {
            let (next, origin) = (result.revision + 1, Origin::of(cluster));
            self.own.skip_to(next, origin);
            before.skip_to(next, origin);
            let keys = match self.contender.judge(&result) {
                Standing::Holds(token) => {
                    self.token = token;
                    return Ok(true);
                }
                Standing::Gone => return Ok(false),
                Standing::Unknown => {
                    result = txn(cluster, self.contender.look()).await?;
                    continue;
                }
                Standing::Waits(keys) => keys,
            };
            if std::mem::take(&mut explains_wait) {
                cluster.notify(NO_LIMIT).await;
            }
            let reread = async {
                before.set_keys(keys);
                let keys_read = keys_read(&result);
                let warning = keys_read.iter().find_map(|item| stray_key_warning(&plan.name, item));
                if let Some(text) = warning.filter(|_| may_warn) {
                    may_warn = false;
                    cluster.warn(&text).await;
                }
                let keys_read: BTreeSet<&Bytes> = keys_read.iter().map(|item| &item.key).collect();
                tokio::select! {
                    moved = changed(cluster, &mut before, |key| keys_read.contains(key)) => moved?,
                    moved = changed(cluster, &mut self.own, |_| true) => moved?,
                }
                retry_txn(cluster, self.contender.look()).await
            };
            result = tokio::select! {
                biased;
                () = late() => return Err(not_acquired(plan)),
                reread = reread => reread?,
            };
        }
    }

    /// Acquires the lock. This function does not renew the contender's lease, so the lease's owner
    /// must do that. Leaves the queue if the wait times out.
    pub(crate) async fn take(
        &mut self,
        cluster: &dyn KvClient,
        plan: &LockPlan,
    ) -> Result<(), Failure> {
        match self.wait(cluster, plan, plan.wait.map(|wait| Moment::now().plus(wait))).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.removed(cluster)),
            // The wait timed out, but `leave` found that the lock was acquired just then.
            Err(failure) if failure.code == Code::NotAcquired && self.leave(cluster).await? => {
                Ok(())
            }
            Err(failure) => Err(failure),
        }
    }

    /// Like [`QueueEntry::take`], but on behalf of a client that may disconnect. If `gone`
    /// completes first, leaves the queue (retrying through a short outage) and returns `None`.
    pub async fn take_for(
        &mut self,
        cluster: &dyn KvClient,
        plan: &LockPlan,
        gone: impl Future<Output = ()>,
    ) -> Option<Result<(), Failure>> {
        // Wait for the join transaction even if the client disconnects. Otherwise the cluster might
        // apply the join after the attempt to leave below, and the key would stay in the queue.
        self.joined = txn(cluster, self.contender.join()).await.ok();
        tokio::select! {
            biased;
            () = gone => {}
            taken = Box::pin(self.take(cluster, plan)) => return Some(taken),
        }
        for _ in 0..LEAVE_TRIES {
            match self.leave(cluster).await {
                Err(failure) if is_transient(&failure) => pause().await,
                _ => break,
            }
        }
        None
    }

    /// Leaves the queue. If the contender has acquired the lock in the meantime, keeps its key and
    /// returns true instead.
    pub(crate) async fn leave(&mut self, cluster: &dyn KvClient) -> Result<bool, Failure> {
        // The transaction that leaves the queue fails if a contender further ahead has left since
        // the queue was read. The loop then tries again. It terminates because the number of
        // contenders ahead can only decrease.
        loop {
            let reread = txn(cluster, self.contender.look()).await?;
            match self.contender.judge(&reread) {
                Standing::Holds(token) => {
                    self.token = token;
                    return Ok(true);
                }
                Standing::Waits(_) if !txn(cluster, self.contender.leave()).await?.succeeded => {}
                Standing::Waits(_) | Standing::Gone => return Ok(false),
                Standing::Unknown => {}
            }
        }
    }

    /// Returns the error for a contender whose key has disappeared from the queue.
    fn removed(&self, cluster: &dyn KvClient) -> Failure {
        if self.origin.is_replaced(cluster) == Some(true) {
            return lost(Reason::Replaced.words());
        }
        lost(&format!("its key \"{}\" was removed", printable(self.key())))
    }

    /// Waits until the holder's key is deleted.
    async fn until_removed(&mut self, cluster: &dyn KvClient) -> Failure {
        loop {
            let reread = match changed(cluster, &mut self.own, |_| true).await {
                Ok(()) => retry_txn(cluster, self.contender.look()).await,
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
        arrival.withdraw(cluster).await;
        match contended {
            Err(failure) => Err(explained(cluster, plan, failure).await),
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
        let mut deployment = DeploymentWait::default();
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
                    let pending = tokio::time::timeout(CLEANUP_TIMEOUT, attempt);
                    if let Ok(Ok((lease, _))) = pending.await {
                        let _ends_by_its_ttl = lease.revoke(cluster).await;
                    }
                    return Ok(None);
                }
                arrived = &mut attempt => arrived,
            };
            let (lease, joined) = match arrived {
                Ok(arrived) => arrived,
                // Such an error is final, unless the cluster is still being deployed.
                Err(failure) if !is_transient(&failure) && !is_late() => {
                    deployment.retry_after(cluster, failure).await?;
                    continue;
                }
                Err(failure) => {
                    retry_after(cluster, failure, until).await?;
                    continue;
                }
            };
            deployment = DeploymentWait::default();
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
            let _ends_by_its_ttl = lease.revoke(cluster).await;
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
        while let Some(left) = Some(self.since.plus(at_least).left()).filter(|it| !it.is_zero()) {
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

/// Watches an election for leader changes.
#[derive(Debug)]
pub struct Observer {
    name: Bytes,
    /// A watch on the election's keys, or `None` before the first read.
    changes: Option<WatchCursor>,
    /// The leader's key at the last read, or `None` if there was no leader.
    last: Option<Item>,
}

impl Observer {
    pub fn new(name: Bytes) -> Observer {
        Observer { name, changes: None, last: None }
    }

    /// Waits for a change in the election, except on the first call, which reads the current state
    /// immediately. Cancel safe.
    ///
    /// Returns the leader's key if the leader is new or has changed the key's value, and `None`
    /// otherwise. The key's create revision is the fencing token.
    pub async fn next(&mut self, cluster: &dyn KvClient) -> Result<Option<Item>, Failure> {
        self.next_or_vacancy(cluster).await.map(Option::flatten)
    }

    /// Like `next`, but returns `Some(None)` if there is no leader on the first call, or if the
    /// leader leaves without a successor.
    pub async fn next_or_vacancy(
        &mut self,
        cluster: &dyn KvClient,
    ) -> Result<Option<Option<Item>>, Failure> {
        let is_first = self.changes.is_none();
        let first = Txn::of(vec![Op::Get(first_of(&self.name))]);
        let result = match &mut self.changes {
            None => first_txn(cluster, first).await?,
            Some(changes) => {
                // Poll a copy, so that a cancelled call leaves the cursor where it was.
                let mut ahead = changes.clone();
                // The leader's key is first in the queue, and new keys are added at the back. So
                // while there is a leader, only changes to its key matter.
                let matters = |key: &Bytes| self.last.as_ref().is_none_or(|last| last.key == key);
                changed(cluster, &mut ahead, matters).await?;
                retry_txn(cluster, first).await?
            }
        };
        let all = || WatchCursor::new(KeyRange::Prefix(lock_prefix(&self.name)), false);
        self.changes.get_or_insert_with(all).skip_to(result.revision + 1, Origin::of(cluster));
        let Some(OpResult::Get(mut found)) = result.results.and_then(|mut all| all.pop()) else {
            return Err(mismatch());
        };
        let leader = found.items.pop();
        let shown = |item: &Item| (item.create_revision, item.value.clone());
        let is_new = self.last.as_ref().map(shown) != leader.as_ref().map(shown);
        self.last.clone_from(&leader);
        Ok((is_new || is_first).then_some(leader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipes::PendingResponse;
    use crate::wire::client_request::{Event, Events, Items, Position};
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
        let (key, value) = (format!("job/{nth:x}").into(), "2".into());
        Item { key, value, revision: nth, create_revision: nth, version: 1, lease: None }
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
        let (queue, mut observer) = (Queue::of(&[1]), Observer::new("job".into()));
        while observer.next(&queue).now_or_never().is_some() {}
        assert_eq!(queue.reads.into_inner(), 2);
    }
}
