//! Tracks the writes through this sidecar that can still be applied and could break a lock.
//!
//! A delete whose client has given up may wait in a hung node, and be applied after the client has
//! locked the same key again. So before a request that may grant a lock, the sidecar *settles* each
//! earlier delete of the key:
//!
//! * If the delete is still in progress, the request waits for its outcome.
//! * If its outcome is unknown, the sidecar sends a write that changes no key, with the delete's
//!   request id. The cluster applies only the first write with an id. Once that write has a
//!   response, the delete has either been applied, or never will be.
//!
//! Only a request whose client is waiting settles a write. Nothing is sent in the background.

use super::replaced_ids::ReplacedIds;
use super::steps::Step;
use crate::sidecar::cluster::Cluster;
use crate::sidecar::delegate::Delegate;
use futures::stream::{self, StreamExt, TryStreamExt};
use paxos_ssh_interface::wire::client_request::{ClientRequest, Request, Response};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The memory limit for tracking writes with an unknown outcome. Above the limit, a new delete must
/// settle the oldest of those writes before it is sent.
const UNKNOWN_BYTES_MAX: usize = 4 << 20;

/// The approximate memory of a tracked write, without its *steps*: the individual things that the
/// write may do, such as removing a key.
const WRITE_BYTES: usize = 768;

/// How many writes one request settles at a time.
const SETTLING_MAX: usize = 16;

/// How many pairs of steps are compared before the sidecar assumes that two requests conflict. This
/// bounds the time for two huge transactions, which then run one after the other.
const COMPARISONS_MAX: usize = 1 << 16;

#[derive(Clone)]
enum State {
    InProgress,
    /// The write has an unknown outcome. This is its request id.
    Unknown(String),
    Settled,
}

struct Write {
    /// The position of the write in the order of arrival.
    number: u64,
    steps: Vec<Step>,
    bytes: usize,
    /// Request ids are scoped to a user.
    user: Option<Delegate>,
    state: watch::Sender<State>,
}

impl Write {
    fn relates_to(&self, later: &[Step], relation: fn(&Step, &Step) -> bool) -> bool {
        self.steps.len() * later.len() > COMPARISONS_MAX
            || self.steps.iter().any(|step| later.iter().any(|later| relation(step, later)))
    }
}

/// The writes that are not settled.
#[derive(Default)]
pub(in crate::sidecar) struct PendingWrites(Mutex<Table>);

#[derive(Default)]
struct Table {
    last_number: u64,
    in_progress: BTreeMap<u64, Arc<Write>>,
    unknown: BTreeMap<u64, Arc<Write>>,
    unknown_bytes: usize,
    replaced: ReplacedIds,
}

impl Table {
    fn remove(&mut self, write: &Write) {
        self.in_progress.remove(&write.number);
        if self.unknown.remove(&write.number).is_some() {
            self.unknown_bytes -= write.bytes;
        }
        write.state.send_replace(State::Settled);
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Write>> {
        self.in_progress.values().chain(self.unknown.values())
    }

    /// Returns the oldest writes that must be settled to get below `UNKNOWN_BYTES_MAX`.
    fn surplus(&self) -> Vec<Arc<Write>> {
        let mut excess = self.unknown_bytes.saturating_sub(UNKNOWN_BYTES_MAX);
        let mut surplus = Vec::new();
        for write in self.unknown.values() {
            if excess == 0 {
                break;
            }
            excess = excess.saturating_sub(write.bytes);
            surplus.push(Arc::clone(write));
        }
        surplus
    }
}

/// A write in progress. Dropping the ticket means that the write has a definite outcome.
struct Ticket<'a> {
    pending: &'a PendingWrites,
    /// `None` once the write has been recorded as unknown.
    write: Option<Arc<Write>>,
}

