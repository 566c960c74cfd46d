//! Clients that write far more than the disks take.
//!
//! The cluster must work for clients that still wait, refuse the others, and go on serving reads,
//! also while its members change. A node that cannot keep up must be reported.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::requests::{Pending, TIMEOUT, put};
use crate::world::shape::{BULKY_SEGMENT_BYTES, Shape, Speed};
use bytes::Bytes;
use paxos_ssh::internal::node::RequestError;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::members::change::MemberChange;
use paxos_ssh::store::outcome::Outcome;
use std::time::Duration;

/// Of the writes that are chosen, so many in a hundred must be acknowledged.
const ACKNOWLEDGED_PERCENT_MIN: u64 = 80;

const VALUE_BYTES: usize = 64 << 10;

/// How often a writer looks at its answer.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long the load runs before it is measured, and how long it is measured.
const MEASURED: Duration = Duration::from_secs(10);

/// What writers were told.
#[derive(Debug, Default, Clone, Copy)]
struct Told {
    acknowledged: u64,
    busy: u64,
    unknown: u64,
}

/// Writers of one key. Each sends its next write once it has an answer.
struct Writers {
    waiting: Vec<(Machine, Option<Pending<Outcome>>)>,
    value: Bytes,
    timeout: Duration,
}

impl Writers {
    fn new(count: usize, at: &[Machine], timeout: Duration) -> Writers {
        let waiting = at.iter().cycle().take(count).map(|machine| (*machine, None)).collect();
        Writers { waiting, value: Bytes::from(vec![7; VALUE_BYTES]), timeout }
    }

    fn run(&mut self, world: &mut World, length: Duration) -> Told {
        let (mut told, end) = (Told::default(), world.now() + length);
        while world.now() < end {
            for (machine, pending) in &mut self.waiting {
                match pending.as_ref().map(Pending::take) {
                    Some(None) => continue,
                    Some(Some(Ok(_))) => told.acknowledged += 1,
                    Some(Some(Err(RequestError::Busy(_)))) => told.busy += 1,
                    Some(Some(Err(_))) => told.unknown += 1,
                    None => {}
                }
                let operation = put("big", self.value.clone());
                *pending = Some(world.send_write(*machine, operation, None, self.timeout));
            }
            world.rest(LOOK_EVERY);
        }
        told
    }
}

/// A cluster for large values, its leader, and the other nodes.
fn cluster(seed: u64, shape: Shape, tape: &Tape) -> (World, Machine, Vec<Machine>) {
    let shape = Shape { segment_bytes: 4 * BULKY_SEGMENT_BYTES, ..shape };
    let mut world = World::new(seed, shape, tape);
    let leader = world.run_until_raised();
    let others = world.nodes.keys().copied().filter(|id| *id != leader).collect();
    (world, leader, others)
}

fn slow_down(world: &mut World, machines: &[Machine], sync: Duration) {
    world.shape.slow_disks.extend(machines.iter().map(|id| (id.0, sync.as_micros() as u64)));
}

fn revision(world: &World, machine: Machine) -> u64 {
    world.status_at(machine).and_then(|status| status.revision).expect("it has a store")
}

/// Measures a steady overload, and checks that the work is for clients that wait.
fn overload(world: &mut World, leader: Machine, writers: &mut Writers) -> Told {
    writers.run(world, MEASURED);
    let before = revision(world, leader);
    let told = writers.run(world, MEASURED);
    let chosen = revision(world, leader) - before;
    if chosen == 0 || told.acknowledged * 100 < chosen * ACKNOWLEDGED_PERCENT_MIN {
        violated("overload", &format!("{chosen} writes are chosen; {told:?}"));
    }
    told
}

/// All writers ask one node, which refuses what it cannot pass on in time.
pub fn at_one_node(seed: u64, tape: &Tape) {
    let (mut world, leader, others) = cluster(seed, Shape::calm(3), tape);
    slow_down(&mut world, &others, Duration::from_millis(400));
    let at = if seed.is_multiple_of(2) { leader } else { others[0] };
    let told = overload(&mut world, leader, &mut Writers::new(200, &[at], TIMEOUT));
    if told.busy == 0 || told.unknown * 10 > told.busy {
        violated("overload", &format!("writes are queued, and not refused: {told:?}"));
    }
}

/// Each node passes on little, and all together more than the leader can serve in time.
pub fn at_all_nodes(seed: u64, tape: &Tape) {
    let (mut world, leader, others) = cluster(seed, Shape::calm(7), tape);
    slow_down(&mut world, &others, Duration::from_millis(400));
    let all: Vec<Machine> = world.nodes.keys().copied().collect();
    overload(&mut world, leader, &mut Writers::new(140, &all, TIMEOUT / 2));
}

/// The same with clocks that disagree: the leader may take a client to have more time than it has.
fn with_drifting_clocks(seed: u64, tape: &Tape) {
    let shape = Shape { drift_per_mille: 400, window: 4, ..Shape::calm(7) };
    let (mut world, leader, others) = cluster(seed, shape, tape);
    slow_down(&mut world, &others, Duration::from_millis(400));
    let mut writers = Writers { value: Bytes::new(), ..Writers::new(24, &others, TIMEOUT / 2) };
    overload(&mut world, leader, &mut writers);
}

