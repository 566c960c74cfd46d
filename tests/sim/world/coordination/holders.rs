//! Simulated clients that acquire leases and locks, and then renew, revoke or abandon them.

use super::watchers::{WAIT_MILLIS, follow};
use super::{Desk, unexpected};
use crate::checks::coordination::locks::Locks;
use crate::checks::violated;
use paxos_ssh::client::{Attach, LeaseId, Op, OpResult, Txn, TxnResult};
use paxos_ssh::store::events::{Poll, Position};
use paxos_ssh::store::locks::{Contender, Standing, trusted_millis};
use paxos_ssh::store::outcome::Refusal;
use paxos_ssh::store::request::{Request, Response};
use std::rc::Rc;

const LOCK: &[u8] = b"x/m";

/// A granted lease. Its holder considers it valid until the real time `until`.
struct Held<'a> {
    desk: &'a Desk,
    id: LeaseId,
    ttl_seconds: u64,
    until: u64,
}

impl Held<'_> {
    async fn grant(desk: &Desk) -> Held<'_> {
        let (id, ttl_seconds) = (LeaseId(-desk.unique().cast_signed()), 2 + desk.below(3));
        desk.checks().leases.asked(id, ttl_seconds);
        let (request, sent) =
            (Request::GrantLease { id: Some(id), ttl_seconds, note: String::new() }, desk.sent());
        let answer = desk.write(&request).await;
        let Ok(Response::Lease(_)) = answer else { unexpected(&request, &answer) };
        desk.checks().leases.acknowledged(id, sent);
        let mut held = Held { desk, id, ttl_seconds, until: 0 };
        held.trust_from(sent.micros);
        held
    }

    /// Grants a lease and joins the lock's queue in one command. Returns `None` if the cluster
    /// version does not support that.
    async fn contend(desk: &Desk, holders: u64) -> Option<(Held<'_>, TxnResult)> {
        let (id, ttl_seconds) = (LeaseId(-desk.unique().cast_signed()), 2 + desk.below(3));
        desk.checks().leases.asked(id, ttl_seconds);
        let request = Request::contend(Contender::among(LOCK, id, holders), ttl_seconds, "");
        let (request_id, sent) = (format!("w{}", desk.unique()), desk.sent());
        let joined = loop {
            match desk.try_once(&request, Some(&request_id)).await {
                None => desk.sleep(20_000).await,
                Some(Ok(Response::Txn(joined))) => break joined,
                Some(Err(Refusal::Version(_))) => return None,
                Some(other) => unexpected(&request, &other),
            }
        };
        desk.checks().leases.acknowledged(id, sent);
        desk.checks().count("joins with their grant", 1);
        let mut held = Held { desk, id, ttl_seconds, until: 0 };
        held.trust_from(sent.micros);
        Some((held, joined))
    }

    /// Sets `until` for a grant or renewal that was sent at `micros`. The holder's clock runs 0.5%
    /// slower than the fastest node's clock.
    fn trust_from(&mut self, micros: u64) {
        let rate = self.desk.rate * 995 / 1_000;
        self.until = micros + trusted_millis(self.ttl_seconds) * 1_000_000 / rate;
    }

    fn is_trusted(&self) -> bool {
        self.desk.now.get() < self.until
    }

    /// Makes one renewal attempt. Returns false if the lease no longer exists.
    async fn renew(&mut self) -> bool {
        let (desk, request) = (self.desk, Request::RenewLease(self.id));
        let sent = desk.sent();
        match desk.try_once(&request, None).await {
            Some(Ok(Response::Lease(_))) => {
                desk.checks().leases.acknowledged(self.id, sent);
                desk.checks().count("renewals", 1);
                self.trust_from(sent.micros);
            }
            Some(Err(Refusal::NoLease)) => {
                desk.checks().leases.refused(self.id);
                return false;
            }
            Some(other) => unexpected(&request, &other),
            None => {}
        }
        true
    }

    async fn revoke(&self) {
        self.desk.checks().leases.revoking(self.id);
        let _may_have_ended = self.desk.write(&Request::RevokeLease(self.id)).await;
    }

    /// Runs a transaction. Returns `None` if the lease no longer exists.
    async fn txn(&self, txn: Txn) -> Option<TxnResult> {
        let request = Request::txn(txn);
        match self.desk.write(&request).await {
            Ok(Response::Txn(result)) => Some(result),
            Err(Refusal::NoLease) => None,
            other => unexpected(&request, &other),
        }
    }
}

/// Attaches two keys to a lease, and then detaches one of them. Only the detached key may outlive
/// the lease.
pub(super) async fn lease(desk: Rc<Desk>) {
    let [leased, freed] = ["leased", "freed"].map(|name| format!("x/l/{}/{name}", desk.id));
    loop {
        let mut held = Held::grant(&desk).await;
        let puts = [&leased, &freed].map(|key| Op::put_with(key, "", Attach::Lease(held.id)));
        held.txn(Txn::of(puts.to_vec())).await;
        held.txn(Txn::of(vec![Op::put(&freed, "")])).await;
        for _ in 0..desk.below(5) {
            desk.sleep(desk.below(1_200_000)).await;
            held.renew().await;
        }
        if desk.per_mille(300) {
            held.revoke().await;
        }
        let shown = Request::ShowLease { id: held.id, keys: false };
        while desk.insist(&shown, None).await.is_ok() {
            desk.sleep(300_000).await;
        }
        desk.checks().leases.refused(held.id);
        let read = held.txn(Txn::of(vec![Op::get(&leased), Op::get(&freed)])).await;
        let count =
            |result: &OpResult| if let OpResult::Get(found) = result { found.count } else { 9 };
        let counts: Vec<u64> =
            read.iter().flat_map(|it| it.results.iter().flatten()).map(count).collect();
        if counts != [0, 1] {
            violated("leases", &format!("{} has ended, and left {counts:?} of its keys", held.id));
        }
    }
}

