//! Restores an old copy of an acceptor's disk while the *witness*, the only other node that has the
//! latest writes, is down. No peer then remembers the lost votes, so none can fence the acceptor.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::disk::SimDisk;
use crate::world::node::BOOT_WAIT;
use crate::world::node::snapshots::SET_ASIDE;
use crate::world::old_members::OLD_MEMBERS;
use crate::world::params::{FEW_CHECKSUMS, NodeRoles, Params};
use crate::world::requests::put;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use paxos_ssh_server::formats::peer::member_call::MemberMessage;
use paxos_ssh_server::node::state::events::Event;
use std::time::Duration;

const SEEDS: u64 = 30;
const FORKS_PER_SEED: u64 = 12;

const WITNESS: NodeId = NodeId(1);
const RESTORED: NodeId = NodeId(2);
const LAGGARD: NodeId = NodeId(3);

/// Long enough for the running nodes to elect a leader and choose a value, if they may.
const OBSERVATION: Duration = Duration::from_secs(1);

fn stop(world: &mut World, machine: NodeId) {
    world.kill(machine);
    world.nodes[&machine].disk.cut_power();
}

/// A copy of a disk, and the records that the checks expect on it.
type Backup = (SimDisk, Vec<Record<Bytes>>);

fn back_up(world: &World, machine: NodeId) -> Backup {
    (world.nodes[&machine].disk.backup(), world.checks.durability.backup(machine))
}

fn start_from(world: &mut World, machine: NodeId, (disk, records): Backup, risk: RollbackRisk) {
    world.damage.force_silent_loss(machine);
    world.checks.promises.remember_lost_promise(machine);
    world.nodes[&machine].disk.swap(&disk);
    world.checks.durability.restore_backup(machine, records);
    world.nodes.get_mut(&machine).unwrap().doubts.risk = Some(risk);
    assert!(world.start(machine));
}

/// Cuts all links except those among the `connected` machines.
fn connect_only(world: &mut World, connected: &[NodeId]) {
    world.network.heal();
    for from in world.machines() {
        for to in world.peers_of(from) {
            if !connected.contains(&from) || !connected.contains(&to) {
                world.network.cut((from, to));
            }
        }
    }
}

fn is_waiting(world: &World, machine: NodeId) -> bool {
    world.nodes[&machine].replica().is_some_and(|replica| replica.waits_for().is_some())
}

fn can_write(world: &mut World, at: NodeId) -> bool {
    let write = world.send_write(at, put("later", ""), None, OBSERVATION);
    write.wait(world).is_ok()
}

fn assert_has_write(world: &mut World, at: NodeId) {
    assert!(world.read_at(at).is_ok(), "[liveness] {at} serves no read: {:?}", world.statuses());
    let found = world.nodes[&at].store().and_then(|store| store.view().get(b"acknowledged"));
    assert!(found.is_some(), "[acknowledged] {at} lacks a write that was acknowledged");
}

/// Lets the witness and the restored node acknowledge a write that the backup lacks. Then cuts the
/// power, and starts the restored node and the laggard.
fn restore(seed: u64, risk: RollbackRisk, trace: &Trace) -> World {
    let mut world = World::new(seed, Params::fault_free(3), trace);
    world.run_until_stable_leader();
    stop(&mut world, LAGGARD);
    let backup = back_up(&world, RESTORED);
    world.write_at(WITNESS, put("acknowledged", "")).expect("two of three nodes are a quorum");
    // In half of the seeds the witness has recorded the write as chosen, and else only its vote.
    world.run_for(Duration::from_secs(2 * (seed % 2)));
    stop(&mut world, WITNESS);
    stop(&mut world, RESTORED);
    world.run_for(Duration::from_millis(50));
    start_from(&mut world, RESTORED, backup, risk);
    assert!(world.start(LAGGARD));
    world
}

