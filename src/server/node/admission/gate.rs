//! The gate: a queue for client writes that the node cannot admit yet.
//!
//! A write waits here for either of two reasons:
//!
//! * Its [tenant](crate::tenants) is over its rate limit.
//! * This node has no store (a copy of the data), and is waiting for a peer to check that the store
//!   has space for the write.
//!
//! The writes of one connection stay in order, with two exceptions that may skip the queue: a retry
//! of a write that has already been applied, and a *release*. A release is a write that frees a
//! lock or revokes a lease.

use super::rates::Rates;
use crate::config::tenants::Rate;
use crate::disk::engine::MemoryEngine;
use crate::node::requests::queries::Ticket;
use crate::node::requests::waiting::{WRITES_WAITING_MAX, overloaded};
use crate::node::state::caller::Caller;
use crate::node::state::events::{RequestError, Write};
use crate::tenants::Resource;
use crate::tenants::fair_queue::FairQueue;
use crate::tenants::shares::Shares;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::cost::COMPARED_ROWS_MAX;
use paxos_ssh_core::store::range::KeyRange;
use paxos_ssh_core::store::request::{Part, Request};
use paxos_ssh_core::store::sessions::REQUEST_ID_PROPOSED_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// A write that is still queued is refused when only `1 / TIME_LEFT_DIVISOR` of its timeout
/// remains. If it left the queue any later, it might not complete before its deadline.
const TIME_LEFT_DIVISOR: u32 = 4;

/// The burst size of `Gate::retry_rates`, expressed as a duration at the tenant's rate limit. For
/// example, a tenant that is limited to 100 writes per second may send about 1,000 retries at once.
/// That is enough to retry all writes made during a typical timeout.
const RETRY_BURST: Duration = Duration::from_secs(10);

/// This node's store, or `None` if it has none.
type OwnStore<'a> = Option<&'a Store<MemoryEngine>>;

struct GatedWrite {
    write: Write,
    /// When the write is refused if it is still queued.
    until: Duration,
    /// Whether a peer has yet to confirm that the store has space for the write.
    awaits_check: bool,
}

#[derive(Default)]
pub(crate) struct Gate {
    rates: Rates,
    /// Limits the writes that skip the queue, so that skipping cannot be abused. Each tenant gets a
    /// separate allowance, at the same rate as in `rates`. It applies to:
    ///
    /// * Retries of writes that have already been applied.
    /// * Releases, if this node has no store and so cannot verify that they really are releases.
    ///   Verified releases are never rate limited.
    retry_rates: Rates,
    /// The queued writes. A `Ticket` is a connection number and a serial number.
    held: BTreeMap<Ticket, GatedWrite>,
    /// The order in which the writes leave, which is fair among tenants and connections.
    order: FairQueue<Ticket>,
    /// The number of queued writes of each tenant.
    counts: Shares,
    /// The serial number of the last ticket.
    issued: u64,
}

impl Gate {
    pub(crate) fn set_rates(&mut self, rates: &BTreeMap<String, Rate>) {
        self.rates.set(rates);
        self.retry_rates.set(rates);
    }

    pub(crate) fn pending(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.held.len() >= WRITES_WAITING_MAX
    }

    /// Returns whether no rate limit is configured and no write is queued.
    pub(crate) fn is_open(&self) -> bool {
        self.rates.is_empty() && self.held.is_empty()
    }

    /// Returns whether the write may skip the queue. If it may, counts the write against its
    /// tenant's rate limit, unless the write is exempt.
    pub(crate) fn try_bypass(&mut self, write: &Write, store: OwnStore<'_>, now: Duration) -> bool {
        let Some(request) = write.operation.request() else { return true };
        let tenant = write.caller.tenant();
        // Without a rate limit, a write only waits for the earlier writes of its own connection.
        if !self.rates.is_limited(tenant) {
            return self.order.first_of(write.caller.lane()).is_none();
        }
        let is_release = self.is_release(request, &write.caller, store);
        if is_release && store.is_some() {
            return true;
        }
        let is_retry = store.zip(write.scoped_id()).is_some_and(|(store, id)| store.was_used(&id));
        if (is_release || is_retry) && self.retry_rates.allow(tenant, now + RETRY_BURST) {
            self.retry_rates.charge(tenant, request, 0, now);
            return true;
        }
        // The number of queued writes that share this write's rate limit.
        let ahead = if self.rates.is_certificate_limited(tenant) {
            self.counts.of_certificate(tenant)
        } else {
            self.counts.of(tenant)
        };
        let passes = ahead == 0 && self.rates.allow(tenant, now);
        if passes {
            self.charge(write, store, now);
        }
        passes
    }

