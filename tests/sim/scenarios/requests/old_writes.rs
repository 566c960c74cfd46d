//! Checks that an old leader's abandoned write cannot overwrite a newer value.
//!
//! An isolated leader votes for some writes, which time out, and then crashes. The other nodes
//! write a newer value in a lower slot. When the old leader is re-elected, phase 1 recovers its
//! votes, and the old writes are chosen. They must have no effect.

use crate::checks::violated;
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use crate::world::requests::put;
use paxos_ssh::internal::node::RequestError;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// The number of writes before the abandoned write. They occupy more slots than the next leader
/// will use.
const SLOTS_BEFORE: u64 = 12;

const CUT_OFF: Duration = Duration::from_secs(1);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world =
        World::new(seed, Params { batch_max_micros: 5_000, ..Params::fault_free(3) }, trace);
    let old = world.run_until_version_raised();
    let other = (1..=3).map(NodeId).find(|id| *id != old).expect("two others");
    world.write_at(old, put("k", "first")).expect("the cluster is calm");
    world.isolate(old, CUT_OFF.as_micros() as u64);
    for number in 0..SLOTS_BEFORE {
        world.send_write(old, put("other", number.to_string()), None, CUT_OFF / 2);
    }
    let abandoned = world.send_write(old, put("k", "abandoned"), None, CUT_OFF / 2);
    let answer = abandoned.wait(&mut world);
    assert!(matches!(answer, Err(RequestError::UnknownOutcome(_))), "{answer:?}");
    world.crash_for(old, FOREVER_MICROS);
    world.write_at(other, put("k", "acknowledged")).expect("two of three run");
    world.start(old);
    world.run_for(CUT_OFF);
    world.make_leader(old);
    world.read_at(other).expect("the cluster is calm");
    let store = world.nodes[&other].driver.as_ref().and_then(|driver| driver.store());
    let found = store.and_then(|store| store.view().get(b"k")).map(|found| found.value);
    if found.as_deref() != Some(b"acknowledged") {
        violated("acknowledged", &format!("an old leader's write came back: {found:?}"));
    }
    assert!(world.checks.time.void > 0, "phase 1 found no old vote");
}

pub fn a_write_of_an_old_leader_does_not_replace_a_newer_one(runner: &Runner) {
    runner.for_each_seed(10, schedule);
}
