//! The leader fails while a lagging acceptor is at its limit of open votes, that is, votes for
//! slots that it does not know to be chosen.
//!
//! The new leader proposes the same slots again and needs this acceptor's votes. The acceptor must
//! accept, because replacing a vote needs no extra capacity. If it refused, nothing would ever be
//! chosen again. A restart would not help, because it would reload the same votes.

use crate::checks::queues::OPEN_VOTES;
use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// A small proposal window, so that the lagging acceptor reaches its limit quickly.
const WINDOW: u32 = 4;

/// How long the other nodes run while the lagging acceptor is down.
const DOWNTIME: Duration = Duration::from_secs(1);

/// The deadline for the lagging acceptor to reach its limit.
const FULL_WITHIN: Duration = Duration::from_secs(20);

/// The deadline for writes to succeed again.
const SERVED_WITHIN: Duration = Duration::from_secs(10);

/// Returns whether an acceptor is at its limit. Its queue of open votes holds four proposal
/// windows, but votes far ahead of its chosen slots may fill only three of them.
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
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|id| *id != leader).collect();
    let (laggard, follower) = (others[0], others[1]);
    for id in 1..=8 {
        world.add_client_at(id, leader);
    }
    assert!(world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    world.run_for(DOWNTIME);
    // Make the lagging acceptor necessary for a quorum, but prevent it from catching up.
    assert!(world.crash_for(follower, FOREVER_MICROS), "the node was running");
    world.start(laggard);
    world.network.withholds_log_from.insert(laggard);
    let deadline = world.now() + FULL_WITHIN;
    let has_filled = world.run(deadline, |world| is_full(world, laggard));
    assert!(has_filled, "the acceptor never reached its limit: {:?}", world.statuses());
    // Run until the leader can make no more progress.
    world.run_for(Duration::from_millis(100));
    assert!(world.crash_for(leader, FOREVER_MICROS), "the leader was running");
    world.network.withholds_log_from.clear();
    world.start(follower);
    world.clients.stop_all();
    // Add 10 to get client ids that are still unused.
    for id in [laggard, follower] {
        world.add_client_at(10 + id.0, id);
    }
    let deadline = world.now() + SERVED_WITHIN;
    let served = world.run(deadline, |world| {
        [laggard, follower].iter().all(|id| world.clients.completed_writes(10 + id.0) >= 3)
    });
    assert!(served, "[liveness] a connected majority serves no writes: {:?}", world.statuses());
}

/// Writes must resume after a failover that needs the votes of an acceptor at its limit.
pub fn an_acceptor_full_of_votes_votes_for_them_again(runner: &Runner) {
    const SEEDS: u64 = 20;
    runner.for_each_seed(SEEDS, schedule);
}
