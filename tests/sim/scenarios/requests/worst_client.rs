//! One client sends the most expensive requests that are allowed. Other clients must keep their
//! leases, the leader must not change, event loop iterations must stay short, and memory
//! must stay bounded.
//!
//! Background threads are made artificially slow, so that a few thousand keys cost as much time as
//! a million real keys.
//!
//! A *unit of work* is about one row visited or changed. `BUDGETS` is cluster version 5, from which
//! the store itself enforces cost limits and lease permissions. Some seeds use the version before
//! it.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::World;
use crate::world::coordination::worst_client::{
    COMPARED_KEYS, DELETED_KEYS, WORST_USER, compare_up_to_budget, put_keys, restricted_user,
    rewrite_values, setup_requests,
};
use crate::world::params::{ActorLoad, CpuSpeed, LARGE_VALUE_SEGMENT_BYTES, NodeRoles, Params};
use crate::world::requests::Pending;
use paxos_ssh_client::{Attach, KeyRange, LeaseId, Op};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::cost::LARGE_WORK;
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::node::state::events::CallResult;
use std::time::Duration;
use support::random::Random;

const SEEDS: u64 = 4;

/// How long the expensive requests are sent.
const LOAD_DURATION: Duration = Duration::from_secs(15);

/// A timeout longer than any single request takes on an idle cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

const TTL_SECONDS: u64 = 5;

/// The work budget of an event loop iteration. Once it is used up, the iteration starts no more
/// slots or reads.
const ITERATION_BUDGET: u64 = 1024;

/// The work of decoding the largest request in these tests: one unit per operation, plus a little
/// for its size.
const DECODING_WORK: u64 = DELETED_KEYS as u64 * 11 / 10;

/// The most work that an iteration may do. The last slot and the last read may each exceed the
/// budget, but a large request is only decoded on the event loop's thread.
const ITERATION_WORK_MAX: u64 = 2 * (ITERATION_BUDGET + DECODING_WORK);

const HISTORY_LIMIT: u64 = 1 << 20;

/// The most bytes that one request adds to the store's revision history.
const HISTORY_BYTES_PER_REQUEST: u64 = DELETED_KEYS as u64 * 200;

/// The most memory that the revision history may use: the limit plus one request, doubled for data
/// that is compacted but not yet freed.
const HISTORY_BYTES_MAX: u64 = 2 * (HISTORY_LIMIT + HISTORY_BYTES_PER_REQUEST);

/// A voter without a store.
const WITNESS: NodeRoles = NodeRoles { learns: false, ..NodeRoles::ALL };

/// Returns parameters for three voters with stores, and node 4, which only serves clients.
/// `background_nanos` is the time that a background thread needs per unit of work.
fn params(background_nanos: u64) -> Params {
    Params {
        roles: vec![NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ALL, NodeRoles::CLIENT],
        speed: CpuSpeed {
            background_nanos,
            turn_work_max: Some(ITERATION_BUDGET),
            ..CpuSpeed::REAL
        },
        coordination: ActorLoad { history_limit: Some(HISTORY_LIMIT), ..ActorLoad::default() },
        segment_bytes: LARGE_VALUE_SEGMENT_BYTES,
        ..Params::fault_free(3)
    }
}

/// Starts a cluster with node 1 as the leader, and creates the keys that the expensive requests
/// use.
fn start_cluster(seed: u64, params: Params, trace: &Trace) -> World {
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    world.make_leader(NodeId(1));
    for request in setup_requests() {
        call(&mut world, WORST_USER, request);
    }
    world
}

/// Sends a request as the restricted user `user`, without waiting for the response.
fn send(world: &mut World, to: Machine, user: &str, request: Request) -> Pending<CallResult> {
    let deadline = world.deadline_in(to, REQUEST_TIMEOUT);
    world.send_request_as(restricted_user(user), to, request, None, deadline)
}

/// Runs until the request completes, and panics if it failed.
fn wait(world: &mut World, pending: &Pending<CallResult>) -> Response {
    world.run(world.now() + REQUEST_TIMEOUT, |_| pending.is_finished());
    match pending.take() {
        Some(Ok(Ok(response))) => response,
        other => violated("cost", &format!("a valid request returned {other:?}")),
    }
}

