//! Checks that single faults and routine operations lose no data. The cases cover a learner that is
//! down when a witness wants to truncate its log, the removal of a learner, memory corruption, and
//! damaged files.
//!
//! A *witness* is an acceptor that has a log but no store. A *dispute* is a mismatch between the
//! digests of stores. The tests track the value of one key, `balance`.
//!
//! The functions that run one seed come first, and the scenarios that call them are at the end.

use crate::runner::Runner;
use crate::scenarios::storage::damaged_memory::{CORRECT_VALUE, CORRUPTED_VALUE, NO_MAJORITY};
use crate::trace::Trace;
use crate::world::World;
use crate::world::node::{LOG_DIRECTORY, SNAPSHOT_DIRECTORY};
use crate::world::params::{NodeRoles, Params};
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use std::path::Path;
use std::time::Duration;

// Nodes 1 to 3. `A` is the initial leader.
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// A witness that can also lead. `NodeRoles::ACCEPTOR` is a witness that cannot.
const WITNESS: NodeRoles = NodeRoles { learns: false, ..NodeRoles::ALL };

/// Long enough for requests in flight to complete.
const DRAIN_TIME: Duration = Duration::from_millis(300);

/// Enough time for lazily synced log records to become durable.
const LOGGED_WITHIN: Duration = Duration::from_millis(1_500);

/// Enough time for nodes to report their snapshots to each other, and for a dispute to block
/// writes.
const REPORTED_WITHIN: Duration = Duration::from_secs(12);

/// A generous deadline for transferring a snapshot or catching up.
const DONE_WITHIN: Duration = Duration::from_secs(20);

/// Enough time for the background scrub to find and replace a small damaged file.
const SCRUBBED_WITHIN: Duration = Duration::from_secs(90);

/// A small snapshot threshold, so that logs are soon truncated.
const SNAPSHOT_AFTER: u64 = 8 * 1024;

/// A snapshot threshold that is never reached.
const NO_SNAPSHOTS: u64 = 1 << 40;

/// Starts a cluster with node 1 as the leader, and writes the `balance` key.
fn start_cluster(seed: u64, roles: &[NodeRoles], snapshot_after: u64, trace: &Trace) -> World {
    let mut world = World::new(seed, params(roles, snapshot_after), trace);
    world.run_until_version_raised();
    world.make_leader(A);
    world.write_balance(A);
    world.run_for(DRAIN_TIME);
    world
}

/// Returns parameters with these roles and majority quorums.
fn params(roles: &[NodeRoles], snapshot_after: u64) -> Params {
    let majority = roles.iter().filter(|node| node.accepts).count() as u16 / 2 + 1;
    Params {
        roles: roles.to_vec(),
        phase1: majority,
        phase2: majority,
        snapshot_after,
        // One second of writes fills half a segment.
        segment_bytes: 512 * 1024,
        ..Params::fault_free(3)
    }
}

/// Like `start_cluster`, with frequent snapshots.
fn with_snapshots(seed: u64, roles: &[NodeRoles], trace: &Trace) -> World {
    start_cluster(seed, roles, SNAPSHOT_AFTER, trace)
}

impl World {
    /// Polls `done` until it returns true, and panics after `limit`. `what` names the awaited
    /// event.
    #[track_caller]
    fn wait_until(&mut self, what: &str, limit: Duration, done: impl Fn(&World) -> bool) {
        let deadline = self.now() + limit;
        while !done(self) {
            let problems: Vec<_> = self.nodes.keys().map(|id| self.problems_of(*id)).collect();
            assert!(
                self.now() < deadline,
                "[liveness] no {what}: {problems:?}, {:?}",
                self.statuses()
            );
            self.run_for(DRAIN_TIME / 10);
        }
    }

    /// Returns the problems in a node's status, or an empty string if the node is down.
    fn problems_of(&self, node: NodeId) -> String {
        self.status_at(node).map(|status| status.why).unwrap_or_default()
    }

    fn log_begins_at(&self, node: NodeId) -> Slot {
        self.status_at(node).expect("the node is running").snapshots.log_first
    }

    fn has_balance(&self, node: NodeId, value: &[u8]) -> bool {
        self.balance(node).is_some_and(|actual| actual == value)
    }