impl Ticket<'_> {
    /// Records that the write was sent with `request_id`, and that its outcome is unknown.
    fn leave_unknown(mut self, request_id: String) {
        let mut table = self.pending.lock();
        // Only a delete can give a lock a second holder, so other writes may go untracked when the
        // table is full. New deletes shrink the table only to `UNKNOWN_BYTES_MAX`, so it counts as
        // full at twice that size, which leaves space for the next outage.
        let is_full = table.unknown_bytes > 2 * UNKNOWN_BYTES_MAX;
        let tracked = self.write.take_if(|it| !is_full || it.steps.iter().any(Step::removes));
        if let Some(write) = tracked {
            write.state.send_replace(State::Unknown(request_id));
            table.in_progress.remove(&write.number);
            table.unknown_bytes += write.bytes;
            table.unknown.insert(write.number, write);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if let Some(write) = &self.write {
            self.pending.lock().remove(write);
        }
    }
}

/// The earlier writes that a request must settle, and the ticket that tracks the request itself.
struct Admission<'a> {
    /// The writes to settle before the request is sent.
    earlier: Vec<Arc<Write>>,
    /// The writes to settle if the response shows a leased key that they would remove.
    suspects: Vec<Arc<Write>>,
    ticket: Option<Ticket<'a>>,
}

impl PendingWrites {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a request. Deletes and revocations are always tracked. With `tracks_joins`, so are
    /// *joins*: puts with a lease, which is how a client joins the queue of a lock.
    fn admit(&self, steps: &[Step], user: Option<&Delegate>, tracks_joins: bool) -> Admission<'_> {
        let is_tracked =
            |step: &&Step| step.removes() || (tracks_joins && matches!(step, Step::Attaches(..)));
        let tracked: Vec<Step> = steps.iter().filter(is_tracked).map(Step::unshared).collect();
        let removes = tracked.iter().any(Step::removes);

        let mut table = self.lock();
        let mut earlier = if removes { table.surplus() } else { Vec::new() };
        let mut suspects = Vec::new();
        // A plain delete depends only on joins, which are tracked once their outcome is unknown. It
        // can therefore skip the writes in progress, which `all` yields first.
        let only_removes = steps.iter().all(Step::removes);
        let skipped = if only_removes { table.in_progress.len() } else { 0 };
        for write in table.all().skip(skipped) {
            if write.relates_to(steps, Step::must_precede) {
                earlier.push(Arc::clone(write));
            } else if write.relates_to(steps, Step::may_remove_read) {
                suspects.push(Arc::clone(write));
            }
        }
        if tracked.is_empty() {
            return Admission { earlier, suspects, ticket: None };
        }

        table.last_number += 1;
        let write = Arc::new(Write {
            number: table.last_number,
            bytes: WRITE_BYTES + tracked.iter().map(Step::bytes).sum::<usize>(),
            steps: tracked,
            user: user.cloned(),
            state: watch::Sender::new(State::InProgress),
        });
        if removes {
            table.in_progress.insert(write.number, Arc::clone(&write));
        }
        Admission { earlier, suspects, ticket: Some(Ticket { pending: self, write: Some(write) }) }
    }
}

/// Records a write as unknown if it is dropped together with the future that sends the write.
struct Sending<'a> {
    call: &'a mut ClientRequest,
    ticket: Option<Ticket<'a>>,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        // The client gives a write its request id before it sends the write.
        if let (Some(ticket), Some(id)) = (self.ticket.take(), &self.call.request_id) {
            ticket.leave_unknown(id.clone());
        }
    }
}

/// Sends a request once the earlier writes that must not overtake it are settled.
pub(in crate::sidecar) async fn send_in_order(
    cluster: &Cluster,
    user: Option<&Delegate>,
    call: &mut ClientRequest,
    timeout: Duration,
) -> Result<Response, Failure> {
    let steps = Step::of(&call.request);
    if steps.is_empty() {
        return cluster.send(user, call, timeout).await;
    }

    // If the request's id was used up in order to settle an earlier attempt, send the request under
    // the replacement id, and restore the original id afterwards.
    let id = call.request_id.as_deref();
    let replacement = id.and_then(|id| cluster.pending.lock().replaced.replacement(user, id));
    let original = replacement.and_then(|id| call.request_id.replace(id));
    let outcome = Box::pin(send_tracked(cluster, user, call, &steps, timeout)).await;
    if original.is_some() {
        call.request_id = original;
    }
    outcome
}

