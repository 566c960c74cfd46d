//! Tracks how much of a resource each tenant holds, and decides what is a fair share.

use super::Tenant;
use paxos_ssh_core::store::leases::scope::LoginName;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A map from keys to nonzero amounts, with a second index that is sorted by amount.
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

    /// Returns the key that should give up one unit to the key `wanting`. This is the key with the
    /// largest amount, provided that it has at least two units more than `wanting`. With a smaller
    /// difference, moving a unit would not make the shares more even.
    fn above(&self, wanting: &K) -> Option<&K> {
        self.by_size.last().filter(|(most, _)| *most > self.of(wanting) + 1).map(|(_, key)| key)
    }
}

/// The usage of one resource, per certificate and per user. Each operation takes time logarithmic
/// in the number of tenants.
#[derive(Debug, Default)]
pub struct Shares {
    total: usize,
    certificates: Ranked<Arc<str>>,
    users: BTreeMap<Arc<str>, Ranked<Option<LoginName>>>,
}

impl Shares {
    pub fn total(&self) -> usize {
        self.total
    }

    pub fn of(&self, tenant: &Tenant) -> usize {
        self.users.get(&tenant.certificate).map_or(0, |users| users.of(&tenant.user))
    }

    /// Returns the total held by the tenant's certificate, including all of the certificate's
    /// users.
    pub fn of_certificate(&self, tenant: &Tenant) -> usize {
        self.certificates.of(&tenant.certificate)
    }

    pub fn add(&mut self, tenant: &Tenant, amount: usize) {
        self.change(tenant, |held| held + amount);
    }

    /// Subtracts an amount that was previously added for the tenant.
    pub fn remove(&mut self, tenant: &Tenant, amount: usize) {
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

    /// Finds the certificate with the highest usage, and returns its user with the highest usage.
    pub fn largest(&self) -> Option<Tenant> {
        let (_, certificate) = self.certificates.by_size.last()?;
        let (_, user) = self.users.get(certificate)?.by_size.last()?;
        Some(Tenant { certificate: Arc::clone(certificate), user: user.clone() })
    }

    /// Returns the tenant that must give up one unit to `wanting`, or `None` if `wanting` already
    /// has its fair share.
    pub(crate) fn victim_for(&self, wanting: &Tenant) -> Option<Tenant> {
        if self.certificates.above(&wanting.certificate).is_some() {
            return self.largest();
        }
        let user = self.users.get(&wanting.certificate)?.above(&wanting.user)?;
        Some(Tenant { user: user.clone(), ..wanting.clone() })
    }

    /// Returns whether the tenant may take `amount` more units of a resource that has `size` units
    /// in total.
    ///
    /// The rules leave capacity both for other certificates and for other users of the same
    /// certificate. For example, suppose that the other certificates leave 200 units available:
    ///
    /// * If the tenant is its certificate's only active user, it may hold half of those units,
    ///   which is 100.
    /// * Otherwise, the certificate's users may together hold three quarters, which is 150. Each
    ///   user may hold half of what remains after subtracting the other users' units. If one user
    ///   holds 100, a second user may hold (150 - 100) / 2 = 25.
    ///
    /// As an exception, a tenant that holds nothing yet is not limited to half. Its first request
    /// may take all 200 units in the first case, or the remaining 50 in the second.
    pub(crate) fn may_take(&self, tenant: &Tenant, amount: usize, size: usize) -> bool {
        // These three values are as they would be after the request.
        let Some(free) = size.checked_sub(self.total + amount) else { return false };
        let by_tenant = self.of(tenant) + amount;
        let by_certificate = self.of_certificate(tenant) + amount;

        let available = by_certificate + free;
        let certificate_max = available - available / 4;
        let is_only_user = by_tenant == by_certificate;
        let is_first_request = by_tenant == amount;
        if is_only_user {
            is_first_request || by_tenant <= free
        } else if is_first_request {
            by_certificate <= certificate_max
        } else {
            // The tenant may hold at most as much as the certificate could still take.
            by_certificate + by_tenant <= certificate_max
        }
    }
}
