//! Tracks how much each tenant uses of three limited resources, so that one tenant cannot exhaust
//! them:
//!
//! * the request ids that the store remembers to deduplicate retries;
//! * the write outcomes that the store keeps for client sessions;
//! * the *lock reserve*, extra memory with which locks can still be taken when the store is full.
//!
//! The store does not record which user of a sidecar created a row, so each node keeps this ledger
//! in memory and updates it as it applies commands.
//!
//! A restart empties the ledger. The node then forgets a tenant's earlier usage, so a tenant that
//! had reached its limit can take a new share of the remaining capacity.

use crate::disk::engine::MemoryEngine;
use crate::tenants::Tenant;
use crate::tenants::shares::Shares;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::sessions::{ClientSequence, REQUEST_ID_KEPT_MIN, SESSION_TTL};
use paxos_ssh_core::store::tenant::TableUsage;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

/// Request ids are counted in time intervals of this length, in nanoseconds. All ids that one user
/// adds during an interval share one ledger entry, and expire from the ledger together.
const ID_PERIOD: u64 = REQUEST_ID_KEPT_MIN / 12;

/// The maximum number of entries in one `UsageTable`. An entry takes about 200 bytes.
const ENTRIES_MAX: usize = 32 * 1024;

/// How many entries of each `UsageTable` are checked for expiry per tick.
const SWEPT_MAX: usize = 64;

/// A lease or a lock key that was created while the store was full, and so uses the lock reserve.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockRow {
    Lease(LeaseId),
    Key(Vec<u8>),
}

struct Entry {
    tenant: Tenant,
    amount: usize,
    /// When this entry last changed, according to the store's clock, which is the same on all
    /// nodes.
    updated: u64,
}

struct UsageTable<K> {
    entries: BTreeMap<K, Entry>,
    /// The sum of the entries' amounts for each tenant.
    shares: Shares,
    /// The key of the last entry that `sweep` checked.
    swept: Option<K>,
}

impl<K> Default for UsageTable<K> {
    fn default() -> UsageTable<K> {
        UsageTable { entries: BTreeMap::new(), shares: Shares::default(), swept: None }
    }
}

impl<K: Ord + Clone> UsageTable<K> {
    fn remove(&mut self, key: &K) -> usize {
        let Some(Entry { tenant, amount, .. }) = self.entries.remove(key) else { return 0 };
        self.shares.remove(&tenant, amount);
        amount
    }

    /// Inserts or replaces an entry. If the table is full, a new entry is not recorded.
    fn set(&mut self, key: K, entry: Entry) {
        self.remove(&key);
        if self.entries.len() < ENTRIES_MAX {
            self.shares.add(&entry.tenant, entry.amount);
            self.entries.insert(key, entry);
        }
    }

    fn sweep(&mut self, is_expired: impl Fn(&K, &Entry) -> bool) {
        for _ in 0..SWEPT_MAX {
            let after = self.swept.take().map_or(Unbounded, Excluded);
            let Some((key, entry)) = self.entries.range((after, Unbounded)).next() else { return };
            let key = key.clone();
            if is_expired(&key, entry) {
                self.remove(&key);
            }
            self.swept = Some(key);
        }
    }

    fn usage(&self, tenant: &Tenant) -> TableUsage {
        let of_certificate = self.shares.of_certificate(tenant) as u64;
        TableUsage { own: self.shares.of(tenant) as u64, of_certificate }
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The number of request ids per time interval and tenant. Only the users of sidecars are
    /// tracked here, because the store itself counts the ids of each certificate.
    ids: UsageTable<(u64, Tenant)>,
    /// The number of stored outcomes of each session, keyed by the session's nonce.
    outcomes: UsageTable<u128>,
    /// The bytes that each row takes from the lock reserve.
    locks: UsageTable<LockRow>,
}

impl Ledger {
    pub(crate) fn record_id(&mut self, tenant: Tenant, updated: u64) {
        let key = (updated / ID_PERIOD, tenant.clone());
        let amount = self.ids.remove(&key) + 1;
        self.ids.set(key, Entry { tenant, amount, updated });
    }

    /// Counts one more stored outcome for a session. The store deletes the outcomes that the client
    /// has acknowledged, so the count is capped at the number of writes that are still
    /// unacknowledged.
    pub(crate) fn record_outcome(&mut self, tenant: Tenant, numbers: ClientSequence, updated: u64) {
        let ahead = numbers.sequence.saturating_sub(numbers.acknowledged_below);
        let amount = ahead.min(self.outcomes.remove(&numbers.nonce) as u64) as usize + 1;
        self.outcomes.set(numbers.nonce, Entry { tenant, amount, updated });
    }

    pub(crate) fn record_lock(&mut self, tenant: Tenant, row: LockRow, bytes: u64, updated: u64) {
        self.locks.set(row, Entry { tenant, amount: bytes as usize, updated });
    }

    /// Returns the bytes recorded for a lock key.
    pub(crate) fn lock_bytes(&self, key: &[u8]) -> Option<u64> {
        self.locks.entries.get(&LockRow::Key(key.to_vec())).map(|it| it.amount as u64)
    }

    /// Checks a limited number of entries, and removes those whose rows are no longer in the store.
    pub(crate) fn sweep(&mut self, store: &Store<MemoryEngine>) {
        let age = |entry: &Entry| store.time().0.saturating_sub(entry.updated);
        self.ids.sweep(|_, entry| age(entry) > REQUEST_ID_KEPT_MIN);
        self.outcomes.sweep(|_, entry| age(entry) > SESSION_TTL);
        self.locks.sweep(|row, _| match row {
            LockRow::Lease(id) => store.lease(*id).is_none(),
            LockRow::Key(key) => store.size_and_create_revision(key).is_none(),
        });
    }

    /// Returns how many of the store's request ids belong to the tenant, and how many to its
    /// certificate as a whole. Ids that the ledger does not attribute to a sidecar user belong to
    /// the tenant that has this certificate and no user.
    pub(crate) fn ids(&self, tenant: &Tenant, store: &Store<MemoryEngine>) -> TableUsage {
        let recorded = self.ids.usage(tenant);
        let all = store.request_ids_of(&tenant.certificate);
        let own = match tenant.user {
            Some(_) => recorded.own.min(all),
            None => all.saturating_sub(recorded.of_certificate),
        };
        TableUsage { own, of_certificate: all }
    }

    pub(crate) fn outcomes(&self, tenant: &Tenant) -> u64 {
        self.outcomes.usage(tenant).own
    }

    /// Returns the tenant's usage of a lock reserve of `reserve` bytes, and the bytes still free.
    pub(crate) fn locks(&self, tenant: &Tenant, reserve: u64) -> (TableUsage, u64) {
        /// The minimum size of a lease or a leased key. The reserve is capped at `ENTRIES_MAX` rows
        /// of this size, so that it never holds more rows than the ledger can track.
        const ROW_BYTES_MIN: u64 = 300;
        let reserve = reserve.min(ENTRIES_MAX as u64 * ROW_BYTES_MIN);
        (self.locks.usage(tenant), reserve.saturating_sub(self.locks.shares.total() as u64))
    }
}
