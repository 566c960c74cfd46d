//! Compares transactions with a reference model, races `undo` against writers, and checks how
//! elections and outages affect the lifetime of a lease.

use crate::checks::Machine;
use crate::runner::Runner;
use crate::scenarios::histories::history;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::COORDINATION_VERSION;
use crate::world::params::{ActorLoad, NEWEST_VERSION, Params};
use paxos_ssh::client::LeaseId;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::request::Request;
use std::time::Duration;
use support::random::Random;

const SEEDS: u64 = 10;
const TTL: Duration = Duration::from_secs(20);
const LEASE: LeaseId = LeaseId(7);

/// Uses a single node without faults, so that nearly all time is spent on random transactions.
pub fn the_store_agrees_with_a_naive_model(runner: &Runner) {
    let coordination = ActorLoad { transaction_clients: 6, watchers: 3, ..ActorLoad::default() };
    let params = Params { coordination, ..Params::fault_free(1) };
    let total = runner.sum_stats(SEEDS, |seed, trace| history(seed, params.clone(), trace));
    println!("{:?}", total.coordination);
    assert!(total.coordination["transactions"] > 1_000 * total.seeds, "few transactions");
}

/// Runs a simulation with random faults in which two clients undo the writes of two other clients.
fn with_undoers(seed: u64, trace: &Trace) -> Stats {
    // Skip older cluster versions, which do not support transactions.
    let mut random = Random::new(seed);
    let mut shapes = std::iter::repeat_with(|| Params::draw(&mut random));
    let mut params = shapes.find(|params| params.version >= COORDINATION_VERSION).unwrap();
    params.coordination =
        ActorLoad { transaction_clients: 2, undo_clients: 2, ..params.coordination };
    history(seed, params, trace)
}

#[cfg(feature = "planted")]
pub fn undo_schedule(seed: u64, trace: &Trace) {
    with_undoers(seed, trace);
}

pub fn undo_races_with_writers_and_overwrites_none(runner: &Runner) {
    let total = runner.sum_stats(5 * SEEDS, with_undoers);
    println!("{:?}", total.coordination);
    let count = |what| total.coordination.get(what).copied().unwrap_or(0);
    let has_raced = count("undone") > total.seeds && count("undo raced") > total.seeds;
    assert!(has_raced || total.seeds < SEEDS, "hardly an undo has met a writer");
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
    let (asked, grant) = (
        world.now(),
        Request::GrantLease { id: Some(LEASE), ttl_seconds: 20, note: String::new() },
    );
    let granted = world.send_request(NodeId(1), grant).wait(&mut world);
    assert!(matches!(granted, Ok(Ok(_))), "{granted:?}");
    world.run_for(Duration::from_millis(100));
    (world, asked)
}

fn is_gone(world: &mut World) -> bool {
    let mut stores = world.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
    stores.any(|store| store.lease(LEASE).is_none() && store.cluster_version() == NEWEST_VERSION)
}

pub fn ten_elections_do_not_reset_a_lease(runner: &Runner) {
    let lived = runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, asked) = with_lease(seed, trace);
        for _ in 0..10 {
            assert!(world.run(world.now() + TTL, |world| world.common_leader().is_some()));
            let leader: Machine = world.newest_leader().expect("it was just seen");
            world.crash_for(leader, 700_000);
            world.run_for(Duration::from_millis(1_500));
        }
        world.run(asked + 2 * TTL, is_gone);
        world.now() - asked
    });
    println!("a lease of {TTL:?} lived {lived:?}");
    let is_in_time = |lived: &Duration| (TTL..TTL + Duration::from_secs(4)).contains(lived);
    assert!(lived.iter().all(is_in_time), "[leases] it lived {lived:?}");
}

pub fn an_outage_takes_little_from_a_lease(runner: &Runner) {
    const OUTAGE: Duration = Duration::from_secs(60);
    let lived = runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, asked) = with_lease(seed, trace);
        for node in [1, 2] {
            world.crash_for(NodeId(node), OUTAGE.as_micros() as u64);
        }
        world.run_for(OUTAGE + Duration::from_secs(1));
        world.run(asked + OUTAGE + 2 * TTL, is_gone);
        world.now() - asked - OUTAGE
    });
    println!("a lease of {TTL:?} lived {lived:?} beside an outage of {OUTAGE:?}");
    let four = Duration::from_secs(4);
    assert!(lived.iter().all(|it| (TTL - four..TTL + four).contains(it)), "[leases] {lived:?}");
}
