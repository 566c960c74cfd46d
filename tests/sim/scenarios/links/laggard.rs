//! A node restarts far behind, while new values use half of its link's bandwidth. It can catch up
//! only if the other half is used for the entries that it missed.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, Params};
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// The bandwidth of each link: 40 Mbit/s.
const BYTES_PER_SECOND: u64 = 5_000_000;

/// One value in this many is a megabyte. With one client, the small writes in between take as long
/// as sending the large value, so the link is half utilized.
const LARGE_EVERY: u64 = 160;

/// A small proposal window, so that the node is soon too far behind to buffer new values.
const WINDOW: u32 = 16;

/// How long the node is down.
const AWAY: Duration = Duration::from_secs(8);

/// The deadline for catching up: twice the time needed with half of the bandwidth.
const LEVEL_MAX: Duration = Duration::from_secs(20);

/// The deadline in `by_pace_alone`, where the node fetches some batches twice until it has measured
/// how long a fetch takes.
const LEVEL_BY_PACE_MAX: Duration = Duration::from_secs(40);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    catch_up(seed, trace, true);
}

/// Runs the scenario with partially received messages hidden from the node. Normally, a node does
/// not repeat a fetch while bytes are arriving. Without that signal, for example while the peer
/// reads from a slow disk, the node must rely on the duration of earlier fetches.
pub fn by_pace_alone(seed: u64, trace: &Trace) {
    catch_up(seed, trace, false);
}

fn catch_up(seed: u64, trace: &Trace, sees_bytes: bool) {
    let mut params = Params::fault_free(3);
    params.bytes_per_second = Some(BYTES_PER_SECOND);
    params.large_value_every = Some(LARGE_EVERY);
    params.segment_bytes = LARGE_VALUE_SEGMENT_BYTES;
    params.window = WINDOW;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let laggard = (1..=3).map(NodeId).find(|id| *id != leader).expect("two others");
    world.add_client_at(1, leader);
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
