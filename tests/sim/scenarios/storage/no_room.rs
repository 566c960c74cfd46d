//! Disks without room for the next snapshot, at all nodes at once, since all hold the same data.
//!
//! Without a snapshot no log gets shorter. So nodes take no more data once their logs cannot grow,
//! and reads and deletions go on in what is left. When there is room again, everything does.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::Shape;
use bytes::Bytes;
use paxos_ssh::internal::node::RequestError;
use paxos_ssh::internal::store::Operation;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::outcome::Outcome;
use std::time::Duration;

const SEEDS: u64 = 10;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Large enough that a segment of the log holds a hundred at most.
const VALUE_BYTES: usize = 500;

/// Snapshots are due after a few values.
const SNAPSHOT_AFTER: u64 = 2 * 1024;

/// Room for less than a snapshot.
const ROOM: usize = 1024;

/// Far more values than there is room for.
const VALUES_MAX: usize = 3_000;

/// Deletions at each node: a fraction of what is kept for them.
const DELETIONS: usize = 8;

/// Longer than any request takes.
const PATIENCE: Duration = Duration::from_secs(5);

fn key(number: usize) -> Bytes {
    Bytes::from(format!("key{number}"))
}

fn put(number: usize) -> Operation {
    let value = Bytes::from(vec![number as u8; VALUE_BYTES]);
    Operation::put(key(number), value, Condition::Always)
}

/// What a node says that is wrong.
fn why(world: &World, at: NodeId) -> String {
    world.status_at(at).expect("it runs").why
}

/// Writes values, each at the next node, until one is refused for want of space. Answers how many
/// were written.
fn fill(world: &mut World) -> usize {
    for number in 0..VALUES_MAX {
        match world.write_at(NODES[number % NODES.len()], put(number)) {
            Ok(Outcome::Written { .. }) => {}
            Err(RequestError::NoSpace { .. }) => return number,
            other => panic!("[liveness] {other:?}: {:?}", world.statuses()),
        }
    }
    panic!("{VALUES_MAX} values found room");
}

fn schedule(seed: u64, tape: &Tape) {
    let shape = Shape { snapshot_after: SNAPSHOT_AFTER, part_bytes: 4 * 1024, ..Shape::calm(3) };
    let mut world = World::new(seed, shape, tape);
    world.run_until_stable_leader();
    let mut written = 0;
    while world.stats.snapshots < NODES.len() as u64 {
        let outcome = world.write_at(NODES[0], put(written));
        assert!(matches!(outcome, Ok(Outcome::Written { .. })), "{outcome:?}");
        written += 1;
    }
    NODES.iter().for_each(|id| world.nodes[id].disk.set_room(Some(ROOM)));
    let written = fill(&mut world);
    assert!(written > 3 * DELETIONS, "{written} values are too few to delete some");
    for (at, node) in NODES.into_iter().enumerate() {
        for number in 0..DELETIONS {
            let key = key(at * DELETIONS + number);
            let delete = Operation::delete(key, Condition::Always);
            let outcome = world.write_at(node, delete);
            assert!(matches!(outcome, Ok(Outcome::Deleted { .. })), "[space] {outcome:?}");
        }
        assert_eq!(world.read_at(node), Ok(()));
        let refused = world.write_at(node, put(written));
        assert!(matches!(refused, Err(RequestError::NoSpace { .. })), "[space] {refused:?}");
        let why = why(&world, node);
        assert!(why.contains("was not written") && why.contains("no data can be added"), "{why}");
    }
    NODES.iter().for_each(|id| world.nodes[id].disk.set_room(None));
    let (before, bound) = (world.stats.snapshots, world.now() + PATIENCE);
    let recovered = world.run(bound, |world| {
        NODES.iter().all(|id| !why(world, *id).contains("no data can be added"))
    });
    assert!(recovered, "[liveness] there is room, and {}", why(&world, NODES[0]));
    for number in 0..VALUES_MAX {
        let outcome = world.write_at(NODES[number % NODES.len()], put(number));
        assert!(matches!(outcome, Ok(Outcome::Written { .. })), "[space] {outcome:?}");
        if world.stats.snapshots >= before + NODES.len() as u64 {
            return world.heal_and_check();
        }
    }
    panic!("[liveness] no snapshot is written although there is room");
}

pub fn nodes_without_room_for_a_snapshot_take_deletions(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}
