//! Checks that single faults and routine operations lose no data. The cases cover a learner that is
//! down when a witness wants to truncate its log, the removal of a learner, memory corruption, and
//! damaged files.
//!
//! A *witness* is an acceptor that has a log but no store. A *dispute* is a mismatch between the
//! digests of stores. The tests track the value of one key, `balance`.

use crate::runner::Runner;
use crate::scenarios::storage::damaged_memory::{DAMAGED, NO_MAJORITY, SOUND};
use crate::trace::Trace;
use crate::world::World;
use crate::world::node::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY};
use crate::world::params::{NodeRoles, Params};
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::wire::build::CLUSTER_VERSIONS;
use std::path::Path;
use std::time::Duration;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

const VOTER: NodeRoles = NodeRoles { learns: false, ..NodeRoles::ALL };

/// Long enough for requests in flight to complete.
const MOMENT: Duration = Duration::from_millis(300);

/// Enough time for lazily synced log records to become durable.
const LOGGED_WITHIN: Duration = Duration::from_millis(1_500);

/// Enough time for nodes to report their snapshots to each other, and for a dispute to block
/// writes.
const TOLD_WITHIN: Duration = Duration::from_secs(12);

/// A generous deadline for transferring a snapshot or catching up.
const DONE_WITHIN: Duration = Duration::from_secs(20);

/// Enough time for the background scrub to find and replace a small damaged file.
const SCRUBBED_WITHIN: Duration = Duration::from_secs(90);

/// A snapshot threshold that is never reached.
const NEVER: u64 = 1 << 40;

/// Starts a cluster with node 1 as the leader, and writes the `balance` key.
fn cluster(seed: u64, roles: &[NodeRoles], snapshot_after: u64, trace: &Trace) -> World {
    let mut world = World::new(seed, params(roles, snapshot_after), trace);
    world.run_until_version_raised();
    world.make_leader(A);
    world.write_balance(A);
    world.run_for(MOMENT);
    world
}

fn params(roles: &[NodeRoles], snapshot_after: u64) -> Params {
    let majority = roles.iter().filter(|mix| mix.accepts).count() as u16 / 2 + 1;
    Params {
        roles: roles.to_vec(),
        phase1: majority,
        phase2: majority,
        version: CLUSTER_VERSIONS.1,
        snapshot_after,
        // One second of writes fills half a segment.
        segment_bytes: 512 * 1024,
        ..Params::fault_free(3)
    }
}

fn with_snapshots(seed: u64, roles: &[NodeRoles], trace: &Trace) -> World {
    cluster(seed, roles, 8 * 1024, trace)
}

impl World {
    /// Polls `done` until it returns true, and panics after `limit`.
    #[track_caller]
    fn wait_until(&mut self, what: &str, limit: Duration, done: impl Fn(&World) -> bool) {
        let bound = self.now() + limit;
        while !done(self) {
            let why: Vec<_> = self.nodes.keys().map(|id| self.why_of(*id)).collect();
            assert!(self.now() < bound, "[liveness] not {what}: {why:?}, {:?}", self.statuses());
            self.run_for(MOMENT / 10);
        }
    }

    fn why_of(&self, node: NodeId) -> String {
        self.status_at(node).map(|status| status.why).unwrap_or_default()
    }

    fn log_begins_at(&self, node: NodeId) -> Slot {
        self.status_at(node).expect("it runs").snapshots.log_first
    }

    fn has_balance(&self, node: NodeId, value: &[u8]) -> bool {
        self.balance(node).is_some_and(|found| found == value)
    }

    fn write_until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        self.add_client_at(1, A);
        self.wait_until(what, DONE_WITHIN, done);
        self.clients.stop_all();
        self.run_for(MOMENT);
    }

    /// Writes until the node has taken a new snapshot and truncated its log beyond the current
    /// slot.
    fn write_until_snapshot(&mut self, store: NodeId) {
        let before = self.applied(store).expect("it runs").next();
        self.write_until("truncated", |world| world.log_begins_at(store) > before);
    }

    fn restart(&mut self, node: NodeId) {
        self.crash(node);
        assert!(self.start(node), "[durability] {node} does not start");
    }

    fn wait_until_level(&mut self, node: NodeId, with: NodeId) {
        let slot = self.applied(with);
        self.wait_until("level", DONE_WITHIN, |world| world.applied(node) >= slot);
    }

    /// Corrupts the value of `balance` in the files of this directory.
    fn damage_files(&mut self, node: NodeId, directory: &str) {
        self.damage.record_damage(node);
        assert!(self.nodes[&node].disk.flip_bit_in(Path::new(directory), SOUND), "no file has it");
    }

    fn cut_off(&mut self, node: NodeId, from: &[NodeId]) {
        for other in from {
            [(node, *other), (*other, node)].into_iter().for_each(|link| self.network.cut(link));
        }
    }

    fn reconnect(&mut self, node: NodeId, with: &[NodeId]) {
        for other in with {
            [(node, *other), (*other, node)]
                .into_iter()
                .for_each(|link| self.network.restore(link));
        }
    }
}

