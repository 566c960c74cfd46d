//! The *worst client*, which sends the most expensive requests possible, and the normal clients
//! that must keep their leases despite it.
//!
//! The worst client may write only under its own prefix. Each of its connections repeats one kind
//! of request as soon as the previous request completes or times out.

use super::{Desk, unexpected};
use crate::checks::violated;
use crate::world::World;
use paxos_ssh::client::{
    Attach, Compare, KeyRange, LeaseId, Op, RangeRead, Relation, SortBy, Target, Txn,
};
use paxos_ssh::node::state::caller::Caller;
use paxos_ssh::store::cost::COMPARED_ROWS_MAX;
use paxos_ssh::store::outcome::Refusal;
use paxos_ssh::store::request::{Request, Response};
use std::rc::Rc;
use std::time::Duration;

/// The worst client's user name.
pub const WORST: &str = "worst";

/// The number of keys that are compared and read. It is enough for the request to count as large,
/// and to run on a background thread.
pub const COMPARED_KEYS: usize = 5_000;

/// The number of keys that `keep_values` rewrites. Their values total one mebibyte.
const KEPT_KEYS: usize = 16;
const KEPT_VALUE_BYTES: usize = 64 << 10;

/// The number of keys deleted at once, by a range deletion or by revoking their lease.
pub const DELETED_KEYS: usize = 5_000;

/// The worst client's lease. The id is negative, because ids assigned by the cluster are positive.
const OWN_LEASE: LeaseId = LeaseId(-1);

/// The timeouts from which each connection picks one. A short timeout raises the request rate.
const TIMEOUT_MILLIS: [u64; 3] = [200, 2_000, 60_000];

/// The number of operations per level of a nested transaction. Three such levels are within the
/// limits.
pub(super) const WIDTH: usize = 42;

/// Returns a new connection for a user who may write only keys under `NAME/`.
pub fn user(name: &str) -> Caller {
    Caller::new(name, Some(&[KeyRange::prefix(format!("{name}/"))]))
}

/// Builds a transaction from the operations, nesting them so that no level has more than `WIDTH`.
pub(super) fn nested(mut operations: Vec<Op>) -> Request {
    while operations.len() > WIDTH {
        operations = operations.chunks(WIDTH).map(|some| Op::Txn(Txn::of(some.to_vec()))).collect();
    }
    Request::txn(Txn::of(operations))
}

/// Builds a request that writes `count` keys with empty values under `prefix`.
pub fn fill(prefix: &str, count: usize, lease: Attach) -> Request {
    nested((0..count).map(|at| Op::put_with(format!("{prefix}{at}"), "", lease)).collect())
}

/// Returns the requests that create the keys for [`compare`], [`keep_values`] and the reads.
pub fn preparations() -> [Request; 2] {
    let large = |at| Op::put(format!("worst/kept/{at}"), vec![7; KEPT_VALUE_BYTES]);
    [
        fill("worst/compared/", COMPARED_KEYS, Attach::None),
        nested((0..KEPT_KEYS).map(large).collect()),
    ]
}

/// Builds a transaction that compares all prepared keys as often as the work budget allows, plus
/// `more` times, and then runs `last`.
pub fn compare(more: usize, last: Op) -> Request {
    let keys = KeyRange::prefix("worst/compared/");
    let compare = Compare { keys, relation: Relation::Greater, target: Target::Version(0) };
    let compares = vec![compare; COMPARED_ROWS_MAX as usize / COMPARED_KEYS + more];
    let inner = |some: &[Compare]| Op::Txn(Txn { compares: some.to_vec(), ..Txn::default() });
    nested(compares.chunks(WIDTH).map(inner).chain([last]).collect())
}

/// Builds a request of a few hundred bytes that adds a mebibyte to the revision history, by
/// rewriting keys with their current values.
pub fn keep_values() -> Request {
    let keep = |at| {
        let key = format!("worst/kept/{at}").into();
        Op::Put { key, value: None, lease: Attach::None, previous: false }
    };
    nested((0..KEPT_KEYS).map(keep).collect())
}