/// Puts a key with a TTL, which creates a lease, and then overwrites or deletes the key. From
/// cluster version 5, this must also remove the lease, unless the same transaction attaches another
/// key to it.
pub(super) async fn announce(desk: Rc<Desk>) {
    let [key, heir] = ["key", "heir"].map(|name| format!("x/a/{}/{name}", desk.id));
    let put = Op::put_with(&key, "", Attach::Ttl(3));
    loop {
        desk.sleep(desk.below(200_000)).await;
        let request = Request::txn(Txn::of(vec![put.clone()]));
        let answer = desk.write(&request).await;
        let Ok(Response::Txn(TxnResult { revision, .. })) = answer else {
            unexpected(&request, &answer)
        };
        let id = desk.checks().truth.row_at(key.as_bytes(), revision).and_then(|row| row.lease);
        let Some(id) = id else { violated("leases", &format!("{key} got no lease")) };
        let joins = desk.per_mille(300);
        let mut operations = vec![if desk.per_mille(500) { put.clone() } else { Op::delete(&key) }];
        operations.extend(joins.then(|| Op::put_with(&heir, "", Attach::Lease(id))));
        // This may fail if the lease has already expired.
        let is_applied = desk.write(&Request::txn(Txn::of(operations))).await.is_ok();
        let exists = desk.insist(&Request::ShowLease { id, keys: false }, None).await.is_ok();

        let checks = &mut *desk.checks();
        let truth = &checks.truth;
        let has_heir =
            truth.row_at(heir.as_bytes(), truth.revision).is_some_and(|row| row.lease == Some(id));
        if has_heir && !exists {
            violated("leases", &format!("{id} has ended, and left the key that joined it"));
        }
        if is_applied && !joins && truth.budgets_after.is_some_and(|after| revision > after) {
            if exists {
                violated("leases", &format!("{id} was made by a put, and outlives its key"));
            }
            checks.count("leases that ended empty", 1);
        }
    }
}

/// Repeatedly acquires a lock that allows up to `holders` holders.
pub(super) async fn contend(desk: Rc<Desk>, holders: u64) {
    loop {
        // Sometimes act like an older client, which grants the lease and joins the queue in
        // separate requests.
        let at_once = if desk.per_mille(700) { Held::contend(&desk, holders).await } else { None };
        let (mut held, joined) = match at_once {
            Some((held, joined)) => (held, Some(joined)),
            None => (Held::grant(&desk).await, None),
        };
        let mut contender = Contender::among(LOCK, held.id, holders);
        // Sometimes stop renewing while waiting, so that the lease expires.
        let renews = desk.per_mille(800);
        if let Some(token) = wait(&mut held, &mut contender, joined, renews).await
            && held.is_trusted()
        {
            desk.checks().locks.acquired(token, holders, (desk.now.get(), held.until));
            desk.checks().count("locks", 1);
            for _ in 0..desk.below(3) {
                desk.sleep(desk.below(200_000)).await;
                let until = held.until;
                if held.renew().await && desk.now.get() < until {
                    desk.checks().locks.holds_until(token, held.until);
                } else {
                    break;
                }
            }
            // Simulate a partitioned holder, which never releases the lock and uses it until its
            // deadline.
            if desk.per_mille(150) {
                continue;
            }
            desk.checks().locks.holds_until(token, 0);
        }
        held.revoke().await;
    }
}

/// Waits for the lock and returns its fencing token, or `None` if the client's lock key was
/// deleted.
async fn wait(
    held: &mut Held<'_>,
    contender: &mut Contender,
    joined: Option<TxnResult>,
    renews: bool,
) -> Option<u64> {
    let desk = held.desk;
    let mut result = match joined {
        Some(joined) => joined,
        None => held.txn(contender.join()).await?,
    };
    loop {
        match contender.judge(&result) {
            Standing::Holds(token) => {
                Locks::granted(&desk.checks().truth, contender.key(), token, result.revision);
                return Some(token);
            }
            Standing::Gone => return None,
            Standing::Unknown => {}
            Standing::Waits(keys) if renews => {
                let (watcher, from) = (desk.unique(), Position::at(result.revision + 1));
                follow(
                    desk,
                    &mut Poll { watcher, keys, from, previous: false, wait_millis: WAIT_MILLIS },
                )
                .await;
                held.renew().await;
            }
            Standing::Waits(_) => desk.sleep(held.ttl_seconds * 1_200_000).await,
        }
        result = held.txn(contender.look()).await?;
    }
}
