//! Simulated clients that acquire leases and locks, and then renew, revoke or abandon them.
//!
//! Each client is an `async` function, and reports what it observes to the checks. Times and sleeps
//! are in microseconds of simulation time.

use super::watchers::{WAIT_MILLIS, poll_watch};
use super::{ActorContext, unexpected};
use crate::checks::coordination::locks::Locks;
use crate::checks::violated;
use paxos_ssh_client::{Attach, LeaseId, Op, OpResult, Txn, TxnResult};
use paxos_ssh_core::store::events::{Poll, Position};
use paxos_ssh_core::store::locks::{Contender, Standing, trusted_millis};
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use std::rc::Rc;

const LOCK_NAME: &[u8] = b"x/m";

/// A granted lease. Its holder considers it valid until the simulation time `valid_until`.
struct HeldLease<'a> {
    ctx: &'a ActorContext,
    id: LeaseId,
    ttl_seconds: u64,
    valid_until: u64,
}

impl HeldLease<'_> {
    /// Grants a lease with a TTL of 2 to 4 seconds. The client chooses the id, which is negative
    /// because ids that the cluster assigns are positive.
    async fn grant(ctx: &ActorContext) -> HeldLease<'_> {
        let (id, ttl_seconds) = (LeaseId(-ctx.unique_number().cast_signed()), 2 + ctx.below(3));
        ctx.checks().leases.record_request(id, ttl_seconds);
        let request = Request::GrantLease { id: Some(id), ttl_seconds, note: String::new() };
        let sent = ctx.stamp_request();
        let response = ctx.write(&request).await;
        let Ok(Response::Lease(_)) = response else { unexpected(&request, &response) };
        ctx.checks().leases.record_grant_or_renewal(id, sent);
        let mut lease = HeldLease { ctx, id, ttl_seconds, valid_until: 0 };
        lease.extend_validity(sent.micros);
        lease
    }

    /// Grants a lease and joins the lock's queue in one command.
    async fn grant_and_join_lock(
        ctx: &ActorContext,
        holders_max: u64,
    ) -> (HeldLease<'_>, TxnResult) {
        let (id, ttl_seconds) = (LeaseId(-ctx.unique_number().cast_signed()), 2 + ctx.below(3));
        ctx.checks().leases.record_request(id, ttl_seconds);
        let request =
            Request::contend(Contender::among(LOCK_NAME, id, holders_max), ttl_seconds, "");
        let (request_id, sent) = (format!("w{}", ctx.unique_number()), ctx.stamp_request());
        let joined = loop {
            match ctx.try_once(&request, Some(&request_id)).await {
                // There was no response, so retry with the same request id.
                None => ctx.sleep(20_000).await,
                Some(Ok(Response::Txn(joined))) => break joined,
                Some(other) => unexpected(&request, &other),
            }
        };
        ctx.checks().leases.record_grant_or_renewal(id, sent);
        // For the statistics: a client got its lease and joined the queue in one command.
        ctx.checks().count("joins with their grant", 1);
        let mut lease = HeldLease { ctx, id, ttl_seconds, valid_until: 0 };
        lease.extend_validity(sent.micros);
        (lease, joined)
    }

    /// Sets `valid_until` for a grant or renewal that was sent at the time `micros`.
    fn extend_validity(&mut self, micros: u64) {
        // `rate` is the speed of the holder's clock, where 1000 means no drift. It is 0.5% slower
        // than the fastest node's clock, so that the holder uses up half of the 1% that
        // `trusted_millis` allows for drift.
        let rate = self.ctx.fastest_clock_rate * 995 / 1_000;
        self.valid_until = micros + trusted_millis(self.ttl_seconds) * 1_000_000 / rate;
    }

    fn is_valid(&self) -> bool {
        self.ctx.now.get() < self.valid_until
    }

    /// Makes one renewal attempt. Returns false if the lease no longer exists.
    async fn renew(&mut self) -> bool {
        let (ctx, request) = (self.ctx, Request::RenewLease(self.id));
        let sent = ctx.stamp_request();
        match ctx.try_once(&request, None).await {
            Some(Ok(Response::Lease(_))) => {
                ctx.checks().leases.record_grant_or_renewal(self.id, sent);
                ctx.checks().count("renewals", 1);
                self.extend_validity(sent.micros);
            }
            Some(Err(Refusal::NoLease)) => {
                ctx.checks().leases.check_reported_gone(self.id);
                return false;
            }
            Some(other) => unexpected(&request, &other),
            None => {}
        }
        true
    }

    async fn revoke(&self) {
        self.ctx.checks().leases.record_revocation(self.id);
        // Ignore a refusal, because the lease may have expired already.
        let _ = self.ctx.write(&Request::RevokeLease(self.id)).await;
    }

    /// Runs a transaction. Returns `None` if the lease no longer exists.
    async fn txn(&self, txn: Txn) -> Option<TxnResult> {
        let request = Request::txn(txn);
        match self.ctx.write(&request).await {
            Ok(Response::Txn(result)) => Some(result),
            Err(Refusal::NoLease) => None,
            other => unexpected(&request, &other),
        }
    }
}

