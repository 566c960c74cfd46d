//! Tests clients that write far faster than the disks can sync.
//!
//! The cluster must spend its capacity on writes whose clients are still waiting, and reject the
//! excess. It must keep serving reads, even during a membership change, and must report any node
//! that cannot keep up.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{CpuSpeed, LARGE_VALUE_SEGMENT_BYTES, Params};
use crate::world::requests::{Pending, TIMEOUT, put};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

/// The minimum percentage of chosen writes that are acknowledged before their timeout.
const ACKNOWLEDGED_PERCENT_MIN: u64 = 80;

const VALUE_BYTES: usize = 64 << 10;

/// How often a writer polls for its response.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The length of both the warm-up and the measurement.
const PHASE: Duration = Duration::from_secs(10);

/// The number of responses of each kind.
#[derive(Debug, Default, Clone, Copy)]
struct ResponseCounts {
    acknowledged: u64,
    busy: u64,
    unknown: u64,
}

/// Clients that all write the same key. Each client has one write in flight at a time.
struct Writers {
    /// For each client, its node and its write in flight.
    clients: Vec<(Machine, Option<Pending<Outcome>>)>,
    value: Bytes,
    timeout: Duration,
}

impl Writers {
    /// Creates `count` clients, spread evenly over the nodes in `at`.
    fn new(count: usize, at: &[Machine], timeout: Duration) -> Writers {
        let clients = at.iter().cycle().take(count).map(|machine| (*machine, None)).collect();
        Writers { clients, value: Bytes::from(vec![7; VALUE_BYTES]), timeout }
    }

    /// Keeps every client writing for `length`, and counts the responses.
    fn run(&mut self, world: &mut World, length: Duration) -> ResponseCounts {
        let (mut responses, end) = (ResponseCounts::default(), world.now() + length);
        while world.now() < end {
            for (machine, pending) in &mut self.clients {
                // The outer `None` is a client that has not written yet. The inner `None` is a
                // write that is still in flight.
                match pending.as_ref().map(Pending::take) {
                    Some(None) => continue,
                    Some(Some(Ok(_))) => responses.acknowledged += 1,
                    Some(Some(Err(RequestError::Busy(_)))) => responses.busy += 1,
                    Some(Some(Err(_))) => responses.unknown += 1,
                    None => {}
                }
                let operation = put("big", self.value.clone());
                *pending = Some(world.send_write(*machine, operation, None, self.timeout));
            }
            world.run_for(POLL_INTERVAL);
        }
        responses
    }
}

/// Starts a cluster that is sized for large values. Returns the cluster, its leader and its
/// followers.
fn start_cluster(seed: u64, params: Params, trace: &Trace) -> (World, Machine, Vec<Machine>) {
    let params = Params { segment_bytes: 4 * LARGE_VALUE_SEGMENT_BYTES, ..params };
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    let others = world.nodes.keys().copied().filter(|id| *id != leader).collect();
    (world, leader, others)
}

fn set_sync_time(world: &mut World, machines: &[Machine], sync: Duration) {
    world.params.slow_disks.extend(machines.iter().map(|id| (id.0, sync.as_micros() as u64)));
}

fn revision(world: &World, machine: Machine) -> u64 {
    world.status_at(machine).and_then(|status| status.revision).expect("the node has a store")
}

/// Runs a steady overload, and checks that most chosen writes are acknowledged in time.
fn run_overload(world: &mut World, leader: Machine, writers: &mut Writers) -> ResponseCounts {
    writers.run(world, PHASE);
    let before = revision(world, leader);
    let responses = writers.run(world, PHASE);
    let chosen = revision(world, leader) - before;
    if chosen == 0 || responses.acknowledged * 100 < chosen * ACKNOWLEDGED_PERCENT_MIN {
        violated("overload", &format!("{chosen} writes are chosen; {responses:?}"));
    }
    responses
}

/// All writers use one node, which must reject the writes that it cannot submit in time.
pub fn at_one_node(seed: u64, trace: &Trace) {
    let (mut world, leader, others) = start_cluster(seed, Params::fault_free(3), trace);
    set_sync_time(&mut world, &others, Duration::from_millis(400));
    let at = if seed.is_multiple_of(2) { leader } else { others[0] };
    let responses = run_overload(&mut world, leader, &mut Writers::new(200, &[at], TIMEOUT));
    if responses.busy == 0 || responses.unknown * 10 > responses.busy {
        violated("overload", &format!("too few writes were rejected: {responses:?}"));
    }
}

/// Each node forwards only a few writes, but together they overload the leader.
pub fn at_all_nodes(seed: u64, trace: &Trace) {
    let (mut world, leader, others) = start_cluster(seed, Params::fault_free(7), trace);
    set_sync_time(&mut world, &others, Duration::from_millis(400));
    let all: Vec<Machine> = world.nodes.keys().copied().collect();
    run_overload(&mut world, leader, &mut Writers::new(140, &all, TIMEOUT / 2));
}

/// Overloads the leader while clocks drift, so that the leader may overestimate a client's
/// remaining time.
fn with_drifting_clocks(seed: u64, trace: &Trace) {
    let params = Params { drift_per_mille: 400, window: 4, ..Params::fault_free(7) };
    let (mut world, leader, others) = start_cluster(seed, params, trace);
    set_sync_time(&mut world, &others, Duration::from_millis(400));
    let mut writers = Writers { value: Bytes::new(), ..Writers::new(24, &others, TIMEOUT / 2) };
    run_overload(&mut world, leader, &mut writers);
}

