//! One client sends the most expensive requests that are allowed. Other clients must keep their
//! leases, the leader must not change, event loop iterations (*turns*) must stay short, and memory
//! must stay bounded.
//!
//! Background threads are made artificially slow, so that a few thousand keys cost as much time as
//! a million real keys.

use crate::checks::versions::BUDGETS;
use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::stats::Stats;
use crate::tape::Tape;
use crate::world::World;
use crate::world::coordination::worst::{
    COMPARED_KEYS, DELETED_KEYS, WORST, compare, fill, keep_values, preparations, user,
};
use crate::world::requests::Pending;
use crate::world::shape::{BULKY_SEGMENT_BYTES, Load, Mix, NEWEST, Shape, Speed};
use paxos_ssh::client::{Attach, KeyRange, LeaseId, Op};
use paxos_ssh::internal::node::CallResult;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::cost::LARGE_WORK;
use paxos_ssh::store::request::{Request, Response};
use std::time::Duration;
use support::random::Random;

const SEEDS: u64 = 4;

/// How long the expensive requests are sent.
const LOAD: Duration = Duration::from_secs(15);

/// A timeout longer than any single request takes on an idle cluster.
const PATIENCE: Duration = Duration::from_secs(60);

const TTL_SECONDS: u64 = 5;

/// The work budget of a turn. Once it is used up, the turn starts no more slots or reads.
const TURN_WORK: u64 = 1024;

/// The work of decoding the largest request in these tests: one unit per operation, plus a little
/// for its size.
const DECODING_WORK: u64 = DELETED_KEYS as u64 * 11 / 10;

/// The most work that a turn may do. The last slot and the last read may each exceed the budget,
/// but a large request is only decoded on the event loop's thread.
const TURN_WORK_BOUND: u64 = 2 * (TURN_WORK + DECODING_WORK);

const HISTORY_LIMIT: u64 = 1 << 20;

/// The most bytes that one request adds to the store's revision history.
const SLOT_HISTORY: u64 = DELETED_KEYS as u64 * 200;

/// The most memory that the revision history may use: the limit plus one request, doubled for data
/// that is compacted but not yet freed.
const HISTORY_BOUND: u64 = 2 * (HISTORY_LIMIT + SLOT_HISTORY);

/// Below cluster version 5, expensive writes are throttled only once the history exceeds its limit
/// by this much.
const HISTORY_EXCESS_AT_4: u64 = 16 << 20;

const WITNESS: Mix = Mix { learns: false, ..Mix::ALL };

/// Three voters with stores, and a node that only serves clients.
fn shape(version: u16, offloaded_nanos: u64) -> Shape {
    Shape {
        roles: vec![Mix::ALL, Mix::ALL, Mix::ALL, Mix::CLIENT],
        version,
        speed: Speed { offloaded_nanos, turn_work_max: Some(TURN_WORK), ..Speed::REAL },
        coordination: Load { history_limit: Some(HISTORY_LIMIT), ..Load::default() },
        segment_bytes: BULKY_SEGMENT_BYTES,
        ..Shape::calm(3)
    }
}

/// Starts a cluster with node 1 as the leader, and creates the keys that the expensive requests
/// use.
fn prepared(seed: u64, shape: Shape, tape: &Tape) -> World {
    let mut world = World::new(seed, shape, tape);
    world.run_until_raised();
    world.make_leader(NodeId(1));
    for request in preparations() {
        ask(&mut world, WORST, request);
    }
    world
}

fn send(world: &mut World, to: Machine, name: &str, request: Request) -> Pending<CallResult> {
    let deadline = world.in_time(to, PATIENCE);
    world.send_request_of(user(name), to, request, None, deadline)
}

fn wait(world: &mut World, pending: &Pending<CallResult>) -> Response {
    world.run(world.now() + PATIENCE, |_| pending.is_over());
    match pending.take() {
        Some(Ok(Ok(response))) => response,
        other => violated("cost", &format!("a legal request got {other:?}")),
    }
}

