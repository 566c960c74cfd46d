//! Compares replicated time with real time: under load, when idle, and across elections and
//! restarts.
//!
//! *Replicated time* is the clock that stores derive from the timestamps of log entries. An idle
//! leader advances it with empty entries, called *ticks*. Sessions and request ids expire by this
//! clock, so they are kept too long if it runs slow, and dropped too early if it jumps.

use crate::checks::Machine;
use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::{TIMEOUT, put};
use std::time::Duration;

/// Each seed simulates more than two minutes, including ten seconds under load.
const SEEDS: u64 = 4;

/// How long clients write without a pause.
const LOAD_DURATION: Duration = Duration::from_secs(10);

/// How long there are no requests.
const IDLE_DURATION: Duration = Duration::from_secs(60);

/// How long clients write just to produce a fresh timestamp.
const BRIEF_LOAD: Duration = Duration::from_millis(200);

/// Replicated time may differ from real time by one part in this many.
const TOLERANCE: u128 = 100;

/// The deadline for electing a new leader.
const ELECTED_WITHIN: Duration = Duration::from_secs(10);

/// The most replicated time that a rolling restart may lose: the time since the last tick, plus the
/// restarts themselves.
const TIME_LOST_MAX: Duration = Duration::from_secs(6);

/// The time from a write until shortly before the next tick.
const BEFORE_THE_TICK: Duration = Duration::from_secs(3);

/// A sync time that is long enough to kill a leader between two batches.
const SYNC_TIME: Duration = Duration::from_millis(40);

/// Real time and replicated time at the same moment.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    real: Duration,
    replicated: Duration,
}

impl ClockReading {
    /// Reads the time of the most advanced store. Call this right after a write.
    fn take(world: &World) -> ClockReading {
        let stores = world.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
        let time = stores.map(|store| store.time()).max().expect("a learner is running");
        ClockReading { real: world.now(), replicated: Duration::from_nanos(time.0) }
    }

    /// Checks that both clocks have advanced equally since `self`, and returns a new reading.
    fn check_drift(self, world: &World, during: &str) -> ClockReading {
        let now = ClockReading::take(world);
        let real = (now.real - self.real).as_nanos();
        let replicated = now.replicated.saturating_sub(self.replicated).as_nanos();
        assert!(
            real.abs_diff(replicated) * TOLERANCE <= real,
            "[time] {during}: {replicated} ns of replicated time in {real} ns"
        );
        now
    }
}

/// Runs one writing client per node for `length`.
fn run_load(world: &mut World, length: Duration) {
    let machines: Vec<_> = world.nodes.keys().copied().filter(|id| world.is_up(*id)).collect();
    for machine in machines {
        world.add_client_at(machine.0, machine);
    }
    world.run_for(length);
    world.clients.stop_all();
}

/// Runs the main scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    world.run_until_stable_leader();
    run_load(&mut world, BRIEF_LOAD);
    let start = ClockReading::take(&world);
    run_load(&mut world, LOAD_DURATION);
    let loaded = start.check_drift(&world, "under load");
    world.run_for(IDLE_DURATION);
    run_load(&mut world, BRIEF_LOAD);
    let idle = loaded.check_drift(&world, "while idle");
    world.run_for(IDLE_DURATION);
    let leader = world.newest_leader().expect("there is still a leader");
    world.crash_for(leader, FOREVER_MICROS);
    let deadline = world.now() + ELECTED_WITHIN;
    let is_elected = world.run(deadline, |world| world.newest_leader().is_some());
    assert!(is_elected, "[liveness] no new leader was elected: {:?}", world.statuses());
    run_load(&mut world, BRIEF_LOAD);
    idle.check_drift(&world, "across a change of leader");
}