/// One learner is down while the other takes a snapshot and is then lost. The witness must have
/// kept the entries.
pub fn a_witness_keeps_the_second_copy(seed: u64, trace: &Trace) {
    let mut world =
        with_snapshots(seed, &[NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ACCEPTOR], trace);
    world.crash(B);
    world.write_until_snapshot(A);
    world.run_for(TOLD_WITHIN);
    let last = world.applied(C);
    world.kill(A);
    world.restart(B);
    world.wait_until("caught up", DONE_WITHIN, |world| world.applied(B) >= last);
    assert_eq!(world.log_begins_at(C), Slot(1));
    world.restart(A);
    world.write_until("dropped by the witness", |world| world.log_begins_at(C) > Slot(1));
}

/// The witness has never truncated its log, and has no space for another segment. It must truncate
/// and raise an alarm, even though only one store has the data.
fn a_full_witness_goes_on_with_one_copy(seed: u64, trace: &Trace) {
    let mut world =
        with_snapshots(seed, &[NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ACCEPTOR], trace);
    world.crash(B);
    let segment = world.params.segment_bytes;
    world.nodes[&C].disk.set_free_bytes(Some((segment + segment / 4) as usize));
    world.checks.copies.was_disk_full = true;
    world.write_until("an alarm", |world| world.why_of(A).contains("too few learners"));
    assert_eq!(world.nodes[&A].metrics.snapshots.single_store.get(), 1);
    // Write more than fits on the witness's disk.
    let end = Slot(world.applied(A).expect("it runs").0 * 3 / 2);
    world.write_until("written on", |world| world.applied(C) > Some(end));
    world.restart(B);
    world.wait_until("without alarm", DONE_WITHIN, |w| !w.why_of(A).contains("too few learners"));
}

const LEAVING: NodeId = NodeId(4);
const LAGGARD: NodeId = NodeId(6);

fn removal() -> MemberChange {
    MemberChange::Remove { name: format!("node{}", LEAVING.0) }
}

/// Removing a learner must fail while one of the two remaining learners is still waiting for its
/// snapshot.
pub fn a_learner_stays_until_others_hold_its_data(seed: u64, trace: &Trace) {
    let roles = [VOTER, VOTER, VOTER, NodeRoles::LEARNER, NodeRoles::LEARNER, NodeRoles::LEARNER];
    let mut world = with_snapshots(seed, &roles, trace);
    world.crash(LAGGARD);
    world.write_until_snapshot(LEAVING);
    let is_dropped = |world: &World| [A, B, C].iter().all(|id| world.log_begins_at(*id) > Slot(1));
    world.wait_until("dropped", TOLD_WITHIN, is_dropped);
    world.restart(LAGGARD);
    world.disk_hangs_until.insert(LAGGARD, (world.now() + TOLD_WITHIN).as_micros() as u64);
    world.run_for(LOGGED_WITHIN);
    let demotion = MemberChange::Demote { name: "node4".to_owned(), to: RoleSet::default() };
    for change in [removal(), demotion] {
        let refusal = world.try_change(B, change).expect_err("[copies] it left");
        assert!(refusal.ends_with("but it is on only 1 (missing: node6)"), "[copies] {refusal}");
        world.run_for(LOGGED_WITHIN);
        assert!(world.checks.members.newest().1.keeps_store(LEAVING), "[copies] it left");
    }
    world.wait_until_level(LAGGARD, A);
    world.run_for(TOLD_WITHIN);
    world.change_and_wait(B, removal());
}

