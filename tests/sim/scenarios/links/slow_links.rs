//! Values of a megabyte over links of 30 Mbit/s: the line is full, and nobody may take that for the
//! loss of a leader, or fill it with what is on its way already.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::{BULKY_SEGMENT_BYTES, Shape};
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::command::VALUE_BYTES_MAX;
use std::time::Duration;

/// 30 Mbit/s.
const BYTES_PER_SECOND: u64 = 3_750_000;

/// From the first large value until the line is full.
const FILLED: Duration = Duration::from_secs(5);

/// How long the clients write after that.
const WRITING: Duration = Duration::from_secs(60);

/// Each value goes over the link from the leader to each follower once: of what the link can carry,
/// at least so much must be values that were acknowledged.
const CARRIED_PERCENT: u64 = 80;

/// What part of the line acknowledged values took, in percent.
pub fn write(seed: u64, tape: &Tape) -> u64 {
    let mut shape = Shape::calm(3);
    shape.bytes_per_second = Some(BYTES_PER_SECOND);
    shape.large_every = Some(1);
    shape.segment_bytes = BULKY_SEGMENT_BYTES;
    let mut world = World::new(seed, shape, tape);
    world.run_until_stable_leader();
    let led = world.common_leader();
    for id in 1..=3 {
        world.add_client_of(id, NodeId(id));
    }
    let filled = world.now() + FILLED;
    world.run(filled, |_| false);
    let writes = |world: &World| (1..=3).map(|id| world.clients.done(id)).sum::<u64>();
    let before = writes(&world);
    let until = world.now() + WRITING;
    let lost = world.run(until, |world| {
        let leader = world.newest_leader();
        leader != led.map(|(id, _)| id) || world.checks.elections.campaigns() > 1 + CAMPAIGNS_MAX
    });
    assert!(!lost, "[elections] a full line cost the leadership: {:?}", world.statuses());
    let carried = (writes(&world) - before) * VALUE_BYTES_MAX as u64;
    carried * 100 / (BYTES_PER_SECOND * WRITING.as_secs())
}

/// Before the first leader stays, there may be rivals.
const CAMPAIGNS_MAX: u64 = 4;

/// One history of this kind; panics if something is wrong in it.
#[cfg(feature = "planted")]
pub fn schedule(seed: u64, tape: &Tape) {
    let percent = write(seed, tape);
    assert!(percent >= CARRIED_PERCENT, "[liveness] values take {percent} % of a full line");
}

pub fn large_values_fill_a_narrow_line_and_cost_no_leader(runner: &Runner) {
    use crate::stats::distribution;
    const SEEDS: u64 = 4;
    let percent = runner.for_each_seed(SEEDS, |seed, tape| {
        let percent = write(seed, tape);
        assert!(percent >= CARRIED_PERCENT, "[liveness] values take {percent} % of a full line");
        percent
    });
    println!(
        "values of a megabyte over 30 Mbit/s, percent of the line: {}",
        distribution(&percent)
    );
}
