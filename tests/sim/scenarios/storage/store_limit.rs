//! Checks that request ids cannot fill the store. A client writes one key repeatedly, each time
//! with a new request id. The store keeps each id for a while, to recognize retries, and ids may
//! use only a part of its space, their *budget*.
//!
//! The store may exceed its size limit by at most an eighth, and must keep accepting data. It must
//! accept new ids again once the old ids are two minutes old.

use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::NodeRoles;
use crate::world::params::Params;
use crate::world::requests::{TIMEOUT, put};
use paxos_ssh_core::paxos::proposer::BATCHES_IN_FLIGHT_MAX;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::REQUEST_ID_KEPT_MIN;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

const STORE_LIMIT: u64 = 256 << 10;

/// Twice as many request ids as fit in `STORE_LIMIT`.
const IDS: u64 = 1_600;

fn write_with_id(world: &mut World, at: Machine, id: u64) -> Result<Outcome, RequestError> {
    world.send_write(at, put("counter", "v"), Some(format!("id-{id}")), TIMEOUT).wait(world)
}

fn check_memory(world: &World) {
    for store in world.nodes.values().filter_map(|node| node.driver.as_ref()?.store()) {
        if store.memory() > STORE_LIMIT + STORE_LIMIT / 8 {
            violated("space", &format!("a store takes {} bytes of {STORE_LIMIT}", store.memory()));
        }
    }
}

/// Runs the scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world =
        World::new(seed, Params { store_limit: Some(STORE_LIMIT), ..Params::fault_free(3) }, trace);
    world.run_until_version_raised();
    let at = world.random_machine();
    let first = write_with_id(&mut world, at, 0);
    let refused = (1..IDS).filter(|id| write_with_id(&mut world, at, *id).is_err()).count();
    check_memory(&world);
    assert!(refused > 0, "the ids never reached their budget");
    assert!(matches!(write_with_id(&mut world, at, IDS), Err(RequestError::Busy(_))));
    assert_eq!(
        write_with_id(&mut world, at, 0),
        first,
        "[sessions] a retry got a different outcome"
    );
    // Adds 4 KiB values until the store rejects one, and returns how many were added.
    let fill_store = |world: &mut World, from: u64| {
        let is_accepted =
            |key: &u64| world.write_at(at, put(key.to_string(), vec![0; 4096])).is_ok();
        (from..).take_while(is_accepted).count() as u64
    };
    let keys = fill_store(&mut world, 0);
    check_memory(&world);
    assert!(keys * 4096 > STORE_LIMIT / 3, "[space] only {keys} keys fit alongside the ids");
    // Let the ids expire. Data can then use their space.
    world.run_for(Duration::from_nanos(REQUEST_ID_KEPT_MIN) + 2 * TIMEOUT);
    assert!(write_with_id(&mut world, at, IDS).is_ok(), "[space] the old ids did not expire");
    let keys = keys + fill_store(&mut world, keys);
    check_memory(&world);
    assert!(keys * 4096 > STORE_LIMIT * 7 / 8, "[space] only {keys} keys fit in the store");
}

/// A node without a store cannot check the budget for request ids, so the leader must reject the
/// new ids that this node forwards. Retries and writes without an id must still succeed.
pub fn the_leader_holds_back_the_ids_of_a_node_without_a_store() {
    let roles = vec![NodeRoles::ALL, NodeRoles::CLIENT];
    let params = Params { roles, store_limit: Some(STORE_LIMIT), ..Params::fault_free(1) };
    let mut world = World::new(0, params, &Trace::off());
    let leader = world.run_until_version_raised();
    let client = *world.nodes.keys().last().expect("there are two nodes");
    let is_accepted =
        |id: &u64| matches!(write_with_id(&mut world, client, *id), Ok(Outcome::Written { .. }));
    let accepted = (0..IDS).take_while(is_accepted).count();
    check_memory(&world);
    assert_eq!(write_with_id(&mut world, client, IDS), Ok(Outcome::RequestIdsFull));
    assert_eq!(
        write_with_id(&mut world, client, 0),
        Ok(Outcome::Written { revision: 1 }),
        "a retry failed"
    );
    assert!(accepted > 0 && world.write_at(leader, put("key", "value")).is_ok());
}

/// The leader refuses the id of a forwarded write while its pipeline is full, so the refusal has to
/// wait for a slot. It must be dropped at the client's deadline, and use no slot.
pub fn a_refused_request_id_keeps_its_deadline() {
    // Both runs have a timeout, because a node may react to one with a write of its own.
    assert_eq!(slots_used_by_refusals(1), slots_used_by_refusals(5));
}

/// Fills the leader's pipeline, and forwards writes whose ids the leader refuses: one whose client
/// waits, and `abandoned` whose clients give up. Returns the number of slots that were chosen.
fn slots_used_by_refusals(abandoned: u64) -> u64 {
    const DISKS_HANG: Duration = Duration::from_millis(400);
    const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
    // The clients use a witness. It has no store to check the budget itself, but it follows the
    // log, and so knows the cluster version.
    let mut params = Params::fault_free(3);
    params.roles[2] = NodeRoles::ACCEPTOR;
    params.store_limit = Some(STORE_LIMIT);
    let mut world = World::new(0, params, &Trace::off());
    let leader = world.run_until_version_raised();
    let client = *world.nodes.keys().last().expect("there are three nodes");
    // Open the leader's session, and use up the budget for request ids.
    world.write_at(leader, put("key", "value")).expect("the cluster has no fault");
    let is_refused = |id| write_with_id(&mut world, client, id) == Ok(Outcome::RequestIdsFull);
    assert!((0..IDS).any(is_refused), "the ids never reached their budget");
    let chosen = |world: &World| world.status_at(leader).expect("the leader runs").chosen.0;
    let chosen_before = chosen(&world);

    for machine in world.machines() {
        world.disk_hangs_until.insert(machine, world.now_micros() + DISKS_HANG.as_micros() as u64);
    }
    for _ in 0..BATCHES_IN_FLIGHT_MAX {
        world.send_write(leader, put("key", "value"), None, TIMEOUT);
        world.run_for(Duration::from_millis(10));
    }
    let mut send =
        |id: String, timeout| world.send_write(client, put("counter", "v"), Some(id), timeout);
    let abandoned =
        Vec::from_iter((0..abandoned).map(|n| send(format!("late-{n}"), SHORT_TIMEOUT)));
    let awaited = send("awaited".to_owned(), TIMEOUT);
    for write in abandoned {
        let result = write.wait(&mut world);
        assert!(matches!(result, Err(RequestError::UnknownOutcome(_))), "{result:?}");
    }
    assert_eq!(awaited.wait(&mut world), Ok(Outcome::RequestIdsFull));
    assert_eq!(world.newest_leader(), Some(leader), "another leader got the refusals");
    chosen(&world) - chosen_before
}

/// A flood of request ids must be rejected at its budget, and must leave space for data.
pub fn request_ids_stay_within_their_budget_and_keep_no_data_out(runner: &Runner) {
    runner.for_each_seed(2, schedule);
}