fn ask_at(world: &mut World, at: Machine, name: &str, request: Request) -> Response {
    let pending = send(world, at, name, request);
    wait(world, &pending)
}

fn ask(world: &mut World, name: &str, request: Request) -> Response {
    ask_at(world, NodeId(2), name, request)
}

fn grant(world: &mut World, name: &str) -> LeaseId {
    match ask(world, name, Request::grant(TTL_SECONDS)) {
        Response::Lease(lease) => lease.id,
        other => violated("leases", &format!("a grant got {other:?}")),
    }
}

/// Grants a lease, attaches `keys` keys to it, and starts a client that renews it.
fn hold(world: &mut World, name: &str, keys: usize) -> LeaseId {
    let id = grant(world, name);
    world.add_holder(name, id);
    if keys > 0 {
        ask(world, name, fill(&format!("{name}/"), keys, Attach::Lease(id)));
    }
    id
}

fn check_bounds(world: &World) {
    let work = world.stats.turn_work_max;
    if work > TURN_WORK_BOUND {
        violated("cost", &format!("a turn did {work} units of work"));
    }
    let excess = if world.shape.version < BUDGETS { HISTORY_EXCESS_AT_4 } else { 0 };
    let bytes = world.stats.history_bytes_max;
    if bytes > HISTORY_BOUND + excess {
        violated("cost", &format!("a history took {bytes} bytes"));
    }
}

fn history(seed: u64, tape: &Tape) -> Stats {
    let random = &mut Random::new(seed);
    let version = if seed % 2 == 1 { BUDGETS - 1 } else { NEWEST };
    let mut shape = shape(version, [30_000, 100_000, 200_000][random.below(3) as usize]);
    if seed % 4 >= 2 {
        // Turn either the leader or a follower into a witness.
        shape.roles[2 * random.below(2) as usize] = WITNESS;
    }
    let mut world = prepared(seed, shape, tape);
    let campaigns = world.checks.elections.campaigns();
    let mut holders = vec![("small", 1), ("large", LARGE_WORK as usize + 1)];
    // Test a lease without keys only from version 5, because earlier versions let any client use
    // such a lease.
    holders.extend((version >= BUDGETS).then_some(("idle", 0)));
    let leases: Vec<_> = holders.iter().map(|(name, keys)| hold(&mut world, name, *keys)).collect();

    world.add_worst_client(leases.clone());
    world.run(world.now() + LOAD, |world| {
        check_bounds(world);
        false
    });
    for ((name, _), id) in holders.iter().zip(leases) {
        ask(&mut world, name, Request::RenewLease(id));
    }
    check_bounds(&world);
    if world.checks.elections.campaigns() > campaigns {
        violated("cost", &format!("the leader did not stay: {:?}", world.statuses()));
    }
    let coordination = world.checks.coordination.borrow().counts.clone();
    Stats { seeds: 1, coordination, ..world.stats }
}

#[cfg(feature = "planted")]
pub fn schedule(seed: u64, tape: &Tape) {
    history(seed, tape);
}

pub fn the_worst_client_costs_no_lease_and_no_leader(runner: &Runner) {
    let total = runner.add_up(SEEDS, history);
    let Stats { coordination, turn_work_max, history_bytes_max, .. } = total;
    println!("{coordination:?}");
    println!("at most {turn_work_max} units in a turn, {history_bytes_max} bytes of history");
}

/// A lease must survive a slot that takes twice the lease's TTL to apply.
pub fn long_slot(seed: u64, tape: &Tape) {
    let nanos = 2 * TTL_SECONDS * 1_000_000_000 / COMPARED_KEYS as u64;
    let mut world = prepared(seed, shape(NEWEST, nanos), tape);
    let id = grant(&mut world, "small");
    let slow = send(&mut world, NodeId(2), WORST, compare(0, Op::put("worst/done", "")));
    world.rest(Duration::from_secs(2 * TTL_SECONDS - 1));
    assert!(!slow.is_over(), "the slot is too short");
    ask(&mut world, "small", Request::RenewLease(id));
}

