//! Tests membership changes that race with another change, an election or a read. A change takes
//! only a few round trips, so random faults rarely hit it.

use crate::runner::Runner;
use crate::scenarios::members::voters::{name, params};
use crate::scenarios::requests::lost_proposal::{
    FOREVER_MICROS, MOMENT, Reader, read, rest, write,
};
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NEWEST_VERSION, NodeRoles, Params};
use bytes::Bytes;
use paxos_ssh::paxos::ballot::NodeId;
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::paxos::replica::Replica;
use std::time::Duration;

/// Enough for an election and a change.
const SETTLED: Duration = Duration::from_secs(5);

fn replica(world: &World, id: NodeId) -> &Replica<Bytes> {
    world.nodes[&id].driver.as_ref().and_then(|driver| driver.replica()).expect("it runs")
}

fn wait(world: &mut World, what: &str, is_done: impl FnMut(&mut World) -> bool) {
    let until = world.now() + SETTLED;
    assert!(world.run(until, is_done), "[liveness] {what}: {:?}", world.statuses());
}

fn others(world: &World, of: NodeId) -> Vec<NodeId> {
    world.nodes.keys().copied().filter(|id| *id != of).collect()
}

fn proposes_no_more(id: NodeId) -> MemberChange {
    MemberChange::Demote { name: name(id), to: RoleSet { proposer: false, ..RoleSet::ALL } }
}

/// Runs until a node other than `of` becomes the leader, and returns that node.
fn successor(world: &mut World, of: NodeId) -> NodeId {
    wait(world, "no other leader", |world| world.newest_leader().is_some_and(|id| id != of));
    world.newest_leader().expect("it leads")
}

/// Requests a change, and runs until the leader learns that the change is chosen.
fn begin_change(world: &mut World, leader: NodeId, change: MemberChange) {
    world.request_change(leader, change);
    wait(world, "no change", |world| replica(world, leader).configurations().newest().number.0 > 1);
}

/// Two successive leaders each propose a change to the same configuration, and then fail. The third
/// leader recovers both changes. Only the change in the lower slot may take effect.
fn an_overtaken_change_has_no_effect(seed: u64, version: u16, trace: &Trace) {
    let mut world = World::new(seed, Params { version, ..params(&[]) }, trace);
    let first = world.run_until_version_raised();
    write(&mut world, first, 0);
    rest(&mut world, MOMENT);
    world.isolate(first, FOREVER_MICROS);
    // These writes push the first leader's change into a slot after the second leader's no-op and
    // change.
    (1..=2).for_each(|number| write(&mut world, first, number));
    rest(&mut world, MOMENT);
    world.request_change(first, MemberChange::Quorums { phase1: 3, phase2: 1 });

    let second = successor(&mut world, first);
    rest(&mut world, MOMENT);
    others(&world, second).into_iter().for_each(|other| world.network.cut((other, second)));
    world.request_change(second, proposes_no_more(first));
    rest(&mut world, MOMENT);
    world.crash_for(second, FOREVER_MICROS);
    world.network.heal();
    rest(&mut world, SETTLED);

    for id in others(&world, second) {
        for when in ["as it runs", "by its log"] {
            let newest = replica(&world, id).configurations().newest();
            let found = (newest.number.0, newest.quorums().phase1());
            assert!(found == (2, 2), "[members] {id}, {when}, has {newest:?}");
            world.crash(id);
            world.start(id);
        }
    }
}

fn a_second_change_waits_for_the_first(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, params(&[]), trace);
    let leader = world.run_until_version_raised();
    let followers = others(&world, leader);
    begin_change(&mut world, leader, proposes_no_more(followers[0]));
    world.request_change(leader, proposes_no_more(followers[1]));
    rest(&mut world, SETTLED);
    assert_eq!(world.checks.members.newest().1.number.0, 2, "[members] the second one is refused");
}

/// A new leader must not propose a change until its first no-op is chosen, because it cannot know
/// whether another change is in progress.
fn a_change_waits_for_the_first_noop(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, params(&[]), trace);
    let lost = world.run_until_version_raised();
    world.crash_for(lost, FOREVER_MICROS);
    let leader = successor(&mut world, lost);
    world.request_change(leader, proposes_no_more(lost));
    assert!(!replica(&world, leader).is_changing(), "[members] a change before the first no-op");
    wait(&mut world, "no change", |world| world.checks.members.newest().1.number.0 == 2);
}

/// A leader must not serve reads with the old quorums after they have changed. Under the old
/// quorums, the leader can confirm a read alone. Under the new quorums, the other nodes can elect a
/// leader without it. An extra learner counts the votes that complete the change, and informs those
/// nodes.
fn a_read_waits_for_the_next_ballot(seed: u64, trace: &Trace) {
    let params =
        Params { phase1: 3, phase2: 1, batch_max_micros: 0, ..params(&[NodeRoles::LEARNER]) };
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    rest(&mut world, MOMENT);
    world.disk_hangs_until.insert(leader, (world.now() + SETTLED).as_micros() as u64);
    begin_change(&mut world, leader, MemberChange::Quorums { phase1: 2, phase2: 2 });
    world.isolate(leader, FOREVER_MICROS);
    let next = successor(&mut world, leader);
    let revision =
        |world: &World| world.nodes[&next].driver.as_ref()?.store().map(|s| s.revision());
    write(&mut world, next, 0);
    wait(&mut world, "nothing is written", |world| revision(world) > Some(0));

    // Read just before the old leader's disk recovers, at which point the leader applies everything
    // that it proposed.
    let left =
        Duration::from_micros(world.disk_hangs_until[&leader]).saturating_sub(world.now() + MOMENT);
    rest(&mut world, left);
    let answer = read(&mut world, leader, Reader::Own);
    rest(&mut world, SETTLED);
    let told = answer.lock().unwrap().take();
    assert!(told != Some(Ok(())), "[acknowledged] {leader} serves a read without the last write");
}

/// Runs every case for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    // Also test version 3. Later versions ignore an old leader's late entry anyway, so they do not
    // exercise the check of the configuration number.
    for version in [3, NEWEST_VERSION] {
        an_overtaken_change_has_no_effect(seed, version, trace);
    }
    a_second_change_waits_for_the_first(seed, trace);
    a_change_waits_for_the_first_noop(seed, trace);
    a_read_waits_for_the_next_ballot(seed, trace);
}

pub fn changes_of_members_meet_other_changes_leaders_and_reads(runner: &Runner) {
    const SEEDS: u64 = 10;
    runner.for_each_seed(SEEDS, schedule);
}
