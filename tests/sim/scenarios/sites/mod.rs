//! Scenarios for clusters that span several sites, with high latency between nodes.

pub mod placement;
pub mod round_trips;

use crate::checks::Machine;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use std::time::Duration;

/// The time after a latency change by which nodes have discarded their old measurements.
const MEASURED_AFTER: Duration = Duration::from_secs(13);

/// Starts a cluster, elects a leader, and then adds latency between the nodes. Returns the cluster
/// and its nodes, leader first. `round_trip(i, j)` gives the round-trip time in milliseconds
/// between the nodes at indexes `i < j` of that list.
fn start_with_latency(
    seed: u64,
    params: Params,
    trace: &Trace,
    round_trip: impl Fn(usize, usize) -> u64,
) -> (World, Vec<Machine>) {
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    let mut nodes: Vec<Machine> = world.nodes.keys().copied().collect();
    nodes.sort_by_key(|id| *id != leader);
    set_round_trips(&mut world, &nodes, round_trip);
    (world, nodes)
}

/// Sets the round-trip time of each pair of `nodes`, as described at `start_with_latency`.
fn set_round_trips(world: &mut World, nodes: &[Machine], round_trip: impl Fn(usize, usize) -> u64) {
    for (high, one) in nodes.iter().enumerate() {
        for (low, other) in nodes[..high].iter().enumerate() {
            world.network.set_round_trip((*one, *other), round_trip(low, high));
        }
    }
}
