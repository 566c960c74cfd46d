//! One client sends the most costly legal requests. It costs no other client a lease, the leader
//! stays, turns stay short, and memory stays bounded.
//!
//! Work on other threads is slow here, so that some thousand keys stand for a million.

use crate::checks::versions::BUDGETS;
use crate::checks::{Machine, violated};
use crate::random::Random;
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
use paxos_ssh::internal::node::Answered;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::cost::LARGE_WORK;
use paxos_ssh::store::request::{Request, Response};
use std::time::Duration;

const SEEDS: u64 = 4;

/// For how long the worst client is at work.
const LOAD: Duration = Duration::from_secs(15);

/// Longer than any request takes that is alone.
const PATIENCE: Duration = Duration::from_secs(60);

const TTL_SECONDS: u64 = 5;

/// Work after which a turn takes no further slot, and no further read.
const TURN_WORK: u64 = 1024;

/// Decoding the longest request here: a unit for each of its operations, and some for its bytes.
const DECODING_WORK: u64 = DELETED_KEYS as u64 * 11 / 10;

/// The last slot and the last read come on top. A large one costs this thread only its decoding.
const TURN_WORK_BOUND: u64 = 2 * (TURN_WORK + DECODING_WORK);

const HISTORY_LIMIT: u64 = 1 << 20;

/// The most that one of these requests adds to the history.
const SLOT_HISTORY: u64 = DELETED_KEYS as u64 * 200;

/// The limit and one slot, and as much that is compacted and not freed yet.
const HISTORY_BOUND: u64 = 2 * (HISTORY_LIMIT + SLOT_HISTORY);

/// Below version 5 costly writes wait only once the history is so far beyond its limit.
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

/// Node 1 leads, and has the keys of the worst client.
fn prepared(seed: u64, shape: Shape, tape: &Tape) -> World {
    let mut world = World::new(seed, shape, tape);
    world.run_until_raised();
    world.make_leader(NodeId(1));
    for request in preparations() {
        ask(&mut world, WORST, request);
    }
    world
}

fn send(world: &mut World, to: Machine, name: &str, request: Request) -> Pending<Answered> {
    let deadline = world.in_time(to, PATIENCE);
    world.send_request_of(user(name), to, request, None, deadline)
}

fn wait(world: &mut World, pending: &Pending<Answered>) -> Response {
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

/// A lease with so many keys, and a client that renews it.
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
        // The leader, or a follower.
        shape.roles[2 * random.below(2) as usize] = WITNESS;
    }
    let mut world = prepared(seed, shape, tape);
    let campaigns = world.checks.elections.campaigns();
    let mut holders = vec![("small", 1), ("large", LARGE_WORK as usize + 1)];
    // Below version 5 any client may use an empty lease.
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

/// One slot takes twice the TTL of a lease.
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

/// Two long slots follow each other, and each takes two seconds from a lease. A renewal that comes
/// during the first must be proposed before the second, however many others wait at its node.
fn two_long_slots(seed: u64, tape: &Tape) {
    let version = if seed % 2 == 1 { BUDGETS - 1 } else { NEWEST };
    let at = NodeId(if seed % 4 < 2 { 2 } else { 4 });
    let mut world = prepared(seed, shape(version, 3_000_000_000 / COMPARED_KEYS as u64), tape);
    // The node learns the cluster's version.
    ask_at(&mut world, at, "small", fill("small/", 1, Attach::None));
    let id = grant(&mut world, "small");
    world.rest(Duration::from_millis(1_500));
    // A deletion needs no check below version 5, and so does not wait for the first slot.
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

/// A client gives up on each costly write at once, and sends the next: five times as many as the
/// stores can apply. A leader without a store does not notice that.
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

/// Many costly writes reach a node at once, and then a plain one of another user.
pub fn burst(seed: u64, tape: &Tape) {
    let mut world = prepared(seed, shape(NEWEST, 100_000), tape);
    let at = NodeId(1 + seed % 3);
    // The node opens its session.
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
