//! Renews leases through the log, batching many renewals into one entry. Renewals bypass
//! backpressure and admission control.
//!
//! A client assumes that its lease lasts for a full TTL from the moment that it sent the renewal.
//! The store counts the TTL from the timestamp of the log entry. The entry must therefore not be
//! older than the request, or the lease would expire sooner than the client expects. For this
//! reason, a renewal is never added to a batch that was already proposed, and it succeeds only when
//! the entry of its own batch is applied. An entry identifies its batch by the id of the proposing
//! process and a batch number.
//!
//! If the local store shows that a client may not renew a lease, the store may just be lagging. The
//! node therefore does not refuse the renewal yet. It waits until the next batch has been applied,
//! which brings the store up to date, and then checks again. If the renewal is now permitted, it is
//! proposed in a later batch.

use super::job::Job;
use super::pools::RENEWALS_MAX;
use crate::disk::engine::MemoryEngine;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Reply, RequestError};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::tenants::pool::with_reserve;
use paxos_ssh_core::codec::marks::encode_renewal;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::answer::Answer;
use paxos_ssh_core::store::leases::Renewal;
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::Response;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The maximum number of queued renewals. It is only a safeguard. A client first reaches the much
/// lower limit `RENEWALS_MAX`, which is enforced by the node that the client is connected to.
const WAITING_MAX: usize = 8 * with_reserve(RENEWALS_MAX);

/// The maximum number of leases in one entry: about two milliseconds of work for each store.
const BATCH_LEASES_MAX: usize = 1024;

/// The normal limit on batches in flight. At this limit, new renewals accumulate in the next batch.
const BATCHES_MAX: usize = 4;

/// If the last batch was created this long ago, another is sent even if `BATCHES_MAX` batches are
/// in flight.
///
/// This matters while the store applies an expensive slot, because no batch completes in that time.
/// Without this rule, new renewals could not be proposed until that slot was done. By then another
/// expensive write might be ahead of them in the log, and delay them again.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(100);

/// The hard limit on batches in flight, including those sent because of `BATCH_DELAY_MAX`.
const LATE_BATCHES_MAX: usize = 128;

struct PendingRenewal {
    lease: LeaseId,
    /// The client, if its permission to renew the lease still has to be checked.
    unchecked: Option<Caller>,
    deadline: Duration,
    reply: Reply<Answer>,
}

struct Batch {
    waiting: Vec<PendingRenewal>,
    made: Duration,
    /// When the batch was last proposed.
    tried: Option<Duration>,
}

fn response(lease: LeaseId, store: &Store<MemoryEngine>) -> Answer {
    store.lease(lease).map(Response::Lease).ok_or(Refusal::NoLease).into()
}

/// The pending lease renewals on this node.
#[derive(Default)]
pub(crate) struct Renewals {
    /// A random id for this process, generated when the first batch is sent.
    incarnation: Option<u64>,
    unsent: VecDeque<PendingRenewal>,
    /// The batches in flight, by batch number.
    batches: BTreeMap<u64, Batch>,
    last_batch: u64,
    last_batch_made: Duration,
    /// The leader (or relay) and the ballot to which batches were last sent.
    leadership: Option<(NodeId, Ballot)>,
}

