//! A pool of permits that no single tenant can exhaust. The pool never takes a permit back from its
//! holder.
//!
//! One tenant can take at most `limit` permits, and the pool holds 25% more than `limit`. For
//! example, a pool with a limit of 400 has 500 permits, in two parts:
//!
//! * The *common* part has 300 permits. It is first come, first served, and is tracked by one
//!   atomic counter.
//! * The *reserve* has 200 permits. If other tenants hold `n` of them, a tenant may take at most
//!   `(200 - n) / 2`.
//!
//! A greedy tenant thus gets all 300 common permits, and 100 from the reserve. A second tenant can
//! still get 50 from the reserve, and a third tenant 25.

use super::activity::Activity;
use super::fair_queue::FairQueue;
use super::shares::Shares;
use super::{Resource, Tenant, lock};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// Returns the total capacity, including the reserve, of a pool with the given per-tenant limit.
pub const fn with_reserve(limit: usize) -> usize {
    limit + limit.div_ceil(4)
}

/// The pool of permits for one resource.
#[derive(Debug)]
pub struct Pool {
    resource: Resource,
    limit: usize,
    /// The number of permits taken from the common part.
    common: AtomicUsize,
    /// Set while `State::waiters` may be non-empty, so that the usual case needs no lock.
    has_waiters: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The permits that each tenant has taken from the reserve.
    reserve: Shares,
    waiters: FairQueue<(Tenant, oneshot::Sender<Permit>)>,
    /// The sequence number of the latest waiter.
    last_waiter: u64,
}

/// A guard that holds `amount` permits until it is dropped.
#[derive(Debug)]
pub struct Permit {
    pool: Arc<Pool>,
    amount: usize,
    /// The tenant that holds the permits if they came from the reserve, or `None` if they came from
    /// the common part. It is boxed to keep the guard small, because every request carries a guard.
    tenant: Option<Box<Tenant>>,
}

/// A guard that removes a waiter from the queue when it is dropped.
struct Waiter<'a> {
    pool: &'a Pool,
    tenant: &'a Tenant,
    number: u64,
}

impl Pool {
    /// Creates a pool from which a single tenant can take up to `limit` permits.
    pub fn new(resource: Resource, limit: usize) -> Arc<Pool> {
        Arc::new(Pool {
            resource,
            limit,
            common: AtomicUsize::new(0),
            has_waiters: AtomicBool::new(false),
            state: Mutex::default(),
        })
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    fn take_common(self: &Arc<Pool>, amount: usize) -> Option<Permit> {
        // The common part is three quarters of the limit.
        let common_size = self.limit - self.limit.div_ceil(4);
        let add = |used: usize| Some(used + amount).filter(|sum| *sum <= common_size);
        self.common.try_update(SeqCst, SeqCst, add).ok()?;
        Some(Permit { pool: Arc::clone(self), amount, tenant: None })
    }

    fn take_reserved(
        self: &Arc<Pool>,
        reserve: &mut Shares,
        tenant: &Tenant,
        amount: usize,
    ) -> Option<Permit> {
        // The reserve is the last quarter of the limit, plus the 25% beyond the limit.
        let reserve_size = 2 * self.limit.div_ceil(4);
        reserve.may_take(tenant, amount, reserve_size).then(|| {
            reserve.add(tenant, amount);
            Permit { pool: Arc::clone(self), amount, tenant: Some(Box::new(tenant.clone())) }
        })
    }

    /// Acquires `amount` permits if they are available now. Unlike `take`, this does not count a
    /// failure in the tenant's statistics.
    pub fn try_take(self: &Arc<Pool>, tenant: &Tenant, amount: usize) -> Option<Permit> {
        self.take_common(amount)
            .or_else(|| self.take_reserved(&mut lock(&self.state).reserve, tenant, amount))
    }

    /// Like `try_take`, but if the permits are not available, also counts a rejected request in the
    /// tenant's statistics.
    #[inline]
    pub fn take(self: &Arc<Pool>, tenant: &Tenant, amount: usize) -> Option<Permit> {
        self.try_take(tenant, amount).or_else(|| self.refuse(tenant))
    }

    fn refuse(&self, tenant: &Tenant) -> Option<Permit> {
        Activity::of(tenant).refused(self.resource);
        None
    }

    /// Waits for one permit. Waiting tenants are served in round-robin order. The caller must apply
    /// a timeout.
    ///
    /// After the first poll, the caller must keep polling the future or drop it. Otherwise the pool
    /// may assign it a permit, which is then unavailable to other waiters.
    pub async fn wait(self: &Arc<Pool>, tenant: &Tenant) -> Permit {
        if !self.has_waiters.load(SeqCst)
            && let Some(permit) = self.try_take(tenant, 1)
        {
            return permit;
        }
        self.resource.count_full();
        let (sender, permit) = oneshot::channel();
        let _waiter = {
            let state = &mut *lock(&self.state);
            state.last_waiter += 1;
            // The pool does not tell connections apart, so all waiters use connection 0.
            state.waiters.push((tenant, 0), state.last_waiter, (tenant.clone(), sender));
            self.has_waiters.store(true, SeqCst);
            Waiter { pool: self, tenant, number: state.last_waiter }
        };
        self.serve_waiters();
        permit.await.expect("a waiter stays queued until it gets a permit or is cancelled")
    }

    /// Like `wait`, but gives up after `timeout` and records a rejected request.
    pub async fn wait_for(self: &Arc<Pool>, tenant: &Tenant, timeout: Duration) -> Option<Permit> {
        tokio::time::timeout(timeout, self.wait(tenant)).await.ok().or_else(|| self.refuse(tenant))
    }

    #[inline]
    fn serve_waiters(self: &Arc<Pool>) {
        while self.has_waiters.load(SeqCst)
            && let Some((sender, permit)) = self.next_waiter()
        {
            // `self.state` must not be locked here, or this could deadlock. If the waiter has just
            // given up, `send` fails and the permit is dropped. Dropping a permit may lock
            // `self.state`.
            drop(sender.send(permit));
        }
    }

    fn next_waiter(self: &Arc<Pool>) -> Option<(oneshot::Sender<Permit>, Permit)> {
        let State { reserve, waiters, .. } = &mut *lock(&self.state);
        self.has_waiters.store(!waiters.is_empty(), SeqCst);
        if self.common.load(SeqCst) + reserve.total() >= with_reserve(self.limit) {
            return None;
        }
        let mut permit = None;
        let (_, sender) = waiters.pop_if(|(tenant, _)| {
            permit = self.take_common(1).or_else(|| self.take_reserved(reserve, tenant, 1));
            permit.is_some()
        })?;
        Some((sender, permit?))
    }
}

impl Permit {
    pub fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        lock(&self.pool.state).waiters.remove((self.tenant, 0), self.number);
    }
}

