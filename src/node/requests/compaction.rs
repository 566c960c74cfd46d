//! When a node with a store asks for the compaction of its history: what is older than
//! `history_keep`, and sooner where the history takes more memory than it may. Each such node asks,
//! so the shortest value counts.
//!
//! A compaction takes a round through the log, in which a burst of writes can add much. So from
//! cluster version 5 on the log also names a limit, which every slot enforces by itself.

use crate::disk::engine::MemoryEngine;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::ClusterTime;
use crate::store::Store;
use crate::store::engine::Engine;
use crate::store::history::FREED_PART;
use crate::store::history::lookback::Present;
use crate::store::upkeep::{HistoryLimit, Upkeep};
use crate::store::versions::BUDGET_VERSION;
use crate::tenants::Tenant;
use crate::tenants::shares::Shares;
use std::time::Duration;

/// The default of `history_keep`: longer than Kubernetes waits before it compacts by itself.
pub(crate) const HISTORY_KEEP_DEFAULT: Duration = Duration::from_secs(15 * 60);

/// The history grows older by this much between two compactions, so that they are few.
const AGE_STEP: Duration = Duration::from_secs(30);

/// Status warns if less is kept for lack of memory: a watcher's outage may last that long.
const SHORT_BELOW: Duration = Duration::from_secs(5 * 60);

/// The history takes no more than one part in so many of the store's limit.
const STORE_PART: u64 = 4;

/// A full store keeps one part in so many of its limit for the history, on top of it.
const RESERVE_PART: u64 = 16;

/// The tenant that wrote most is found from so many changes, at equal distances in memory.
const SAMPLES: u64 = 61;

/// Until the log names a limit, costly writes wait while the history is so far beyond its own.
const EXCESS_BYTES_MAX: u64 = 16 << 20;

/// From so far beyond it, compactions follow each other without a pause. That must begin well
/// before writes wait: those on their way, and those of nodes without a store, do not.
const PRESSING_BYTES: u64 = EXCESS_BYTES_MAX / 4;

/// The default of `history_bytes_max`.
pub(crate) const HISTORY_BYTES_DEFAULT: u64 = 256 << 20;

/// The history of a store, and the memory that it may take.
pub(crate) struct HistoryBudget<'a> {
    store: &'a Store<MemoryEngine>,
    pub(crate) bytes_max: u64,
    /// The same as far as it follows from the settings alone.
    fixed_bytes_max: u64,
    free_bytes: u64,
}

impl<'a> HistoryBudget<'a> {
    /// `memory` is what the store takes and may take. Data comes before history, but for a reserve.
    pub(crate) fn new(
        store: &'a Store<MemoryEngine>,
        setting: u64,
        memory: Option<(u64, u64)>,
    ) -> HistoryBudget<'a> {
        let (bytes, limit) = memory.unwrap_or((0, u64::MAX));
        let fixed_bytes_max = setting.min(limit / STORE_PART);
        let free_bytes = limit.saturating_sub(bytes);
        HistoryBudget {
            store,
            bytes_max: fixed_bytes_max.min(free_bytes.max(limit / RESERVE_PART)),
            fixed_bytes_max,
            free_bytes,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.store.history().memory_from(0)
    }

    /// With this node's limit, or the lower one of another.
    pub(crate) fn present(&self, time: ClusterTime) -> Present {
        let named = self.store.history_limit().map_or(u64::MAX, |named| named.bytes);
        Present {
            time,
            bytes_max: self.bytes_max.min(named),
            free_bytes: self.free_bytes,
            row_overhead: MemoryEngine::ROW_OVERHEAD,
        }
    }

    /// The age of the oldest change.
    pub(crate) fn age(&self, now: ClusterTime) -> Duration {
        let oldest = self.store.history().get(0).map_or(now, |change| change.time);
        Duration::from_nanos(now.0.saturating_sub(oldest.0))
    }

    /// Whether memory keeps the history shorter than watchers may need.
    pub(crate) fn is_short(&self, now: ClusterTime) -> bool {
        self.is_full() && self.age(now) < SHORT_BELOW
    }

    fn is_full(&self) -> bool {
        self.bytes() >= self.bytes_max - 2 * (self.bytes_max / FREED_PART)
    }

    /// The tenant that wrote most of the history, if less than half of `keep` has room.
    pub(crate) fn crowded_by(&self, keep: Duration, now: ClusterTime) -> Option<Tenant> {
        if !self.is_full() || self.age(now) >= keep / 2 {
            return None;
        }
        let (history, mut shares) = (self.store.history(), Shares::default());
        for newer in (0..SAMPLES).map(|sample| self.bytes() * sample / SAMPLES) {
            let after = history.partition(|index, _| history.memory_from(index) > newer);
            let change = history.get(after.checked_sub(1)?)?;
            shares.add(&Tenant::of(&change.user, change.login.as_ref()), 1);
        }
        shares.largest()
    }

    pub(crate) fn is_pressing(&self) -> bool {
        self.bytes() > self.bytes_max.saturating_add(PRESSING_BYTES)
    }

    pub(crate) fn is_far_exceeded(&self) -> bool {
        self.bytes() > self.bytes_max.saturating_add(EXCESS_BYTES_MAX)
    }

    /// The entry that is due.
    pub(crate) fn upkeep(&self, keep: Duration, node: &Node<impl World>) -> Option<Upkeep> {
        let limit = self.limit_to_name(node).map(Upkeep::HistoryLimit);
        limit.or_else(|| self.first_to_keep(keep, node.time()).map(Upkeep::Compact))
    }

    /// This node's limit, if it is lower than that of the log, or that one's node has changed or
    /// left it.
    fn limit_to_name(&self, node: &Node<impl World>) -> Option<HistoryLimit> {
        let own = HistoryLimit { node: node.id(), bytes: self.fixed_bytes_max };
        let newest = node.newest().filter(|newest| newest.keeps_store(own.node))?;
        let is_due = self.store.history_limit().is_none_or(|named| {
            let is_stale = named.node == own.node || !newest.keeps_store(named.node);
            own.bytes < named.bytes || (is_stale && named != own)
        });
        (is_due && self.store.cluster_version() >= BUDGET_VERSION).then_some(own)
    }

    fn first_to_keep(&self, keep: Duration, now: ClusterTime) -> Option<u64> {
        let history = self.store.history();
        history.first_within(self.bytes_max).or_else(|| {
            let old = (self.age(now) > keep + AGE_STEP).then(|| now.0 - keep.as_nanos() as u64)?;
            let first_young = history.partition(|_, change| change.time.0 < old);
            Some(history.get(first_young.checked_sub(1)?)?.revision + 1)
        })
    }
}