impl Renewals {
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("renewals waiting", self.unsent.len(), WAITING_MAX)
    }

    /// Queues a renewal for the next batch. A client with unrestricted permissions (no `scope`) may
    /// renew any lease.
    pub(crate) fn push(&mut self, lease: LeaseId, job: Job, store: &Store<MemoryEngine>) {
        let Job { caller, deadline, reply, .. } = job;
        if planted!(RenewalFromMemory) && store.lease(lease).is_some() {
            return reply(Ok(response(lease, store)));
        }
        let client = caller.requester();
        let is_allowed = client.scope.is_none() || store.may_renew(lease, client) == Some(true);
        if self.unsent.len() >= WAITING_MAX {
            let why =
                format!("{WAITING_MAX} renewals are already queued on this node; use another node");
            return reply(Err(RequestError::Busy(why)));
        }
        self.unsent.push_back(PendingRenewal {
            lease,
            unchecked: (!is_allowed).then_some(caller),
            deadline,
            reply,
        });
    }

    fn can_add_batch(&self, now: Duration) -> bool {
        let is_late = now >= self.last_batch_made + BATCH_DELAY_MAX;
        self.batches.len() < if is_late { LATE_BATCHES_MAX } else { BATCHES_MAX }
    }

    /// Proposes new batches, and retries those that may have been lost. Called at the end of each
    /// iteration of the event loop.
    pub(crate) fn propose(&mut self, retry: Duration, node: &mut Node<impl World>) {
        if self.unsent.is_empty() && self.batches.is_empty() {
            return;
        }
        let Some(replica) = node.replica() else { return };
        let Some(leadership) = replica.passes_on_to().map(|to| (to, replica.status().ballot))
        else {
            return;
        };
        let retry = node.resend_after(retry);
        let is_new_leader = self.leadership.replace(leadership) != Some(leadership);

        while !self.unsent.is_empty() && self.can_add_batch(node.now()) {
            let waiting = self.unsent.drain(..self.unsent.len().min(BATCH_LEASES_MAX)).collect();
            self.last_batch += 1;
            self.last_batch_made = node.now();
            self.batches.insert(self.last_batch, Batch { waiting, made: node.now(), tried: None });
        }

        let incarnation = *self.incarnation.get_or_insert_with(|| node.random());
        let now = node.now();
        for (number, Batch { waiting, tried, .. }) in &mut self.batches {
            if is_new_leader || tried.is_none_or(|tried| tried + retry <= now) {
                *tried = Some(now);
                let allowed = waiting.iter().filter(|pending| pending.unchecked.is_none());
                let leases = allowed
                    .map(|pending| pending.lease)
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect();
                let deadline = waiting.iter().map(|pending| pending.deadline).max().unwrap_or(now);
                let renewal = Renewal { batch: (incarnation, *number), leases };
                node.propose(0, encode_renewal(&renewal, deadline.saturating_sub(now)));
            }
        }
    }

    /// Completes the renewals of a batch that was just applied, if this process proposed it.
    pub(crate) fn applied(&mut self, (incarnation, number): (u64, u64), node: &Node<impl World>) {
        if self.incarnation != Some(incarnation) {
            return;
        }
        let Some(store) = node.applied.store() else { return };
        let Some(batch) = self.batches.remove(&number) else { return };
        for waiting in batch.waiting {
            let lease = waiting.lease;
            // Repeat the permission check if it was postponed. `None` means that no check was
            // pending, or that the lease does not exist.
            match waiting.unchecked.as_ref().and_then(|it| store.may_renew(lease, it.requester())) {
                Some(true) => self.unsent.push_back(PendingRenewal { unchecked: None, ..waiting }),
                Some(false) => (waiting.reply)(Ok(Answer::Refused(Refusal::ForeignLease(lease)))),
                None => (waiting.reply)(Ok(response(lease, store))),
            }
        }
    }

    /// Returns how long the oldest batch has been in flight.
    pub(crate) fn waited(&self, now: Duration) -> Duration {
        now.saturating_sub(self.batches.values().next().map_or(now, |batch| batch.made))
    }

    /// Fails the renewals whose deadline has passed, and returns whether there were any.
    pub(crate) fn expire(&mut self, now: Duration, why: impl Fn() -> String) -> bool {
        let is_late = |waiting: &mut PendingRenewal| waiting.deadline <= now;
        let mut late: Vec<PendingRenewal> = Vec::new();
        for batch in self.batches.values_mut() {
            late.extend(batch.waiting.extract_if(.., is_late));
        }
        self.batches.retain(|_, batch| !batch.waiting.is_empty());
        if self.unsent.iter_mut().any(is_late) {
            let mut unsent = Vec::from(std::mem::take(&mut self.unsent));
            late.extend(unsent.extract_if(.., is_late));
            self.unsent = unsent.into();
        }
        let has_timeout = !late.is_empty();
        for PendingRenewal { reply, .. } in late {
            reply(Err(RequestError::NoQuorum(format!(
                "timed out waiting for a quorum to confirm the renewal ({}); retry the renewal",
                why()
            ))));
        }
        has_timeout
    }
}
