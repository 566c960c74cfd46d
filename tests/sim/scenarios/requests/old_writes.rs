//! Checks that an old leader's abandoned write cannot overwrite a newer value.
//!
//! An isolated leader votes for some writes, which time out, and then crashes. The other nodes
//! write a newer value in a lower slot. When the old leader is re-elected, phase 1 recovers its
//! votes, and the old writes are chosen. They must have no effect.

use crate::checks::violated;
use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use crate::world::requests::put;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

/// The number of writes before the abandoned write. They occupy more slots than the next leader
/// will use.
const SLOTS_BEFORE: u64 = 12;

const PARTITION_DURATION: Duration = Duration::from_secs(1);

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world =
        World::new(seed, Params { batch_max_micros: 5_000, ..Params::fault_free(3) }, trace);
    let old_leader = world.run_until_version_raised();
    let other = (1..=3).map(NodeId).find(|id| *id != old_leader).expect("there are followers");
    world.write_at(old_leader, put("k", "first")).expect("the cluster is healthy");
    world.isolate(old_leader, PARTITION_DURATION.as_micros() as u64);
    let timeout = PARTITION_DURATION / 2;
    for number in 0..SLOTS_BEFORE {
        world.send_write(old_leader, put("other", number.to_string()), None, timeout);
    }
    let abandoned = world.send_write(old_leader, put("k", "abandoned"), None, timeout);
    let response = abandoned.wait(&mut world);
    assert!(matches!(response, Err(RequestError::UnknownOutcome(_))), "{response:?}");
    world.crash_for(old_leader, FOREVER_MICROS);
    world.write_at(other, put("k", "acknowledged")).expect("a quorum is running");
    world.start(old_leader);
    world.run_for(PARTITION_DURATION);
    world.make_leader(old_leader);
    world.read_at(other).expect("the cluster is healthy");
    let store = world.nodes[&other].driver.as_ref().and_then(|driver| driver.store());
    let value = store.and_then(|store| store.view().get(b"k")).map(|entry| entry.value);
    if value.as_deref() != Some(b"acknowledged") {
        violated("acknowledged", &format!("an old leader's write took effect: {value:?}"));
    }
    // A *void* entry is an old leader's entry that is chosen but has no effect.
    assert!(world.checks.time.void > 0, "phase 1 found no old vote");
}

/// An acknowledged value must survive the re-election of a leader that holds an older write.
pub fn a_write_of_an_old_leader_does_not_replace_a_newer_one(runner: &Runner) {
    runner.for_each_seed(10, schedule);
}
