//! The leader is the only node that can reach all others (the hub), and its disk is full or hangs.
//!
//! The leader must keep serving, because the followers' disks still form a quorum. No follower
//! could be elected, because each can reach only the node with the bad disk. Every attempt to
//! transfer leadership would therefore cause a useless pause.

use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// How long the baseline throughput is measured while all disks work.
const BASELINE_DURATION: Duration = Duration::from_secs(4);

/// How long the disk does not work.
const FAULT_DURATION: Duration = Duration::from_secs(20);

/// The minimum throughput during the fault, as a percentage of the baseline.
const THROUGHPUT_PERCENT_MIN: u64 = 75;

fn total_writes(world: &World) -> u64 {
    (1..=3).map(|id| world.clients.completed_writes(id)).sum()
}

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    world.run_until_stable_leader();
    let (hub, _) = world.common_leader().expect("the leader is stable");
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|id| *id != hub).collect();
    world.cut_for((others[0], others[1]), FOREVER_MICROS);
    world.cut_for((others[1], others[0]), FOREVER_MICROS);
    for id in 1..=3 {
        world.add_client_at(id, NodeId(id));
    }
    world.run_for(Duration::from_millis(500));
    let before = total_writes(&world);
    world.run_for(BASELINE_DURATION);
    let baseline = total_writes(&world) - before;
    if world.random.per_mille(500) {
        world.trace(&format!("the disk of {hub} is full"));
        world.nodes[&hub].disk.set_full(true);
    } else {
        world.trace(&format!("the disk of {hub} hangs"));
        let until = world.now_micros() + FOREVER_MICROS;
        world.disk_hangs_until.insert(hub, until);
    }
    let before = total_writes(&world);
    world.run_for(FAULT_DURATION);
    let during_fault = total_writes(&world) - before;
    let expected =
        baseline * FAULT_DURATION.as_millis() as u64 / BASELINE_DURATION.as_millis() as u64;
    let required = expected * THROUGHPUT_PERCENT_MIN / 100;
    assert!(during_fault >= required, "[liveness] {during_fault} writes, expected {required}");
}

/// The leader's disk fails while the followers cannot reach each other. Throughput must stay at
/// `THROUGHPUT_PERCENT_MIN` of the baseline or above.
pub fn a_hub_with_a_bad_disk_keeps_serving(runner: &Runner) {
    const SEEDS: u64 = 6;
    runner.for_each_seed(SEEDS, schedule);
}
