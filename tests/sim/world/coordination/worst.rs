//! The worst client, and the holders that must keep their leases beside it.
//!
//! It may write only under its own prefix. Each of its connections sends one kind of costly
//! request, as fast as it gets answers or gives up.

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

/// Its name.
pub const WORST: &str = "worst";

/// Keys that it compares and reads: more than a small slot may visit.
pub const COMPARED_KEYS: usize = 5_000;

/// Keys whose values it keeps: a mebibyte in all.
const KEPT_KEYS: usize = 16;
const KEPT_VALUE_BYTES: usize = 64 << 10;

/// Keys that it deletes at once, by their range or with their lease.
pub const DELETED_KEYS: usize = 5_000;

/// Its own lease. Those that the cluster picks are positive.
const OWN_LEASE: LeaseId = LeaseId(-1);

/// A connection that gives up early sends its next request early.
const TIMEOUT_MILLIS: [u64; 3] = [200, 2_000, 60_000];

/// Three levels of so many operations are legal.
pub(super) const WIDTH: usize = 42;

/// A new connection of a user who may write under its name and a slash.
pub fn user(name: &str) -> Caller {
    Caller::new(name, Some(&[KeyRange::prefix(format!("{name}/"))]))
}

/// A transaction with these operations, nested as deep as their number needs.
pub(super) fn nested(mut operations: Vec<Op>) -> Request {
    while operations.len() > WIDTH {
        operations = operations.chunks(WIDTH).map(|some| Op::Txn(Txn::of(some.to_vec()))).collect();
    }
    Request::txn(Txn::of(operations))
}

/// Writes so many keys without values under a prefix.
pub fn fill(prefix: &str, count: usize, lease: Attach) -> Request {
    nested((0..count).map(|at| Op::put_with(format!("{prefix}{at}"), "", lease)).collect())
}

/// Makes the keys that [`compare`], [`keep_values`] and the reads need.
pub fn preparations() -> [Request; 2] {
    let large = |at| Op::put(format!("worst/kept/{at}"), vec![7; KEPT_VALUE_BYTES]);
    [
        fill("worst/compared/", COMPARED_KEYS, Attach::None),
        nested((0..KEPT_KEYS).map(large).collect()),
    ]
}

/// As many compares of all its keys as the budget allows, and `more`.
pub fn compare(more: usize, last: Op) -> Request {
    let keys = KeyRange::prefix("worst/compared/");
    let compare = Compare { keys, relation: Relation::Greater, target: Target::Version(0) };
    let compares = vec![compare; COMPARED_ROWS_MAX as usize / COMPARED_KEYS + more];
    let inner = |some: &[Compare]| Op::Txn(Txn { compares: some.to_vec(), ..Txn::default() });
    nested(compares.chunks(WIDTH).map(inner).chain([last]).collect())
}

/// A few hundred bytes that add a mebibyte to the history.
pub fn keep_values() -> Request {
    let keep = |at| {
        let key = format!("worst/kept/{at}").into();
        Op::Put { key, value: None, lease: Attach::None, previous: false }
    };
    nested((0..KEPT_KEYS).map(keep).collect())
}

/// Sends a request again and again. Each answer must be as expected, and is counted.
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

/// Its large leases are revoked, or run out.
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

/// Renews after a third of the TTL, and at once after an attempt without an answer.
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
    /// Starts a client that renews this lease of its user.
    pub fn add_holder(&mut self, name: &str, id: LeaseId) {
        self.add_actor_of(user(name), false, |desk| renew(desk, id));
    }

    /// Starts the worst client, after its [`preparations`]. It guesses the ids of these leases.
    pub fn add_worst_client(&mut self, leases: Vec<LeaseId>) {
        let mut sorted = RangeRead::new(KeyRange::prefix("worst/compared/"));
        (sorted.sort_by, sorted.limit) = (SortBy::Value, Some(1));
        let (write, read) = (Op::put("worst/done", ""), Op::get("worst/done"));
        let is_refused = |answer: &Result<_, _>| matches!(answer, Err(Refusal::OverBudget(_)));
        let mut add = |name, request: Request, is_right| {
            // As in swarm testing, a seed leaves some kinds out and has more of others.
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