/// After an idle period, a restarted proposer becomes leader and writes. It then transfers
/// leadership to a node that was not restarted, and `checks/time.rs` would detect a jump. Finally,
/// all proposers restart. With odd seeds, no proposer has a store.
pub fn restarts(seed: u64, trace: &Trace) {
    let mut params = Params::fault_free(3);
    if seed % 2 == 1 {
        params.roles = vec![NodeRoles { learns: false, ..NodeRoles::ALL }; 3];
        params.roles.push(NodeRoles::LEARNER);
    }
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    let proposers: Vec<Machine> = world.nodes.keys().copied().take(3).collect();
    let write_as_leader = |world: &mut World, leader: Machine| {
        world.make_leader(leader);
        world.write_at(leader, put("k", "v")).expect("[liveness] the cluster is healthy");
        ClockReading::take(world)
    };
    let restart = |world: &mut World, machine: Machine| {
        world.crash(machine);
        world.start(machine);
        world.run_for(BRIEF_LOAD);
    };
    write_as_leader(&mut world, proposers[1]);
    world.run_for(IDLE_DURATION / 2);
    restart(&mut world, proposers[0]);
    write_as_leader(&mut world, proposers[0]);
    let before = write_as_leader(&mut world, proposers[1]);
    world.run_for(IDLE_DURATION / 2);
    proposers.iter().for_each(|machine| restart(&mut world, *machine));
    let after = write_as_leader(&mut world, proposers[2]);
    let lost = (after.real - before.real).saturating_sub(after.replicated - before.replicated);
    assert!(lost <= TIME_LOST_MAX, "[time] a rolling restart loses {lost:?}");
}

/// A leader whose replicated time fell behind in a restart crashes while its first tick is in
/// flight. The next leader recovers that tick in phase 1. It must timestamp its waiting writes from
/// that tick, even though its own clock is further ahead.
pub fn recovered_timestamp(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    let leader = world.run_until_version_raised();
    let restarted =
        world.nodes.keys().copied().find(|id| *id != leader).expect("there are followers");
    world.write_at(leader, put("k", "v")).expect("[liveness] the cluster is healthy");
    world.run_for(BEFORE_THE_TICK);
    world.crash(restarted);
    world.start(restarted);
    world.run_for(BRIEF_LOAD);
    world.params.slow_disks.extend((1..=3).map(|id| (id, SYNC_TIME.as_micros() as u64)));
    world.make_leader(restarted);
    // `leads_in` is set once the leader's first no-op is chosen. Its next proposal is the tick.
    let has_proposed_tick = world.run(world.now() + ELECTED_WITHIN, |world| {
        let replica = world.nodes[&restarted].driver.as_ref().and_then(|driver| driver.replica());
        replica
            .is_some_and(|replica| replica.leads_in().is_some() && replica.status().in_flight > 0)
    });
    assert!(has_proposed_tick, "[time] a new leader proposes no tick");
    world.run_for(SYNC_TIME / 4);
    world.crash_for(restarted, FOREVER_MICROS);
    let others: Vec<Machine> = world.nodes.keys().copied().filter(|id| *id != restarted).collect();
    let send = |at: &Machine| world.send_write(*at, put("k", "w"), None, TIMEOUT);
    for pending in others.iter().map(send).collect::<Vec<_>>() {
        pending.wait(&mut world).expect("[liveness] a quorum is running");
    }
}

/// A new leader must continue from the timestamps that it recovers in phase 1. The simulator's
/// checks detect a jump.
pub fn a_new_leader_continues_from_the_stamps_that_phase_1_finds(runner: &Runner) {
    runner.for_each_seed(SEEDS, recovered_timestamp);
}

/// Restarts must not make replicated time jump, and a rolling restart may lose at most
/// `TIME_LOST_MAX`.
pub fn restarts_neither_lose_replicated_time_nor_make_it_jump(runner: &Runner) {
    runner.for_each_seed(SEEDS, restarts);
}

/// Replicated time must advance within 1% of real time: under load, when idle and across a
/// failover.
pub fn replicated_time_keeps_up_with_real_time(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}
