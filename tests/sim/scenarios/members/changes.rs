//! Tests membership changes that race with another change, an election or a read. A change takes
//! only a few round trips, so random faults rarely hit it. Configurations are numbered from 1, and
//! each change adds one. `MOMENT` is enough time for a round trip, but not for a retransmission.

use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::scenarios::elections::storms::genesis;
use crate::scenarios::members::voters::{membership_params, node_name};
use crate::scenarios::requests::lost_proposal::{MOMENT, ReadKind, start_read, start_write};
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{Incarnation, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber};
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::replica::{Replica, Start};
use paxos_ssh_core::paxos::timing::Timing;
use std::sync::Arc;
use std::time::Duration;

/// Enough for an election and a change.
const SETTLE_TIME: Duration = Duration::from_secs(5);

fn replica(world: &World, id: NodeId) -> &Replica<Bytes> {
    world.nodes[&id]
        .driver
        .as_ref()
        .and_then(|driver| driver.replica())
        .expect("the node is running")
}

/// Runs until `is_done`. Panics with the message `failure` after `SETTLE_TIME`.
fn wait_until(world: &mut World, failure: &str, is_done: impl FnMut(&mut World) -> bool) {
    let until = world.now() + SETTLE_TIME;
    assert!(world.run(until, is_done), "[liveness] {failure}: {:?}", world.statuses());
}

/// Returns all nodes except `node`.
fn others(world: &World, node: NodeId) -> Vec<NodeId> {
    world.nodes.keys().copied().filter(|id| *id != node).collect()
}

fn remove_proposer_role(id: NodeId) -> MemberChange {
    MemberChange::Demote { name: node_name(id), to: RoleSet { proposer: false, ..RoleSet::ALL } }
}

/// Runs until a node other than `node` becomes the leader, and returns that node.
fn wait_for_new_leader(world: &mut World, node: NodeId) -> NodeId {
    wait_until(world, "no new leader was elected", |world| {
        world.newest_leader().is_some_and(|id| id != node)
    });
    world.newest_leader().expect("a leader was elected")
}

/// Requests a change, and runs until the leader learns that the change is chosen.
fn begin_change(world: &mut World, leader: NodeId, change: MemberChange) {
    world.request_change(leader, change);
    wait_until(world, "the change was not chosen", |world| {
        replica(world, leader).configurations().newest().number.0 > 1
    });
}

/// Two successive leaders each propose a change to the same configuration, and then fail. The third
/// leader recovers both changes. Only the change in the lower slot may take effect.
fn an_overtaken_change_has_no_effect(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, membership_params(&[]), trace);
    let first = world.run_until_version_raised();
    // A first write opens the leader's session, so that later writes are proposed at once.
    start_write(&mut world, first, 0);
    world.run_for(MOMENT);
    world.isolate(first, FOREVER_MICROS);
    // These writes push the first leader's change into a slot after the second leader's no-op and
    // change.
    (1..=2).for_each(|number| start_write(&mut world, first, number));
    world.run_for(MOMENT);
    world.request_change(first, MemberChange::Quorums { phase1: 3, phase2: 1 });

    let second = wait_for_new_leader(&mut world, first);
    world.run_for(MOMENT);
    // The second leader's proposals get out, but no votes return to it.
    others(&world, second).into_iter().for_each(|other| world.network.cut((other, second)));
    world.request_change(second, remove_proposer_role(first));
    world.run_for(MOMENT);
    world.crash_for(second, FOREVER_MICROS);
    world.network.heal();
    world.run_for(SETTLE_TIME);

    // Only the second leader's change may count: configuration 2, with the quorums unchanged.
    for id in others(&world, second) {
        for when in ["before a restart", "after a restart"] {
            let newest = replica(&world, id).configurations().newest();
            let number_and_quorum = (newest.number.0, newest.quorums().phase1());
            assert!(number_and_quorum == (2, 2), "[members] {id}, {when}, has {newest:?}");
            world.crash(id);
            world.start(id);
        }
    }
}

/// The leader must reject a change while an earlier change is chosen but not yet in effect.
fn a_second_change_waits_for_the_first(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, membership_params(&[]), trace);
    let leader = world.run_until_version_raised();
    let followers = others(&world, leader);
    begin_change(&mut world, leader, remove_proposer_role(followers[0]));
    world.request_change(leader, remove_proposer_role(followers[1]));
    world.run_for(SETTLE_TIME);
    assert_eq!(
        world.checks.members.newest().1.number.0,
        2,
        "[members] the second change was accepted"
    );
}

