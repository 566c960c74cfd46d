//! When a node with a store asks for the compaction of its history: what is older than
//! [`HISTORY_KEPT`], and sooner where the history takes more memory than it may.

use crate::disk::engine::MemoryEngine;
use crate::paxos::ballot::ClusterTime;
use crate::store::Store;
use crate::store::upkeep::Upkeep;
use std::time::Duration;

/// Longer than Kubernetes waits before it compacts by itself.
const HISTORY_KEPT: Duration = Duration::from_secs(15 * 60);

/// The history grows older by this much between two compactions, so that they are few.
const AGE_STEP: Duration = Duration::from_secs(30);

/// Status warns if less is kept for lack of memory: a watcher's outage may last that long.
const SHORT_BELOW: Duration = Duration::from_secs(5 * 60);

/// The history takes no more than one part in so many of the store's limit.
const STORE_PART: u64 = 4;

/// A compaction for memory frees one part in so many of the history's limit.
const FREED_PART: u64 = 8;

/// The default of `history_bytes_max`.
pub(crate) const HISTORY_BYTES_DEFAULT: u64 = 256 << 20;

/// The history of a store, and the memory that it may take.
pub(crate) struct HistoryBudget<'a> {
    store: &'a Store<MemoryEngine>,
    pub(crate) bytes_max: u64,
}

impl<'a> HistoryBudget<'a> {
    /// `memory` is what the store takes and may take. Data comes before history.
    pub(crate) fn new(
        store: &'a Store<MemoryEngine>,
        setting: u64,
        memory: Option<(u64, u64)>,
    ) -> HistoryBudget<'a> {
        let room = |(bytes, limit): (u64, u64)| limit.saturating_sub(bytes).min(limit / STORE_PART);
        HistoryBudget { store, bytes_max: setting.min(memory.map_or(u64::MAX, room)) }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.store.history().memory_from(0)
    }

    /// The age of the oldest change.
    pub(crate) fn age(&self, now: ClusterTime) -> Duration {
        let oldest = self.store.history().get(0).map_or(now, |change| change.time);
        Duration::from_nanos(now.0.saturating_sub(oldest.0))
    }

    /// Whether memory keeps the history shorter than watchers may need.
    pub(crate) fn is_short(&self, now: ClusterTime) -> bool {
        let is_full = self.bytes() >= self.bytes_max - 2 * (self.bytes_max / FREED_PART);
        is_full && self.age(now) < SHORT_BELOW
    }

    /// The compaction that is due.
    pub(crate) fn compaction(&self, now: ClusterTime) -> Option<Upkeep> {
        let history = self.store.history();
        let first_kept = if self.bytes() > self.bytes_max {
            let newest = history.index_of(history.get(history.len() - 1)?.revision);
            let fits = history.memory_from(newest) <= self.bytes_max;
            let goal = self.bytes_max - self.bytes_max / FREED_PART;
            let over = history.partition(|index, _| history.memory_from(index) > goal);
            // The newest revision stays if it fits at all.
            let last_dropped = history.get(over.checked_sub(1)?)?.revision;
            last_dropped + u64::from(over <= newest || !fits)
        } else if self.age(now) > HISTORY_KEPT + AGE_STEP {
            let old = now.0 - HISTORY_KEPT.as_nanos() as u64;
            let first_young = history.partition(|_, change| change.time.0 < old);
            history.get(first_young.checked_sub(1)?)?.revision + 1
        } else {
            return None;
        };
        Some(Upkeep::Compact(first_kept))
    }
}