async fn send_tracked(
    cluster: &Cluster,
    user: Option<&Delegate>,
    call: &mut ClientRequest,
    steps: &[Step],
    timeout: Duration,
) -> Result<Response, Failure> {
    let deadline = Instant::now() + timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    // Do not track a join that has the client's own request id, because the client may retry it.
    let tracks_joins = call.request_id.is_none() && matches!(call.request, Request::Txn { .. });
    let Admission { earlier, mut suspects, ticket } =
        cluster.pending.admit(steps, user, tracks_joins);
    settle(cluster, earlier, call.request_id.as_deref(), deadline).await?;

    let mut sending = Sending { call, ticket };
    let outcome = cluster.send(user, sending.call, left()).await;
    if !matches!(&outcome, Err(failure) if failure.code == Code::UnknownOutcome) {
        sending.ticket = None;
    }
    let response = outcome?;

    // If a read shows a leased key that an unsettled write would remove, settle that write, and
    // repeat the read.
    suspects.retain(|write| write.steps.iter().any(|step| step.removes_shown(&response)));
    if suspects.is_empty() || sending.call.writes() {
        return Ok(response);
    }
    settle(cluster, suspects, None, deadline).await?;
    cluster.send(user, sending.call, left()).await
}

/// Returns once none of `writes` can be applied any more. Skips a write with the request id
/// `own_id`, because the request that waits is then a retry of that write.
async fn settle(
    cluster: &Cluster,
    writes: Vec<Arc<Write>>,
    own_id: Option<&str>,
    deadline: Instant,
) -> Result<(), Failure> {
    if writes.is_empty() {
        return Ok(());
    }
    let each = |write| settle_one(cluster, write, own_id, deadline);
    Box::pin(stream::iter(writes).map(Ok).try_for_each_concurrent(SETTLING_MAX, each)).await
}

async fn settle_one(
    cluster: &Cluster,
    write: Arc<Write>,
    own_id: Option<&str>,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut states = write.state.subscribe();
    let ending = async { states.wait_for(|it| !matches!(it, State::InProgress)).await.is_ok() };
    // After a timeout, the state is still `InProgress`.
    let _ = tokio::time::timeout_at(deadline.into(), ending).await;
    let state = write.state.borrow().clone();
    match state {
        State::Settled => Ok(()),
        State::InProgress => Err(unsettled(Code::Busy, "it is still in progress")),
        State::Unknown(id) if Some(id.as_str()) == own_id => Ok(()),
        State::Unknown(id) => {
            use_up(cluster, write.user.as_ref(), id, deadline).await?;
            cluster.pending.lock().remove(&write);
            Ok(())
        }
    }
}

/// Makes sure that no further write with the request id `id` is applied, by sending a write that
/// changes no key with the same id.
async fn use_up(
    cluster: &Cluster,
    user: Option<&Delegate>,
    id: String,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut nothing = ClientRequest::from(Request::Begin);
    nothing.request_id = Some(id.clone());
    let mut has_expired = false;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let Err(failure) = cluster.send(user, &mut nothing, left).await else {
            cluster.pending.lock().replaced.replace(user, id);
            return Ok(());
        };
        match failure.code {
            // The id was used for another request, so the earlier write has been applied.
            Code::Usage => return Ok(()),
            // If the session that the id belongs to has expired, the earlier write can no longer be
            // applied. A node returns the same code when its own session has expired, but only
            // once, so retry once to tell the two cases apart.
            Code::SessionExpired if has_expired => return Ok(()),
            Code::SessionExpired => has_expired = true,
            // The nodes accept the user's key, so it is this request that was denied. A user who
            // may not even read cannot have deleted anything.
            Code::Denied if !cluster.client_for(user).is_refused() => return Ok(()),
            Code::Denied => return Err(failure),
            Code::NoQuorum | Code::UnknownOutcome => {
                return Err(unsettled(Code::NoQuorum, "the cluster does not respond"));
            }
            _ => return Err(unsettled(Code::Busy, &failure.message)),
        }
    }
}

fn unsettled(code: Code, why: &str) -> Failure {
    Failure::new(
        code,
        format!("an earlier write to the same key or lease may still be applied: {why}"),
        "nothing was changed; try again later",
    )
}