/// Sends a request to a node, and waits for the response.
fn call_at(world: &mut World, at: Machine, user: &str, request: Request) -> Response {
    let pending = send(world, at, user, request);
    wait(world, &pending)
}

/// Like `call_at`, at node 2, which is a follower.
fn call(world: &mut World, user: &str, request: Request) -> Response {
    call_at(world, NodeId(2), user, request)
}

fn grant(world: &mut World, user: &str) -> LeaseId {
    match call(world, user, Request::grant(TTL_SECONDS)) {
        Response::Lease(lease) => lease.id,
        other => violated("leases", &format!("a grant got {other:?}")),
    }
}

/// Grants a lease, attaches `keys` keys to it, and starts a client that renews it.
fn hold_lease(world: &mut World, user: &str, keys: usize) -> LeaseId {
    let id = grant(world, user);
    world.add_lease_holder(user, id);
    if keys > 0 {
        call(world, user, put_keys(&format!("{user}/"), keys, Attach::Lease(id)));
    }
    id
}

/// Checks the limits on work per event loop iteration and on the memory of the revision history.
fn check_bounds(world: &World) {
    let work = world.stats.turn_work_max;
    if work > ITERATION_WORK_MAX {
        violated("cost", &format!("an iteration did {work} units of work"));
    }
    let bytes = world.stats.history_bytes_max;
    if bytes > HISTORY_BYTES_MAX {
        violated("cost", &format!("the revision history used {bytes} bytes"));
    }
}

/// Runs the expensive client for `LOAD_DURATION` while other users hold leases. The seed selects
/// whether one voter has no store.
fn run_worst_client(seed: u64, trace: &Trace) -> Stats {
    let random = &mut Random::new(seed);
    let mut params = params([30_000, 100_000, 200_000][random.below(3) as usize]);
    if seed % 4 >= 2 {
        // Turn either the leader or a follower into a witness.
        params.roles[2 * random.below(2) as usize] = WITNESS;
    }
    let mut world = start_cluster(seed, params, trace);
    let campaigns = world.checks.elections.campaigns();
    // Each lease holder is a user and the number of keys attached to its lease.
    let holders = [("small", 1), ("large", LARGE_WORK as usize + 1), ("idle", 0)];
    let leases: Vec<_> =
        holders.iter().map(|(user, keys)| hold_lease(&mut world, user, *keys)).collect();

    world.add_worst_client(leases.clone());
    world.run(world.now() + LOAD_DURATION, |world| {
        check_bounds(world);
        false
    });
    for ((user, _), id) in holders.iter().zip(leases) {
        call(&mut world, user, Request::RenewLease(id));
    }
    check_bounds(&world);
    if world.checks.elections.campaigns() > campaigns {
        violated("cost", &format!("the load caused an election: {:?}", world.statuses()));
    }
    let coordination = world.checks.coordination.borrow().counts.clone();
    Stats { seeds: 1, coordination, ..world.stats }
}

/// Runs the main scenario for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    run_worst_client(seed, trace);
}

/// Under the most expensive load, no lease may expire and no election may start.
pub fn the_worst_client_costs_no_lease_and_no_leader(runner: &Runner) {
    let total = runner.sum_stats(SEEDS, run_worst_client);
    let Stats { coordination, turn_work_max, history_bytes_max, .. } = total;
    println!("{coordination:?}");
    println!("at most {turn_work_max} units per iteration, {history_bytes_max} bytes of history");
}

/// A lease must survive a slot that takes twice the lease's TTL to apply.
pub fn long_slot(seed: u64, trace: &Trace) {
    let nanos = 2 * TTL_SECONDS * 1_000_000_000 / COMPARED_KEYS as u64;
    let mut world = start_cluster(seed, params(nanos), trace);
    let id = grant(&mut world, "small");
    let slow =
        send(&mut world, NodeId(2), WORST_USER, compare_up_to_budget(0, Op::put("worst/done", "")));
    world.run_for(Duration::from_secs(2 * TTL_SECONDS - 1));
    assert!(!slow.is_finished(), "the expensive request finished too early");
    call(&mut world, "small", Request::RenewLease(id));
}

/// A lease must not expire while one slow slot prevents its renewal.
pub fn a_long_slot_counts_as_an_outage_for_leases(runner: &Runner) {
    runner.for_each_seed(2, long_slot);
}