/// A new leader must not propose a change until its first no-op is chosen, because it cannot know
/// whether another change is in progress.
fn a_change_waits_for_the_first_noop(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, membership_params(&[]), trace);
    let old_leader = world.run_until_version_raised();
    world.crash_for(old_leader, FOREVER_MICROS);
    let leader = wait_for_new_leader(&mut world, old_leader);
    world.request_change(leader, remove_proposer_role(old_leader));
    assert!(
        !replica(&world, leader).is_changing(),
        "[members] the change preceded the first no-op"
    );
    wait_until(&mut world, "the change was not chosen", |world| {
        world.checks.members.newest().1.number.0 == 2
    });
}

/// A leader must not serve reads with the old quorums after they have changed. Under the old
/// quorums, the leader can confirm a read alone. Under the new quorums, the other nodes can elect a
/// leader without it. An extra learner counts the votes that complete the change, and informs those
/// nodes.
fn a_read_waits_for_the_next_ballot(seed: u64, trace: &Trace) {
    let params = Params {
        phase1: 3,
        phase2: 1,
        batch_max_micros: 0,
        ..membership_params(&[NodeRoles::LEARNER])
    };
    let mut world = World::new(seed, params, trace);
    let leader = world.run_until_version_raised();
    world.run_for(MOMENT);
    // Fix the order at the learner: the change, its votes, the no-ops, and their votes.
    world.params.slow_disks.extend((1..=3).map(|id| (id, 4_000)));
    world.network.set_extra_delay((leader, NodeId(4)), 1_000);
    // The leader's disk hangs, so the change is chosen by the votes of other acceptors.
    world.disk_hangs_until.insert(leader, (world.now() + SETTLE_TIME).as_micros() as u64);
    begin_change(&mut world, leader, MemberChange::Quorums { phase1: 2, phase2: 2 });
    // The no-ops that complete the change get out, but the leader sees no votes for them.
    others(&world, leader).into_iter().for_each(|other| world.network.cut((other, leader)));
    world.run_for(MOMENT);
    world.isolate(leader, FOREVER_MICROS);
    let next = wait_for_new_leader(&mut world, leader);
    let revision =
        |world: &World| world.nodes[&next].driver.as_ref()?.store().map(|s| s.revision());
    start_write(&mut world, next, 0);
    wait_until(&mut world, "the write was not applied", |world| revision(world) > Some(0));

    // Read just before the old leader's disk recovers, at which point the leader applies everything
    // that it proposed.
    let remaining =
        Duration::from_micros(world.disk_hangs_until[&leader]).saturating_sub(world.now() + MOMENT);
    world.run_for(remaining);
    let pending = start_read(&mut world, leader, ReadKind::Local);
    world.run_for(SETTLE_TIME);
    let response = pending.take();
    assert!(
        response != Some(Ok(())),
        "[acknowledged] {leader} serves a read without the last write"
    );
}

/// Replays the same two changes from a log of cluster version 3. Its entries have no marks, which
/// would make the late entry void, so only the configuration's number shows that it was overtaken.
fn an_overtaken_change_in_an_old_log_has_no_effect(seed: u64) {
    let genesis = genesis(3);
    let change = |phase1, phase2| {
        let quorums = QuorumSystem::flexible(3, phase1, phase2).unwrap();
        let members = genesis.configuration.members().clone();
        Configuration::new(ConfigurationNumber(2), members, quorums).unwrap()
    };
    let first = change(3, 1);
    let overtaken = change(1, 3);
    let mut recovered = Recovered::<Bytes>::default();
    recovered.replay(Record::Genesis { genesis, generation: Some(VoterGeneration(1)) }).unwrap();
    for (slot, configuration) in [(Slot(1), first.clone()), (Slot(2), overtaken)] {
        let entry = Entry { payload: Payload::Configuration(configuration), ..Entry::noop() };
        recovered.replay(Record::Learned { slot, entry: Arc::new(entry) }).unwrap();
        recovered.replay(Record::Chosen(slot)).unwrap();
    }
    let timing = Timing { heartbeat: 5, election: 25, request: 12 };
    let start = Start { id: NodeId(1), incarnation: Incarnation(1), seed, timing, recovered };
    let replica = Replica::new(start).unwrap();
    assert_eq!(replica.configurations().newest(), &first, "the overtaken change took effect");
}

/// Runs every case for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    an_overtaken_change_has_no_effect(seed, trace);
    an_overtaken_change_in_an_old_log_has_no_effect(seed);
    a_second_change_waits_for_the_first(seed, trace);
    a_change_waits_for_the_first_noop(seed, trace);
    a_read_waits_for_the_next_ballot(seed, trace);
}

/// Membership changes must take effect one at a time, and must never cause a stale read.
pub fn changes_of_members_meet_other_changes_leaders_and_reads(runner: &Runner) {
    const SEEDS: u64 = 10;
    runner.for_each_seed(SEEDS, schedule);
}