    /// Runs a writing client at `A` until `done` returns true.
    fn write_until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        self.add_client_at(1, A);
        self.wait_until(what, DONE_WITHIN, done);
        self.clients.stop_all();
        self.run_for(DRAIN_TIME);
    }

    /// Writes until the node has taken a new snapshot and truncated its log beyond the current
    /// slot.
    fn write_until_snapshot(&mut self, store: NodeId) {
        let before = self.applied(store).expect("the node is running").next();
        self.write_until("log truncation", |world| world.log_begins_at(store) > before);
    }

    fn restart(&mut self, node: NodeId) {
        self.crash(node);
        assert!(self.start(node), "[durability] {node} does not start");
    }

    /// Runs until `node` has applied everything that `with` has applied at the time of the call.
    fn wait_until_caught_up(&mut self, node: NodeId, with: NodeId) {
        let slot = self.applied(with);
        self.wait_until("catch-up", DONE_WITHIN, |world| world.applied(node) >= slot);
    }

    /// Corrupts the value of `balance` in the files of this directory.
    fn damage_files(&mut self, node: NodeId, directory: &str) {
        self.damage.record_damage(node);
        assert!(
            self.nodes[&node].disk.flip_bit_in(Path::new(directory), CORRECT_VALUE),
            "no file contains the value"
        );
    }

    fn disconnect(&mut self, node: NodeId, from: &[NodeId]) {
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
    world.run_for(REPORTED_WITHIN);
    let last = world.applied(C);
    world.kill(A);
    world.restart(B);
    world.wait_until("catch-up", DONE_WITHIN, |world| world.applied(B) >= last);
    assert_eq!(world.log_begins_at(C), Slot(1));
    world.restart(A);
    world.write_until("log truncation at the witness", |world| world.log_begins_at(C) > Slot(1));
}

/// The witness has never truncated its log, and has no space for another segment. It must truncate
/// and raise an alarm, even though only one store has the data.
fn a_full_witness_truncates_despite_a_single_copy(seed: u64, trace: &Trace) {
    let mut world =
        with_snapshots(seed, &[NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ACCEPTOR], trace);
    world.crash(B);
    let segment = world.params.segment_bytes;
    world.nodes[&C].disk.set_free_bytes(Some((segment + segment / 4) as usize));
    world.checks.copies.was_disk_full = true;
    world.write_until("alarm", |world| world.problems_of(A).contains("too few learners"));
    // This gauge is the alarm that too few stores have the truncated entries.
    assert_eq!(world.nodes[&A].metrics.snapshots.single_store.get(), 1);
    // Write more than fits on the witness's disk.
    let end = Slot(world.applied(A).expect("the node is running").0 * 3 / 2);
    world.write_until("further writes", |world| world.applied(C) > Some(end));
    world.restart(B);
    world.wait_until("end of the alarm", DONE_WITHIN, |world| {
        !world.problems_of(A).contains("too few learners")
    });
}

/// The cluster from which a learner is removed.
const REMOVAL_ROLES: [NodeRoles; 6] =
    [WITNESS, WITNESS, WITNESS, NodeRoles::LEARNER, NodeRoles::LEARNER, NodeRoles::LEARNER];
/// The learner that is removed from the cluster.
const LEAVING: NodeId = NodeId(4);
/// A remaining learner that does not have all the data yet.
const LAGGARD: NodeId = NodeId(6);

fn removal() -> MemberChange {
    MemberChange::Remove { name: format!("node{}", LEAVING.0) }
}

/// Removing a learner must fail while one of the two remaining learners is still waiting for its
/// snapshot.
pub fn a_learner_stays_until_others_hold_its_data(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &REMOVAL_ROLES, trace);
    world.crash(LAGGARD);
    world.write_until_snapshot(LEAVING);
    let is_dropped = |world: &World| [A, B, C].iter().all(|id| world.log_begins_at(*id) > Slot(1));
    world.wait_until("log truncation", REPORTED_WITHIN, is_dropped);
    world.restart(LAGGARD);
    world.disk_hangs_until.insert(LAGGARD, (world.now() + REPORTED_WITHIN).as_micros() as u64);
    world.run_for(LOGGED_WITHIN);
    // Removing all roles must fail in the same way as removing the member.
    let demotion = MemberChange::Demote { name: "node4".to_owned(), to: RoleSet::default() };
    for change in [removal(), demotion] {
        let refusal = world.try_change(B, change).expect_err("[copies] the learner left");
        assert!(refusal.ends_with("but it is on only 1 (missing: node6)"), "[copies] {refusal}");
        world.run_for(LOGGED_WITHIN);
        assert!(world.checks.members.newest().1.keeps_store(LEAVING), "[copies] the learner left");
    }
    world.wait_until_caught_up(LAGGARD, A);
    world.run_for(REPORTED_WITHIN);
    world.change_and_wait(B, removal());
}

