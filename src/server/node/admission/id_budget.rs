//! The memory budget for request ids, which the store keeps in order to deduplicate retried writes.
//!
//! The store limit (`store_bytes_max`) applies to data. Ids get an extra allowance of one eighth of
//! that limit, so data and ids together stay within 9/8 of the limit. Ids may also borrow memory
//! that the data does not use, up to half of the limit. Borrowed memory is unavailable for new data
//! until the ids are dropped. That takes at most two minutes, which is how long the store
//! guarantees to keep an id.
//!
//! The node that receives a write enforces the budget. The state machine must not enforce it,
//! because nodes with different settings would diverge.
//!
//! The ids are limited both in bytes and in number. As they approach either limit, writes are
//! refused in this order (see [`TableUsage`]):
//!
//! 1. Ordinary writes of the tenants that hold the most ids.
//! 2. Writes with which those tenants release locks.
//! 3. Writes of *light users*, which are tenants that hold few ids.
//!
//! A client can instead open its own session and number its writes, in which case no ids are
//! stored. The session stores the outcome of each write until the client acknowledges that outcome.
//! While these outcomes use too much memory, a write is admitted only if its session or its tenant
//! has few stored outcomes.
//!
//! The store reports its `request_ids()` and `outcomes()` as pairs of a count and a size in bytes.

use super::ledger::Ledger;
use crate::disk::engine::MemoryEngine;
use crate::node::state::events::RequestError;
use crate::tenants::{Resource, Tenant};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::sessions::{ClientSequence, REQUEST_IDS_FULL};
use paxos_ssh_core::store::tenant::TableUsage;
use paxos_ssh_interface::command::show::report::mebibytes;

/// The ids' own allowance is the store limit divided by this number.
const OWN_DIVISOR: u64 = 8;

/// Ids may borrow up to the store limit divided by this number.
const BORROW_DIVISOR: u64 = 2;

/// Writes that add data are refused before data and ids have used up their combined memory. This
/// keeps `store limit / RESERVE_DIVISOR` bytes free for new ids.
const RESERVE_DIVISOR: u64 = 128;

/// The limit for writes that release a lock. Such a write is admitted while
/// `held < RELEASE_FACTOR * free`, where `held` is the number of ids that the tenant holds and
/// `free` is the number of ids that still fit in the budget.
const RELEASE_FACTOR: u64 = 128;

/// A tenant with fewer ids than this is a light user. A client that takes one lock every two
/// seconds holds about this many ids.
const LIGHT_USER_IDS: u64 = 180;

/// Like [`RELEASE_FACTOR`], but for all writes of a light user. Light users cannot be exempt from
/// the limit, because user names are not verified. The holder of one certificate could pose as any
/// number of light users.
const LIGHT_USER_FACTOR: u64 = 512;

/// A tenant with at most this many stored outcomes is a light user. This is enough for four
/// concurrent batches with 256 writes in flight each.
const LIGHT_USER_OUTCOMES: u64 = 1024;

/// The estimated memory of one id: two rows, each with a UUID and a client name.
const ID_BYTES: u64 = 400;

/// Stored outcomes may use `max(store limit / 8, OUTCOMES_BYTES_MIN)` bytes. The minimum is enough
/// for a few sessions, each with the maximum number of writes in flight.
const OUTCOMES_BYTES_MIN: u64 = 8 << 20;

/// Every session may keep this many outcomes, even when memory is short. With the maximum number of
/// sessions, these outcomes take 10 MB in total.
const OUTCOMES_ALWAYS_KEPT: u64 = 16;

/// Compares the memory used by a store's request ids with the store limit.
pub(crate) struct IdBudget<'a> {
    store: &'a Store<MemoryEngine>,
    limit: u64,
    /// The bytes used by everything except the ids.
    data: u64,
    /// The bytes used by the ids.
    ids: u64,
}

