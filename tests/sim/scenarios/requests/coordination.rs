//! Compares transactions with a reference model, races `undo` against writers, and checks how
//! elections and outages affect the lifetime of a lease.

use crate::checks::Machine;
use crate::runner::Runner;
use crate::scenarios::histories::history;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{ActorLoad, NEWEST_VERSION, Params};
use paxos_ssh_client::LeaseId;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::request::Request;
use std::time::Duration;
use support::random::Random;

const SEEDS: u64 = 10;
const TTL: Duration = Duration::from_secs(20);
const LEASE: LeaseId = LeaseId(7);

/// The results of random transactions and watches must match the reference model. A single node
/// without faults is used, so that nearly all time is spent on transactions.
pub fn the_store_agrees_with_a_naive_model(runner: &Runner) {
    let coordination = ActorLoad { transaction_clients: 6, watchers: 3, ..ActorLoad::default() };
    let params = Params { coordination, ..Params::fault_free(1) };
    let total = runner.sum_stats(SEEDS, |seed, trace| history(seed, params.clone(), trace));
    println!("{:?}", total.coordination);
    assert!(total.coordination["transactions"] > 1_000 * total.seeds, "too few transactions ran");
}

/// Runs a simulation with random faults in which two clients undo the writes of two other clients.
fn run_with_undo_clients(seed: u64, trace: &Trace) -> Stats {
    let mut params = Params::draw(&mut Random::new(seed));
    params.coordination =
        ActorLoad { transaction_clients: 2, undo_clients: 2, ..params.coordination };
    history(seed, params, trace)
}

/// Runs the undo scenario for one seed, and panics on failure.
#[cfg(feature = "planted")]
pub fn undo_schedule(seed: u64, trace: &Trace) {
    run_with_undo_clients(seed, trace);
}

/// `undo` must never overwrite a concurrent write. The simulator's checks detect that, and this
/// function checks that the race occurred often enough.
pub fn undo_races_with_writers_and_overwrites_none(runner: &Runner) {
    let total = runner.sum_stats(5 * SEEDS, run_with_undo_clients);
    println!("{:?}", total.coordination);
    let count = |what| total.coordination.get(what).copied().unwrap_or(0);
    let has_raced = count("undone") > total.seeds && count("undo raced") > total.seeds;
    assert!(has_raced || total.seeds < SEEDS, "too few undos raced with a writer");
}

/// Starts three nodes and grants a lease that is never renewed. Also returns the time of the grant
/// request.
fn with_lease(seed: u64, trace: &Trace) -> (World, Duration) {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    let is_raised = |world: &mut World| {
        let mut stores = world.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
        stores.all(|store| store.cluster_version() == NEWEST_VERSION)
    };
    assert!(world.run(TTL, is_raised), "[liveness] the version is not raised");
    let (granted_at, grant) = (
        world.now(),
        Request::GrantLease { id: Some(LEASE), ttl_seconds: 20, note: String::new() },
    );
    let granted = world.send_request(NodeId(1), grant).wait(&mut world);
    assert!(matches!(granted, Ok(Ok(_))), "{granted:?}");
    world.run_for(Duration::from_millis(100));
    (world, granted_at)
}

/// Returns whether any store has dropped the lease. A restarted store that is still at an older
/// cluster version has not replayed the grant yet, and does not count.
fn has_lease_expired(world: &mut World) -> bool {
    let mut stores = world.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
    stores.any(|store| store.lease(LEASE).is_none() && store.cluster_version() == NEWEST_VERSION)
}

/// The leader crashes ten times. The lease must still expire less than 4 s after its TTL.
pub fn ten_elections_do_not_reset_a_lease(runner: &Runner) {
    let lifetimes = runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, granted_at) = with_lease(seed, trace);
        for _ in 0..10 {
            assert!(world.run(world.now() + TTL, |world| world.common_leader().is_some()));
            let leader: Machine = world.newest_leader().expect("a leader was elected");
            world.crash_for(leader, 700_000);
            world.run_for(Duration::from_millis(1_500));
        }
        world.run(granted_at + 2 * TTL, has_lease_expired);
        world.now() - granted_at
    });
    println!("a lease of {TTL:?} lived {lifetimes:?}");
    let is_in_time = |lifetime: &Duration| (TTL..TTL + Duration::from_secs(4)).contains(lifetime);
    assert!(lifetimes.iter().all(is_in_time), "[leases] the lease lived {lifetimes:?}");
}

/// The quorum is lost for a minute. Excluding that outage, the lease must last for its TTL, give or
/// take 4 s.
pub fn an_outage_takes_little_from_a_lease(runner: &Runner) {
    const OUTAGE: Duration = Duration::from_secs(60);
    let lifetimes = runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, granted_at) = with_lease(seed, trace);
        for node in [1, 2] {
            world.crash_for(NodeId(node), OUTAGE.as_micros() as u64);
        }
        world.run_for(OUTAGE + Duration::from_secs(1));
        world.run(granted_at + OUTAGE + 2 * TTL, has_lease_expired);
        world.now() - granted_at - OUTAGE
    });
    println!("a lease of {TTL:?} lived {lifetimes:?} excluding an outage of {OUTAGE:?}");
    let tolerance = Duration::from_secs(4);
    assert!(
        lifetimes.iter().all(|lifetime| (TTL - tolerance..TTL + tolerance).contains(lifetime)),
        "[leases] {lifetimes:?}"
    );
}