/// Starts a cluster in which one of three learners has logged, but not yet applied, entries that
/// the other nodes have truncated.
fn with_a_store_behind_its_log(seed: u64, trace: &Trace) -> World {
    let mut world = World::new(seed, params(&REMOVAL_ROLES, SNAPSHOT_AFTER), trace);
    world.run_until_version_raised();
    world.make_leader(A);
    let driver = world.nodes.get_mut(&LAGGARD).and_then(|node| node.driver.as_mut());
    // The learner applies every slot on a background thread, and that thread gets no CPU time.
    driver.expect("the node is running").set_pacing(u64::MAX, Some(1));
    world.starved_until.insert(LAGGARD, (world.now() + REPORTED_WITHIN).as_micros() as u64);
    world.write_balance(A);
    world.write_until_snapshot(LEAVING);
    world.wait_until("log truncation", REPORTED_WITHIN, |world| world.log_begins_at(A) > Slot(1));
    world.run_for(LOGGED_WITHIN);
    world
}

/// Removing a learner must fail while a remaining learner has logged the data but not applied it.
fn a_learner_stays_until_others_have_applied_its_data(seed: u64, trace: &Trace) {
    let mut world = with_a_store_behind_its_log(seed, trace);
    let refusal = world.try_change(B, removal()).expect_err("[copies] the learner left");
    assert!(refusal.ends_with("but it is on only 1 (missing: node6)"), "[copies] {refusal}");
    world.run_for(LOGGED_WITHIN);
    assert!(world.checks.members.newest().1.keeps_store(LEAVING), "[copies] the learner left");
    world.wait_until_caught_up(LAGGARD, A);
    world.run_for(LOGGED_WITHIN);
    world.change_and_wait(B, removal());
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
    world.write_until("dispute", |world| world.problems_of(A).contains("differs from"));
    world.run_for(LOGGED_WITHIN);
    // Stop the correct learner (B), so that only the corrupted learner (A) could send a snapshot.
    // Restart A, so that it forgets which snapshot it last agreed on with B.
    world.crash(B);
    world.restart(A);
    world.restart(C);
    // C must keep its old, correct store, and A must remember the dispute after each restart.
    for _ in 0..2 {
        world.run_for(4 * REPORTED_WITHIN);
        assert!(world.has_balance(C, CORRECT_VALUE), "[digests] the damage was copied");
        assert!(world.problems_of(A).contains(NO_MAJORITY), "[digests] {}", world.problems_of(A));
        world.restart(A);
    }
    // Follow the advice in B's status: demote A to discard its store, and then promote it again.
    world.restart(B);
    world.run_for(REPORTED_WITHIN);
    let next = world.status_at(B).expect("the node is running").next;
    assert!(next.contains("`paxos members demote node1 --to acceptor,proposer`"), "{next}");
    let (name, to) = (|| "node1".to_owned(), RoleSet { learner: false, ..RoleSet::ALL });
    world.change_and_wait(B, MemberChange::Demote { name: name(), to });
    world.wait_until("removal of the store", DONE_WITHIN, |world| world.balance(A).is_none());
    world.run_for(DRAIN_TIME);
    world.restart(A);
    world.change_and_wait(B, MemberChange::Promote { name: name(), to: RoleSet::ALL });
    world.wait_until("recovery of all stores", 3 * DONE_WITHIN, |world| {
        [A, B, C]
            .iter()
            .all(|id| world.has_balance(*id, CORRECT_VALUE) && world.problems_of(*id).is_empty())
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
    let differs = |world: &World| world.problems_of(A).contains("differs from");
    world.write_until("dispute", differs);
    let write_until_newer_snapshot = |world: &mut World| {
        let applied = world.applied(A);
        world.write_until("new snapshot", |world| {
            world.status_at(A).is_some_and(|status| status.snapshots.slot > applied)
        });
    };
    world.crash(B);
    write_until_newer_snapshot(&mut world);
    write_until_newer_snapshot(&mut world);
    world.restart(B);
    world.wait_until_caught_up(B, A);
    world.run_for(REPORTED_WITHIN);
    let (name, to) = ("node1".to_owned(), RoleSet { learner: false, ..RoleSet::ALL });
    world.change_and_wait(A, MemberChange::Demote { name, to });
    assert!(world.has_balance(B, CORRECT_VALUE), "[digests] the correct store is gone");
}

/// A lagging learner returns during a dispute between the other two learners. It must get a
/// snapshot from before the corruption.
pub fn a_laggard_gets_the_snapshot_before_a_dispute(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.crash(C);
    world.write_until_snapshot(A);
    world.write_until_snapshot(B);
    world.damage_memory_of(A);
    world.write_until("dispute", |world| world.problems_of(B).contains("differs from"));
    world.restart(C);
    world.wait_until_caught_up(C, B);
    assert!(world.has_balance(C, CORRECT_VALUE), "[digests] the damage was copied");
}

/// While a learner is down, a new learner joins and the only other old learner stops. The returning
/// learner must get a snapshot from the new learner, which it does not know yet.
pub fn a_laggard_knows_none_of_the_stores(seed: u64, trace: &Trace) {
    let params = params(
        &[WITNESS, NodeRoles::LEARNER, NodeRoles::LEARNER, NodeRoles::CLIENT],
        SNAPSHOT_AFTER,
    );
    let mut world = World::new(seed, Params { joining_nodes: 1, ..params }, trace);
    // Keep the simulated operator from adding the joining node, because this test does that.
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
    world.write_until("log truncation", |world| world.log_begins_at(A) > Slot(1));
    world.restart(C);
    world.wait_until_caught_up(C, id);
}

/// A corrupted store is copied to a second node before the correct store has a snapshot to compare.
/// The two copies must not outvote the correct store.
pub fn a_copy_does_not_outvote_the_correct_store(seed: u64, trace: &Trace) {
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
    // C cannot reach the witnesses' logs, so it must copy A's corrupted snapshot.
    world.disconnect(C, &witnesses);
    world.restart(C);
    world.wait_until("copy of the corrupted store", DONE_WITHIN, |world| {
        world.has_balance(C, CORRUPTED_VALUE)
    });
    world.run_for(LOGGED_WITHIN);
    world.restart(C);
    world.reconnect(C, &witnesses);
    // B can reach only the witnesses, so it rebuilds a correct store from their logs.
    world.disconnect(B, &[A, C]);
    world.restart(B);
    world.wait_until_caught_up(B, A);
    world.run_for(DRAIN_TIME);
    world.reconnect(B, &[A, C]);
    world.run_for(2 * REPORTED_WITHIN);
    world.check_discarded();
    assert!(world.problems_of(B).contains(NO_MAJORITY), "[digests] {}", world.problems_of(B));
}

/// Corruption must be detected even if no client writes.
fn an_idle_cluster_compares_its_stores(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.write_until_snapshot(B);
    world.damage_memory_of(B);
    assert!(world.has_balance(B, CORRUPTED_VALUE));
    world.run_for(Duration::from_secs(3_600));
    assert!(
        world.has_balance(B, CORRECT_VALUE),
        "[digests] the damage is not found within an hour"
    );
    world.check_discarded();
}

/// One follower is down, and the other follower needs an entry that is damaged in the leader's log.
pub fn an_unreadable_entry_is_replaced(seed: u64, trace: &Trace) {
    let mut world = start_cluster(seed, &[NodeRoles::ALL; 3], NO_SNAPSHOTS, trace);
    // Wipe B, so that it needs all entries.
    world.wipe(B, LOGGED_WITHIN.as_micros() as u64, true);
    world.disconnect(B, &[A, C]);
    // Restart A, so that it has no entries in memory.
    world.run_for(LOGGED_WITHIN);
    world.restart(A);
    world.make_leader(A);
    world.damage_files(A, LOG_DIRECTORY);
    world.crash(C);
    world.reconnect(B, &[A]);
    world.wait_until("catch-up", DONE_WITHIN, |world| world.has_balance(B, CORRECT_VALUE));
    world.wait_until("repair of the log", DONE_WITHIN, |world| {
        !world.problems_of(A).contains("log is damaged")
    });
    world.restart(A);
    assert!(world.has_balance(A, CORRECT_VALUE));
}

/// Damaged files must be replaced even if no peer requests them and no client writes.
fn files_at_rest_are_replaced(seed: u64, trace: &Trace) {
    let roles = [NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ACCEPTOR];
    for (node, directory) in
        [(A, LOG_DIRECTORY), (B, LOG_DIRECTORY), (C, LOG_DIRECTORY), (B, SNAPSHOT_DIRECTORY)]
    {
        let snapshot_after = if directory == LOG_DIRECTORY { NO_SNAPSHOTS } else { SNAPSHOT_AFTER };
        let mut world = start_cluster(seed, &roles, snapshot_after, trace);
        if directory == SNAPSHOT_DIRECTORY {
            world.write_until_snapshot(node);
        }
        world.run_for(LOGGED_WITHIN);
        world.damage_files(node, directory);
        world.run_for(SCRUBBED_WITHIN);
        assert_eq!(world.problems_of(node), "", "{node}, {directory}");
        world.restart(node);
        assert!(
            node == C || world.has_balance(node, CORRECT_VALUE),
            "{node} starts without its store"
        );
        // Crash another node, so that the repaired node's vote is needed.
        world.crash(if node == B { C } else { B });
        let end = world.applied(A).map(|slot| Slot(slot.0 + 10));
        world.write_until("further writes", |world| world.applied(A) > end);
    }
}

/// A node's snapshot is damaged while the node is down. The node must still start, because its vote
/// is needed.
fn a_node_starts_despite_a_damaged_snapshot(seed: u64, trace: &Trace) {
    let mut world = with_snapshots(seed, &[NodeRoles::ALL; 3], trace);
    world.write_until_snapshot(B);
    world.run_for(LOGGED_WITHIN);
    world.crash(B);
    world.crash(C);
    world.damage_files(B, SNAPSHOT_DIRECTORY);
    world.restart(B);
    world.wait_until("rebuilt store", DONE_WITHIN, |world| world.has_balance(B, CORRECT_VALUE));
    world.write_until_snapshot(B);
}

const SEEDS: u64 = 5;

/// A witness must keep its log entries until two stores hold their data.
pub fn a_witness_drops_entries_only_when_two_stores_hold_them(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_witness_keeps_the_second_copy);
}

/// A witness with a full disk must truncate its log anyway, and the leader must raise an alarm.
pub fn a_witness_without_room_drops_entries_and_raises_an_alarm(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_full_witness_truncates_despite_a_single_copy);
}

