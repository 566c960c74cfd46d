//! Which tenants hold request ids, outcomes, and the locks in a full store.
//!
//! Rows name a certificate at most, so a node notes the rest while it applies commands. After a
//! restart a tenant seems to hold less than it does, and can take its share of what is left.

use crate::disk::engine::MemoryEngine;
use crate::store::Store;
use crate::store::range::LeaseId;
use crate::store::sessions::{ClientSequence, REQUEST_ID_KEPT_MIN, SESSION_TTL};
use crate::store::tenant::Stake;
use crate::tenants::Tenant;
use crate::tenants::shares::Shares;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

/// The ids of one user in so many nanoseconds share an entry.
const ID_PERIOD: u64 = REQUEST_ID_KEPT_MIN / 12;

/// Entries of one kind, of about 200 bytes each.
const ENTRIES_MAX: usize = 32 * 1024;

/// Entries of one kind that a tick looks at.
const SWEPT_MAX: usize = 64;

/// What takes room in the reserve for locks.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LockRow {
    Lease(LeaseId),
    Key(Vec<u8>),
}

struct Entry {
    tenant: Tenant,
    amount: usize,
    /// Replicated time of its last change.
    noted: u64,
}

struct Book<K> {
    entries: BTreeMap<K, Entry>,
    shares: Shares,
    /// The last entry that was looked at.
    swept: Option<K>,
}

impl<K> Default for Book<K> {
    fn default() -> Book<K> {
        Book { entries: BTreeMap::new(), shares: Shares::default(), swept: None }
    }
}

impl<K: Ord + Clone> Book<K> {
    fn remove(&mut self, key: &K) -> usize {
        let Some(Entry { tenant, amount, .. }) = self.entries.remove(key) else { return 0 };
        self.shares.remove(&tenant, amount);
        amount
    }

    fn set(&mut self, key: K, entry: Entry) {
        self.remove(&key);
        if self.entries.len() < ENTRIES_MAX {
            self.shares.add(&entry.tenant, entry.amount);
            self.entries.insert(key, entry);
        }
    }

    fn sweep(&mut self, is_over: impl Fn(&K, &Entry) -> bool) {
        for _ in 0..SWEPT_MAX {
            let after = self.swept.take().map_or(Unbounded, Excluded);
            let Some((key, entry)) = self.entries.range((after, Unbounded)).next() else { return };
            let key = key.clone();
            if is_over(&key, entry) {
                self.remove(&key);
            }
            self.swept = Some(key);
        }
    }

    fn stake(&self, tenant: &Tenant) -> Stake {
        let of_certificate = self.shares.of_certificate(tenant) as u64;
        Stake { own: self.shares.of(tenant) as u64, of_certificate }
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// Only of the users of sidecars, by period.
    ids: Book<(u64, Tenant)>,
    /// By the nonce of their session.
    outcomes: Book<u128>,
    /// In bytes.
    locks: Book<LockRow>,
}

impl Ledger {
    pub(crate) fn note_id(&mut self, tenant: Tenant, noted: u64) {
        let key = (noted / ID_PERIOD, tenant.clone());
        let amount = self.ids.remove(&key) + 1;
        self.ids.set(key, Entry { tenant, amount, noted });
    }

    /// A session has kept one more outcome, and at most those that are not acknowledged.
    pub(crate) fn note_outcome(&mut self, tenant: Tenant, numbers: ClientSequence, noted: u64) {
        let ahead = numbers.sequence.saturating_sub(numbers.acknowledged_below);
        let amount = ahead.min(self.outcomes.remove(&numbers.nonce) as u64) as usize + 1;
        self.outcomes.set(numbers.nonce, Entry { tenant, amount, noted });
    }

    pub(crate) fn note_lock(&mut self, tenant: Tenant, row: LockRow, bytes: u64, noted: u64) {
        self.locks.set(row, Entry { tenant, amount: bytes as usize, noted });
    }

    /// What is noted for the key of a contender.
    pub(crate) fn lock_bytes(&self, key: &[u8]) -> Option<u64> {
        self.locks.entries.get(&LockRow::Key(key.to_vec())).map(|it| it.amount as u64)
    }

    /// Forgets some of what the store no longer has.
    pub(crate) fn sweep(&mut self, store: &Store<MemoryEngine>) {
        let age = |entry: &Entry| store.time().0.saturating_sub(entry.noted);
        self.ids.sweep(|_, entry| age(entry) > REQUEST_ID_KEPT_MIN);
        self.outcomes.sweep(|_, entry| age(entry) > SESSION_TTL);
        self.locks.sweep(|row, _| match row {
            LockRow::Lease(id) => store.lease(*id).is_none(),
            LockRow::Key(key) => store.size_and_origin(key).is_none(),
        });
    }

    /// Ids of no known user count for the certificate itself.
    pub(crate) fn ids(&self, tenant: &Tenant, store: &Store<MemoryEngine>) -> Stake {
        let (noted, all) = (self.ids.stake(tenant), store.request_ids_of(&tenant.certificate));
        let own = match tenant.user {
            Some(_) => noted.own.min(all),
            None => all.saturating_sub(noted.of_certificate),
        };
        Stake { own, of_certificate: all }
    }

    pub(crate) fn outcomes(&self, tenant: &Tenant) -> u64 {
        self.outcomes.stake(tenant).own
    }

    /// What the tenant holds of a reserve of this size, and what is free of it.
    pub(crate) fn locks(&self, tenant: &Tenant, reserve: u64) -> (Stake, u64) {
        /// No lease and no key under one takes less, so the book has room for all.
        const ROW_BYTES_MIN: u64 = 300;
        let reserve = reserve.min(ENTRIES_MAX as u64 * ROW_BYTES_MIN);
        (self.locks.stake(tenant), reserve.saturating_sub(self.locks.shares.total() as u64))
    }
}
