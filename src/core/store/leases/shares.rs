//! Tracks how much memory the leases of each [`Tenant`] use, for admission control.
//!
//! The store records the holder of each lease. The totals are derived from those records, and are
//! recomputed when a store is loaded. The totals themselves are not replicated, so they must never
//! affect the outcome of a log entry.

use super::scope::LoginName;
use crate::store::tenant::{TableUsage, Tenant};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// Identifies one memory total, which covers either one tenant or all users of a certificate. It
/// holds a hash of the certificate and user names instead of the names themselves. A client
/// therefore cannot bloat `LeaseShares` by inventing long user names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Account(u64);

/// Returns two accounts: the tenant's own, and the one shared by all users of its certificate.
fn accounts(certificate: &[u8], user: Option<&str>) -> [Account; 2] {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    [hasher.hash_one((certificate, user)), hasher.hash_one(certificate)].map(Account)
}

/// The memory that one lease uses, excluding the keys attached to it, and the two accounts to which
/// that memory is added.
#[derive(Clone, Copy)]
pub(super) struct Charge {
    accounts: [Account; 2],
    bytes: u64,
}

impl Charge {
    pub(super) fn new(certificate: &[u8], user: Option<&str>, bytes: u64) -> Charge {
        Charge { accounts: accounts(certificate, user), bytes }
    }
}

/// The lease memory of each tenant and certificate, in bytes. Clones are copy-on-write.
#[derive(Debug, Clone, Default)]
pub struct LeaseShares(Arc<BTreeMap<Account, u64>>);

impl LeaseShares {
    pub(super) fn add(&mut self, charge: Charge) {
        let totals = Arc::make_mut(&mut self.0);
        for account in charge.accounts {
            *totals.entry(account).or_default() += charge.bytes;
        }
    }

    pub(super) fn remove(&mut self, charge: Charge) {
        let totals = Arc::make_mut(&mut self.0);
        for account in charge.accounts {
            match totals.get_mut(&account) {
                Some(total) if *total > charge.bytes => *total -= charge.bytes,
                _ => _ = totals.remove(&account),
            }
        }
    }

    pub fn usage_of(&self, tenant: &Tenant) -> TableUsage {
        let user = tenant.user.as_ref().map(LoginName::as_str);
        let [own, of_certificate] = accounts(tenant.certificate.as_bytes(), user)
            .map(|account| self.0.get(&account).copied().unwrap_or(0));
        TableUsage { own, of_certificate }
    }
}
