//! Tests that the checks' reference list of changes is complete, even if the stores compact changes
//! before the checks have seen them.

use crate::checks::coordination::Coordination;
use crate::checks::coordination::replay::Replay;
use crate::runner::Runner;
use crate::stats::Stats;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{ActorLoad, NEWEST_VERSION, Params};
use paxos_ssh_client::{Attach, Op, Txn};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::store::request::{Request, Response};
use std::time::Duration;
use support::random::Random;

const SEEDS: u64 = 10;
const NODE: NodeId = NodeId(1);

/// Shows the world's log to new checks, through a store that applies it in large steps. A step
/// ends after each slot for which `ends_step` returns true, and after the last slot.
fn observe_in_steps(world: &World, mut ends_step: impl FnMut() -> bool) -> Coordination {
    let mut checks = Coordination::new(&world.params);
    let mut node = Replay::default();
    for (slot, entry) in (1..).zip(&world.checks.coordination.borrow().replay.entries) {
        checks.replay.record_learned(Slot(slot), entry);
        node.record_learned(Slot(slot), entry);
    }
    let last = Slot(node.entries.len() as u64);
    while let Some(store) = node.apply_next(last) {
        if store.applied() == last || ends_step() {
            checks.observe_store(store, 0);
        }
    }
    checks
}

/// Runs a transaction with one operation, and returns its revision.
fn write(world: &mut World, operation: Op) -> u64 {
    match world.send_request(NODE, Request::txn(Txn::of(vec![operation]))).wait(world) {
        Ok(Ok(Response::Txn(result))) => result.revision,
        other => panic!("the write failed: {other:?}"),
    }
}

/// A store applies a put, the deletion of its key and a compaction in a single step. The put's
/// client may get its response afterwards, so the checks must still know the row.
pub fn a_change_is_known_although_it_was_compacted_in_the_same_step() {
    const KEY: &str = "x/key";
    let mut world = World::new(0, Params::fault_free(1), &Trace::off());
    let is_raised = |world: &mut World| {
        world.nodes[&NODE].store().is_some_and(|store| store.cluster_version() == NEWEST_VERSION)
    };
    assert!(world.run(Duration::from_secs(20), is_raised), "the version is not raised");

    let put_at = write(&mut world, Op::put_with(KEY, "value", Attach::Ttl(60)));
    let deleted_at = write(&mut world, Op::delete(KEY));
    let newest = write(&mut world, Op::put("x/other", "value"));
    let compacted = world.send_request(NODE, Request::Compact(newest)).wait(&mut world);
    assert!(matches!(compacted, Ok(Ok(_))), "{compacted:?}");
    world.run_for(Duration::from_secs(1));

    let change_log = observe_in_steps(&world, || false).change_log;
    let row = change_log.row_at(KEY.as_bytes(), put_at).expect("the put is missing");
    assert_eq!(row.value, "value");
    assert!(row.lease.is_some());
    assert_eq!(change_log.row_at(KEY.as_bytes(), deleted_at), None);
}

/// Clients write, hold leases and compact. The reference list must be the same whether the checks
/// see the node's own store, or one that applies the same log in large steps.
pub fn the_list_of_changes_does_not_depend_on_the_steps(runner: &Runner) {
    let coordination = ActorLoad {
        transaction_clients: 2,
        replaying_watchers: 1,
        lease_holders: 1,
        ttl_writers: 1,
        ..ActorLoad::default()
    };
    let params = Params { coordination, ..Params::fault_free(1) };
    let total = runner.sum_stats(SEEDS, |seed, trace| {
        let mut world = World::new(seed, params.clone(), trace);
        world.run_faults();
        world.heal_and_check();

        let mut random = Random::new(seed);
        let in_steps = observe_in_steps(&world, || random.per_mille(5));
        let expected = &world.checks.coordination.borrow().change_log;
        assert_eq!(in_steps.change_log.revision, expected.revision);
        for revision in 1..=expected.revision {
            let changes = in_steps.change_log.changes.get(&revision);
            assert_eq!(changes, expected.changes.get(&revision), "at revision {revision}");
        }
        Stats { seeds: 1, coordination: in_steps.counts, ..Stats::default() }
    });
    assert!(total.coordination["replays of the log"] >= total.seeds, "too few changes were missed");
}