/// Two consecutive slots are slow to apply, and each uses up two seconds of a lease's TTL. A
/// renewal that arrives during the first slot must be proposed before the second, however many
/// other renewals are queued at its node.
fn two_long_slots(seed: u64, trace: &Trace) {
    // Use either a follower (node 2) or the node without a role (node 4).
    let at = NodeId(if seed % 4 < 2 { 2 } else { 4 });
    let mut world = start_cluster(seed, params(3_000_000_000 / COMPARED_KEYS as u64), trace);
    // Send a first request, so that the node opens its session.
    call_at(&mut world, at, "small", put_keys("small/", 1, Attach::None));
    let id = grant(&mut world, "small");
    world.run_for(Duration::from_millis(1_500));
    let slow = Request::DeleteRange(KeyRange::prefix("worst/compared/"));
    send(&mut world, NodeId(1), WORST_USER, compare_up_to_budget(0, Op::put("worst/done", "")));
    // Queue other renewals at the same node, for a lease that does not exist.
    for _ in 0..8 {
        world.run_for(Duration::from_millis(20));
        send(&mut world, at, WORST_USER, Request::RenewLease(LeaseId(i64::MAX)));
    }
    send(&mut world, NodeId(2), WORST_USER, slow);
    call_at(&mut world, at, "small", Request::RenewLease(id));
}

/// A renewal must overtake a queued expensive write, so that its lease survives.
pub fn a_renewal_is_proposed_between_two_long_slots(runner: &Runner) {
    runner.for_each_seed(4, two_long_slots);
}

/// A client sends expensive writes five times as fast as the stores can apply them, and abandons
/// each almost immediately. No backlog may build up, even if the leader has no store and so cannot
/// see the cost.
fn abandon_writes(seed: u64, trace: &Trace) {
    const APPLY_TIME: Duration = Duration::from_millis(500);
    let mut params = params(APPLY_TIME.as_nanos() as u64 / COMPARED_KEYS as u64);
    if seed.is_multiple_of(2) {
        params.roles[0] = WITNESS;
    }
    let mut world = start_cluster(seed, params, trace);
    // Use either a follower (node 2) or the node without a role (node 4).
    let at = NodeId(if seed % 4 < 2 { 2 } else { 4 });
    let request = compare_up_to_budget(0, Op::put("worst/done", ""));
    for _ in 0..50 {
        let deadline = world.deadline_in(at, APPLY_TIME / 10);
        world.send_request_as(restricted_user(WORST_USER), at, request.clone(), None, deadline);
        world.run_for(APPLY_TIME / 5);
    }
    let sent = world.now();
    grant(&mut world, "small");
    let waited = world.now() - sent;
    if waited > 3 * APPLY_TIME {
        violated("cost", &format!("a write waited for {waited:?} behind abandoned ones"));
    }
}

/// After a flood of abandoned expensive writes, a small write may wait for three slots at most.
pub fn abandoned_writes_do_not_pile_up(runner: &Runner) {
    runner.for_each_seed(4, abandon_writes);
}

/// One user sends many expensive writes at once. Another user's small write must not wait for all
/// of them.
pub fn burst(seed: u64, trace: &Trace) {
    let mut world = start_cluster(seed, params(100_000), trace);
    let at = NodeId(1 + seed % 3);
    // Send a first request, so that the node opens its session.
    call_at(&mut world, at, "small", put_keys("small/", 1, Attach::None));
    let send_many = |world: &mut World, request: Request| -> Vec<_> {
        (0..16).map(|_| send(world, at, WORST_USER, request.clone())).collect()
    };
    let costly = send_many(&mut world, compare_up_to_budget(0, Op::put("worst/done", "")));
    call_at(&mut world, at, "small", put_keys("small/", 1, Attach::None));
    let finished_first = costly.iter().filter(|pending| pending.is_finished()).count();
    if finished_first > 2 {
        violated(
            "cost",
            &format!("a small write waited for {finished_first} large ones of one client"),
        );
    }
    for pending in costly.iter().chain(&send_many(&mut world, rewrite_values())) {
        wait(&mut world, pending);
    }
    check_bounds(&world);
}

/// A small write may wait for at most two of another user's sixteen expensive writes.
pub fn a_burst_of_costly_writes_delays_others_little(runner: &Runner) {
    runner.for_each_seed(3, burst);
}
