//! Rate limits on the writes of each [tenant](crate::tenants) at this node.
//!
//! A write is charged only after it is admitted, by delaying the tenant's later writes by
//! `cost / rate`. For example, at 1 MiB/s, a write of 1 MiB adds a delay of one second. A write's
//! own cost never blocks it, so even a very large write is admitted eventually.

use crate::config::tenants::Rate;
use crate::tenants::Tenant;
use paxos_ssh_core::store::request::{Part, Request};
use std::collections::BTreeMap;
use std::time::Duration;

/// The burst size: a tenant may keep writing until its accumulated delay exceeds this time. The
/// value (ten ticks of the node's timer) is small enough that a burst does not affect other
/// tenants.
const BURST: Duration = Duration::from_millis(100);

/// An expensive request is charged one additional write for every `WORK_PER_WRITE` units of work. A
/// unit of work is roughly one row visited or changed (see `store::cost`).
///
/// For example, consider a tenant that is limited to 200 writes per second and sends only the most
/// expensive transactions. With this value, the nodes spend less than 1% of their time applying
/// those transactions.
const WORK_PER_WRITE: u64 = 128;

struct Account {
    rate: Rate,
    /// The time at which the delays charged for all earlier writes will have elapsed.
    paid: Duration,
}

#[derive(Default)]
pub(super) struct Rates(BTreeMap<Tenant, Account>);

/// For a user of a shared certificate, returns the tenant that stands for the whole certificate.
fn certificate_of(tenant: &Tenant) -> Option<Tenant> {
    tenant.user.is_some().then(|| Tenant { user: None, ..tenant.clone() })
}

impl Rates {
    /// Replaces the rate limits. If a tenant's limit changes, its accumulated delay is cleared.
    pub(super) fn set(&mut self, rates: &BTreeMap<String, Rate>) {
        let account = |(tenant, rate): (Tenant, Rate)| {
            let same = self.0.get(&tenant).filter(|account| account.rate == rate);
            (tenant, Account { rate, paid: same.map_or(Duration::ZERO, |it| it.paid) })
        };
        self.0 = Rate::by_tenant(rates).into_iter().map(account).collect();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the accounts that limit the tenant: its own, and that of its certificate.
    fn accounts(&self, tenant: &Tenant) -> impl Iterator<Item = &Account> {
        self.0.get(tenant).into_iter().chain(certificate_of(tenant).and_then(|it| self.0.get(&it)))
    }

    pub(super) fn is_limited(&self, tenant: &Tenant) -> bool {
        self.accounts(tenant).next().is_some()
    }

    /// Returns whether the tenant's certificate has a rate limit, which all of its users share.
    pub(super) fn is_certificate_limited(&self, tenant: &Tenant) -> bool {
        self.0.contains_key(certificate_of(tenant).as_ref().unwrap_or(tenant))
    }

    pub(super) fn allow(&self, tenant: &Tenant, now: Duration) -> bool {
        self.accounts(tenant).all(|account| account.paid <= now + BURST)
    }

    pub(super) fn charge(&mut self, tenant: &Tenant, request: &Request, work: u64, now: Duration) {
        // Each key that the request writes counts as one write, and every request as at least one.
        let mut writes = 1;
        // The keys of a permission check do not count, because its writes are never executed.
        if !matches!(request, Request::Txn { txn, .. } if txn.is_permission_check()) {
            let mut keys = 0;
            request.parts(&mut |part| keys += u64::from(matches!(part, Part::Writes(_))));
            writes = keys.max(1) + work / WORK_PER_WRITE;
        }
        let bytes = request.bytes() as u64;
        let time = |amount: u64, rate: Option<u64>| {
            Duration::from_nanos(rate.map_or(0, |rate| amount.saturating_mul(1_000_000_000) / rate))
        };
        for payer in certificate_of(tenant).iter().chain([tenant]) {
            if let Some(Account { rate, paid }) = self.0.get_mut(payer) {
                *paid = now.max(*paid) + time(writes, rate.writes).max(time(bytes, rate.bytes));
            }
        }
    }
}