/// Starts a cluster in which one of three learners has logged, but not yet applied, entries that
/// the other nodes have truncated.
fn with_a_store_behind_its_log(seed: u64, version: u16, trace: &Trace) -> World {
    let roles = [VOTER, VOTER, VOTER, NodeRoles::LEARNER, NodeRoles::LEARNER, NodeRoles::LEARNER];
    let mut world = World::new(seed, Params { version, ..params(&roles, 8 * 1024) }, trace);
    world.run_until_version_raised();
    world.make_leader(A);
    let driver = world.nodes.get_mut(&LAGGARD).and_then(|node| node.driver.as_mut());
    driver.expect("it runs").set_pacing(u64::MAX, Some(1));
    world.starved_until.insert(LAGGARD, (world.now() + TOLD_WITHIN).as_micros() as u64);
    world.write_balance(A);
    world.write_until_snapshot(LEAVING);
    world.wait_until("dropped", TOLD_WITHIN, |world| world.log_begins_at(A) > Slot(1));
    world.run_for(LOGGED_WITHIN);
    world
}

fn a_learner_stays_until_others_have_applied_its_data(seed: u64, trace: &Trace) {
    let mut world = with_a_store_behind_its_log(seed, CLUSTER_VERSIONS.1, trace);
    let refusal = world.try_change(B, removal()).expect_err("[copies] it left");
    assert!(refusal.ends_with("but it is on only 1 (missing: node6)"), "[copies] {refusal}");
    world.run_for(LOGGED_WITHIN);
    assert!(world.checks.members.newest().1.keeps_store(LEAVING), "[copies] it left");
    world.wait_until_level(LAGGARD, A);
    world.run_for(LOGGED_WITHIN);
    world.change_and_wait(B, removal());
}

/// At cluster version 3, learners do not report their applied slot, so logged entries count as a
/// copy of the data.
fn at_version_3_the_log_of_a_learner_is_a_copy(seed: u64, trace: &Trace) {
    let mut world = with_a_store_behind_its_log(seed, 3, trace);
    let written = world.applied(LEAVING);
    world.change_and_wait(B, removal());
    world.run_for(LOGGED_WITHIN);
    assert!(!world.has_balance(LAGGARD, SOUND), "its store is not behind");
    for node in 1..=LAGGARD.0 {
        world.crash(NodeId(node));
    }
    world.restart(LAGGARD);
    assert!(world.applied(LAGGARD) >= written, "[copies] {:?}", world.statuses());
    assert!(world.has_balance(LAGGARD, SOUND), "[copies] the balance is lost");
}

/// Two stores start a dispute while the third learner is down. That learner then returns, and must
/// not copy the corrupted store.
pub fn a_dispute_lasts_until_an_operator_ends_it(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.write_until_snapshot(A);
    world.crash(C);
    world.write_until_snapshot(A);
    world.damage_memory_of(A);
    world.make_leader(A);
    world.write_until("in dispute", |world| world.why_of(A).contains("differs from"));
    world.run_for(LOGGED_WITHIN);
    // Stop the correct learner (B), so that only the corrupted learner (A) could send a snapshot.
    // Restart A, so that it forgets which snapshot it last agreed on with B.
    world.crash(B);
    world.restart(A);
    world.restart(C);
    for _ in 0..2 {
        world.run_for(4 * TOLD_WITHIN);
        assert!(world.has_balance(C, SOUND), "[digests] the damage was copied");
        assert!(world.why_of(A).contains(NO_MAJORITY), "[digests] {}", world.why_of(A));
        world.restart(A);
    }
    world.restart(B);
    world.run_for(TOLD_WITHIN);
    let next = world.status_at(B).expect("it runs").next;
    assert!(next.contains("`paxos members demote node1 --to acceptor,proposer`"), "{next}");
    let (name, to) = (|| "node1".to_owned(), RoleSet { learner: false, ..RoleSet::ALL });
    world.change_and_wait(B, MemberChange::Demote { name: name(), to });
    world.wait_until("discarded", DONE_WITHIN, |world| world.balance(A).is_none());
    world.run_for(MOMENT);
    world.restart(A);
    world.change_and_wait(B, MemberChange::Promote { name: name(), to: RoleSet::ALL });
    world.wait_until("sound", 3 * DONE_WITHIN, |world| {
        [A, B, C].iter().all(|id| world.has_balance(*id, SOUND) && world.why_of(*id).is_empty())
    });
    world.write_until_snapshot(C);
}

