//! Tests rebuilding the store of a running node, using real snapshot files.

use super::{ACCEPTOR, Cluster, LEARNER, NONE, demote, promote};
use bytes::Bytes;
use paxos_ssh::disk::snapshots::Loaded;
use paxos_ssh::disk::snapshots::reader::check;
use paxos_ssh::internal::node::{Event, Transfer};
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::members::change::MemberChange;
use paxos_ssh::store::engine::{Batch, Change, Engine, ReadEngine, Space};
use paxos_ssh::store::{KeyValue, Store};

/// The bytes of log entries between snapshots, which is about twenty writes.
const SNAPSHOT_AFTER: u64 = 2048;

/// An upper bound on the steps from detecting a damaged store to finishing its rebuild.
const STEPS: usize = 30;

/// Corrupts the store by overwriting key `1` with the row of key `2`.
fn damage(loaded: &mut Loaded) {
    let mut rows = loaded.store.as_ref().unwrap().view().rows().clone();
    let (space, key) = (Space::Keys, Bytes::from_static(b"1"));
    let changes = vec![Change { space, key, value: rows.get(space, b"2") }];
    rows.commit(Batch { applied: rows.applied(), changes });
    loaded.store = Some(Store::new(rows));
}

impl Cluster {
    /// Creates a cluster whose logs have all been truncated. Also returns the ID of a follower.
    fn with_snapshots() -> (Cluster, u64) {
        let mut cluster = Cluster::founded_with(SNAPSHOT_AFTER);
        cluster.raise();
        (0..30).for_each(|_| cluster.put(1));
        let follower = cluster.leader() % 3 + 1;
        assert!(cluster.log_begins_at(follower) > Slot(1));
        (cluster, follower)
    }

    fn log_begins_at(&self, id: u64) -> Slot {
        self.processes[&id].driver.replica().unwrap().truncation_point()
    }

    fn keys(&self, id: u64) -> Option<Vec<(Bytes, KeyValue)>> {
        Some(self.processes[&id].driver.store()?.view().list(b"", None, usize::MAX))
    }

    /// Corrupts a node's store, then writes until its next snapshot is due and its peers have
    /// finished theirs.
    fn damage_until_snapshot(&mut self, id: u64) {
        self.stop(id);
        self.start_with(id, damage);
        let other = id % 3 + 1;
        self.stalled = Some(id);
        let before = self.log_begins_at(other);
        while self.log_begins_at(other) == before {
            self.put(id);
        }
        self.put(id);
        assert_ne!(self.keys(id), self.keys(other));
        self.stalled = None;
    }

    /// Advances one tick, with one round of message delivery and disk syncs.
    fn step(&mut self) {
        self.clock.advance(TICK);
        (1..=3).for_each(|id| self.event(id, Event::Tick));
        self.go_on();
    }

    /// Asserts that the node gets the same keys as the leader, and still has them after a restart.
    #[track_caller]
    fn is_rebuilt(&mut self, id: u64) {
        let leader = self.leader();
        self.wait_for("the stores are equal", |c| (c.keys(id) == c.keys(leader)).then_some(()));
        self.put(id);
        self.stop(id);
        self.start(id);
        assert_eq!(self.keys(id), self.keys(leader));
        assert!(self.keys(id).unwrap().iter().all(|(_, row)| row.version == 1), "written twice");
    }

    /// Returns the slot and digest of the node's newest snapshot.
    fn snapshot(&self, id: u64) -> (Slot, u64) {
        let files = std::fs::read_dir(self.folders[&id].path()).unwrap();
        let files =
            files.map(|file| file.unwrap().path()).filter(|file| file.extension().is_some());
        let newest = check(&files.max().unwrap()).unwrap();
        (newest.head.point.slot, newest.digest)
    }
}

