//! Tracks how much memory the leases of each tenant use, for admission control.
//!
//! A *tenant* is a client identity: a certificate, or one of several users that share a certificate
//! through a proxy (a sidecar).
//!
//! The totals are derived from the rows that record each lease's holder, and are computed again
//! when a store is loaded. They are not replicated, and must never affect the outcome of a log
//! entry.

use super::scope::LoginName;
use crate::store::tenant::{Stake, Tenant};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// The key under which memory is totalled, either for one tenant or for all users of a certificate.
/// It is a hash of the names, so that long, made-up user names cannot bloat the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Account(u64);

/// Returns the accounts of a tenant and of its certificate.
fn accounts(certificate: &[u8], user: Option<&str>) -> [Account; 2] {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    [hasher.hash_one((certificate, user)), hasher.hash_one(certificate)].map(Account)
}

/// The memory of one lease without its keys, and the accounts that it counts against.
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
pub(crate) struct LeaseShares(Arc<BTreeMap<Account, u64>>);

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

    pub(crate) fn stake(&self, tenant: &Tenant) -> Stake {
        let user = tenant.user.as_ref().map(LoginName::as_str);
        let [own, of_certificate] = accounts(tenant.certificate.as_bytes(), user)
            .map(|account| self.0.get(&account).copied().unwrap_or(0));
        Stake { own, of_certificate }
    }
}