impl Drop for Permit {
    #[inline]
    fn drop(&mut self) {
        match &self.tenant {
            None => _ = self.pool.common.fetch_sub(self.amount, SeqCst),
            Some(tenant) => lock(&self.pool.state).reserve.remove(tenant, self.amount),
        }
        self.pool.serve_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn all_for(pool: &Arc<Pool>, tenant: &Tenant) -> Vec<Permit> {
        std::iter::from_fn(|| pool.try_take(tenant, 1)).collect()
    }

    #[test]
    fn one_tenant_gets_the_limit_and_leaves_room_for_others() {
        let pool = Pool::new(Resource::Reads, 400);
        let held = ["hog", "second", "third"].map(|name| all_for(&pool, &Tenant::named(name)));
        assert_eq!(held.each_ref().map(Vec::len), [400, 50, 25]);
        drop(held);
        assert_eq!(all_for(&pool, &Tenant::named("second")).len(), 400);
        assert_eq!(lock(&pool.state).reserve.largest(), None);
    }

    #[test]
    fn users_of_one_certificate_leave_room_for_each_other_and_for_other_certificates() {
        let pool = Pool::new(Resource::Reads, 400);
        let of_user = |number: u32| all_for(&pool, &Tenant::via("sidecar", &number.to_string()));
        let held: Vec<_> = (0..1000).map(of_user).collect();
        assert_eq!((held[0].len(), held[1].len(), held[2].len()), (400, 25, 12));
        assert_eq!(all_for(&pool, &Tenant::named("other")).len(), 25);
    }

    #[test]
    fn waiters_are_served_round_robin_and_cancelling_frees_the_permit() {
        let pool = Pool::new(Resource::Imports, 1);
        let [hog, other, third] = ["hog", "other", "third"].map(Tenant::named);
        let [first, _second] = [&hog, &other].map(|it| pool.wait(it).now_or_never().unwrap());
        let [mut next, mut last, mut late] = [&hog, &hog, &third].map(|it| Box::pin(pool.wait(it)));
        assert!(
            [&mut next, &mut last, &mut late].into_iter().all(|it| it.now_or_never().is_none())
        );
        drop((first, next));
        assert!((&mut last).now_or_never().is_none());
        assert!(late.now_or_never().is_some());
        assert!(last.now_or_never().is_some());
    }
}
