//! Rates: how much a tenant may write in a second at this node.
//!
//! A write is paid for afterwards, with time. So one of any size passes, and the next one waits.

use crate::config::tenants::Rate;
use crate::store::leases::scope::LoginName;
use crate::store::request::{Part, Request};
use crate::tenants::Tenant;
use std::collections::BTreeMap;
use std::time::Duration;

/// A tenant may be ahead of its rate by this: ten ticks, and too little for others to notice.
const BURST: Duration = Duration::from_millis(100);

/// So much work counts as one write. At 200 writes a second, the dearest transactions then keep
/// the stores busy for less than a hundredth of the time.
const WORK_PER_WRITE: u64 = 128;

struct Account {
    rate: Rate,
    /// When all its writes so far are paid for.
    paid: Duration,
}

#[derive(Default)]
pub(super) struct Rates(BTreeMap<Tenant, Account>);

fn certificate_of(tenant: &Tenant) -> Option<Tenant> {
    tenant.user.is_some().then(|| Tenant { user: None, ..tenant.clone() })
}

impl Rates {
    /// A tenant whose rate changes owes nothing.
    pub(super) fn set(&mut self, rates: &BTreeMap<String, Rate>) {
        let account = |(name, &rate): (&String, &Rate)| {
            let tenant = match Rate::user_in(name) {
                Some((certificate, user)) => Tenant {
                    user: Some(LoginName::new(user.as_bytes())?),
                    ..Tenant::named(certificate)
                },
                None => Tenant::named(name),
            };
            let same = self.0.get(&tenant).filter(|account| account.rate == rate);
            Some((tenant, Account { rate, paid: same.map_or(Duration::ZERO, |it| it.paid) }))
        };
        self.0 = rates.iter().filter_map(account).collect();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn accounts(&self, tenant: &Tenant) -> impl Iterator<Item = &Account> {
        self.0.get(tenant).into_iter().chain(certificate_of(tenant).and_then(|it| self.0.get(&it)))
    }

    pub(super) fn limit(&self, tenant: &Tenant) -> bool {
        self.accounts(tenant).next().is_some()
    }

    /// Whether it shares a rate with the other users of its certificate.
    pub(super) fn limit_certificate(&self, tenant: &Tenant) -> bool {
        self.0.contains_key(certificate_of(tenant).as_ref().unwrap_or(tenant))
    }

    pub(super) fn allow(&self, tenant: &Tenant, now: Duration) -> bool {
        self.accounts(tenant).all(|account| account.paid <= now + BURST)
    }

    pub(super) fn charge(&mut self, tenant: &Tenant, request: &Request, work: u64, now: Duration) {
        let mut keys = 0;
        request.parts(&mut |part| keys += u64::from(matches!(part, Part::Writes(_))));
        let (writes, bytes) = (keys.max(1) + work / WORK_PER_WRITE, request.bytes() as u64);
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
