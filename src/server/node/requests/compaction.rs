//! Decides when to propose a compaction of the store's history of past revisions.
//!
//! Changes are compacted once they are older than `history_keep`, or sooner if the history exceeds
//! its memory budget. Every node with a store proposes compactions according to its own settings. A
//! compaction applies to all nodes, so the strictest settings in the cluster prevail.
//!
//! A compaction takes effect only once it has been chosen and applied, and a burst of writes can
//! add a lot of history in the meantime. So the nodes also agree on a memory limit through the log,
//! called the *replicated limit*. Each store enforces that limit itself whenever it applies a slot.

use crate::disk::engine::MemoryEngine;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::tenants::Tenant;
use crate::tenants::shares::Shares;
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::engine::Engine;
use paxos_ssh_core::store::history::FREED_DIVISOR;
use paxos_ssh_core::store::history::lookback::NodeContext;
use paxos_ssh_core::store::upkeep::{HistoryLimit, Upkeep};
use std::time::Duration;

/// The default of `history_keep`. It is longer than the interval between the compactions that a
/// Kubernetes API server requests when it uses this cluster in place of etcd.
pub(crate) const HISTORY_KEEP_DEFAULT: Duration = Duration::from_secs(15 * 60);

/// A compaction by age is proposed only when the oldest change is this much older than
/// `history_keep`. The margin keeps compactions infrequent.
const AGE_STEP: Duration = Duration::from_secs(30);

/// The node's status shows a warning if the memory limit keeps the history shorter than this
/// duration. A watcher should be able to resume after being disconnected for this long, which
/// requires the changes that it missed.
const SHORT_BELOW: Duration = Duration::from_secs(5 * 60);

/// The history may use at most the store limit divided by this number.
const STORE_DIVISOR: u64 = 4;

/// Even when the store is full, the history may use an extra `1 / RESERVE_DIVISOR` of the store
/// limit.
const RESERVE_DIVISOR: u64 = 16;

/// How many changes are sampled to find the tenant (user) that wrote the most history. The samples
/// are spread evenly over the history's bytes, so that a large change is more likely to be sampled.
const SAMPLES: u64 = 61;

/// When the history exceeds its budget by this many bytes, compactions run back to back.
const URGENT_BYTES: u64 = 4 << 20;

/// The default of `history_bytes_max`.
pub(crate) const HISTORY_BYTES_DEFAULT: u64 = 256 << 20;

/// The history of a store, and the memory that it may take.
pub(crate) struct HistoryBudget<'a> {
    store: &'a Store<MemoryEngine>,
    /// The budget: the memory that the history may use, given how full the store is.
    pub(crate) bytes_max: u64,
    /// The limit that follows from the settings alone, regardless of how full the store is.
    fixed_bytes_max: u64,
    /// How much of the store's limit the current data leaves unused.
    free_bytes: u64,
}

impl<'a> HistoryBudget<'a> {
    /// Computes the budget. `setting` is `history_bytes_max`, and `memory` holds the store's usage
    /// and its limit. The history may use only the part of that limit that the current data leaves
    /// free, or a small reserve if the store is nearly full.
    pub(crate) fn new(
        store: &'a Store<MemoryEngine>,
        setting: u64,
        memory: Option<(u64, u64)>,
    ) -> HistoryBudget<'a> {
        let (bytes, limit) = memory.unwrap_or((0, u64::MAX));
        let fixed_bytes_max = setting.min(limit / STORE_DIVISOR);
        let free_bytes = limit.saturating_sub(bytes);
        HistoryBudget {
            store,
            bytes_max: fixed_bytes_max.min(free_bytes.max(limit / RESERVE_DIVISOR)),
            fixed_bytes_max,
            free_bytes,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.store.history().memory_from(0)
    }

