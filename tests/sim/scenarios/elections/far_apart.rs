//! Nodes must elect their first leader even if the latency between them exceeds the minimum
//! timeouts. At startup there is no leader whose heartbeats could measure the latency, so
//! candidates must measure it with their own requests.

use crate::runner::Runner;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// The number of seeds for each latency.
const SEEDS: u64 = 30;

/// The maximum one-way delays to test. For comparison, the minimum pre-vote timeout is 125 ms.
const DELAYS_MICROS: [u64; 3] = [100_000, 200_000, 300_000];

/// The deadline for all nodes to follow one leader: about twenty of the longest round trips.
const ELECTED_WITHIN: Duration = Duration::from_secs(12);

/// This many writes must succeed within `SERVED_WITHIN` after the election.
const WRITES: u64 = 3;
const SERVED_WITHIN: Duration = Duration::from_secs(12);

/// Returns the milliseconds until all nodes follow one leader.
fn measure_first_election(seed: u64, delay_max_micros: u64, trace: &Trace) -> u64 {
    let mut params = Params::fault_free(3);
    params.delay_max_micros = delay_max_micros;
    let mut world = World::new(seed, params, trace);
    world.add_client_at(1, NodeId(1));
    let elected = world.run(ELECTED_WITHIN, |world| world.common_leader().is_some());
    assert!(elected, "[liveness] no leader was elected: {:?}", world.statuses());
    let took = world.now();
    let deadline = took + SERVED_WITHIN;
    let served = world.run(deadline, |world| world.clients.completed_writes(1) >= WRITES);
    assert!(served, "[liveness] too few writes succeeded: {:?}", world.statuses());
    took.as_millis() as u64
}

/// Starts three nodes on high-latency links. They must elect a leader and then serve writes.
pub fn nodes_far_apart_elect_their_first_leader(runner: &Runner) {
    for delay in DELAYS_MICROS {
        let took =
            runner.for_each_seed(SEEDS, |seed, trace| measure_first_election(seed, delay, trace));
        println!("{delay} µs each way at most, milliseconds: {}", distribution(&took));
    }
}
