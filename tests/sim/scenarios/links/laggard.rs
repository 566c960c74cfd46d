//! A node restarts far behind, while new values use half of its link's bandwidth. It can catch up
//! only if the other half is used for the entries that it missed.

use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, Params};
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// The bandwidth of each link: 40 Mbit/s.
const BYTES_PER_SECOND: u64 = 5_000_000;

/// One value in this many is a megabyte. With one client, the small writes in between take as long
/// as sending the large value, so the link is half utilized.
const LARGE_EVERY: u64 = 160;

/// A small proposal window, so that the node is soon too far behind to buffer new values.
const WINDOW: u32 = 16;

/// How long the node is down.
const DOWNTIME: Duration = Duration::from_secs(8);

/// The deadline for catching up: twice the time needed with half of the bandwidth.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(20);

/// The deadline in `without_progress_signal`, where the node fetches some batches twice until it
/// has measured how long a fetch takes.
const CAUGHT_UP_WITHOUT_PROGRESS_WITHIN: Duration = Duration::from_secs(40);

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    catch_up(seed, trace, true);
}

/// Runs the scenario with partially received messages hidden from the node. Normally, a node does
/// not repeat a fetch while bytes are arriving. Without that signal, for example while the peer
/// reads from a slow disk, the node must rely on the duration of earlier fetches.
pub fn without_progress_signal(seed: u64, trace: &Trace) {
    catch_up(seed, trace, false);
}

/// Restarts a follower after `DOWNTIME`, and checks that it catches up. `sees_progress` is whether
/// the follower can see that a message has partly arrived.
fn catch_up(seed: u64, trace: &Trace, sees_progress: bool) {
    let mut params = Params::fault_free(3);
    params.bytes_per_second = Some(BYTES_PER_SECOND);
    params.large_value_every = Some(LARGE_EVERY);
    params.segment_bytes = LARGE_VALUE_SEGMENT_BYTES;
    params.window = WINDOW;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let laggard = (1..=3).map(NodeId).find(|id| *id != leader).expect("there are followers");
    world.add_client_at(1, leader);
    assert!(world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    world.run_for(DOWNTIME);
    world.network.hides_bytes_from = (!sees_progress).then_some(laggard);
    world.start(laggard);
    let deadline = world.now()
        + if sees_progress { CAUGHT_UP_WITHIN } else { CAUGHT_UP_WITHOUT_PROGRESS_WITHIN };
    let has_caught_up = world.run(deadline, |world| {
        let (behind, ahead) = (world.applied(laggard), world.applied(leader));
        behind.zip(ahead).is_some_and(|(behind, ahead)| behind.0 + u64::from(WINDOW) >= ahead.0)
    });
    assert!(has_caught_up, "[liveness] {laggard} does not catch up: {:?}", world.statuses());
}

/// A restarted follower must get within one proposal window of the leader while a client writes.
pub fn a_lagging_node_catches_up_while_others_write(runner: &Runner) {
    const SEEDS: u64 = 3;
    runner.for_each_seed(SEEDS, schedule);
    runner.for_each_seed(SEEDS, without_progress_signal);
}

/// The leader sends no proposals to a follower that is far behind, and resumes them only when it
/// learns that the follower has caught up. The follower must fetch the slots in between before it
/// is far behind again.
fn rejoin(seed: u64, trace: &Trace) {
    const CLIENTS: u64 = 16;
    const SAMPLES: u32 = 100;
    const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
    let mut params = Params::fault_free(3);
    // The long round trips make the request timeout longer than the time for four windows.
    (params.window, params.delay_max_micros) = (16, 80_000);
    params.checks_each_step = true;
    let far_behind = 4 * u64::from(params.window);
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let laggard = (1..=3).map(NodeId).find(|id| *id != leader).expect("there are followers");
    (1..=CLIENTS).for_each(|client| world.add_client_at(client, leader));
    assert!(world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    world.run_for(Duration::from_secs(2));
    world.start(laggard);
    world.run_for(Duration::from_secs(5));
    for _ in 0..SAMPLES {
        world.run_for(SAMPLE_INTERVAL);
        let applied = |node| world.applied(node).expect("the node is running").0;
        let lag = applied(leader).saturating_sub(applied(laggard));
        assert!(lag <= far_behind, "[liveness] {laggard} is {lag} slots behind again");
    }
}

/// A restarted follower that has caught up must then keep up.
pub fn a_node_that_has_caught_up_keeps_up(runner: &Runner) {
    const SEEDS: u64 = 30;
    runner.for_each_seed(SEEDS, rejoin);
}
