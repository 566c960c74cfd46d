//! Tests elections that need the vote of a node with a slow disk.
//!
//! One of three nodes fails, and another takes up to two seconds per sync. The candidate must wait
//! for the slow node's promise, and must not be preempted in the meantime. After the election, a
//! write must take no longer than the syncs that it needs.

use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// How long the slow disk is used before the leader fails, so that its node can measure the sync
/// time.
const WARM_UP: Duration = Duration::from_secs(6);

/// The time allowed from the leader's failure to the first new write, in syncs of the slow disk. It
/// covers a sync already in progress, a sync for the promise, and a sync for the write.
const SYNCS_MAX: u32 = 4;

/// The extra time allowed for failure detection and the pre-vote.
const DETECTION_ALLOWANCE: Duration = Duration::from_secs(1);

const SEGMENT_BYTES: u64 = 16 << 20;

/// The slots that a node's first write may use: one to open the session, one for a retry sent
/// before the response arrived, and one for the write.
const FIRST_WRITE_SLOTS_MAX: u64 = 3;

/// The id of the client whose first write is measured.
const NEW_CLIENT: u64 = 10;

/// Makes the leader fail, and returns the time until a new write is acknowledged.
pub fn measure_failover(seed: u64, sync_time: Duration, trace: &Trace) -> Duration {
    let mut params = Params::fault_free(3);
    // Use a realistic segment size. Otherwise the log would sync a new segment every few writes.
    params.segment_bytes = SEGMENT_BYTES;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|id| *id != leader).collect();
    let slow = others[world.random.below(2) as usize];
    world.params.slow_disks.insert(slow.0, sync_time.as_micros() as u64);
    for id in &others {
        world.add_client_at(id.0, *id);
    }
    world.run_for(WARM_UP);
    if world.random.per_mille(500) {
        assert!(world.crash_for(leader, FOREVER_MICROS), "the leader was running");
    } else {
        world.isolate(leader, FOREVER_MICROS);
    }
    let failed_at = world.now();
    let target = others[world.random.below(2) as usize];
    world.add_client_at(NEW_CLIENT, target);
    let deadline = failed_at + Duration::from_secs(120);
    let served = world.run(deadline, |world| world.clients.completed_writes(NEW_CLIENT) > 0);
    assert!(served, "[liveness] no write succeeded after the failure: {:?}", world.statuses());
    world.now() - failed_at
}

/// Checks that retries of a request to open a session do not each use a slot while the followers'
/// disks are very slow. Otherwise retries would arrive faster than slots are chosen, and no write
/// would complete.
pub fn a_session_is_opened_once(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|id| *id != leader).collect();
    world.params.slow_disks.extend(others.iter().map(|id| (id.0, 2_000_000)));
    let before = world.applied(leader).expect("the node is running");
    world.add_client_at(NEW_CLIENT, others[0]);
    let deadline = world.now() + Duration::from_secs(60);
    assert!(
        world.run(deadline, |world| world.clients.completed_writes(NEW_CLIENT) > 0),
        "[liveness] no write succeeded"
    );
    let slots = world.applied(leader).expect("the node is running").0 - before.0;
    assert!(slots <= FIRST_WRITE_SLOTS_MAX, "[liveness] the first write took {slots} slots");
}

/// Runs the scenario for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    check_failover(seed, Duration::from_millis([250, 400, 1_000, 2_000][seed as usize % 4]), trace);
}

/// Checks the failover time for the given sync time, and returns it in milliseconds.
fn check_failover(seed: u64, sync_time: Duration, trace: &Trace) -> u64 {
    let took = measure_failover(seed, sync_time, trace);
    let limit = sync_time * SYNCS_MAX + DETECTION_ALLOWANCE;
    assert!(took <= limit, "[liveness] failover took {took:?} with syncs of {sync_time:?}");
    took.as_millis() as u64
}

/// For syncs of 10 ms to 2 s, failover must take at most `SYNCS_MAX` syncs plus one second.
pub fn a_slow_disk_delays_an_election_but_does_not_prevent_it(runner: &Runner) {
    check_sync_times(runner, &[10, 100, 250, 400, 2_000]);
}

/// With syncs of one second, a write must succeed within five seconds of the leader's failure.
pub fn syncs_of_a_second_delay_a_write_by_five_at_most(runner: &Runner) {
    check_sync_times(runner, &[1_000]);
}

/// While both followers take 2 s per sync, a node's first write must use only a few slots.
pub fn requests_for_a_session_do_not_fill_a_slow_log(runner: &Runner) {
    runner.for_each_seed(12, a_session_is_opened_once);
}

/// Runs `check_failover` for each sync time, and prints the failover times.
fn check_sync_times(runner: &Runner, sync_millis: &[u64]) {
    /// The number of seeds for each sync time.
    const SEEDS: u64 = 12;
    for &millis in sync_millis {
        let sync_time = Duration::from_millis(millis);
        let took =
            runner.for_each_seed(SEEDS, |seed, trace| check_failover(seed, sync_time, trace));
        println!("syncs of {sync_time:?}, milliseconds until a write: {}", distribution(&took));
    }
}