/// Sends a request in a loop. Each response must satisfy `is_right`, and is counted under `name`.
async fn repeat(
    desk: Rc<Desk>,
    name: &'static str,
    request: Request,
    is_right: fn(&Result<Response, Refusal>) -> bool,
) {
    desk.timeout.set(Some(Duration::from_millis(TIMEOUT_MILLIS[desk.below(3) as usize])));
    loop {
        match desk.try_once(&request, None).await {
            Some(answer) if is_right(&answer) => desk.checks().count(name, 1),
            Some(answer) => {
                violated("cost", &format!("one of the {name} got {:?}", answer.map(drop)))
            }
            None => {}
        }
    }
}

async fn delete_ranges(desk: Rc<Desk>) {
    let prefix = "worst/deleted/";
    let requests =
        [fill(prefix, DELETED_KEYS, Attach::None), Request::DeleteRange(KeyRange::prefix(prefix))];
    for request in requests.iter().cycle() {
        if desk.try_once(request, None).await.is_some() {
            desk.checks().count("large puts and deletes", 1);
        }
    }
}

/// Repeatedly creates a lease with many keys, and revokes it unless it expires first.
async fn end_large_leases(desk: Rc<Desk>) {
    let fill = fill("worst/leased/", DELETED_KEYS, Attach::Lease(OWN_LEASE));
    loop {
        let ttl_seconds = 4 + desk.below(10);
        desk.try_once(
            &Request::GrantLease { id: Some(OWN_LEASE), ttl_seconds, note: String::new() },
            None,
        )
        .await;
        desk.try_once(&fill, None).await;
        if desk.try_once(&Request::RevokeLease(OWN_LEASE), None).await.is_some() {
            desk.checks().count("revocations of large leases", 1);
        }
    }
}

async fn guess(desk: Rc<Desk>, leases: Vec<LeaseId>) {
    loop {
        let id = leases[desk.below(leases.len() as u64) as usize];
        let request = match desk.below(3) {
            0 => Request::RevokeLease(id),
            1 => Request::RenewLease(id),
            _ => fill("worst/stray/", 1, Attach::Lease(id)),
        };
        match desk.try_once(&request, None).await {
            Some(Err(Refusal::ForeignLease(_))) => desk.checks().count("guessed leases", 1),
            Some(answer) => violated("leases", &format!("a stranger's {request:?} got {answer:?}")),
            None => {}
        }
    }
}

/// Renews a lease every third of its TTL, and retries immediately after a failed attempt.
async fn renew(desk: Rc<Desk>, id: LeaseId) {
    let request = Request::RenewLease(id);
    loop {
        let sent = desk.now.get();
        match desk.try_once(&request, None).await {
            Some(Ok(Response::Lease(lease))) => {
                desk.checks().count("renewals", 1);
                let next = sent + lease.ttl_seconds * 1_000_000 / 3;
                desk.sleep(next.saturating_sub(desk.now.get())).await;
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
    pub fn add_holder(&mut self, name: &str, id: LeaseId) {
        self.add_actor_of(user(name), false, |desk| renew(desk, id));
    }

    /// Starts the worst client, which needs the keys from [`preparations`]. It also tries to use
    /// `leases`, which belong to other users.
    pub fn add_worst_client(&mut self, leases: Vec<LeaseId>) {
        let mut sorted = RangeRead::new(KeyRange::prefix("worst/compared/"));
        (sorted.sort_by, sorted.limit) = (SortBy::Value, Some(1));
        let (write, read) = (Op::put("worst/done", ""), Op::get("worst/done"));
        let is_refused = |answer: &Result<_, _>| matches!(answer, Err(Refusal::OverBudget(_)));
        let mut add = |name, request: Request, is_right| {
            // Swarm testing: each seed omits some kinds of request and sends more of others.
            for _ in 0..self.random.below(4) {
                let request = request.clone();
                self.add_actor_of(user(WORST), false, |desk| repeat(desk, name, request, is_right));
            }
        };
        add("writes at the budget", compare(0, write.clone()), Result::is_ok as fn(&_) -> bool);
        add("reads at the budget", compare(0, read.clone()), Result::is_ok);
        add("writes over the budget", compare(1, write), is_refused);
        add("reads over the budget", compare(1, read), is_refused);
        add("writes of kept values", keep_values(), Result::is_ok);
        add("sorted reads", nested(vec![Op::Get(sorted)]), Result::is_ok);
        self.add_actor_of(user(WORST), false, delete_ranges);
        self.add_actor_of(user(WORST), false, end_large_leases);
        self.add_actor_of(user(WORST), false, |desk| guess(desk, leases));
    }
}
