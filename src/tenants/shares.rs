//! How much of one resource each certificate holds, and each of its users.

use super::Tenant;
use crate::store::leases::scope::LoginName;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Amounts above zero, by key and by size.
#[derive(Debug, Default)]
struct Ranked<K> {
    amounts: BTreeMap<K, usize>,
    by_size: BTreeSet<(usize, K)>,
}

impl<K: Ord + Clone> Ranked<K> {
    fn of(&self, key: &K) -> usize {
        self.amounts.get(key).copied().unwrap_or(0)
    }

    fn change(&mut self, key: &K, change: impl Fn(usize) -> usize) {
        let before = self.amounts.remove(key).unwrap_or(0);
        self.by_size.remove(&(before, key.clone()));
        if let after @ 1.. = change(before) {
            self.amounts.insert(key.clone(), after);
            self.by_size.insert((after, key.clone()));
        }
    }

    /// The key with most, if it still has as much as `wanting` after it has given that one unit.
    fn above(&self, wanting: &K) -> Option<&K> {
        self.by_size.last().filter(|(most, _)| *most > self.of(wanting) + 1).map(|(_, key)| key)
    }
}

/// Each call takes time logarithmic in the number of tenants.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    total: usize,
    certificates: Ranked<Arc<str>>,
    users: BTreeMap<Arc<str>, Ranked<Option<LoginName>>>,
}

impl Shares {
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn of(&self, tenant: &Tenant) -> usize {
        self.users.get(&tenant.certificate).map_or(0, |users| users.of(&tenant.user))
    }

    /// Of its certificate and all users of that.
    pub(crate) fn of_certificate(&self, tenant: &Tenant) -> usize {
        self.certificates.of(&tenant.certificate)
    }

    pub(crate) fn add(&mut self, tenant: &Tenant, amount: usize) {
        self.change(tenant, |held| held + amount);
    }

    /// Takes off what was added before.
    pub(crate) fn remove(&mut self, tenant: &Tenant, amount: usize) {
        self.change(tenant, |held| held - amount);
    }

    fn change(&mut self, Tenant { certificate, user }: &Tenant, change: impl Fn(usize) -> usize) {
        self.total = change(self.total);
        self.certificates.change(certificate, &change);
        let users = self.users.entry(Arc::clone(certificate)).or_default();
        users.change(user, change);
        if users.amounts.is_empty() {
            self.users.remove(certificate);
        }
    }

    /// Of the certificate that holds most, the user that holds most.
    pub(crate) fn largest(&self) -> Option<Tenant> {
        let (_, certificate) = self.certificates.by_size.last()?;
        let (_, user) = self.users.get(certificate)?.by_size.last()?;
        Some(Tenant { certificate: Arc::clone(certificate), user: user.clone() })
    }

    /// The tenant that gives up one unit for `wanting`; none if that has its fair share.
    pub(crate) fn yielding_to(&self, wanting: &Tenant) -> Option<Tenant> {
        if self.certificates.above(&wanting.certificate).is_some() {
            return self.largest();
        }
        let user = self.users.get(&wanting.certificate)?.above(&wanting.user)?;
        Some(Tenant { user: user.clone(), ..wanting.clone() })
    }

    /// Whether the tenant may take so much more of a reserve of this size. A certificate may hold
    /// three quarters of what the others leave. A user may hold as much as stays free of the
    /// reserve, and beside other users as much as stays free of its certificate's part. So the next
    /// certificate finds room, and so does the next user.
    pub(crate) fn may_take(&self, tenant: &Tenant, amount: usize, size: usize) -> bool {
        let Some(left) = size.checked_sub(self.total + amount) else { return false };
        let [own, all] = [self.of(tenant), self.of_certificate(tenant)].map(|held| held + amount);
        let part = all + left - (all + left) / 4;
        match (own == all, own == amount) {
            (true, is_first) => is_first || own <= left,
            (false, true) => all <= part,
            (false, false) => all + own <= part,
        }
    }
}
