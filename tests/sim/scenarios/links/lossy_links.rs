//! Tests links that stay connected but lose messages. A leader must not mistake the delay caused by
//! a lost message for a slow acceptor. If it did, it would double its retransmission timeout after
//! every loss.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

const LOSS_PER_MILLE: u64 = 250;

/// How long the clients write.
const LOAD_DURATION: Duration = Duration::from_secs(120);

/// The minimum number of successful writes. If timeouts grew with every loss, only a few dozen
/// would succeed.
const WRITES_MIN: u64 = 100;

/// Returns the number of acknowledged writes. Each write needs the votes of all acceptors, so every
/// lost message matters.
fn count_writes(seed: u64, trace: &Trace) -> u64 {
    let mut params = Params::fault_free(3);
    (params.phase1, params.phase2) = (1, 3);
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    world.params.loss_per_mille = LOSS_PER_MILLE;
    for id in 1..=3 {
        world.add_client_at(id, NodeId(id));
    }
    world.run_for(LOAD_DURATION);
    (1..=3).map(|id| world.clients.completed_writes(id)).sum()
}

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let writes = count_writes(seed, trace);
    assert!(writes >= WRITES_MIN, "[liveness] only {writes} writes in {LOAD_DURATION:?}");
}

/// A quarter of all messages are lost. At least `WRITES_MIN` writes must succeed.
pub fn lost_messages_do_not_slow_a_leader_down(runner: &Runner) {
    runner.for_each_seed(10, schedule);
}