/// Starts the witness, and stops it again as soon as the wait has ended. The other two nodes must
/// then have the write.
fn lend_witness(world: &mut World) {
    assert!(world.start(WITNESS));
    let has_ended = world.run(world.now() + OBSERVATION, |world| !is_waiting(world, RESTORED));
    assert!(has_ended, "[liveness] the wait outlasts the reports: {:?}", world.statuses());
    stop(world, WITNESS);
    assert_has_write(world, LAGGARD);
    assert_has_write(world, RESTORED);
}

pub fn a_copy_waits(seed: u64, trace: &Trace) {
    let mut world = restore(seed, RollbackRisk::Copy, trace);
    world.run_for(2 * BOOT_WAIT);
    // A restart does not end the wait.
    stop(&mut world, RESTORED);
    assert!(world.start(RESTORED));
    assert!(!can_write(&mut world, LAGGARD), "[fence] an unchecked copy has voted");
    let status = world.status_at(RESTORED).expect("the node is running");
    assert_eq!(status.voteless, ["node2"]);
    lend_witness(&mut world);
    // The result of the check outlasts a restart.
    world.run_for(OBSERVATION);
    stop(&mut world, RESTORED);
    assert!(world.start(RESTORED) && !is_waiting(&world, RESTORED));
}

pub fn a_copy_waits_for_the_witness_and_adopts_its_state(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_copy_waits);
}

/// A waiting copy is told to become a new voter, which ends its wait. The power fails before the
/// new identity is durable, so the node may restart as the old voter. It must then wait again.
pub fn a_copy_waits_again_if_its_new_identity_is_lost(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let mut world = restore(seed, RollbackRisk::Copy, trace);
        world.run_for(OBSERVATION);
        world.deliver_event(RESTORED, Event::Members(LAGGARD, MemberMessage::BecomeVoter));
        assert!(!is_waiting(&world, RESTORED), "a new voter has nothing to wait for");
        stop(&mut world, RESTORED);
        assert!(world.start(RESTORED));
        assert!(!can_write(&mut world, LAGGARD), "[fence] an unchecked copy has voted");
        assert!(world.start(WITNESS));
        world.run_for(2 * OBSERVATION);
        assert_has_write(&mut world, RESTORED);
    });
}

pub fn a_rebooted_node_waits_for_a_witness_that_returns_soon(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let mut world = restore(seed, RollbackRisk::Boot, trace);
        assert!(!can_write(&mut world, LAGGARD), "[fence] a rebooted node has voted at once");
        lend_witness(&mut world);
    });
}

/// After a power cut from which one host does not return, the other two must recover by themselves.
/// If their directories were copied, they need an operator.
pub fn a_missing_host_delays_a_boot_and_blocks_a_copy(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let risk = if seed.is_multiple_of(2) { RollbackRisk::Boot } else { RollbackRisk::Copy };
        let mut world = World::new(seed, Params::fault_free(3), trace);
        world.run_until_stable_leader();
        world.write_at(WITNESS, put("acknowledged", "")).expect("all nodes are running");
        world.machines().into_iter().for_each(|machine| stop(&mut world, machine));
        for machine in [RESTORED, LAGGARD] {
            world.nodes.get_mut(&machine).unwrap().doubts.risk = Some(risk);
            assert!(world.start(machine));
        }
        world.run_for(BOOT_WAIT + OBSERVATION);
        assert_eq!(can_write(&mut world, LAGGARD), risk == RollbackRisk::Boot);
        for machine in [RESTORED, LAGGARD] {
            world.deliver_event(machine, Event::AcceptLog(Box::new(|_| ())));
        }
        assert_has_write(&mut world, LAGGARD);
    });
}