/// During a dispute, the correct learner goes down and the corrupted learner takes more snapshots.
/// The corrupted store will be discarded, so its node must keep the log entries that the correct
/// learner needs.
pub fn logs_keep_their_entries_in_a_dispute(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL, NodeRoles::LEARNER], trace);
    world.write_until_snapshot(A);
    world.damage_memory_of(A);
    let differs = |world: &World| world.why_of(A).contains("differs from");
    world.write_until("in dispute", differs);
    let has_newer = |world: &mut World| {
        let applied = world.applied(A);
        world.write_until("written", |world| {
            world.status_at(A).is_some_and(|status| status.snapshots.slot > applied)
        });
    };
    world.crash(B);
    has_newer(&mut world);
    has_newer(&mut world);
    world.restart(B);
    world.wait_until_level(B, A);
    world.run_for(TOLD_WITHIN);
    let (name, to) = ("node1".to_owned(), RoleSet { learner: false, ..RoleSet::ALL });
    world.change_and_wait(A, MemberChange::Demote { name, to });
    assert!(world.has_balance(B, SOUND), "[digests] the sound store is gone");
}

/// A lagging learner returns during a dispute between the other two learners. It must get a
/// snapshot from before the corruption.
pub fn a_laggard_gets_the_snapshot_before_a_dispute(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.crash(C);
    world.write_until_snapshot(A);
    world.write_until_snapshot(B);
    world.damage_memory_of(A);
    world.write_until("in dispute", |world| world.why_of(B).contains("differs from"));
    world.restart(C);
    world.wait_until_level(C, B);
    assert!(world.has_balance(C, SOUND), "[digests] the damage was copied");
}

/// While a learner is down, a new learner joins and the only other old learner stops. The returning
/// learner must get a snapshot from the new learner, which it does not know yet.
pub fn a_laggard_knows_none_of_the_stores(seed: u64, trace: &Trace) {
    let params =
        params(&[VOTER, NodeRoles::LEARNER, NodeRoles::LEARNER, NodeRoles::CLIENT], 8 * 1024);
    let mut world = World::new(seed, Params { joining_nodes: 1, ..params }, trace);
    world.faults_enabled = false;
    world.run_for(LOGGED_WITHIN);
    world.crash(C);
    let (id, name) = (NodeId(4), || "node4".to_owned());
    world.change_and_wait(A, MemberChange::Add { name: name(), id, address: "node4:1".to_owned() });
    let to = RoleSet { learner: true, ..RoleSet::default() };
    world.change_and_wait(A, MemberChange::Promote { name: name(), to });
    world.run_for(LOGGED_WITHIN);
    world.crash(B);
    world.write_until_snapshot(id);
    world.write_until("dropped", |world| world.log_begins_at(A) > Slot(1));
    world.restart(C);
    world.wait_until_level(C, id);
}

/// A corrupted store is copied to a second node before the correct store has a snapshot to compare.
/// The two copies must not outvote the correct store.
pub fn a_copy_outvotes_no_store(seed: u64, trace: &Trace) {
    let witnesses = [NodeId(4), NodeId(5)];
    let roles =
        [NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ACCEPTOR, NodeRoles::ACCEPTOR];
    let mut world = with_snapshots(seed, &roles, trace);
    world.write_until_snapshot(A);
    world.crash(B);
    world.crash(C);
    world.damage_memory_of(A);
    world.make_leader(A);
    world.write_until_snapshot(A);
    world.cut_off(C, &witnesses);
    world.restart(C);
    world.wait_until("copied", DONE_WITHIN, |world| world.has_balance(C, DAMAGED));
    world.run_for(LOGGED_WITHIN);
    world.restart(C);
    world.reconnect(C, &witnesses);
    world.cut_off(B, &[A, C]);
    world.restart(B);
    world.wait_until_level(B, A);
    world.run_for(MOMENT);
    world.reconnect(B, &[A, C]);
    world.run_for(2 * TOLD_WITHIN);
    world.check_discarded();
    assert!(world.why_of(B).contains(NO_MAJORITY), "[digests] {}", world.why_of(B));
}

/// Corruption must be detected even if no client writes.
fn a_quiet_cluster_compares_its_stores(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.write_until_snapshot(B);
    world.damage_memory_of(B);
    assert!(world.has_balance(B, DAMAGED));
    world.run_for(Duration::from_secs(3_600));
    assert!(world.has_balance(B, SOUND), "[digests] the damage is not found within an hour");
    world.check_discarded();
}

