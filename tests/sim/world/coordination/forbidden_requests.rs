//! Simulated clients that send requests which the cluster must reject: they use another user's
//! lease, or exceed the work budget of a transaction.

use super::worst_client::{TXN_WIDTH, nested_txn, restricted_user};
use super::{ActorContext, unexpected};
use crate::checks::violated;
use paxos_ssh_client::{
    Compare, Detail, KeyRange, LeaseId, Op, OpResult, RangeRead, Relation, Target, Txn,
};
use paxos_ssh_core::store::cost::COMPARED_ROWS_MAX;
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use std::rc::Rc;

/// The minimum number of keys for `exceed_budget`. With fewer keys, the transaction would need so
/// many comparisons that it would be too large for a slow link.
const KEYS_MIN: u64 = 200;

/// Repeatedly uses a foreign lease, and exceeds the budget once.
pub(super) async fn send_forbidden_requests(ctx: Rc<ActorContext>) {
    let mut has_exceeded = false;
    loop {
        ctx.sleep(ctx.below(1_000_000)).await;
        use_foreign_lease(&ctx).await;
        has_exceeded = has_exceeded || exceed_budget(&ctx).await;
    }
}

/// Grants a lease as one user, and tries to renew or revoke it as another user.
async fn use_foreign_lease(ctx: &ActorContext) {
    // A negative id cannot collide with the ids that the cluster assigns.
    let id = LeaseId(-ctx.unique_number().cast_signed());
    ctx.caller.replace(restricted_user("owner"));
    let grant = Request::GrantLease { id: Some(id), ttl_seconds: 2, note: String::new() };
    if ctx.write(&grant).await.is_err() {
        return;
    }
    ctx.caller.replace(restricted_user("stranger"));
    let request =
        if ctx.per_mille(500) { Request::RenewLease(id) } else { Request::RevokeLease(id) };
    match ctx.try_once(&request, None).await {
        Some(Err(Refusal::ForeignLease(_))) => ctx.checks().count("foreign leases", 1),
        // There was no response, or the lease has already expired.
        None | Some(Err(Refusal::NoLease)) => {}
        Some(other) => unexpected(&request, &other),
    }
}

/// Sends a transaction that compares more rows than its budget allows. It uses keys that are never
/// deleted. Returns false if there are not enough such keys yet.
async fn exceed_budget(ctx: &ActorContext) -> bool {
    // The key-value clients write their unique keys under this prefix.
    let keys = KeyRange::prefix("c");
    let mut read = RangeRead::new(keys.clone());
    read.detail = Detail::Count;
    let response = ctx.try_once(&nested_txn(vec![Op::Get(read)]), None).await;
    let Some(Ok(Response::Txn(result))) = response else { return false };
    let count = match result.results.as_deref() {
        Some([OpResult::Get(found)]) if found.count >= KEYS_MIN => found.count,
        _ => return false,
    };
    // Each comparison visits all `count` keys. Use enough of them to exceed the budget.
    let compare = Compare { keys, relation: Relation::Greater, target: Target::Version(0) };
    let comparisons = Op::Txn(Txn { compares: vec![compare; TXN_WIDTH], ..Txn::default() });
    let request =
        nested_txn(vec![comparisons; (COMPARED_ROWS_MAX / count) as usize / TXN_WIDTH + 1]);
    match ctx.try_once(&request, None).await {
        Some(Err(Refusal::OverBudget(_))) => ctx.checks().count("reads over the budget", 1),
        Some(other) => {
            violated("cost", &format!("a read over the budget got {:?}", other.map(drop)))
        }
        None => {}
    }
    true
}
