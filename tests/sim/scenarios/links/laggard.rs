//! A node that returns far behind, over a line that is half full of new values. It gets level only
//! if the rest of the line is left for what it misses.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::{BULKY_SEGMENT_BYTES, Shape};
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// The line of each link: 40 Mbit/s.
const BYTES_PER_SECOND: u64 = 5_000_000;

/// One in so many values has a megabyte. With one client, the small ones between take as long as
/// that one takes over the line, which is half full then.
const LARGE_EVERY: u64 = 160;

/// Small, so that the node is soon so far behind that it can keep no new values.
const WINDOW: u32 = 16;

/// How long the node is away.
const AWAY: Duration = Duration::from_secs(8);

/// Until it is level again: twice what it takes with the half of the line that is free.
const LEVEL_MAX: Duration = Duration::from_secs(20);

/// The same for a node that fetches some pieces twice, until it has learned their pace.
const LEVEL_BY_PACE_MAX: Duration = Duration::from_secs(40);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// One history of this kind; panics if something is wrong in it.
pub fn schedule(seed: u64, tape: &Tape) {
    catch_up(seed, tape, true);
}

/// Arriving bytes keep a node from asking twice. Without them, as while a peer reads a slow disk,
/// the pace of earlier pieces must do that.
pub fn by_pace_alone(seed: u64, tape: &Tape) {
    catch_up(seed, tape, false);
}

fn catch_up(seed: u64, tape: &Tape, sees_bytes: bool) {
    let mut shape = Shape::calm(3);
    shape.bytes_per_second = Some(BYTES_PER_SECOND);
    shape.large_every = Some(LARGE_EVERY);
    shape.segment_bytes = BULKY_SEGMENT_BYTES;
    shape.window = WINDOW;
    let mut world = World::new(seed, shape, tape);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let laggard = (1..=3).map(NodeId).find(|id| *id != leader).expect("two others");
    world.add_client_of(1, leader);
    assert!(world.crash_for(laggard, FOREVER_MICROS), "it ran");
    let back = world.now() + AWAY;
    world.run(back, |_| false);
    world.network.hides_bytes_from = (!sees_bytes).then_some(laggard);
    world.start(laggard);
    let bound = world.now() + if sees_bytes { LEVEL_MAX } else { LEVEL_BY_PACE_MAX };
    let level = world.run(bound, |world| {
        let (behind, ahead) = (world.applied(laggard), world.applied(leader));
        behind.zip(ahead).is_some_and(|(behind, ahead)| behind.0 + u64::from(WINDOW) >= ahead.0)
    });
    assert!(level, "[liveness] {laggard} never gets level: {:?}", world.statuses());
}

pub fn a_lagging_node_catches_up_while_others_write(runner: &Runner) {
    const SEEDS: u64 = 3;
    runner.for_each_seed(SEEDS, schedule);
    runner.for_each_seed(SEEDS, by_pace_alone);
}
