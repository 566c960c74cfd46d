//! How much memory request ids may take beside the data.
//!
//! Ids have an eighth of `store_bytes_max` of their own, on top of it. Beyond that they borrow what
//! the data leaves free, up to half of the limit. So a store stays within its limit and an eighth,
//! and ids never keep data out for longer than the two minutes for which they are promised.
//!
//! The node that receives a write enforces this. Apply must not: it would differ between nodes with
//! different settings.
//!
//! Below cluster version 4 the youngest ids stay for good, and only writes make the others go. So
//! there ids never count against data, and a new one is admitted whenever it replaces an old one.
//!
//! When the room gets short, in bytes or in number, the tenants that hold most are refused first:
//! see [`Stake`]. Releases go on for longer, and tenants with few ids longest.
//!
//! A client's own session needs no ids, but keeps each outcome until the client acknowledges it.
//! While outcomes take too much memory, only writes close behind the acknowledged ones are
//! admitted, and those of tenants with few outcomes.

use super::ledger::Ledger;
use crate::disk::engine::MemoryEngine;
use crate::node::state::events::RequestError;
use crate::paxos::ballot::ClusterTime;
use crate::store::Store;
use crate::store::request::Request;
use crate::store::sessions::REQUEST_IDS_FULL;
use crate::store::sessions::{ClientSequence, REQUEST_IDS_MAX};
use crate::store::tenant::Stake;
use crate::store::versions::COORDINATION_VERSION;
use crate::tenants::{Resource, Tenant};
use crate::wire::show::report::mebibytes;

/// Ids have one part in so many of the limit for themselves.
const OWN_PART: u64 = 8;

/// They may borrow one part in so many.
const BORROWED_PART: u64 = 2;

/// Nodes that admit writes at the same time may exceed the budget by one part in so many of the
/// limit.
const EXCESS_PART: u64 = 16;

/// Data leaves one part in so many of the limit free for ids, however much they have borrowed.
const KEPT_FREE_PART: u64 = 128;

/// A tenant may release locks until it holds so many times the ids that are free.
const RELEASE_TIMES: u64 = 128;

/// So many ids are few: a lock every two seconds.
const FEW_IDS: u64 = 180;

/// As [`RELEASE_TIMES`], for a tenant with few. It bounds a certificate that invents users.
const FEW_TIMES: u64 = 512;

/// So many outcomes are few: four batches with the usual window.
const FEW_OUTCOMES: u64 = 1024;

/// What one id is expected to take: two rows, each with a UUID and the name of a client.
const ID_BYTES: u64 = 400;

/// Outcomes may take an eighth of the limit, and at least this: a few sessions with full windows.
const OUTCOMES_BYTES_MIN: u64 = 8 << 20;

/// So many outcomes each session may always keep: 10 MB for all the sessions that there can be.
const OUTCOMES_ALWAYS_KEPT: u64 = 16;

/// The request ids of a store, and its limit.
pub(crate) struct IdBudget<'a> {
    store: &'a Store<MemoryEngine>,
    limit: u64,
    /// Memory of everything but the ids.
    data: u64,
    /// Memory of the ids.
    ids: u64,
}

