//! Saturates links of 30 Mbit/s with values of a megabyte. Nodes must not mistake the congestion
//! for a failed leader, and must not resend values that are still in transit.

use crate::runner::Runner;
use crate::stats::distribution;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, Params};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use std::time::Duration;

/// 30 Mbit/s.
const BYTES_PER_SECOND: u64 = 3_750_000;

/// The warm-up time, after which the links are saturated.
const WARM_UP: Duration = Duration::from_secs(5);

/// How long throughput is measured.
const MEASUREMENT: Duration = Duration::from_secs(60);

/// The minimum throughput of acknowledged values, as a percentage of the link's bandwidth. Each
/// value has to cross each leader-to-follower link only once.
const THROUGHPUT_PERCENT_MIN: u64 = 80;

/// The number of extra campaigns allowed, because candidates may compete in the first election.
const EXTRA_CAMPAIGNS_MAX: u64 = 4;

/// Returns the throughput of acknowledged values, as a percentage of the link's bandwidth.
pub fn measure_throughput(seed: u64, trace: &Trace) -> u64 {
    let mut params = Params::fault_free(3);
    params.bytes_per_second = Some(BYTES_PER_SECOND);
    params.large_value_every = Some(1);
    params.segment_bytes = LARGE_VALUE_SEGMENT_BYTES;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let first_leader = world.common_leader();
    for id in 1..=3 {
        world.add_client_at(id, NodeId(id));
    }
    world.run_for(WARM_UP);
    let writes = |world: &World| (1..=3).map(|id| world.clients.completed_writes(id)).sum::<u64>();
    let before = writes(&world);
    let until = world.now() + MEASUREMENT;
    let is_deposed = world.run(until, |world| {
        let leader = world.newest_leader();
        leader != first_leader.map(|(id, _)| id)
            || world.checks.elections.campaigns() > 1 + EXTRA_CAMPAIGNS_MAX
    });
    assert!(!is_deposed, "[elections] congestion caused an election: {:?}", world.statuses());
    let bytes_written = (writes(&world) - before) * VALUE_BYTES_MAX as u64;
    bytes_written * 100 / (BYTES_PER_SECOND * MEASUREMENT.as_secs())
}

/// Runs the scenario for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, trace: &Trace) {
    let percent = measure_throughput(seed, trace);
    assert!(percent >= THROUGHPUT_PERCENT_MIN, "[liveness] throughput is only {percent} %");
}

/// Three clients write the largest values. The leader must stay, and throughput must reach
/// `THROUGHPUT_PERCENT_MIN` of the bandwidth.
pub fn large_values_fill_a_narrow_line_and_cost_no_leader(runner: &Runner) {
    const SEEDS: u64 = 4;
    let percent = runner.for_each_seed(SEEDS, |seed, trace| {
        let percent = measure_throughput(seed, trace);
        assert!(percent >= THROUGHPUT_PERCENT_MIN, "[liveness] throughput is only {percent} %");
        percent
    });
    println!(
        "values of a megabyte over 30 Mbit/s, percent of the bandwidth: {}",
        distribution(&percent)
    );
}