/// A learner may be removed only when two other learners hold its data.
pub fn a_learner_leaves_only_when_enough_others_hold_its_data(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_learner_stays_until_others_hold_its_data);
    runner.for_each_seed(SEEDS, a_learner_stays_until_others_have_applied_its_data);
}

/// A dispute must survive restarts, and no node may copy a disputed snapshot.
pub fn a_disputed_snapshot_is_not_copied_and_restarts_end_no_dispute(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_dispute_lasts_until_an_operator_ends_it);
}

/// During a dispute, logs must keep the entries that the correct store still needs.
pub fn a_sound_store_catches_up_from_the_log_during_a_dispute(runner: &Runner) {
    runner.for_each_seed(SEEDS, logs_keep_their_entries_in_a_dispute);
}

/// During a dispute, a lagging learner must catch up without copying the corruption.
pub fn a_learner_far_behind_catches_up_during_a_dispute(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_laggard_gets_the_snapshot_before_a_dispute);
}

/// A returning learner must catch up even if the only running store joined while it was down.
pub fn a_learner_gets_a_snapshot_from_a_store_that_joined_later(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_laggard_knows_none_of_the_stores);
}

/// A store and its copy must count as one store in a dispute.
pub fn a_copied_store_is_no_second_opinion(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_copy_does_not_outvote_the_correct_store);
}

/// An idle cluster must detect and replace a corrupted store within an hour.
pub fn damaged_stores_are_found_within_an_hour(runner: &Runner) {
    runner.for_each_seed(1, an_idle_cluster_compares_its_stores);
}

/// A follower must catch up even if an entry that it needs is damaged in the only reachable log.
pub fn a_snapshot_takes_the_place_of_an_unreadable_entry(runner: &Runner) {
    runner.for_each_seed(SEEDS, an_unreadable_entry_is_replaced);
}

/// The background scrub must replace damaged log and snapshot files, so that the node can restart.
pub fn damaged_files_are_found_and_replaced_before_the_next_start(runner: &Runner) {
    runner.for_each_seed(SEEDS, files_at_rest_are_replaced);
}

/// A node with a damaged snapshot must start, rebuild its store and vote.
pub fn a_node_with_a_damaged_snapshot_starts_and_votes(runner: &Runner) {
    runner.for_each_seed(SEEDS, a_node_starts_despite_a_damaged_snapshot);
}
