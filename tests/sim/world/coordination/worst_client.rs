//! The *worst client*, which sends the most expensive requests possible, and the normal clients
//! that must keep their leases despite it.
//!
//! The worst client may write only under its own prefix. Each of its connections repeats one kind
//! of request as soon as the previous request completes or times out.

use super::{ActorContext, AtEnd, unexpected};
use crate::checks::violated;
use crate::world::World;
use paxos_ssh_client::{
    Attach, Compare, KeyRange, LeaseId, Op, RangeRead, Relation, SortBy, Target, Txn,
};
use paxos_ssh_core::store::cost::COMPARED_ROWS_MAX;
use paxos_ssh_core::store::outcome::Refusal;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::node::state::caller::Caller;
use std::rc::Rc;
use std::time::Duration;

/// The worst client's user name.
pub const WORST_USER: &str = "worst";

/// The number of keys that are compared and read. It is enough for the request to count as large,
/// and to run on a background thread.
pub const COMPARED_KEYS: usize = 5_000;

/// The number of keys that `rewrite_values` rewrites. Their values total one mebibyte.
const REWRITTEN_KEYS: usize = 16;
const REWRITTEN_VALUE_BYTES: usize = 64 << 10;

/// The number of keys deleted at once, by a range deletion or by revoking their lease.
pub const DELETED_KEYS: usize = 5_000;

/// The worst client's lease. The id is negative, because ids assigned by the cluster are positive.
const OWN_LEASE: LeaseId = LeaseId(-1);

/// The timeouts from which each connection picks one. A short timeout raises the request rate.
const TIMEOUT_MILLIS: [u64; 3] = [200, 2_000, 60_000];

/// The number of operations per level of a nested transaction. Three such levels are within the
/// limits.
pub(super) const TXN_WIDTH: usize = 42;

/// Returns the identity of a new connection, for a user who may write only keys under `NAME/`.
pub fn restricted_user(name: &str) -> Caller {
    Caller::new(name, Some(&[KeyRange::prefix(format!("{name}/"))]))
}

/// Builds a transaction from the operations, nesting them so that no level has more than
/// `TXN_WIDTH`.
pub(super) fn nested_txn(mut operations: Vec<Op>) -> Request {
    while operations.len() > TXN_WIDTH {
        operations =
            operations.chunks(TXN_WIDTH).map(|chunk| Op::Txn(Txn::of(chunk.to_vec()))).collect();
    }
    Request::txn(Txn::of(operations))
}

/// Builds a request that writes `count` keys with empty values under `prefix`.
pub fn put_keys(prefix: &str, count: usize, lease: Attach) -> Request {
    let put = |index| Op::put_with(format!("{prefix}{index}"), "", lease);
    nested_txn((0..count).map(put).collect())
}

/// Returns the requests that create the keys for [`compare_up_to_budget`], [`rewrite_values`] and
/// the reads.
pub fn setup_requests() -> [Request; 2] {
    let large = |index| Op::put(format!("worst/kept/{index}"), vec![7; REWRITTEN_VALUE_BYTES]);
    [
        put_keys("worst/compared/", COMPARED_KEYS, Attach::None),
        nested_txn((0..REWRITTEN_KEYS).map(large).collect()),
    ]
}

/// Builds a transaction that compares all prepared keys as often as the work budget allows, plus
/// `extra` times, and then runs `last`.
pub fn compare_up_to_budget(extra: usize, last: Op) -> Request {
    let keys = KeyRange::prefix("worst/compared/");
    let compare = Compare { keys, relation: Relation::Greater, target: Target::Version(0) };
    let compares = vec![compare; COMPARED_ROWS_MAX as usize / COMPARED_KEYS + extra];
    let inner = |chunk: &[Compare]| Op::Txn(Txn { compares: chunk.to_vec(), ..Txn::default() });
    nested_txn(compares.chunks(TXN_WIDTH).map(inner).chain([last]).collect())
}

/// Builds a request of a few hundred bytes that adds a mebibyte to the revision history, by
/// rewriting keys with their current values.
pub fn rewrite_values() -> Request {
    let rewrite = |index| {
        let key = format!("worst/kept/{index}").into();
        // A put without a value keeps the current value.
        Op::Put { key, value: None, lease: Attach::None, previous: false }
    };
    nested_txn((0..REWRITTEN_KEYS).map(rewrite).collect())
}

/// Sends a request in a loop. Each response must satisfy `is_expected`, and is counted under
/// `name`.
async fn repeat(
    ctx: Rc<ActorContext>,
    name: &'static str,
    request: Request,
    is_expected: fn(&Result<Response, Refusal>) -> bool,
) {
    ctx.timeout.set(Some(Duration::from_millis(TIMEOUT_MILLIS[ctx.below(3) as usize])));
    loop {
        match ctx.try_once(&request, None).await {
            Some(response) if is_expected(&response) => ctx.checks().count(name, 1),
            Some(response) => {
                violated("cost", &format!("one of the {name} got {:?}", response.map(drop)))
            }
            None => {}
        }
    }
}