    /// Collects the values that requests about the history need, but that are not part of the
    /// store: the current time and the memory limits. The reported history limit is the lower of
    /// this node's budget and the replicated limit.
    pub(crate) fn present(&self, time: ClusterTime) -> NodeContext {
        let logged = self.store.history_limit().map_or(u64::MAX, |logged| logged.bytes);
        NodeContext {
            time,
            bytes_max: self.bytes_max.min(logged),
            free_bytes: self.free_bytes,
            row_overhead: MemoryEngine::ROW_OVERHEAD,
        }
    }

    /// Returns the age of the oldest change.
    pub(crate) fn age(&self, now: ClusterTime) -> Duration {
        let oldest = self.store.history().get(0).map_or(now, |change| change.time);
        Duration::from_nanos(now.0.saturating_sub(oldest.0))
    }

    /// Returns whether the memory limit keeps the history shorter than watchers may need.
    pub(crate) fn is_short(&self, now: ClusterTime) -> bool {
        self.is_full() && self.age(now) < SHORT_BELOW
    }

    /// Returns whether the history is near its budget. A compaction frees `1 / FREED_DIVISOR` of
    /// the budget, so twice that margin keeps the result true between compactions.
    fn is_full(&self) -> bool {
        self.bytes() >= self.bytes_max - 2 * (self.bytes_max / FREED_DIVISOR)
    }

    /// Returns the tenant that wrote the most history, if the history is full and covers less than
    /// half of `keep`.
    pub(crate) fn crowded_by(&self, keep: Duration, now: ClusterTime) -> Option<Tenant> {
        if !self.is_full() || self.age(now) >= keep / 2 {
            return None;
        }
        let history = self.store.history();
        let mut shares = Shares::default();
        // For each sample, find the change at which the newest `newer` bytes of the history begin.
        for newer in (0..SAMPLES).map(|sample| self.bytes() * sample / SAMPLES) {
            let after = history.partition(|index, _| history.memory_from(index) > newer);
            let change = history.get(after.checked_sub(1)?)?;
            shares.add(&Tenant::of(&change.user, change.login.as_ref()), 1);
        }
        shares.largest()
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.bytes() > self.bytes_max.saturating_add(URGENT_BYTES)
    }

    /// Returns the entry to propose now, if any: a new replicated limit or a compaction.
    pub(crate) fn upkeep(&self, keep: Duration, node: &Node<impl World>) -> Option<Upkeep> {
        let limit = self.limit_to_propose(node).map(Upkeep::HistoryLimit);
        limit.or_else(|| self.first_to_keep(keep, node.time()).map(Upkeep::Compact))
    }

    /// Returns this node's history limit if the node should propose it as the new replicated limit.
    /// The node should do so in any of these cases:
    ///
    /// - There is no replicated limit, or this node's limit is lower.
    /// - This node set the replicated limit, and its setting has changed since.
    /// - The node that set the replicated limit has lost the learner role.
    fn limit_to_propose(&self, node: &Node<impl World>) -> Option<HistoryLimit> {
        let own = HistoryLimit { node: node.id(), bytes: self.fixed_bytes_max };
        let newest = node.newest().filter(|newest| newest.keeps_store(own.node))?;
        let is_due = self.store.history_limit().is_none_or(|logged| {
            let is_stale = logged.node == own.node || !newest.keeps_store(logged.node);
            own.bytes < logged.bytes || (is_stale && logged != own)
        });
        is_due.then_some(own)
    }

    /// Returns the oldest revision to keep, if the history is due for compaction by size or by age.
    fn first_to_keep(&self, keep: Duration, now: ClusterTime) -> Option<u64> {
        let history = self.store.history();
        history.first_within(self.bytes_max).or_else(|| {
            let old = (self.age(now) > keep + AGE_STEP).then(|| now.0 - keep.as_nanos() as u64)?;
            let first_young = history.partition(|_, change| change.time.0 < old);
            Some(history.get(first_young.checked_sub(1)?)?.revision + 1)
        })
    }
}
