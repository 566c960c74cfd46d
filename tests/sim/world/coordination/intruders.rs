//! Simulated clients that send requests which the cluster must reject: they use another user's
//! lease, or exceed the work budget of a transaction.

use super::worst::{WIDTH, nested, user};
use super::{Desk, unexpected};
use crate::checks::violated;
use paxos_ssh::client::{Compare, KeyRange, LeaseId, Op, Relation, Target, Txn};
use paxos_ssh::client::{Detail, OpResult, RangeRead};
use paxos_ssh::store::cost::COMPARED_ROWS_MAX;
use paxos_ssh::store::outcome::Refusal;
use paxos_ssh::store::request::{Request, Response};
use std::rc::Rc;

/// The minimum number of keys for `exceed_budget`. With fewer keys, the transaction would need so
/// many comparisons that it would be too large for a slow link.
const KEYS_MIN: u64 = 200;

pub(super) async fn intrude(desk: Rc<Desk>) {
    let mut has_exceeded = false;
    loop {
        desk.sleep(desk.below(1_000_000)).await;
        if desk.checks().truth.budgets_after.is_some() {
            use_foreign_lease(&desk).await;
            has_exceeded = has_exceeded || exceed_budget(&desk).await;
        }
    }
}

/// Grants a lease as one user, and tries to renew or revoke it as another user.
async fn use_foreign_lease(desk: &Desk) {
    let id = LeaseId(-desk.unique().cast_signed());
    desk.caller.replace(user("owner"));
    let grant = Request::GrantLease { id: Some(id), ttl_seconds: 2, note: String::new() };
    if desk.write(&grant).await.is_err() {
        return;
    }
    desk.caller.replace(user("stranger"));
    let request =
        if desk.per_mille(500) { Request::RenewLease(id) } else { Request::RevokeLease(id) };
    match desk.try_once(&request, None).await {
        Some(Err(Refusal::ForeignLease(_))) => desk.checks().count("foreign leases", 1),
        None | Some(Err(Refusal::NoLease)) => {}
        Some(other) => unexpected(&request, &other),
    }
}

/// Sends a transaction that compares more rows than its budget allows. It uses keys that are never
/// deleted. Returns false if there are not enough such keys yet.
async fn exceed_budget(desk: &Desk) -> bool {
    let keys = KeyRange::prefix("c");
    let mut read = RangeRead::new(keys.clone());
    read.detail = Detail::Count;
    let answer = desk.try_once(&nested(vec![Op::Get(read)]), None).await;
    let Some(Ok(Response::Txn(result))) = answer else { return false };
    let count = match result.results.as_deref() {
        Some([OpResult::Get(found)]) if found.count >= KEYS_MIN => found.count,
        _ => return false,
    };
    let compare = Compare { keys, relation: Relation::Greater, target: Target::Version(0) };
    let some = Op::Txn(Txn { compares: vec![compare; WIDTH], ..Txn::default() });
    let request = nested(vec![some; (COMPARED_ROWS_MAX / count) as usize / WIDTH + 1]);
    match desk.try_once(&request, None).await {
        Some(Err(Refusal::OverBudget(_))) => desk.checks().count("reads over the budget", 1),
        Some(other) => {
            violated("cost", &format!("a read over the budget got {:?}", other.map(drop)))
        }
        None => {}
    }
    true
}
