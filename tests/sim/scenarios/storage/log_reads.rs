//! The leader's disk hangs while a lagging peer fetches old entries from the leader.
//!
//! The entries are no longer in memory, so reading them blocks. If the read ran on the event loop's
//! thread, the leader could neither respond to requests nor transfer leadership.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh::internal::node::{Event, Recall};
use paxos_ssh::paxos::ballot::NodeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SEEDS: u64 = 20;

/// How long clients write while one node is down.
const MISSED: Duration = Duration::from_millis(300);

/// How long two nodes may take to agree on a leader after both were started.
const LED_WITHIN: Duration = Duration::from_secs(10);

/// How long the disk hangs.
const HANG: Duration = Duration::from_secs(5);

/// How long the lagging node can reach only the leader, so that it fetches from the leader.
const ALONE_MICROS: u64 = 200_000;

/// The deadline for the leader to detect the hung disk and transfer leadership. It is half of
/// `HANG`.
const HANDED_OVER_WITHIN: Duration = Duration::from_millis(2_500);

/// How often the test checks that the leader is responsive.
const ASK_EVERY: Duration = Duration::from_millis(50);

fn rest(world: &mut World, length: Duration) {
    let end = world.now() + length;
    world.run(end, |_| false);
}

/// Returns whether a node responds immediately to a query that needs no disk access.
fn answers(world: &mut World, machine: NodeId) -> bool {
    let answered = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&answered);
    let reply = Box::new(move |_| told.store(true, Ordering::Relaxed));
    world.deliver_event(machine, Event::Recall(Recall { since: u64::MAX, reply }));
    answered.load(Ordering::Relaxed)
}

/// Sets up two freshly restarted nodes, and a third node that is down and far behind. Returns the
/// leader, the follower and the lagging node.
fn lag(world: &mut World) -> [NodeId; 3] {
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let mut others = (1..=3).map(NodeId).filter(|id| *id != leader);
    let (other, laggard) = (others.next().unwrap(), others.next().unwrap());
    world.crash(laggard);
    world.add_client_at(leader.0, leader);
    rest(world, MISSED);
    world.clients.stop_all();
    rest(world, MISSED);
    // A restarted node has none of the old entries in memory.
    for machine in [leader, other] {
        world.crash(machine);
        assert!(world.start(machine), "its disk is sound");
    }
    let bound = world.now() + LED_WITHIN;
    let led = world.run(bound, |world| world.newest_leader().is_some());
    assert!(led, "[liveness] nobody leads: {:?}", world.statuses());
    rest(world, MISSED);
    let now = world.newest_leader().expect("it had no reason to go");
    [now, if now == leader { other } else { leader }, laggard]
}

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    let [leader, other, laggard] = lag(&mut world);
    world.add_client_at(other.0, other);
    world.trace(&format!("the disk of {leader}, which leads, hangs"));
    let until = world.now() + HANG;
    world.disk_hangs_until.insert(leader, until.as_micros() as u64);
    world.cut_for((laggard, other), ALONE_MICROS);
    world.cut_for((other, laggard), ALONE_MICROS);
    assert!(world.start(laggard), "its disk is sound");
    let deadline = world.now() + HANDED_OVER_WITHIN;
    while world.now() < deadline {
        rest(&mut world, ASK_EVERY);
        let answers = answers(&mut world, leader);
        assert!(answers, "[liveness] {leader} stands still because its disk hangs");
    }
    let replica = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.replica());
    let leads_now = replica.expect("it runs").status().leader;
    let moved = leads_now.is_some_and(|now| now != leader);
    assert!(moved, "[liveness] {leader} did not hand over: {:?}", world.statuses());
    let before = world.clients.completed_writes(other.0);
    rest(&mut world, HANDED_OVER_WITHIN / 5);
    assert!(world.clients.completed_writes(other.0) > before, "[liveness] nothing is written");
    world.heal_and_check();
}

pub fn a_leader_whose_disk_hangs_goes_on_ticking(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}