impl<'a> IdBudget<'a> {
    #[inline]
    pub(crate) fn new(store: &'a Store<MemoryEngine>, limit: u64) -> IdBudget<'a> {
        let ids = if planted!(IdsWithoutBudget) { 0 } else { store.request_ids().1 };
        IdBudget { store, limit, data: store.memory() - ids, ids }
    }

    /// Returns the memory that counts towards the limit: the data plus the bytes borrowed by ids.
    pub(crate) fn counted(&self) -> u64 {
        let borrowed =
            self.ids.saturating_sub(self.limit / OWN_DIVISOR - self.limit / RESERVE_DIVISOR);
        self.data + borrowed
    }

    /// Returns whether ids use over half of their own allowance. If so, ids are dropped as soon as
    /// their retention period ends.
    pub(super) fn is_half_used(&self) -> bool {
        self.ids > self.limit / OWN_DIVISOR / 2
    }

    /// Returns how many more ids fit, after reserving one id for each pending write.
    fn free(&self, pending: usize) -> u64 {
        let by_number = REQUEST_IDS_FULL.saturating_sub(self.store.request_ids().0);
        let by_bytes = if planted!(IdsWithoutBudget) {
            by_number
        } else {
            self.capacity().saturating_sub(self.ids) / ID_BYTES
        };
        by_number.min(by_bytes).saturating_sub(pending as u64)
    }

    /// Returns the bytes that ids may use: their own allowance plus what they may borrow.
    fn capacity(&self) -> u64 {
        self.limit / OWN_DIVISOR
            + self.limit.saturating_sub(self.data).min(self.limit / BORROW_DIVISOR)
    }

    /// Returns whether the budget is so tight that [`IdBudget::exhausted`] might refuse some
    /// tenant.
    pub(super) fn is_short(&self, pending: usize) -> bool {
        let all = TableUsage::alone(self.store.request_ids().0);
        !all.is_below(TableUsage::USUAL_FACTOR, self.free(pending)) || self.has_too_many_outcomes()
    }

    /// Returns the exhausted resource that prevents this write, if any. `pending` is the number
    /// of writes pending on this node, or 0 if another node forwarded the write.
    pub(super) fn exhausted(
        &self,
        (tenant, request, id): (&Tenant, &Request, &str),
        pending: usize,
        ledger: &Ledger,
    ) -> Option<Resource> {
        // The id budget does not apply to a retry, or to a write in a client's own session, because
        // neither adds an id. A client can thus always retry to learn the outcome of a write that
        // timed out. Only the limit on stored outcomes is checked here.
        if self.store.has_request_id(id) {
            let has_many = ledger.outcomes(tenant) > LIGHT_USER_OUTCOMES && !request.is_release();
            let is_full =
                self.has_far_too_many_outcomes() || (self.has_too_many_outcomes() && has_many);
            return (is_full && self.runs_ahead(id)).then_some(Resource::Outcomes);
        }
        let usage = ledger.ids(tenant, self.store);
        let factor = match usage.own {
            ..LIGHT_USER_IDS => LIGHT_USER_FACTOR,
            _ if request.is_release() => RELEASE_FACTOR,
            _ => TableUsage::USUAL_FACTOR,
        };
        let has_space = usage.is_below(factor, self.free(pending));
        (!has_space).then_some(Resource::RequestIds)
    }

    /// Returns whether outcomes use enough memory that they must be tracked per tenant.
    pub(super) fn has_many_outcomes(&self) -> bool {
        self.store.outcomes().1 > self.outcomes_bytes_max() / 2
    }

    /// Given that `growth` more bytes of data do not fit, returns whether the ids are the cause:
    /// the data would fit if the ids had not borrowed any memory.
    pub(super) fn blocks_growth(&self, growth: u64) -> bool {
        self.data + growth <= self.limit
    }

    fn outcomes_bytes_max(&self) -> u64 {
        (self.limit / OWN_DIVISOR).max(OUTCOMES_BYTES_MIN)
    }

    fn has_too_many_outcomes(&self) -> bool {
        self.store.outcomes().1 > self.outcomes_bytes_max()
    }

    /// Returns whether stored outcomes are so far above their limit that even light users are
    /// refused. The margin for light users is `OUTCOMES_BYTES_MIN`.
    fn has_far_too_many_outcomes(&self) -> bool {
        self.store.outcomes().1 > self.outcomes_bytes_max() + OUTCOMES_BYTES_MIN
    }

    /// Returns whether this write is new, and its session has more than `OUTCOMES_ALWAYS_KEPT`
    /// unacknowledged writes. That count is derived from the sequence numbers encoded in
    /// `scoped_id`.
    fn runs_ahead(&self, scoped_id: &str) -> bool {
        let numbers = ClientSequence::of(scoped_id, self.store.cluster_version());
        let ahead = numbers.map_or(0, |it| it.sequence.saturating_sub(it.acknowledged_below));
        ahead > OUTCOMES_ALWAYS_KEPT && !self.store.was_used(scoped_id)
    }

    pub(super) fn too_far_ahead() -> RequestError {
        RequestError::Busy(format!(
            "client sessions hold too many unacknowledged outcomes; nothing was written: keep at \
             most {OUTCOMES_ALWAYS_KEPT} writes in flight, or raise store_bytes_max"
        ))
    }

    pub(crate) fn refusal(&self) -> RequestError {
        RequestError::Busy(format!(
            "the request ids of the last two minutes use {}, and store_bytes_max ({}) leaves no \
             more memory for this user; nothing was written: try again shortly, send fewer writes \
             with ids, or raise store_bytes_max",
            mebibytes(self.ids),
            mebibytes(self.limit)
        ))
    }
}
