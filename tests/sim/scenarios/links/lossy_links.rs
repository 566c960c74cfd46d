//! Links that lose messages without breaking. What a lost message waited for says nothing about the
//! speed of an acceptor: a leader that takes it for that waits twice as long after each loss.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::Shape;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// So many messages of a thousand are lost.
const LOSS_PER_MILLE: u64 = 250;

/// How long the clients write.
const WRITING: Duration = Duration::from_secs(120);

/// Writes in that time. Waits that grow with each loss leave a few dozen.
const WRITES_MIN: u64 = 100;

/// How many writes are acknowledged. All acceptors must vote for each, so every loss counts.
fn write(seed: u64, tape: &Tape) -> u64 {
    let mut shape = Shape::calm(3);
    (shape.phase1, shape.phase2) = (1, 3);
    let mut world = World::new(seed, shape, tape);
    world.run_until_stable_leader();
    world.shape.loss_per_mille = LOSS_PER_MILLE;
    for id in 1..=3 {
        world.add_client_of(id, NodeId(id));
    }
    let until = world.now() + WRITING;
    world.run(until, |_| false);
    (1..=3).map(|id| world.clients.done(id)).sum()
}

/// One history of this kind; panics if something is wrong in it.
pub fn schedule(seed: u64, tape: &Tape) {
    let writes = write(seed, tape);
    assert!(writes >= WRITES_MIN, "[liveness] {writes} writes in {WRITING:?} over lossy links");
}

pub fn lost_messages_do_not_slow_a_leader_down(runner: &Runner) {
    runner.for_each_seed(10, schedule);
}
