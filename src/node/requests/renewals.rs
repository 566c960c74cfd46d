//! Renews leases through the log, many in one entry.
//!
//! A renewal is answered only by the entry that was made for it: the entry names this process and a
//! batch, and no lease joins a batch that was sent. An older entry would tell a holder that its
//! lease lasts longer than it does. Renewals pass the window of writes, and no limit refuses them.
//!
//! A renewal that this node's store does not allow may be right all the same, for the store may
//! lag. It goes along with a batch that does not name its lease, and is judged when that is
//! applied.

use super::job::Job;
use super::pools::RENEWALS_MAX;
use crate::disk::engine::MemoryEngine;
use crate::node::state::caller::Caller;
use crate::node::state::events::{Reply, RequestError};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::{Ballot, NodeId};
use crate::paxos::depths::Depth;
use crate::store::Store;
use crate::store::answer::Answer;
use crate::store::leases::Renewal;
use crate::store::outcome::Refusal;
use crate::store::range::LeaseId;
use crate::store::request::Response;
use crate::tenants::pool::with_reserve;
use crate::wire::log::marks::encode_renewal;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Renewals that may wait at one node. Its own clients are bounded long before, each by itself, and
/// so are those of the nodes that pass theirs on.
const WAITING_MAX: usize = 8 * with_reserve(RENEWALS_MAX);

/// Leases in one entry: about two milliseconds of work for each store.
const BATCH_LEASES_MAX: usize = 1024;

/// Batches under way. While so many are, the next one grows.
const BATCHES_MAX: usize = 4;

/// It waits no longer than this. During a large slot no batch ends, and a renewal that is not at
/// the leader by the end of it would have to wait for the next large slot too.
const BATCH_GROWS_FOR: Duration = Duration::from_millis(100);

/// Batches under way with those that could wait no longer.
const LATE_BATCHES_MAX: usize = 128;

struct Waiting {
    lease: LeaseId,
    /// Its client, while the right to the lease is in doubt.
    unjudged: Option<Caller>,
    deadline: Duration,
    reply: Reply<Answer>,
}

struct Batch {
    waiting: Vec<Waiting>,
    /// When it was proposed last.
    tried: Option<Duration>,
}

fn answer(lease: LeaseId, store: &Store<MemoryEngine>) -> Answer {
    store.lease(lease).map(Response::Lease).ok_or(Refusal::NoLease).into()
}

/// The renewals that wait at this node.
#[derive(Default)]
pub(crate) struct Renewals {
    /// Drawn with the first batch.
    incarnation: Option<u64>,
    unsent: VecDeque<Waiting>,
    batches: BTreeMap<u64, Batch>,
    last_batch: u64,
    last_batch_made: Duration,
    leadership: Option<(NodeId, Ballot)>,
}

impl Renewals {
    pub(crate) fn depth(&self) -> Depth {
        Depth::new("renewals waiting", self.unsent.len(), WAITING_MAX)
    }

    pub(crate) fn push(&mut self, lease: LeaseId, job: Job, store: &Store<MemoryEngine>) {
        let Job { caller, deadline, reply, .. } = job;
        if planted!(RenewalFromMemory) && store.lease(lease).is_some() {
            return reply(Ok(answer(lease, store)));
        }
        let client = caller.requester();
        let is_allowed = client.scope.is_none() || store.may_renew(lease, client) == Some(true);
        if self.unsent.len() >= WAITING_MAX {
            let why = format!("{WAITING_MAX} renewals wait at this node already; use another");
            return reply(Err(RequestError::Busy(why)));
        }
        self.unsent.push_back(Waiting {
            lease,
            unjudged: (!is_allowed).then_some(caller),
            deadline,
            reply,
        });
    }

    fn has_room_for_batch(&self, now: Duration) -> bool {
        let is_late = now >= self.last_batch_made + BATCH_GROWS_FOR;
        self.batches.len() < if is_late { LATE_BATCHES_MAX } else { BATCHES_MAX }
    }

    /// At the end of a batch of events: proposes what is new, and again what may be lost.
    pub(crate) fn propose(&mut self, retry: Duration, node: &mut Node<impl World>) {
        if self.unsent.is_empty() && self.batches.is_empty() {
            return;
        }
        let Some(replica) = node.replica() else { return };
        let Some(leadership) = replica.passes_on_to().map(|to| (to, replica.status().ballot))
        else {
            return;
        };
        let is_new_leader = self.leadership.replace(leadership) != Some(leadership);
        while !self.unsent.is_empty() && self.has_room_for_batch(node.now()) {
            let waiting = self.unsent.drain(..self.unsent.len().min(BATCH_LEASES_MAX)).collect();
            self.last_batch += 1;
            self.last_batch_made = node.now();
            self.batches.insert(self.last_batch, Batch { waiting, tried: None });
        }
        let (incarnation, now) =
            (*self.incarnation.get_or_insert_with(|| node.random()), node.now());
        for (number, Batch { waiting, tried }) in &mut self.batches {
            if is_new_leader || tried.is_none_or(|tried| tried + retry <= now) {
                *tried = Some(now);
                let allowed = waiting.iter().filter(|one| one.unjudged.is_none());
                let leases =
                    allowed.map(|one| one.lease).collect::<BTreeSet<_>>().into_iter().collect();
                let deadline = waiting.iter().map(|one| one.deadline).max().unwrap_or(now);
                let renewal = Renewal { batch: (incarnation, *number), leases };
                node.propose(0, encode_renewal(&renewal, deadline.saturating_sub(now)));
            }
        }
    }

    /// The slot that was just applied held this batch.
    pub(crate) fn applied(&mut self, (incarnation, number): (u64, u64), node: &Node<impl World>) {
        let store = node.applied.store().filter(|_| self.incarnation == Some(incarnation));
        let Some((store, batch)) = store.and_then(|s| Some((s, self.batches.remove(&number)?)))
        else {
            return;
        };
        for waiting in batch.waiting {
            let lease = waiting.lease;
            match waiting.unjudged.as_ref().and_then(|it| store.may_renew(lease, it.requester())) {
                Some(true) => self.unsent.push_back(Waiting { unjudged: None, ..waiting }),
                Some(false) => (waiting.reply)(Ok(Answer::Refused(Refusal::ForeignLease(lease)))),
                None => (waiting.reply)(Ok(answer(lease, store))),
            }
        }
    }

    /// Ends the renewals whose time is up.
    pub(crate) fn expire(&mut self, now: Duration, why: impl Fn() -> String) {
        let is_late = |waiting: &mut Waiting| waiting.deadline <= now;
        let mut late: Vec<Waiting> = Vec::new();
        for batch in self.batches.values_mut() {
            late.extend(batch.waiting.extract_if(.., is_late));
        }
        self.batches.retain(|_, batch| !batch.waiting.is_empty());
        if self.unsent.iter_mut().any(is_late) {
            let mut unsent = Vec::from(std::mem::take(&mut self.unsent));
            late.extend(unsent.extract_if(.., is_late));
            self.unsent = unsent.into();
        }
        for Waiting { reply, .. } in late {
            reply(Err(RequestError::NoQuorum(format!(
                "no quorum confirmed the renewal before its deadline ({}); renew again",
                why()
            ))));
        }
    }
}