#[test]
fn a_damaged_node_votes_and_serves_until_its_store_is_rebuilt() {
    let (mut cluster, damaged) = Cluster::with_snapshots();
    let leader = cluster.leader();
    cluster.damage_until_snapshot(damaged);
    cluster.settle();
    assert_eq!(cluster.keys(damaged), None, "clients read damaged data");
    let kept = check(&cluster.folders[&damaged].path().join("discarded")).unwrap();
    let (slot, digest) = cluster.snapshot(leader);
    assert!(kept.keys > 0 && kept.head.point.slot == slot && kept.digest != digest, "{kept:?}");
    cluster.stalled = Some(damaged);
    cluster.stop(6 - leader - damaged);
    (0..50).for_each(|_| cluster.put(damaged));
    assert_eq!(cluster.keys(damaged), None);
    cluster.stalled = None;
    cluster.wait_for("it has a store", |cluster| cluster.keys(damaged));
    // Once the leader stops postponing snapshots for the transfer, both snapshot at the same slots.
    cluster.pass(6_100);
    (0..60).for_each(|_| cluster.put(damaged));
    cluster.pass(1);
    assert_eq!(cluster.snapshot(damaged), cluster.snapshot(leader));
    cluster.is_rebuilt(damaged);
}

#[test]
fn a_damaged_leader_keeps_leading() {
    let (mut cluster, damaged) = Cluster::with_snapshots();
    cluster.damage_until_snapshot(damaged);
    cluster.stalled = Some(damaged);
    let (to, deadline) = (Some(NodeId(damaged)), cluster.deadline());
    cluster.event(damaged, Event::Transfer(Transfer { to, deadline, reply: Box::new(|_| ()) }));
    cluster.pass(10);
    cluster.stalled = None;
    for _ in 0..10 {
        assert_eq!(cluster.leader(), damaged);
        cluster.put(damaged);
    }
    cluster.pass(10);
    assert_eq!(cluster.keys(damaged), cluster.keys(damaged % 3 + 1));
}

#[test]
fn a_rebuild_survives_a_crash_after_any_step() {
    let mut had_store = Vec::new();
    for steps in 0..STEPS {
        let (mut cluster, damaged) = Cluster::with_snapshots();
        cluster.damage_until_snapshot(damaged);
        (0..steps).for_each(|_| cluster.step());
        had_store.push(cluster.keys(damaged).is_some());
        cluster.stop(damaged);
        cluster.start(damaged);
        cluster.is_rebuilt(damaged);
    }
    had_store.dedup();
    assert_eq!(had_store, [true, false, true], "the steps cover all of it");
}

#[test]
fn a_running_node_with_a_cut_log_gets_a_store_when_it_becomes_a_learner() {
    for roles in [ACCEPTOR, NONE] {
        let (mut cluster, node) = Cluster::with_snapshots();
        let leader = cluster.leader();
        cluster.make(leader, demote(node, roles));
        cluster.stop(node);
        cluster.start(node);
        (0..50).for_each(|_| cluster.put(leader));
        // A witness (a voter without a store) takes a snapshot without data, later than the other
        // nodes.
        cluster.pass(1_100);
        assert_eq!(cluster.keys(node), None);
        cluster.make(leader, promote(node, LEARNER));
        cluster.is_rebuilt(node);
    }
}

#[test]
fn a_former_learner_catches_up_from_a_snapshot_without_rows() {
    let (mut cluster, witness) = Cluster::with_snapshots();
    let leader = cluster.leader();
    let former = 6 - leader - witness;
    cluster.make(leader, demote(witness, ACCEPTOR));
    cluster.make(leader, demote(former, NONE));
    (0..50).for_each(|_| cluster.put(leader));
    cluster.pass(1_100);
    let before = cluster.log_begins_at(former);
    // Prevent the only node with a store from sending its snapshot.
    cluster.stalled = Some(leader);
    cluster.make(leader, MemberChange::Quorums { phase1: 2, phase2: 1 });
    cluster.pass(1_100);
    assert!(cluster.log_begins_at(former) > before);
}
