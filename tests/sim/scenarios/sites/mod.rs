//! Nodes that are far apart.

pub mod placement;
pub mod round_trips;

use crate::checks::Machine;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::Shape;
use std::time::Duration;

/// After this, nodes have forgotten the distances before a change.
const MEASURED_AFTER: Duration = Duration::from_secs(13);

/// A cluster whose nodes move apart after the election, and its nodes, the leader first.
/// `round_trip` gives the milliseconds between two places of that list, the lower one first.
fn spread(
    seed: u64,
    shape: Shape,
    tape: &Tape,
    round_trip: impl Fn(usize, usize) -> u64,
) -> (World, Vec<Machine>) {
    let mut world = World::new(seed, shape, tape);
    let leader = world.run_until_raised();
    let mut nodes: Vec<Machine> = world.nodes.keys().copied().collect();
    nodes.sort_by_key(|id| *id != leader);
    set_distances(&mut world, &nodes, round_trip);
    (world, nodes)
}

fn set_distances(world: &mut World, nodes: &[Machine], round_trip: impl Fn(usize, usize) -> u64) {
    for (high, one) in nodes.iter().enumerate() {
        for (low, other) in nodes[..high].iter().enumerate() {
            world.network.set_distance((*one, *other), round_trip(low, high));
        }
    }
}