    /// Returns whether the request releases a lock or revokes a lease.
    ///
    /// A lock is released by deleting its key, `NAME/<lease id>`. The name alone does not identify
    /// a lock, because an ordinary key such as `jobs/1` has the same form. If the deletion of
    /// `jobs/1` were treated as a release, it could overtake a queued put of `jobs/1`. This
    /// function therefore also checks the store and the connection's queued writes.
    fn is_release(&self, request: &Request, caller: &Caller, store: OwnStore<'_>) -> bool {
        if let (Request::RevokeLease(id), Some(store)) = (request, store) {
            return store.may_renew(*id, caller.requester()) == Some(true);
        }
        let mut is_release = request.is_release();
        let connection = caller.connection();
        request.parts(&mut |part| {
            if let Part::Writes(KeyRange::Key(key)) = part
                && is_release
            {
                let earlier = self.held.range((connection, 0)..=(connection, u64::MAX));
                let mut earlier = earlier.filter_map(|(_, held)| held.write.operation.properties());
                is_release = store
                    .is_none_or(|store| store.has_lease(key) && store.would_succeed(request))
                    && earlier.all(|it| **it.key != *key);
            }
        });
        is_release
    }

    fn charge(&mut self, write: &Write, store: OwnStore<'_>, now: Duration) {
        let Some(request) = write.operation.request() else { return };
        let work =
            store.map_or_else(|| request.work(None::<&MemoryEngine>), |it| it.work_of(request));
        // Cap the estimate, so that the tenant is not charged for work that is never done. The
        // store refuses a transaction that would compare far more than `COMPARED_ROWS_MAX` rows.
        self.rates.charge(write.caller.tenant(), request, work.min(2 * COMPARED_ROWS_MAX), now);
    }

    /// Queues the write. The gate must not be full.
    pub(crate) fn enqueue(
        &mut self,
        mut write: Write,
        awaits_check: bool,
        now: Duration,
    ) -> (Ticket, &Write) {
        // A write with a request id may be proposed only for a limited time, which includes this
        // wait.
        if write.request_id.is_some() {
            write.deadline =
                write.deadline.min(now + Duration::from_nanos(REQUEST_ID_PROPOSED_MAX));
        }
        self.issued += 1;
        let ticket = (write.caller.connection(), self.issued);
        self.order.push(write.caller.lane(), self.issued, ticket);
        self.counts.add(write.caller.tenant(), 1);
        let until = write.deadline - write.deadline.saturating_sub(now) / TIME_LEFT_DIVISOR;
        let gated = self.held.entry(ticket).or_insert(GatedWrite { write, until, awaits_check });
        (ticket, &gated.write)
    }

    fn take(&mut self, ticket: Ticket) -> Option<Write> {
        let GatedWrite { write, .. } = self.held.remove(&ticket)?;
        self.order.remove(write.caller.lane(), ticket.1);
        self.counts.remove(write.caller.tenant(), 1);
        Some(write)
    }

    pub(crate) fn on_check_result(&mut self, ticket: Ticket, result: Result<(), RequestError>) {
        if let Some(held) = self.held.get_mut(&ticket) {
            held.awaits_check = false;
        }
        if let Err(error) = result
            && let Some(write) = self.take(ticket)
        {
            (write.reply)(Err(error));
        }
    }

    /// Dequeues the next write that may proceed, and charges it to its tenant.
    pub(crate) fn pop_ready(&mut self, store: OwnStore<'_>, now: Duration) -> Option<Write> {
        let is_ready = |held: &GatedWrite| {
            !held.awaits_check && self.rates.allow(held.write.caller.tenant(), now)
        };
        let ticket = self.order.pop_if(|ticket| self.held.get(ticket).is_some_and(is_ready))?;
        self.take(ticket).inspect(|write| self.charge(write, store, now))
    }

    /// Refuses the writes that are too close to their deadline. Skips writes that a peer is still
    /// checking, because the request to that peer has its own timeout.
    pub(crate) fn expire(&mut self, now: Duration) {
        let late = self.held.iter().filter(|(_, held)| held.until <= now && !held.awaits_check);
        for ticket in late.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            let Some(Write { caller, reply, .. }) = self.take(ticket) else { continue };
            if !self.rates.is_limited(caller.tenant()) {
                reply(Err(overloaded(&caller)));
                continue;
            }
            caller.activity().refused(Resource::Rate);
            reply(Err(RequestError::RateLimited));
        }
    }
}
