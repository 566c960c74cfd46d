//! Checks that a write is applied once, even if a copy of it is delayed for longer than its request
//! id is kept. `world::faults::long_delays` describes the places in which the copy waits.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::faults::long_delays::{LONG_DELAY, LongDelay, Place};
use crate::world::node::SimNode;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::put;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

/// The node that gets the delayed copy. The other three have all roles.
const NODE: NodeId = NodeId(4);

/// The node has a store, only a log, or neither.
const ROLES: [NodeRoles; 3] = [NodeRoles::ALL, NodeRoles::PROPOSER, NodeRoles::CLIENT];

fn start(seed: u64, roles: NodeRoles, trace: &Trace) -> World {
    let mut params = Params::fault_free(if roles.accepts { 4 } else { 3 });
    params.roles.resize(4, roles);
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    world.make_leader(NodeId(1));
    // Let the node open its session, and learn the cluster version.
    world.write_at(NODE, put("first", "")).expect("the cluster is healthy");
    world.run_for(Duration::from_secs(3));
    world
}

fn check(seed: u64, roles: NodeRoles, delay: LongDelay, trace: &Trace) {
    let mut world = start(seed, roles, trace);
    let response = world.delay_write(NODE, delay);
    let store = world.nodes[&NodeId(2)].store().expect("the node is a learner");
    assert!(store.view().get(b"c-delayed").is_some(), "no copy was applied");
    if matches!(delay.place, Place::Network | Place::Socket) {
        let is_unknown =
            matches!(response, Some(Err(RequestError::UnknownOutcome(_) | RequestError::TooLate)));
        assert!(is_unknown, "{delay:?} at {roles:?} ended with {response:?}");
    }
    let fresh = world.write_with_id(NODE, "fresh");
    assert!(matches!(fresh, Some(Ok(Outcome::Written { .. }))), "{delay:?}: {fresh:?}");
}

/// Runs one seed in which a client hedges a write that waits in the socket of a paused node.
pub fn schedule(seed: u64, trace: &Trace) {
    let delay = LongDelay { place: Place::Socket, stops_clock: false, retry_after: None };
    check(seed, NodeRoles::ALL, delay, trace);
}

/// The sixty seeds run every combination of place, roles, clock and kind of copy.
pub fn a_write_is_applied_once_wherever_a_copy_waits(runner: &Runner) {
    runner.for_each_seed(1, schedule);
    runner.for_each_seed(60, |seed, trace| {
        let place = Place::ALL[seed as usize % Place::ALL.len()];
        let roles = ROLES[seed as usize % ROLES.len()];
        let stops_clock = seed % 2 == 0;
        let retry_after = (seed % 4 >= 2).then_some(Duration::from_secs(90));
        check(seed, roles, LongDelay { place, stops_clock, retry_after }, trace);
    });
}

/// The check at the end of a random simulation must make the nodes drop the id whatever the size of
/// the store, because it tests nothing otherwise.
pub fn a_large_store_is_tested_with_a_dropped_id_too(runner: &Runner) {
    runner.for_each_seed(2, |seed, trace| {
        let mut world = start(seed, NodeRoles::ALL, trace);
        for number in 0..200 {
            let large = put(format!("large/{number}"), vec![0; 16 << 10]);
            world.write_at(NODE, large).expect("the cluster is healthy");
        }
        let delay = LongDelay { place: Place::Network, stops_clock: false, retry_after: None };
        world.check_long_delay(delay);
        assert_eq!(world.stats.faults.get(LONG_DELAY), Some(&1), "the id was never dropped");
    });
}

/// The first write after an outage or a long idle time must succeed, although ids have been dropped
/// and replicated time jumps ahead.
pub fn new_writes_are_served_after_an_outage_and_after_idling(runner: &Runner) {
    runner.for_each_seed(ROLES.len() as u64, |seed, trace| {
        let mut world = start(seed, ROLES[seed as usize % ROLES.len()], trace);
        let delay = LongDelay { place: Place::Network, stops_clock: false, retry_after: None };
        world.delay_write(NODE, delay);
        let write = |world: &mut World, name| {
            let response = world.write_with_id(NODE, name);
            assert!(matches!(response, Some(Ok(Outcome::Written { .. }))), "{name}: {response:?}");
        };
        for machine in world.machines() {
            world.pause(machine);
        }
        world.run_for(Duration::from_secs(200));
        world.machines().into_iter().for_each(|machine| world.resume(machine));
        write(&mut world, "after an outage");
        // Once all sessions have expired, the log no longer advances the time.
        world.run_for(Duration::from_secs(620));
        assert!(!world.nodes.values().filter_map(SimNode::store).any(|it| it.has_sessions()));
        write(&mut world, "after idling");
    });
}