/// The leader of five nodes is paused while it holds two votes: its own, and one that the restored
/// node then loses. No other node has voted, so their reports show nothing. When the leader
/// resumes, it must not get a third vote, or the other three nodes could choose another value.
pub fn a_forming_quorum(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params::fault_free(5), trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let followers = world.peers_of(leader);
    let (restored, late_voter) = (followers[0], followers[1]);
    let backup = back_up(&world, restored);
    connect_only(&mut world, &[leader, restored]);
    let _write = world.send_write(leader, put("forming", ""), None, OBSERVATION);
    world.run_for(Duration::from_millis(10));
    world.pause(leader);
    stop(&mut world, restored);
    connect_only(&mut world, &followers);
    start_from(&mut world, restored, backup, RollbackRisk::Copy);
    let has_ended = world.run(world.now() + OBSERVATION, |world| !is_waiting(world, restored));
    assert!(has_ended, "[liveness] the wait outlasts the reports: {:?}", world.statuses());
    connect_only(&mut world, &[leader, late_voter]);
    world.resume(leader);
    world.run_for(OBSERVATION);
    connect_only(&mut world, &[restored, followers[2], followers[3]]);
    world.run_for(2 * OBSERVATION);
    assert!(can_write(&mut world, restored), "[liveness] three of five nodes are a quorum");
}

pub fn a_quorum_that_was_forming_cannot_complete_with_a_lost_vote(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_forming_quorum);
}

/// Returns parameters with frequent snapshots. In half of the seeds, the nodes keep few checksums.
fn with_snapshots(seed: u64, sizes: [u64; 2]) -> Params {
    let params =
        Params { snapshot_after: 4 << 10, ..Params::fault_free(sizes[(seed % 2) as usize]) };
    if seed % 4 < 2 { params } else { Params { checksums_kept: FEW_CHECKSUMS, ..params } }
}

fn two_histories(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, with_snapshots(seed, [3, 5]), trace);
    world.run_until_version_raised();
    world.check_second_history();
    assert_eq!(world.stats.faults.get("second history"), Some(&1), "no second history arose");
}

/// Runs several forks, because only some have their snapshots where a given mistake shows.
pub fn several_forks(seed: u64, trace: &Trace) {
    for fork in 0..FORKS_PER_SEED {
        two_histories(seed.wrapping_mul(FORKS_PER_SEED).wrapping_add(fork), trace);
    }
}

pub fn only_one_of_two_histories_is_served(runner: &Runner) {
    runner.for_each_seed(SEEDS / 2, several_forks);
}

/// A cluster grows from one acceptor to three, or from three to five. Then a quorum of the old
/// acceptors is restored from before that.
pub fn old_members(seed: u64, trace: &Trace) {
    let mut params = Params { window: 16, ..with_snapshots(seed, [1, 3]) };
    params.roles.extend([NodeRoles::CLIENT; 2]);
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    world.check_old_members();
    assert_eq!(world.stats.faults.get(OLD_MEMBERS), Some(&1), "the cluster did not grow");
}

pub fn a_copy_from_before_the_cluster_grew_serves_nothing_old(runner: &Runner) {
    runner.for_each_seed(2 * SEEDS, old_members);
}

/// A node misses far more entries than its peers keep checksums for. It must catch up by itself,
/// also if the quorum needs it, and no node may report a second history.
pub fn a_long_absence(seed: u64, trace: &Trace) {
    let params = Params { checksums_kept: FEW_CHECKSUMS, ..with_snapshots(seed, [3, 3]) };
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    world.write_at(LAGGARD, put("before", "the absence")).expect("all nodes are running");
    world.run_for(2 * OBSERVATION);
    stop(&mut world, LAGGARD);
    for _ in 0..200 {
        world.write_at(WITNESS, put("acknowledged", "")).expect("two of three nodes are a quorum");
    }
    world.run_for(OBSERVATION);
    if seed.is_multiple_of(2) {
        stop(&mut world, RESTORED);
    }
    if seed % 4 < 2 {
        world.nodes.get_mut(&LAGGARD).unwrap().doubts.risk = Some(RollbackRisk::Boot);
    }
    assert!(world.start(LAGGARD));
    world.run_for(BOOT_WAIT);
    assert_has_write(&mut world, LAGGARD);
    assert_eq!(world.stats.faults.get(SET_ASIDE), Some(&1), "[histories] one copy is needed");
}

pub fn a_long_absence_is_no_second_history(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_long_absence);
}