/// A node is added under steady large writes, with the window of real clusters.
pub fn during_a_change(seed: u64, tape: &Tape) {
    let (mut world, leader, others) = cluster(seed, Shape::calm(3), tape);
    let sync = Duration::from_millis(50);
    slow_down(&mut world, &others, sync);
    let mut writers = Writers::new(96, &[leader], TIMEOUT);
    writers.run(&mut world, 10 * sync);
    let (name, address) = ("node9".to_owned(), "node9:1".to_owned());
    world.ask_for(leader, MemberChange::Add { name, id: NodeId(9), address });
    // What is in flight, four batches of no-ops, phase 1 and the first no-op; and as much again.
    writers.run(&mut world, 20 * sync);
    let governing = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.replica());
    if governing.is_none_or(|replica| replica.governing().member(NodeId(9)).is_none()) {
        violated("liveness", &format!("reads still wait for a change: {:?}", world.statuses()));
    }
    world.read_at(others[0]).expect("[liveness] the change is over");
}

/// One disk takes a fraction of what is written. Its node is reported, and catches up afterwards.
pub fn with_a_slow_follower(seed: u64, tape: &Tape) {
    // A snapshot holds the history, and at its default size this disk misses the bound below.
    let mut shape = Shape::calm(3);
    shape.coordination.history_limit = Some(1 << 20);
    let (mut world, leader, others) = cluster(seed, shape, tape);
    slow_down(&mut world, &others[..1], Duration::from_secs(2));
    let mut writers = Writers::new(24, &[leader], TIMEOUT);
    let bound = world.now() + 6 * MEASURED;
    let says_so = |world: &World| {
        let status = world.status_at(leader).expect("it runs");
        status.why.contains(&format!("node{} is lagging", others[0].0))
    };
    while !says_so(&world) {
        if world.now() > bound {
            violated("overload", &format!("no node is said to lag: {:?}", world.statuses()));
        }
        writers.run(&mut world, LOOK_EVERY);
    }
    let bound = world.now() + 30 * MEASURED;
    let is_level = world.run(bound, |world| world.applied(others[0]) == world.applied(leader));
    assert!(is_level, "[liveness] it never catches up: {:?}", world.statuses());
    world.rest(Duration::from_secs(1));
    assert!(!says_so(&world), "[overload] a node that has caught up is said to lag");
}

/// A node has all entries in its log, and takes seconds to apply them.
fn with_slow_stores(seed: u64, tape: &Tape) {
    let speed = Speed { turn_work_max: Some(1), large_slot_every: Some(1), ..Speed::REAL };
    let (mut world, leader, others) = cluster(seed, Shape { speed, ..Shape::calm(3) }, tape);
    let mut writers = Writers { value: Bytes::new(), ..Writers::new(24, &[leader], TIMEOUT) };
    // The first writes wait for a session.
    writers.run(&mut world, 5 * LOOK_EVERY);
    world.shape.speed.offloaded_nanos = 2_000_000_000;
    writers.run(&mut world, 5 * LOOK_EVERY);
    let chosen = world.status_at(others[0]).expect("it runs").chosen;
    // A node lags after 5 s, and looks twice a second.
    world.rest(Duration::from_secs(6));
    let status = world.status_at(others[0]).expect("it runs");
    assert!(status.applied < chosen, "its store is not behind: {status:?}");
    if !world.is_reported_as_lagging(others[0]) {
        violated("overload", &format!("it is not said to lag: {status:?}"));
    }
    world.shape.speed.offloaded_nanos = 0;
    let bound = world.now() + 30 * MEASURED;
    let is_level = world.run(bound, |world| !world.is_reported_as_lagging(others[0]));
    assert!(is_level, "[overload] it is said to lag for good: {:?}", world.statuses());
}

/// Each writes some hundred megabytes.
const SEEDS: u64 = 2;

pub fn writes_that_cannot_be_served_in_time_are_refused(runner: &Runner) {
    runner.for_each_seed(SEEDS, at_one_node);
}

pub fn the_leader_proposes_no_write_whose_client_has_given_up(runner: &Runner) {
    runner.for_each_seed(SEEDS, at_all_nodes);
}

pub fn an_overloaded_leader_answers_in_time_although_clocks_drift(runner: &Runner) {
    runner.for_each_seed(20, with_drifting_clocks);
}

pub fn large_writes_do_not_hold_up_a_change_of_the_members(runner: &Runner) {
    runner.for_each_seed(SEEDS, during_a_change);
}

pub fn a_follower_that_is_slower_than_the_writes_is_reported(runner: &Runner) {
    runner.for_each_seed(1, with_a_slow_follower);
}

pub fn a_store_that_is_behind_its_log_is_reported(runner: &Runner) {
    runner.for_each_seed(10, with_slow_stores);
}