impl<'a> IdBudget<'a> {
    pub(crate) fn new(store: &'a Store<MemoryEngine>, limit: u64) -> IdBudget<'a> {
        let ids = if planted!(IdsWithoutBudget) { 0 } else { store.request_ids().1 };
        IdBudget { store, limit, data: store.memory() - ids, ids }
    }

    fn can_drop_all(&self) -> bool {
        self.store.cluster_version() >= COORDINATION_VERSION
    }

    /// Memory that counts towards the limit: the data, and what ids have borrowed.
    pub(crate) fn counted(&self) -> u64 {
        let borrowed = self.ids.saturating_sub(self.limit / OWN_PART - self.limit / KEPT_FREE_PART);
        self.data + if self.can_drop_all() { borrowed } else { 0 }
    }

    /// From here on, ids go as soon as they are old.
    pub(super) fn is_half_used(&self) -> bool {
        self.ids > self.limit / OWN_PART / 2
    }

    /// How many more ids fit, while so many writes are under way.
    fn free(&self, under_way: usize) -> u64 {
        let by_number = REQUEST_IDS_FULL.saturating_sub(self.store.request_ids().0);
        let by_bytes = if planted!(IdsWithoutBudget) {
            by_number
        } else {
            self.room().saturating_sub(self.ids) / ID_BYTES
        };
        by_number.min(by_bytes).saturating_sub(under_way as u64)
    }

    fn room(&self) -> u64 {
        self.limit / OWN_PART + self.limit.saturating_sub(self.data).min(self.limit / BORROWED_PART)
    }

    /// Whether [`IdBudget::lacks`] may refuse any tenant.
    pub(super) fn is_short(&self, under_way: usize) -> bool {
        let all = Stake::alone(self.store.request_ids().0);
        !all.is_below(Stake::USUAL_TIMES, self.free(under_way)) || self.has_too_many_outcomes()
    }

    /// What this write finds no room in. `under_way` is none for one that was forwarded.
    pub(super) fn lacks(
        &self,
        (tenant, request, id): (&Tenant, &Request, &str),
        under_way: Option<usize>,
        ledger: &Ledger,
        now: ClusterTime,
    ) -> Option<Resource> {
        // A repetition adds no id, and is the only way to settle an unknown outcome.
        if self.store.has_request_id(id) {
            let has_many = ledger.outcomes(tenant) > FEW_OUTCOMES && !request.is_release();
            let is_full =
                self.has_far_too_many_outcomes() || (self.has_too_many_outcomes() && has_many);
            return (is_full && self.runs_ahead(id)).then_some(Resource::Outcomes);
        }
        let has_room = match under_way {
            _ if self.can_drop_all() => {
                let stake = ledger.ids(tenant, self.store);
                let times = match stake.own {
                    ..FEW_IDS => FEW_TIMES,
                    _ if request.is_release() => RELEASE_TIMES,
                    _ => Stake::USUAL_TIMES,
                };
                stake.is_below(times, self.free(under_way.unwrap_or(0)))
            }
            Some(writes) => self.admits(self.ids + (writes as u64 + 1) * ID_BYTES, now),
            None => self.admits(self.ids.saturating_sub(self.limit / EXCESS_PART), now),
        };
        (!has_room).then_some(Resource::RequestIds)
    }

    /// The rule below cluster version 4.
    fn admits(&self, ids: u64, now: ClusterTime) -> bool {
        ids <= self.room()
            || self.store.request_ids().0 <= REQUEST_IDS_MAX
            || self.store.has_old_request_ids(now)
    }

    /// Whether outcomes take so much that it matters whose they are.
    pub(super) fn has_many_outcomes(&self) -> bool {
        self.store.outcomes().1 > self.outcomes_bytes_max() / 2
    }

    /// Whether so much more data will fit once the ids have returned what they borrowed.
    pub(super) fn is_in_the_way_of(&self, growth: u64) -> bool {
        self.data + growth <= self.limit
    }

    fn outcomes_bytes_max(&self) -> u64 {
        (self.limit / OWN_PART).max(OUTCOMES_BYTES_MIN)
    }

    fn has_too_many_outcomes(&self) -> bool {
        self.store.outcomes().1 > self.outcomes_bytes_max()
    }

    /// The reserve for tenants with few is used up too.
    fn has_far_too_many_outcomes(&self) -> bool {
        self.store.outcomes().1 > self.outcomes_bytes_max() + OUTCOMES_BYTES_MIN
    }

    /// Whether this is a new write of a client's session, far ahead of what that acknowledges.
    fn runs_ahead(&self, scoped_id: &str) -> bool {
        let numbers = ClientSequence::of(scoped_id, self.store.cluster_version());
        let ahead = numbers.map_or(0, |it| it.sequence.saturating_sub(it.acknowledged_below));
        ahead > OUTCOMES_ALWAYS_KEPT && !self.store.was_used(scoped_id)
    }

    pub(super) fn too_far_ahead() -> RequestError {
        RequestError::Busy(format!(
            "the sessions of clients keep too many outcomes that were not acknowledged; nothing \
             was written: have at most {OUTCOMES_ALWAYS_KEPT} writes under way, or raise \
             store_bytes_max"
        ))
    }

    pub(crate) fn refusal(&self) -> RequestError {
        RequestError::Busy(format!(
            "the request ids of the last two minutes take {}, and store_bytes_max ({}) leaves no \
             more room for this user; nothing was written: try again shortly, write less often \
             with ids, or raise store_bytes_max",
            mebibytes(self.ids),
            mebibytes(self.limit)
        ))
    }
}