/// Adds a node during a steady load of large writes, with the production size of the proposal
/// window.
pub fn during_a_change(seed: u64, trace: &Trace) {
    let (mut world, leader, others) = start_cluster(seed, Params::fault_free(3), trace);
    let sync = Duration::from_millis(50);
    set_sync_time(&mut world, &others, sync);
    let mut writers = Writers::new(96, &[leader], TIMEOUT);
    writers.run(&mut world, 10 * sync);
    let (name, address) = ("node9".to_owned(), "node9:1".to_owned());
    world.request_change(leader, MemberChange::Add { name, id: NodeId(9), address });
    // Allow twice the expected time for the writes in flight, four batches of no-ops, phase 1 and
    // the new ballot's first no-op.
    writers.run(&mut world, 20 * sync);
    // Reads wait during a membership change, so the change must be in effect by now.
    let replica = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.replica());
    if replica.is_none_or(|replica| replica.governing().member(NodeId(9)).is_none()) {
        violated("liveness", &format!("reads still wait for a change: {:?}", world.statuses()));
    }
    world.read_at(others[0]).expect("[liveness] reads work after the change");
}

/// One follower's disk is too slow for the load. The follower must be reported as lagging, and must
/// catch up once the load stops.
pub fn with_a_slow_follower(seed: u64, trace: &Trace) {
    // Limit the revision history, which is part of each snapshot. With the default limit, the slow
    // disk would miss the deadline below.
    let mut params = Params::fault_free(3);
    params.coordination.history_limit = Some(1 << 20);
    let (mut world, leader, others) = start_cluster(seed, params, trace);
    set_sync_time(&mut world, &others[..1], Duration::from_secs(2));
    let mut writers = Writers::new(24, &[leader], TIMEOUT);
    let deadline = world.now() + 6 * PHASE;
    let reports_lag = |world: &World| {
        let status = world.status_at(leader).expect("the node is running");
        status.why.contains(&format!("node{} is lagging", others[0].0))
    };
    while !reports_lag(&world) {
        if world.now() > deadline {
            violated("overload", &format!("no lag is reported: {:?}", world.statuses()));
        }
        writers.run(&mut world, POLL_INTERVAL);
    }
    let deadline = world.now() + 30 * PHASE;
    let has_caught_up =
        world.run(deadline, |world| world.applied(others[0]) == world.applied(leader));
    assert!(has_caught_up, "[liveness] the follower does not catch up: {:?}", world.statuses());
    world.run_for(Duration::from_secs(1));
    assert!(!reports_lag(&world), "[overload] lag is reported after the follower caught up");
}

/// A node must be reported as lagging if it has all entries in its log but takes seconds to apply
/// them.
fn with_slow_stores(seed: u64, trace: &Trace) {
    // Apply every slot on a background thread, whose speed `background_nanos` sets.
    let speed = CpuSpeed { turn_work_max: Some(1), large_slot_every: Some(1), ..CpuSpeed::REAL };
    let (mut world, leader, others) =
        start_cluster(seed, Params { speed, ..Params::fault_free(3) }, trace);
    let mut writers = Writers { value: Bytes::new(), ..Writers::new(24, &[leader], TIMEOUT) };
    // Run at normal speed until the node's session is open.
    writers.run(&mut world, 5 * POLL_INTERVAL);
    world.params.speed.background_nanos = 2_000_000_000;
    writers.run(&mut world, 5 * POLL_INTERVAL);
    let chosen = world.status_at(others[0]).expect("the node is running").chosen;
    // A node counts as lagging after 5 s, and checks for lag twice a second.
    world.run_for(Duration::from_secs(6));
    let status = world.status_at(others[0]).expect("the node is running");
    assert!(status.applied < chosen, "the follower's store is not behind: {status:?}");
    if !world.is_reported_as_lagging(others[0]) {
        violated("overload", &format!("no lag is reported: {status:?}"));
    }
    world.params.speed.background_nanos = 0;
    let deadline = world.now() + 30 * PHASE;
    let has_caught_up = world.run(deadline, |world| !world.is_reported_as_lagging(others[0]));
    assert!(has_caught_up, "[overload] the lag is still reported: {:?}", world.statuses());
}

/// The number of seeds is small, because each writes several hundred megabytes.
const SEEDS: u64 = 2;

/// 200 clients overload one node. Excess writes must be rejected as busy, and few may time out.
pub fn writes_that_cannot_be_served_in_time_are_refused(runner: &Runner) {
    runner.for_each_seed(SEEDS, at_one_node);
}

/// 140 clients overload the leader through seven nodes. Most chosen writes must be acknowledged.
pub fn the_leader_proposes_no_write_whose_client_has_given_up(runner: &Runner) {
    runner.for_each_seed(SEEDS, at_all_nodes);
}

/// Most chosen writes must be acknowledged in time, even if clocks drift by up to 40%.
pub fn an_overloaded_leader_answers_in_time_although_clocks_drift(runner: &Runner) {
    runner.for_each_seed(20, with_drifting_clocks);
}

/// Under a load of large writes, a membership change must take effect within twenty syncs.
pub fn large_writes_do_not_hold_up_a_change_of_the_members(runner: &Runner) {
    runner.for_each_seed(SEEDS, during_a_change);
}

/// The leader must report a follower with a slow disk as lagging, until it has caught up.
pub fn a_follower_that_is_slower_than_the_writes_is_reported(runner: &Runner) {
    runner.for_each_seed(1, with_a_slow_follower);
}

/// A follower that applies entries slowly must be reported as lagging, until it has caught up.
pub fn a_store_that_is_behind_its_log_is_reported(runner: &Runner) {
    runner.for_each_seed(10, with_slow_stores);
}
