//! A pool of revocable permits for long-lived resources, such as streams.
//!
//! A single tenant may take all the permits. When the pool is full and another tenant needs a
//! permit, the pool finds the tenant with the most permits, and revokes that tenant's newest
//! permit.

use super::activity::Activity;
use super::shares::Shares;
use super::{Resource, Tenant, lock};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The pool of revocable permits for one resource.
#[derive(Debug)]
pub struct RevocablePool {
    resource: Resource,
    limit: usize,
    state: Mutex<State>,
    /// Notified when a permit is dropped.
    returned: Notify,
}

#[derive(Debug, Default)]
struct State {
    shares: Shares,
    /// The outstanding permits, keyed by tenant, rank and sequence number. A tenant's permits are
    /// revoked in reverse key order: ordinary permits before protected permits (see `protect`), and
    /// newer permits before older ones.
    permits: BTreeMap<(Tenant, Rank, u64), CancellationToken>,
    last_number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Protected,
    Ordinary,
}

/// A permit, which is held until it is dropped or revoked.
#[derive(Debug)]
pub struct RevocablePermit {
    pool: Arc<RevocablePool>,
    tenant: Tenant,
    number: u64,
    /// Cancelled when the permit is revoked. The holder must then stop using the resource.
    pub lost: CancellationToken,
}

impl RevocablePool {
    pub fn new(resource: Resource, limit: usize) -> Arc<RevocablePool> {
        Arc::new(RevocablePool {
            resource,
            limit,
            state: Mutex::default(),
            returned: Notify::new(),
        })
    }

    pub fn is_unused(&self) -> bool {
        lock(&self.state).permits.is_empty()
    }

    /// Returns whether some tenant holds more than one permit, so that a permit could be revoked in
    /// favour of a new tenant.
    pub(crate) fn is_uneven(&self) -> bool {
        lock(&self.state).shares.victim_for(&Tenant::default()).is_some()
    }

    /// Revokes a permit from a tenant that holds a larger share than `wanting`. Returns false if
    /// there is no such tenant.
    pub(crate) fn evict_for(&self, wanting: &Tenant) -> bool {
        self.evict(&mut lock(&self.state), wanting).is_some()
    }

    fn evict(&self, state: &mut State, wanting: &Tenant) -> Option<()> {
        // The victim's greatest possible key. The permit just below it is the one to revoke.
        let last = (state.shares.victim_for(wanting)?, Rank::Ordinary, u64::MAX);
        let newest = state.permits.range(..=last).next_back()?.0.clone();
        state.permits.remove(&newest)?.cancel();
        let (victim, ..) = &newest;
        state.shares.remove(victim, 1);
        Activity::of(victim).evicted(self.resource);
        Some(())
    }

    /// Acquires a permit. If the pool later revokes the permit, it cancels the token `lost`.
    /// Returns `None` if the pool is full and the tenant already has its fair share.
    pub fn try_take(
        self: &Arc<RevocablePool>,
        tenant: &Tenant,
        lost: CancellationToken,
    ) -> Option<RevocablePermit> {
        let state = &mut *lock(&self.state);
        if state.permits.len() >= self.limit {
            self.evict(state, tenant)?;
        }
        state.last_number += 1;
        let number = state.last_number;
        state.shares.add(tenant, 1);
        state.permits.insert((tenant.clone(), Rank::Ordinary, number), lost.clone());
        Some(RevocablePermit { pool: Arc::clone(self), tenant: tenant.clone(), number, lost })
    }

    /// Like `try_take`, but if no permit is available, also counts a rejected request in the
    /// tenant's statistics.
    pub fn take(
        self: &Arc<RevocablePool>,
        tenant: &Tenant,
        lost: CancellationToken,
    ) -> Option<RevocablePermit> {
        let permit = self.try_take(tenant, lost);
        if permit.is_none() {
            Activity::of(tenant).refused(self.resource);
        }
        permit
    }

    /// Waits until a permit can be acquired. The caller must apply a timeout.
    pub async fn wait(self: &Arc<RevocablePool>, tenant: &Tenant) -> RevocablePermit {
        loop {
            let returned = self.returned.notified();
            if let Some(permit) = self.try_take(tenant, CancellationToken::new()) {
                return permit;
            }
            returned.await;
        }
    }
}

impl RevocablePermit {
    fn key(&self, rank: Rank) -> (Tenant, Rank, u64) {
        (self.tenant.clone(), rank, self.number)
    }

    /// Protects this permit, so that the tenant's unprotected permits are revoked first.
    pub fn protect(&self) {
        let permits = &mut lock(&self.pool.state).permits;
        if let Some(lost) = permits.remove(&self.key(Rank::Ordinary)) {
            permits.insert(self.key(Rank::Protected), lost);
        }
    }
}

impl Drop for RevocablePermit {
    fn drop(&mut self) {
        let State { shares, permits, .. } = &mut *lock(&self.pool.state);
        let mut remove = |rank| permits.remove(&self.key(rank)).is_some();
        // A revoked permit is in neither rank, because `evict` has already removed it.
        if remove(Rank::Ordinary) || remove(Rank::Protected) {
            shares.remove(&self.tenant, 1);
            self.pool.returned.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_for(pool: &Arc<RevocablePool>, tenant: &Tenant) -> Vec<RevocablePermit> {
        std::iter::from_fn(|| pool.try_take(tenant, CancellationToken::new())).collect()
    }

    fn kept(held: &[RevocablePermit]) -> Vec<usize> {
        (0..held.len()).filter(|at| !held[*at].lost.is_cancelled()).collect()
    }

    #[test]
    fn one_tenant_has_all_permits_until_others_want_their_share() {
        let pool = RevocablePool::new(Resource::Waits, 6);
        let greedy = all_for(&pool, &Tenant::named("greedy"));
        greedy[5].protect();
        let other = all_for(&pool, &Tenant::named("other"));
        assert_eq!((kept(&greedy), other.len()), (vec![0, 1, 5], 3));
        let third = all_for(&pool, &Tenant::named("third"));
        assert_eq!((kept(&greedy), kept(&other), third.len()), (vec![0, 5], vec![0, 1], 2));
        drop((greedy, other, third));
        assert!(pool.is_unused() && !pool.is_uneven());
    }

    #[test]
    fn the_users_of_a_certificate_share_its_half() {
        let pool = RevocablePool::new(Resource::Waits, 12);
        let [other, a, b, c] = [
            Tenant::named("other"),
            Tenant::via("sidecar", "a"),
            Tenant::via("sidecar", "b"),
            Tenant::via("sidecar", "c"),
        ]
        .map(|tenant| all_for(&pool, &tenant));
        assert_eq!([&other, &a, &b, &c].map(|held| kept(held).len()), [6, 2, 2, 2]);
    }
}
