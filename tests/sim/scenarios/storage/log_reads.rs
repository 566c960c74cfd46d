//! The leader's disk hangs while a lagging peer fetches old entries from the leader.
//!
//! The entries are no longer in memory, so reading them blocks. If the read ran on the event loop's
//! thread, the leader could neither respond to requests nor transfer leadership.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::state::events::{Event, Recall};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SEEDS: u64 = 20;

/// How long clients write while one node is down.
const LOAD_DURATION: Duration = Duration::from_millis(300);

/// How long two nodes may take to agree on a leader after both were started.
const ELECTED_WITHIN: Duration = Duration::from_secs(10);

/// How long the disk hangs.
const HANG_DURATION: Duration = Duration::from_secs(5);

/// How long the lagging node can reach only the leader, so that it fetches from the leader.
const PARTITION_MICROS: u64 = 200_000;

/// The deadline for the leader to detect the hung disk and transfer leadership. It is half of
/// `HANG_DURATION`.
const TRANSFERRED_WITHIN: Duration = Duration::from_millis(2_500);

/// How often the test checks that the leader is responsive.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns whether a node responds immediately to a query that needs no disk access.
fn is_responsive(world: &mut World, machine: NodeId) -> bool {
    let has_responded = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_responded);
    let reply = Box::new(move |_| flag.store(true, Ordering::Relaxed));
    // `Recall` asks for the recent events that the node keeps in memory.
    world.deliver_event(machine, Event::Recall(Recall { since: u64::MAX, reply }));
    has_responded.load(Ordering::Relaxed)
}

/// Sets up two freshly restarted nodes, and a third node that is down and far behind. Returns the
/// leader, the follower and the lagging node.
fn set_up_lagging_node(world: &mut World) -> [NodeId; 3] {
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let mut others = (1..=3).map(NodeId).filter(|id| *id != leader);
    let (other, laggard) = (others.next().unwrap(), others.next().unwrap());
    world.crash(laggard);
    world.add_client_at(leader.0, leader);
    world.run_for(LOAD_DURATION);
    world.clients.stop_all();
    world.run_for(LOAD_DURATION);
    // A restarted node has none of the old entries in memory.
    for machine in [leader, other] {
        world.crash(machine);
        assert!(world.start(machine), "the node starts");
    }
    let deadline = world.now() + ELECTED_WITHIN;
    let is_elected = world.run(deadline, |world| world.newest_leader().is_some());
    assert!(is_elected, "[liveness] no leader was elected: {:?}", world.statuses());
    world.run_for(LOAD_DURATION);
    let new_leader = world.newest_leader().expect("there is still a leader");
    [new_leader, if new_leader == leader { other } else { leader }, laggard]
}

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    let [leader, other, laggard] = set_up_lagging_node(&mut world);
    world.add_client_at(other.0, other);
    world.trace(&format!("the disk of {leader}, which leads, hangs"));
    let until = world.now() + HANG_DURATION;
    world.disk_hangs_until.insert(leader, until.as_micros() as u64);
    world.cut_for((laggard, other), PARTITION_MICROS);
    world.cut_for((other, laggard), PARTITION_MICROS);
    assert!(world.start(laggard), "the node starts");
    let deadline = world.now() + TRANSFERRED_WITHIN;
    while world.now() < deadline {
        world.run_for(POLL_INTERVAL);
        let is_responsive = is_responsive(&mut world, leader);
        assert!(is_responsive, "[liveness] {leader} is blocked by its hung disk");
    }
    let replica = world.nodes[&leader].driver.as_ref().and_then(|driver| driver.replica());
    let current_leader = replica.expect("the node is running").status().leader;
    let moved = current_leader.is_some_and(|id| id != leader);
    assert!(moved, "[liveness] {leader} is still the leader: {:?}", world.statuses());
    let before = world.clients.completed_writes(other.0);
    world.run_for(TRANSFERRED_WITHIN / 5);
    assert!(world.clients.completed_writes(other.0) > before, "[liveness] no write succeeded");
    world.heal_and_check();
}

/// The leader must stay responsive while a read of its log hangs, and must transfer leadership.
pub fn a_leader_whose_disk_hangs_goes_on_ticking(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}