pub fn a_long_slot_counts_as_an_outage_for_leases(runner: &Runner) {
    runner.for_each_seed(2, long_slot);
}

/// Two consecutive slots are slow to apply, and each uses up two seconds of a lease's TTL. A
/// renewal that arrives during the first slot must be proposed before the second, however many
/// other renewals are queued at its node.
fn two_long_slots(seed: u64, tape: &Tape) {
    let version = if seed % 2 == 1 { BUDGETS - 1 } else { NEWEST };
    let at = NodeId(if seed % 4 < 2 { 2 } else { 4 });
    let mut world = prepared(seed, shape(version, 3_000_000_000 / COMPARED_KEYS as u64), tape);
    // Send a first request, so that the node learns the cluster version.
    ask_at(&mut world, at, "small", fill("small/", 1, Attach::None));
    let id = grant(&mut world, "small");
    world.rest(Duration::from_millis(1_500));
    // Use a deletion. Below version 5 it needs no prior check, so it does not wait for the first
    // slot.
    let slow = Request::DeleteRange(KeyRange::prefix("worst/compared/"));
    send(&mut world, NodeId(1), WORST, compare(0, Op::put("worst/done", "")));
    for _ in 0..8 {
        world.rest(Duration::from_millis(20));
        send(&mut world, at, WORST, Request::RenewLease(LeaseId(i64::MAX)));
    }
    send(&mut world, NodeId(2), WORST, slow);
    ask_at(&mut world, at, "small", Request::RenewLease(id));
}

pub fn a_renewal_is_proposed_between_two_long_slots(runner: &Runner) {
    runner.for_each_seed(4, two_long_slots);
}

/// A client sends expensive writes five times as fast as the stores can apply them, and abandons
/// each almost immediately. No backlog may build up, even if the leader has no store and so cannot
/// see the cost.
fn impatience(seed: u64, tape: &Tape) {
    const SLOT: Duration = Duration::from_millis(500);
    let mut shape = shape(NEWEST, SLOT.as_nanos() as u64 / COMPARED_KEYS as u64);
    if seed.is_multiple_of(2) {
        shape.roles[0] = WITNESS;
    }
    let mut world = prepared(seed, shape, tape);
    let at = NodeId(if seed % 4 < 2 { 2 } else { 4 });
    let request = compare(0, Op::put("worst/done", ""));
    for _ in 0..50 {
        let deadline = world.in_time(at, SLOT / 10);
        world.send_request_of(user(WORST), at, request.clone(), None, deadline);
        world.rest(SLOT / 5);
    }
    let sent = world.now();
    grant(&mut world, "small");
    let waited = world.now() - sent;
    if waited > 3 * SLOT {
        violated("cost", &format!("a write waited for {waited:?} behind abandoned ones"));
    }
}

pub fn abandoned_writes_do_not_pile_up(runner: &Runner) {
    runner.for_each_seed(4, impatience);
}

/// One user sends many expensive writes at once. Another user's small write must not wait for all
/// of them.
pub fn burst(seed: u64, tape: &Tape) {
    let mut world = prepared(seed, shape(NEWEST, 100_000), tape);
    let at = NodeId(1 + seed % 3);
    // Send a first request, so that the node opens its session.
    ask_at(&mut world, at, "small", fill("small/", 1, Attach::None));
    let send_many = |world: &mut World, request: Request| -> Vec<_> {
        (0..16).map(|_| send(world, at, WORST, request.clone())).collect()
    };
    let costly = send_many(&mut world, compare(0, Op::put("worst/done", "")));
    ask_at(&mut world, at, "small", fill("small/", 1, Attach::None));
    let ahead = costly.iter().filter(|pending| pending.is_over()).count();
    if ahead > 2 {
        violated("cost", &format!("a small write waited for {ahead} large ones of one client"));
    }
    for pending in costly.iter().chain(&send_many(&mut world, keep_values())) {
        wait(&mut world, pending);
    }
    check_bounds(&world);
}

pub fn a_burst_of_costly_writes_delays_others_little(runner: &Runner) {
    runner.for_each_seed(3, burst);
}
