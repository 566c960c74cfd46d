//! Nodes must elect their first leader even if the latency between them exceeds the minimum
//! timeouts. At startup there is no leader whose heartbeats could measure the latency, so
//! candidates must measure it with their own requests.

use crate::runner::Runner;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// The number of seeds for each latency.
const SEEDS: u64 = 30;

/// The maximum one-way delays to test. For comparison, the minimum pre-vote timeout is 125 ms.
const DISTANCES_MICROS: [u64; 3] = [100_000, 200_000, 300_000];

/// The deadline for all nodes to follow one leader: about twenty of the longest round trips.
const ELECTED_MAX: Duration = Duration::from_secs(12);

/// This many writes must succeed within `SERVED_MAX` after the election.
const WRITES: u64 = 3;
const SERVED_MAX: Duration = Duration::from_secs(12);

/// Returns the milliseconds until all nodes follow one leader.
fn elect(seed: u64, delay_max_micros: u64, trace: &Trace) -> u64 {
    let mut params = Params::fault_free(3);
    params.delay_max_micros = delay_max_micros;
    let mut world = World::new(seed, params, trace);
    world.add_client_at(1, NodeId(1));
    let elected = world.run(ELECTED_MAX, |world| world.common_leader().is_some());
    assert!(elected, "[liveness] nobody leads nodes far apart: {:?}", world.statuses());
    let took = world.now();
    let bound = took + SERVED_MAX;
    let served = world.run(bound, |world| world.clients.completed_writes(1) >= WRITES);
    assert!(served, "[liveness] nodes far apart serve nobody: {:?}", world.statuses());
    took.as_millis() as u64
}

pub fn nodes_far_apart_elect_their_first_leader(runner: &Runner) {
    for distance in DISTANCES_MICROS {
        let took = runner.for_each_seed(SEEDS, |seed, trace| elect(seed, distance, trace));
        println!("{distance} µs each way at most, milliseconds: {}", distribution(&took));
    }
}