/// Attaches two keys to a lease, and then detaches one of them. Only the detached key may outlive
/// the lease.
pub(super) async fn hold_leases(ctx: Rc<ActorContext>) {
    let [leased, detached] = ["leased", "freed"].map(|name| format!("x/l/{}/{name}", ctx.id));
    loop {
        let mut lease = HeldLease::grant(&ctx).await;
        let puts = [&leased, &detached].map(|key| Op::put_with(key, "", Attach::Lease(lease.id)));
        lease.txn(Txn::of(puts.to_vec())).await;
        lease.txn(Txn::of(vec![Op::put(&detached, "")])).await;
        for _ in 0..ctx.below(5) {
            ctx.sleep(ctx.below(1_200_000)).await;
            lease.renew().await;
        }
        if ctx.per_mille(300) {
            lease.revoke().await;
        }
        // Wait until the lease has ended.
        let show = Request::ShowLease { id: lease.id, keys: false };
        while ctx.retry(&show, None).await.is_ok() {
            ctx.sleep(300_000).await;
        }
        ctx.checks().leases.check_reported_gone(lease.id);
        let read = lease.txn(Txn::of(vec![Op::get(&leased), Op::get(&detached)])).await;
        // Any result other than a read yields a count that fails the comparison below.
        let count = |result: &OpResult| {
            if let OpResult::Get(found) = result { found.count } else { u64::MAX }
        };
        let counts: Vec<u64> =
            read.iter().flat_map(|txn| txn.results.iter().flatten()).map(count).collect();
        if counts != [0, 1] {
            violated("leases", &format!("{} has ended, and left {counts:?} of its keys", lease.id));
        }
    }
}

/// Puts a key with a TTL, which creates a lease, and then overwrites or deletes the key. From
/// cluster version 5, this must also remove the lease, unless the same transaction attaches another
/// key to it.
pub(super) async fn put_keys_with_ttl(ctx: Rc<ActorContext>) {
    // The second key may inherit the first key's lease, so it is named `heir`.
    let [key, second_key] = ["key", "heir"].map(|name| format!("x/a/{}/{name}", ctx.id));
    let put = Op::put_with(&key, "", Attach::Ttl(3));
    loop {
        ctx.sleep(ctx.below(200_000)).await;
        let request = Request::txn(Txn::of(vec![put.clone()]));
        let response = ctx.write(&request).await;
        let Ok(Response::Txn(TxnResult { revision, .. })) = response else {
            unexpected(&request, &response)
        };
        let id = ctx.checks().change_log.row_at(key.as_bytes(), revision).and_then(|row| row.lease);
        let Some(id) = id else { violated("leases", &format!("{key} got no lease")) };
        let attaches_second_key = ctx.per_mille(300);
        let mut operations = vec![if ctx.per_mille(500) { put.clone() } else { Op::delete(&key) }];
        operations
            .extend(attaches_second_key.then(|| Op::put_with(&second_key, "", Attach::Lease(id))));
        // This may fail if the lease has already expired.
        let is_applied = ctx.write(&Request::txn(Txn::of(operations))).await.is_ok();
        let exists = ctx.retry(&Request::ShowLease { id, keys: false }, None).await.is_ok();

        let checks = &mut *ctx.checks();
        let change_log = &checks.change_log;
        let has_second_key = change_log
            .row_at(second_key.as_bytes(), change_log.revision)
            .is_some_and(|row| row.lease == Some(id));
        if has_second_key && !exists {
            violated("leases", &format!("{id} has ended, but its second key remains"));
        }
        if is_applied && !attaches_second_key {
            if exists {
                violated("leases", &format!("{id} was created by a put, and outlives its key"));
            }
            checks.count("leases that ended empty", 1);
        }
    }
}