/// One follower is down, and the other follower needs an entry that is damaged in the leader's log.
pub fn an_unreadable_entry_is_replaced(seed: u64, trace: &Trace) {
    let mut world = cluster(seed, &[NodeRoles::ALL; 3], NEVER, trace);
    // Wipe B, so that it needs all entries.
    world.wipe(B, LOGGED_WITHIN.as_micros() as u64, true);
    world.cut_off(B, &[A, C]);
    // Restart A, so that it has no entries in memory.
    world.run_for(LOGGED_WITHIN);
    world.restart(A);
    world.make_leader(A);
    world.damage_files(A, LOG_DIRECTORY);
    world.crash(C);
    world.reconnect(B, &[A]);
    world.wait_until("caught up", DONE_WITHIN, |world| world.has_balance(B, SOUND));
    world.wait_until("repaired", DONE_WITHIN, |w| !w.why_of(A).contains("log is damaged"));
    world.restart(A);
    assert!(world.has_balance(A, SOUND));
}

/// Damaged files must be replaced even if no peer requests them and no client writes.
fn files_at_rest_are_replaced(seed: u64, trace: &Trace) {
    let roles = [NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ACCEPTOR];
    for (node, directory) in
        [(A, LOG_DIRECTORY), (B, LOG_DIRECTORY), (C, LOG_DIRECTORY), (B, SNAPSHOT_DIRECTORY)]
    {
        let after = if directory == LOG_DIRECTORY { NEVER } else { 8 * 1024 };
        let mut world = cluster(seed, &roles, after, trace);
        if directory == SNAPSHOT_DIRECTORY {
            world.write_until_snapshot(node);
        }
        world.run_for(LOGGED_WITHIN);
        world.damage_files(node, directory);
        world.run_for(SCRUBBED_WITHIN);
        assert_eq!(world.why_of(node), "", "{node}, {directory}");
        world.restart(node);
        assert!(node == C || world.has_balance(node, SOUND), "{node} starts without its store");
        // Crash another node, so that the repaired node's vote is needed.
        world.crash(if node == B { C } else { B });
        let end = world.applied(A).map(|slot| Slot(slot.0 + 10));
        world.write_until("written on", |world| world.applied(A) > end);
    }
}

/// A node's snapshot is damaged while the node is down. The node must still start, because its vote
/// is needed.
fn a_node_starts_over_a_damaged_snapshot(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.write_until_snapshot(B);
    world.run_for(LOGGED_WITHIN);
    world.crash(B);
    world.crash(C);
    world.damage_files(B, SNAPSHOT_DIRECTORY);
    world.restart(B);
    world.wait_until("rebuilt", DONE_WITHIN, |world| world.has_balance(B, SOUND));
    world.write_until_snapshot(B);
}

const SEEDS: u64 = 5;

pub fn a_witness_drops_entries_only_when_two_stores_hold_them(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_witness_keeps_the_second_copy);
}

pub fn a_witness_without_room_drops_entries_and_raises_an_alarm(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_full_witness_goes_on_with_one_copy);
}

pub fn a_learner_leaves_only_when_enough_others_hold_its_data(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_learner_stays_until_others_hold_its_data);
    runner.for_each_seed(SEEDS, a_learner_stays_until_others_have_applied_its_data);
    runner.for_each_seed(SEEDS, at_version_3_the_log_of_a_learner_is_a_copy);
}

pub fn a_disputed_snapshot_is_not_copied_and_restarts_end_no_dispute(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_dispute_lasts_until_an_operator_ends_it);
}

pub fn a_sound_store_catches_up_from_the_log_during_a_dispute(runner: &Runner) {
    runner.for_each_seed(SEEDS, logs_keep_their_entries_in_a_dispute);
}

pub fn a_learner_far_behind_catches_up_during_a_dispute(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_laggard_gets_the_snapshot_before_a_dispute);
}

pub fn a_learner_gets_a_snapshot_from_a_store_that_joined_later(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_laggard_knows_none_of_the_stores);
}

pub fn a_copied_store_is_no_second_opinion(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_copy_outvotes_no_store);
}

pub fn damaged_stores_are_found_within_an_hour(runner: &Runner) {
    runner.for_each_seed(1, a_quiet_cluster_compares_its_stores);
}

pub fn a_snapshot_takes_the_place_of_an_unreadable_entry(runner: &Runner) {
    runner.for_each_seed(SEEDS, an_unreadable_entry_is_replaced);
}

pub fn damaged_files_are_found_and_replaced_before_the_next_start(runner: &Runner) {
    runner.for_each_seed(SEEDS, files_at_rest_are_replaced);
}

pub fn a_node_with_a_damaged_snapshot_starts_and_votes(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_node_starts_over_a_damaged_snapshot);
}
