//! The leader fails while a lagging acceptor is at its limit of open votes, that is, votes for
//! slots that it does not know to be chosen.
//!
//! The new leader proposes the same slots again and needs this acceptor's votes. The acceptor must
//! accept, because replacing a vote needs no extra capacity. If it refused, nothing would ever be
//! chosen again. A restart would not help, because it would reload the same votes.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// A small proposal window, so that the lagging acceptor reaches its limit quickly.
const WINDOW: u32 = 4;

/// The name under which the Paxos core reports this queue.
const OPEN_VOTES: &str = "open votes";

/// How long the other nodes run while the lagging acceptor is down.
const AHEAD: Duration = Duration::from_secs(1);

/// The deadline for the lagging acceptor to reach its limit.
const TAKEN_MAX: Duration = Duration::from_secs(20);

/// The deadline for writes to succeed again.
const SERVED_MAX: Duration = Duration::from_secs(10);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// Returns whether an acceptor has reached the limit for votes far ahead of its chosen slots. That
/// limit is three of the four windows that it can hold.
fn is_full(world: &World, machine: NodeId) -> bool {
    let driver = world.nodes[&machine].driver.as_ref();
    let depths = driver.map_or_else(Vec::new, |driver| driver.depths());
    depths.iter().any(|depth| depth.queue == OPEN_VOTES && depth.length * 4 >= depth.limit * 3)
}

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut params = Params::fault_free(3);
    params.window = WINDOW;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|id| *id != leader).collect();
    let (laggard, witness) = (others[0], others[1]);
    for id in 1..=8 {
        world.add_client_at(id, leader);
    }
    assert!(world.crash_for(laggard, FOREVER_MICROS), "it ran");
    let ahead = world.now() + AHEAD;
    world.run(ahead, |_| false);
    // Make the lagging acceptor necessary for a quorum, but prevent it from catching up.
    assert!(world.crash_for(witness, FOREVER_MICROS), "it ran");
    world.start(laggard);
    world.network.withholds_log_from = Some(laggard);
    let taken = world.now() + TAKEN_MAX;
    let is_taken = world.run(taken, |world| is_full(world, laggard));
    assert!(is_taken, "the laggard's room is never taken: {:?}", world.statuses());
    // Run until the leader can make no more progress.
    let stuck = world.now() + Duration::from_millis(100);
    world.run(stuck, |_| false);
    assert!(world.crash_for(leader, FOREVER_MICROS), "it led");
    world.network.withholds_log_from = None;
    world.start(witness);
    world.clients.stop_all();
    for id in [laggard, witness] {
        world.add_client_at(10 + id.0, id);
    }
    let bound = world.now() + SERVED_MAX;
    let served = world.run(bound, |world| {
        [laggard, witness].iter().all(|id| world.clients.completed_writes(10 + id.0) >= 3)
    });
    assert!(served, "[liveness] a majority that can talk stands still: {:?}", world.statuses());
}

pub fn an_acceptor_full_of_votes_votes_for_them_again(runner: &Runner) {
    const SEEDS: u64 = 20;
    runner.for_each_seed(SEEDS, schedule);
}
