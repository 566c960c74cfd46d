//! Tests how a running node rebuilds its store (its copy of the data), using real snapshot files.
//!
//! Nodes compare the digests of their snapshots. A node whose digest differs from the majority's
//! discards its store, and rebuilds it from a peer's snapshot. A node that becomes a learner builds
//! its store in the same way.

use super::{ACCEPTOR, DriverCluster, LEARNER, NO_ROLES, demote, other_nodes, promote};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::members::change::MemberChange;
use paxos_ssh_core::store::engine::{Batch, Change, Engine, ReadEngine, Space};
use paxos_ssh_core::store::{KeyValue, Store};
use paxos_ssh_server::disk::snapshots::Loaded;
use paxos_ssh_server::disk::snapshots::reader::check;
use paxos_ssh_server::node::state::events::{Event, Transfer};
use paxos_ssh_server::node::state::world::TICK;

/// The bytes of log entries between snapshots, which is about twenty writes.
const SNAPSHOT_AFTER: u64 = 2048;

/// An upper bound on the steps from detecting a damaged store to finishing its rebuild.
const STEPS: usize = 30;

/// Eleven seconds, after which a node without a store has truncated its log too.
const TRUNCATION_TICKS: usize = 1_100;

/// Returns the one of nodes 1 to 3 that is neither `a` nor `b`.
fn third_node(a: u64, b: u64) -> u64 {
    1 + 2 + 3 - a - b
}

/// Corrupts the store by overwriting key `1` with the row of key `2`.
fn damage(loaded: &mut Loaded) {
    let mut rows = loaded.store.as_ref().unwrap().view().rows().clone();
    let (space, key) = (Space::Keys, Bytes::from_static(b"1"));
    let changes = vec![Change { space, key, value: rows.get(space, b"2") }];
    rows.commit(Batch { applied: rows.applied(), changes });
    loaded.store = Some(Store::new(rows));
}

impl DriverCluster {
    /// Creates a cluster whose logs have all been truncated. Also returns the ID of a follower.
    fn with_snapshots() -> (DriverCluster, u64) {
        let mut cluster = DriverCluster::with_snapshot_interval(SNAPSHOT_AFTER);
        (0..30).for_each(|_| cluster.put(1));
        let [follower, _] = other_nodes(cluster.leader());
        assert!(cluster.first_log_slot(follower) > Slot(1));
        (cluster, follower)
    }

    /// Waits until the learners have reported their durable slots. Only then may one of them leave.
    fn wait_for_reports(&mut self) {
        self.advance_ticks(TRUNCATION_TICKS);
    }

    fn first_log_slot(&self, id: u64) -> Slot {
        self.processes[&id].driver.replica().unwrap().truncation_point()
    }

    /// Returns the contents of a node's store, or `None` if the node has no store.
    fn keys(&self, id: u64) -> Option<Vec<(Bytes, KeyValue)>> {
        Some(self.processes[&id].driver.store()?.view().list(b"", None, usize::MAX))
    }

    /// Corrupts a node's store, then writes until its next snapshot is due and its peers have
    /// finished theirs.
    fn damage_until_snapshot(&mut self, id: u64) {
        self.stop(id);
        self.start_with(id, damage);
        let [other, _] = other_nodes(id);
        self.snapshots_paused_at = Some(id);
        let before = self.first_log_slot(other);
        while self.first_log_slot(other) == before {
            self.put(id);
        }
        self.put(id);
        assert_ne!(self.keys(id), self.keys(other));
        self.snapshots_paused_at = None;
    }

    /// Advances one tick, with one round of message delivery and disk syncs.
    fn step(&mut self) {
        self.clock.advance(TICK);
        (1..=3).for_each(|id| self.handle(id, Event::Tick));
        self.deliver_once();
    }

    /// Asserts that the node gets the same keys as the leader, and still has them after a restart.
    #[track_caller]
    fn assert_rebuilt(&mut self, id: u64) {
        let leader = self.leader();
        self.wait_for("the stores are equal", |cluster| {
            (cluster.keys(id) == cluster.keys(leader)).then_some(())
        });
        self.put(id);
        self.stop(id);
        self.start(id);
        assert_eq!(self.keys(id), self.keys(leader));
        assert!(
            self.keys(id).unwrap().iter().all(|(_, row)| row.version == 1),
            "a key was written twice"
        );
    }

    /// Returns the slot and digest of the node's newest snapshot.
    fn newest_snapshot(&self, id: u64) -> (Slot, u64) {
        let files = std::fs::read_dir(self.snapshot_dirs[&id].path()).unwrap();
        let files =
            files.map(|file| file.unwrap().path()).filter(|file| file.extension().is_some());
        let newest = check(&files.max().unwrap()).unwrap();
        (newest.head.point.slot, newest.digest)
    }
}