/// Repeatedly acquires a lock that allows up to `holders_max` holders.
pub(super) async fn contend_for_lock(ctx: Rc<ActorContext>, holders_max: u64) {
    loop {
        // Sometimes grant the lease and join the queue in separate requests.
        let (mut lease, joined) = if ctx.per_mille(700) {
            let (lease, joined) = HeldLease::grant_and_join_lock(&ctx, holders_max).await;
            (lease, Some(joined))
        } else {
            (HeldLease::grant(&ctx).await, None)
        };
        let mut contender = Contender::among(LOCK_NAME, lease.id, holders_max);
        // Sometimes stop renewing while waiting, so that the lease expires.
        let renews = ctx.per_mille(800);
        if let Some(token) = wait_for_lock(&mut lease, &mut contender, joined, renews).await
            && lease.is_valid()
        {
            ctx.checks().locks.check_new_holder(
                token,
                holders_max,
                (ctx.now.get(), lease.valid_until),
            );
            ctx.checks().count("locks", 1);
            // Hold the lock for a few renewals.
            for _ in 0..ctx.below(3) {
                ctx.sleep(ctx.below(200_000)).await;
                let valid_until = lease.valid_until;
                if lease.renew().await && ctx.now.get() < valid_until {
                    ctx.checks().locks.set_deadline(token, lease.valid_until);
                } else {
                    break;
                }
            }
            // Simulate a partitioned holder, which never releases the lock and uses it until its
            // deadline.
            if ctx.per_mille(150) {
                continue;
            }
            // The client stops using the lock before it releases it.
            ctx.checks().locks.set_deadline(token, 0);
        }
        lease.revoke().await;
    }
}

/// Waits for the lock and returns its fencing token, or `None` if the client's lease or lock key is
/// gone. `joined` is the result of joining the queue, if the client has already joined. Unless
/// `renews` is set, the client lets its lease expire while it waits.
async fn wait_for_lock(
    lease: &mut HeldLease<'_>,
    contender: &mut Contender,
    joined: Option<TxnResult>,
    renews: bool,
) -> Option<u64> {
    let ctx = lease.ctx;
    let mut result = match joined {
        Some(joined) => joined,
        None => lease.txn(contender.join()).await?,
    };
    loop {
        // `judge` finds the client's position in the lock's queue, and `look` reads the queue
        // again.
        match contender.judge(&result) {
            Standing::Holds(token) => {
                Locks::check_grant(
                    &ctx.checks().change_log,
                    contender.key(),
                    token,
                    result.revision,
                );
                return Some(token);
            }
            Standing::Gone => return None,
            Standing::Unknown => {}
            // Watch the keys whose change may free the lock.
            Standing::Waits(keys) if renews => {
                let (watcher, from) = (ctx.unique_number(), Position::at(result.revision + 1));
                let mut poll =
                    Poll { watcher, keys, from, previous: false, wait_millis: WAIT_MILLIS };
                poll_watch(ctx, &mut poll).await;
                lease.renew().await;
            }
            // Sleep for 1.2 times the TTL, so that the lease expires.
            Standing::Waits(_) => ctx.sleep(lease.ttl_seconds * 1_200_000).await,
        }
        result = lease.txn(contender.look()).await?;
    }
}
