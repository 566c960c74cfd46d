//! No disk has enough free space for the next snapshot. This happens on all nodes at once, because
//! they hold the same data.
//!
//! A log cannot be truncated without a snapshot. Once their logs cannot grow, nodes must reject new
//! data, but must keep serving reads and deletions with the remaining space. When space is freed,
//! all requests must work again.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

const SEEDS: u64 = 10;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Large enough that a log segment holds only about a hundred values.
const VALUE_BYTES: usize = 500;

/// Snapshots are due after a few values.
const SNAPSHOT_AFTER: u64 = 2 * 1024;

/// The free space on each disk, which is too little for a snapshot.
const FREE_BYTES: usize = 1024;

/// Far more values than fit on the disk.
const VALUES_MAX: usize = 3_000;

/// The number of deletions per node. They use only a fraction of the space reserved for deletions.
const DELETIONS: usize = 8;

/// The deadline for nodes to accept data again after space is freed.
const RECOVERED_WITHIN: Duration = Duration::from_secs(5);

fn key(number: usize) -> Bytes {
    Bytes::from(format!("key{number}"))
}

fn put(number: usize) -> Operation {
    let value = Bytes::from(vec![number as u8; VALUE_BYTES]);
    Operation::put(key(number), value, Condition::Always)
}

/// Returns the problems listed in a node's status.
fn problems(world: &World, node: NodeId) -> String {
    world.status_at(node).expect("the node is running").why
}

/// Writes values to the nodes in turn until a write is rejected for lack of space. Returns the
/// number of values written.
fn fill_disks(world: &mut World) -> usize {
    for number in 0..VALUES_MAX {
        match world.write_at(NODES[number % NODES.len()], put(number)) {
            Ok(Outcome::Written { .. }) => {}
            Err(RequestError::NoSpace { .. }) => return number,
            other => panic!("[liveness] {other:?}: {:?}", world.statuses()),
        }
    }
    panic!("the disks are not full after {VALUES_MAX} values");
}

/// Runs the scenario for one seed, and panics on failure.
fn schedule(seed: u64, trace: &Trace) {
    let params = Params {
        snapshot_after: SNAPSHOT_AFTER,
        snapshot_chunk_bytes: 4 * 1024,
        ..Params::fault_free(3)
    };
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    // Write until the nodes have taken their first snapshots.
    let mut written = 0;
    while world.stats.snapshots < NODES.len() as u64 {
        let outcome = world.write_at(NODES[0], put(written));
        assert!(matches!(outcome, Ok(Outcome::Written { .. })), "{outcome:?}");
        written += 1;
    }
    NODES.iter().for_each(|id| world.nodes[id].disk.set_free_bytes(Some(FREE_BYTES)));
    let written = fill_disks(&mut world);
    assert!(written > 3 * DELETIONS, "{written} values are too few to delete some");
    // Every node must serve deletions and reads, reject new data, and report the reason.
    for (index, node) in NODES.into_iter().enumerate() {
        for number in 0..DELETIONS {
            let key = key(index * DELETIONS + number);
            let delete = Operation::delete(key, Condition::Always);
            let outcome = world.write_at(node, delete);
            assert!(matches!(outcome, Ok(Outcome::Deleted { .. })), "[space] {outcome:?}");
        }
        assert_eq!(world.read_at(node), Ok(()));
        let refused = world.write_at(node, put(written));
        assert!(matches!(refused, Err(RequestError::NoSpace { .. })), "[space] {refused:?}");
        let problems = problems(&world, node);
        assert!(problems.contains("was not written"), "{problems}");
        assert!(problems.contains("no data can be added"), "{problems}");
    }
    // Free the space. Writes and snapshots must work again.
    NODES.iter().for_each(|id| world.nodes[id].disk.set_free_bytes(None));
    let (before, deadline) = (world.stats.snapshots, world.now() + RECOVERED_WITHIN);
    let recovered = world.run(deadline, |world| {
        NODES.iter().all(|id| !problems(world, *id).contains("no data can be added"))
    });
    assert!(
        recovered,
        "[liveness] space is free, but the status is: {}",
        problems(&world, NODES[0])
    );
    for number in 0..VALUES_MAX {
        let outcome = world.write_at(NODES[number % NODES.len()], put(number));
        assert!(matches!(outcome, Ok(Outcome::Written { .. })), "[space] {outcome:?}");
        if world.stats.snapshots >= before + NODES.len() as u64 {
            return world.heal_and_check();
        }
    }
    panic!("[liveness] no snapshot is written although space is free");
}

/// Nodes with full disks must reject new data but accept deletions, and recover when space is
/// freed.
pub fn nodes_without_room_for_a_snapshot_take_deletions(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}