#[test]
fn a_damaged_node_votes_and_serves_until_its_store_is_rebuilt() {
    let (mut cluster, damaged) = DriverCluster::with_snapshots();
    let leader = cluster.leader();
    cluster.damage_until_snapshot(damaged);
    cluster.settle();
    assert_eq!(cluster.keys(damaged), None, "the damaged store should be discarded");
    // The damaged snapshot is kept for diagnosis.
    let kept = check(&cluster.snapshot_dirs[&damaged].path().join("discarded")).unwrap();
    let (slot, digest) = cluster.newest_snapshot(leader);
    assert!(kept.keys > 0 && kept.head.point.slot == slot && kept.digest != digest, "{kept:?}");
    // Pause the rebuild, and stop the third node so that writes need the damaged node's vote.
    cluster.snapshots_paused_at = Some(damaged);
    cluster.stop(third_node(leader, damaged));
    (0..50).for_each(|_| cluster.put(damaged));
    assert_eq!(cluster.keys(damaged), None);
    cluster.snapshots_paused_at = None;
    cluster.wait_for("the node has a store again", |cluster| cluster.keys(damaged));
    // The leader postpones its snapshots for a minute after the transfer. After that, both nodes
    // take their snapshots at the same slots.
    cluster.advance_ticks(6_100);
    (0..60).for_each(|_| cluster.put(damaged));
    cluster.advance_ticks(1);
    assert_eq!(cluster.newest_snapshot(damaged), cluster.newest_snapshot(leader));
    cluster.assert_rebuilt(damaged);
}

#[test]
fn a_damaged_leader_keeps_leading() {
    let (mut cluster, damaged) = DriverCluster::with_snapshots();
    cluster.damage_until_snapshot(damaged);
    cluster.snapshots_paused_at = Some(damaged);
    // Make the damaged node the leader before it detects the damage.
    let (to, deadline) = (Some(NodeId(damaged)), cluster.deadline());
    cluster.handle(damaged, Event::Transfer(Transfer { to, deadline, reply: Box::new(|_| ()) }));
    cluster.advance_ticks(10);
    cluster.snapshots_paused_at = None;
    for _ in 0..10 {
        assert_eq!(cluster.leader(), damaged);
        cluster.put(damaged);
    }
    cluster.advance_ticks(10);
    assert_eq!(cluster.keys(damaged), cluster.keys(other_nodes(damaged)[0]));
}

#[test]
fn a_rebuild_survives_a_crash_after_any_step() {
    let mut had_store = Vec::new();
    for steps in 0..STEPS {
        let (mut cluster, damaged) = DriverCluster::with_snapshots();
        cluster.damage_until_snapshot(damaged);
        (0..steps).for_each(|_| cluster.step());
        had_store.push(cluster.keys(damaged).is_some());
        cluster.stop(damaged);
        cluster.start(damaged);
        cluster.assert_rebuilt(damaged);
    }
    had_store.dedup();
    assert_eq!(had_store, [true, false, true], "the steps should span the whole rebuild");
}

#[test]
fn a_node_with_a_truncated_log_gets_a_store_when_it_becomes_a_learner() {
    for roles in [ACCEPTOR, NO_ROLES] {
        let (mut cluster, node) = DriverCluster::with_snapshots();
        let leader = cluster.leader();
        cluster.wait_for_reports();
        cluster.change(leader, demote(node, roles));
        cluster.stop(node);
        cluster.start(node);
        (0..50).for_each(|_| cluster.put(leader));
        // A witness (a voter without a store) takes a snapshot without data, later than the other
        // nodes.
        cluster.advance_ticks(TRUNCATION_TICKS);
        assert_eq!(cluster.keys(node), None);
        cluster.change(leader, promote(node, LEARNER));
        cluster.assert_rebuilt(node);
    }
}

#[test]
fn a_former_learner_catches_up_from_a_snapshot_without_data() {
    let (mut cluster, witness) = DriverCluster::with_snapshots();
    let leader = cluster.leader();
    let former = third_node(leader, witness);
    cluster.wait_for_reports();
    cluster.change(leader, demote(witness, ACCEPTOR));
    cluster.wait_for_reports();
    cluster.change(leader, demote(former, NO_ROLES));
    (0..50).for_each(|_| cluster.put(leader));
    cluster.advance_ticks(TRUNCATION_TICKS);
    let before = cluster.first_log_slot(former);
    // Prevent the only node with a store from sending its snapshot.
    cluster.snapshots_paused_at = Some(leader);
    // A node without roles catches up only to learn a new configuration. It has to get the snapshot
    // from the witness, which has no data.
    cluster.change(leader, MemberChange::Quorums { phase1: 2, phase2: 1 });
    cluster.advance_ticks(TRUNCATION_TICKS);
    assert!(cluster.first_log_slot(former) > before);
}