/// Repeatedly creates many keys, and deletes them in one request.
async fn delete_ranges(ctx: Rc<ActorContext>) {
    let prefix = "worst/deleted/";
    let requests = [
        put_keys(prefix, DELETED_KEYS, Attach::None),
        Request::DeleteRange(KeyRange::prefix(prefix)),
    ];
    for request in requests.iter().cycle() {
        if ctx.try_once(request, None).await.is_some() {
            ctx.checks().count("large puts and deletes", 1);
        }
    }
}

/// Repeatedly creates a lease with many keys, and revokes it unless it expires first.
async fn revoke_large_leases(ctx: Rc<ActorContext>) {
    let attach_keys = put_keys("worst/leased/", DELETED_KEYS, Attach::Lease(OWN_LEASE));
    loop {
        let ttl_seconds = 4 + ctx.below(10);
        let grant = Request::GrantLease { id: Some(OWN_LEASE), ttl_seconds, note: String::new() };
        ctx.try_once(&grant, None).await;
        ctx.try_once(&attach_keys, None).await;
        if ctx.try_once(&Request::RevokeLease(OWN_LEASE), None).await.is_some() {
            ctx.checks().count("revocations of large leases", 1);
        }
    }
}

/// Repeatedly tries to revoke, renew or attach a key to other users' leases, which must be
/// rejected.
async fn use_foreign_leases(ctx: Rc<ActorContext>, leases: Vec<LeaseId>) {
    loop {
        let id = leases[ctx.below(leases.len() as u64) as usize];
        let request = match ctx.below(3) {
            0 => Request::RevokeLease(id),
            1 => Request::RenewLease(id),
            _ => put_keys("worst/stray/", 1, Attach::Lease(id)),
        };
        match ctx.try_once(&request, None).await {
            Some(Err(Refusal::ForeignLease(_))) => ctx.checks().count("guessed leases", 1),
            Some(response) => {
                violated("leases", &format!("another user's {request:?} got {response:?}"))
            }
            None => {}
        }
    }
}

/// Renews a lease every third of its TTL, and retries immediately after a failed attempt.
async fn renew(ctx: Rc<ActorContext>, id: LeaseId) {
    let request = Request::RenewLease(id);
    loop {
        let sent = ctx.now.get();
        match ctx.try_once(&request, None).await {
            Some(Ok(Response::Lease(lease))) => {
                ctx.checks().count("renewals", 1);
                let next = sent + lease.ttl_seconds * 1_000_000 / 3;
                ctx.sleep(next.saturating_sub(ctx.now.get())).await;
            }
            Some(Err(refusal)) => {
                violated("leases", &format!("{id} was renewed in time, and got {refusal:?}"));
            }
            Some(other) => unexpected(&request, &other),
            None => {}
        }
    }
}

impl World {
    /// Starts a client that renews the lease `id` as the user `name`.
    pub fn add_lease_holder(&mut self, name: &str, id: LeaseId) {
        self.add_actor_as(restricted_user(name), AtEnd::Cancel, |ctx| renew(ctx, id));
    }

    /// Starts the worst client, which needs the keys from [`setup_requests`]. It also tries to use
    /// `leases`, which belong to other users.
    pub fn add_worst_client(&mut self, leases: Vec<LeaseId>) {
        let mut sorted = RangeRead::new(KeyRange::prefix("worst/compared/"));
        (sorted.sort_by, sorted.limit) = (SortBy::Value, Some(1));
        let (write, read) = (Op::put("worst/done", ""), Op::get("worst/done"));
        let is_refused = |response: &Result<_, _>| matches!(response, Err(Refusal::OverBudget(_)));
        let mut add = |name, request: Request, is_expected| {
            // Swarm testing: each seed omits some kinds of request and sends more of others.
            for _ in 0..self.random.below(4) {
                let request = request.clone();
                self.add_actor_as(restricted_user(WORST_USER), AtEnd::Cancel, |ctx| {
                    repeat(ctx, name, request, is_expected)
                });
            }
        };
        let is_ok = Result::is_ok as fn(&_) -> bool;
        add("writes at the budget", compare_up_to_budget(0, write.clone()), is_ok);
        add("reads at the budget", compare_up_to_budget(0, read.clone()), is_ok);
        add("writes over the budget", compare_up_to_budget(1, write), is_refused);
        add("reads over the budget", compare_up_to_budget(1, read), is_refused);
        add("writes of kept values", rewrite_values(), is_ok);
        add("sorted reads", nested_txn(vec![Op::Get(sorted)]), is_ok);
        self.add_actor_as(restricted_user(WORST_USER), AtEnd::Cancel, delete_ranges);
        self.add_actor_as(restricted_user(WORST_USER), AtEnd::Cancel, revoke_large_leases);
        self.add_actor_as(restricted_user(WORST_USER), AtEnd::Cancel, |ctx| {
            use_foreign_leases(ctx, leases)
        });
    }
}
