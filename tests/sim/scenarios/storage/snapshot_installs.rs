//! A node that was away for so long that the logs of its peers dropped what it missed, and that
//! goes on from a snapshot of a peer.
//!
//! * A write that its client gave it before was executed in a slot that the node never sees. It
//!   must not be executed again.
//! * The node may learn the entries from another peer while the snapshot is on its way. The
//!   snapshot is too old then, and changes nothing.
//! * The members may have changed a moment before the snapshot was taken. It must say who they will
//!   be.
//! * A large store is dropped while the snapshot is on its way, and is loaded again if the peers
//!   are lost.
//! * All snapshots that peers hold are damaged. They write new ones from memory.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::{Mix, Shape};
use bytes::Bytes;
use paxos_ssh::internal::node::{Event, Write, caller};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::store::command::Condition;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Small, so that logs are soon truncated.
const SNAPSHOT_AFTER: u64 = 2 * 1024;

/// A snapshot is one piece.
const PART_BYTES: usize = 1 << 20;

/// Slots between a change of the members and its effect: no-ops of 64 bytes, with which several
/// snapshots become due, and the last one well before the end.
const WINDOW: u32 = 230;

/// Long enough for requests under way to be answered.
const MOMENT: Duration = Duration::from_millis(300);

/// Logs are truncated, a snapshot is transferred or a node catches up well within this.
const DONE_WITHIN: Duration = Duration::from_secs(20);

/// The disk of the node that returns hangs while it learns the entries elsewhere.
const HANGS: Duration = Duration::from_secs(30);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// As keys that are written once are called.
const KEY: &[u8] = b"c-waiting";

/// A cluster at work, and a follower that is to miss something.
struct Cluster {
    world: World,
    leader: NodeId,
    laggard: NodeId,
}

impl Cluster {
    /// Three nodes with all roles, and others.
    fn at_work(seed: u64, others: &[Mix], tape: &Tape) -> Cluster {
        let mut shape = Shape::calm(3 + others.len() as u64);
        shape.roles.truncate(3);
        shape.roles.extend(others);
        (shape.snapshot_after, shape.part_bytes) = (SNAPSHOT_AFTER, PART_BYTES);
        shape.window = WINDOW;
        shape.large_stores = seed % 2 == 1;
        let mut world = World::new(seed, shape, tape);
        let leader = world.run_until_raised();
        let laggard = (1..=3).map(NodeId).find(|id| *id != leader).expect("there are three");
        Cluster { world, leader, laggard }
    }

    fn others(&self) -> Vec<NodeId> {
        self.world.nodes.keys().copied().filter(|id| *id != self.laggard).collect()
    }

    fn rest(&mut self, length: Duration) {
        let end = self.world.now() + length;
        self.world.run(end, |_| false);
    }

    #[track_caller]
    fn run_until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        let bound = self.world.now() + DONE_WITHIN;
        let is_done = self.world.run(bound, |world| done(world));
        assert!(is_done, "[liveness] not {what}: {:?}", self.world.statuses());
    }

    /// Clients write until no other log with a store behind it holds what follows this slot.
    fn write_until_truncated(&mut self, after: Slot) {
        self.world.add_client_of(1, self.leader);
        let laggard = self.laggard;
        self.run_until("truncated", |world| {
            let drivers = world.nodes.iter().filter(|(id, _)| **id != laggard);
            let mut drivers = drivers.filter_map(|(_, node)| node.driver.as_ref());
            drivers.all(|driver| {
                let replica = driver.replica().expect("it has a genesis");
                driver.store().is_none() || replica.truncation_point() > after.next()
            })
        });
        self.world.clients.leave();
        self.rest(MOMENT);
    }

    fn applied(&self, machine: NodeId) -> Slot {
        self.world.applied(machine).expect("it runs")
    }

    fn run_until_level(&mut self) {
        let (leader, laggard) = (self.leader, self.laggard);
        self.run_until("level", |world| world.applied(leader) == world.applied(laggard));
    }
}

/// Whether a part of a peer's snapshot is on the machine.
fn is_receiving(world: &World, machine: NodeId) -> bool {
    let (cluster, node) = ("sim".to_owned(), machine.to_string());
    let identity = Identity { cluster, cluster_id: None, node, id: machine };
    let driver = world.nodes[&machine].driver.as_ref();
    driver.is_some_and(|driver| driver.node_status(&identity).snapshots.transfer.is_some())
}

/// The node receives nothing while its write is executed, and until the logs drop the entry.
fn a_waiting_write_runs_once(seed: u64, tape: &Tape) {
    let mut cluster = Cluster::at_work(seed, &[], tape);
    let laggard = cluster.laggard;
    // So that it has a session.
    cluster.world.add_client_of(1, laggard);
    cluster.rest(MOMENT);
    cluster.world.clients.leave();
    cluster.rest(MOMENT);
    let seen = cluster.applied(laggard);
    for other in cluster.others() {
        cluster.world.network.cut((other, laggard));
    }
    let operation =
        Operation::put(Bytes::from_static(KEY), Bytes::from_static(b"value"), Condition::Always);
    cluster.world.checks.validity.asked(&operation);
    let answer = Arc::new(Mutex::new(None));
    let told = Arc::clone(&answer);
    let deadline = cluster.world.deadline(laggard) + 2 * DONE_WITHIN;
    let reply = Box::new(move |outcome| *told.lock().unwrap() = Some(outcome));
    let caller = caller("client");
    let write = Write { caller, operation, request_id: None, deadline, reply };
    cluster.world.event(laggard, Event::Write(write));
    cluster.rest(MOMENT);
    cluster.write_until_truncated(seen);
    for other in cluster.others() {
        cluster.world.network.mend((other, laggard));
    }
    cluster.run_until("answered", |_| answer.lock().unwrap().is_some());
    assert!(cluster.world.stats.installed > 0, "the node needed no snapshot");
    // A second copy would be on its way now.
    cluster.rest(2 * MOMENT);
    let driver = cluster.world.nodes[&cluster.leader].driver.as_ref().expect("it runs");
    let view = driver.views().load_full().expect("it is a learner");
    assert!(view.get(KEY).is_some(), "it was never executed");
    cluster.world.checks.sessions.complete(&view);
}

/// A witness still has the entries, and is cut off until the snapshot is on its way to the disk.
fn a_snapshot_that_is_late_changes_nothing(seed: u64, tape: &Tape) {
    let mut cluster = Cluster::at_work(seed, &[Mix::ACCEPTOR], tape);
    let (laggard, witness) = (cluster.laggard, NodeId(4));
    let seen = cluster.applied(laggard);
    assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
    cluster.write_until_truncated(seen);
    let links = [(laggard, witness), (witness, laggard)];
    links.into_iter().for_each(|link| cluster.world.network.cut(link));
    assert!(cluster.world.start(laggard), "its disk is sound");
    let hangs_until = cluster.world.now() + HANGS;
    cluster.world.stalls.insert(laggard, hangs_until.as_micros() as u64);
    cluster.run_until("receiving a snapshot", |world| is_receiving(world, laggard));
    links.into_iter().for_each(|link| cluster.world.network.mend(link));
    cluster.run_until_level();
    assert!(cluster.world.now() < hangs_until, "the disk must hang for longer");
    cluster.rest(HANGS);
    assert_eq!(cluster.world.stats.installed, 0, "it knew more than the snapshot");
}

/// A snapshot is taken after a change of the members was chosen, and before it governs.
fn a_snapshot_names_the_next_members(seed: u64, tape: &Tape) {
    let mut cluster = Cluster::at_work(seed, &[], tape);
    let (leader, laggard) = (cluster.leader, cluster.laggard);
    let seen = cluster.applied(laggard);
    assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
    let to = RoleSet { proposer: false, ..RoleSet::ALL };
    let name = format!("node{}", laggard.0);
    cluster.world.change_and_wait(leader, MemberChange::Demote { name, to });
    cluster.rest(MOMENT);
    let known = |world: &World, id: NodeId| {
        let driver = world.nodes[&id].driver.as_ref().expect("it runs");
        let replica = driver.replica().expect("it has a genesis");
        (replica.truncation_point(), replica.configurations().newest().number)
    };
    let (truncated, newest) = known(&cluster.world, leader);
    let (first_governed, _) = cluster.world.checks.members.newest();
    let is_between = truncated > seen.next() && truncated < first_governed;
    assert!(is_between, "no snapshot was taken between the change and its effect");
    assert!(cluster.world.start(laggard), "its disk is sound");
    cluster.run_until_level();
    assert!(cluster.world.stats.installed > 0, "the node needed no snapshot");
    let (_, found) = known(&cluster.world, laggard);
    assert_eq!(found, newest, "[members] {laggard} does not know the members");
}

/// The node never holds two large stores, and does not stay without one.
fn a_large_store_makes_room(seed: u64, peers_are_lost: bool, tape: &Tape) {
    let mut cluster = Cluster::at_work(seed | 1, &[], tape);
    let laggard = cluster.laggard;
    let seen = cluster.applied(laggard);
    assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
    cluster.write_until_truncated(seen);
    assert!(cluster.world.start(laggard), "its disk is sound");
    let has_store = move |world: &World| {
        world.nodes[&laggard].driver.as_ref().is_some_and(|driver| driver.store().is_some())
    };
    // So that the transfer takes longer than a tick.
    let hangs_until = cluster.world.now() + DONE_WITHIN / 4;
    cluster.world.stalls.insert(laggard, hangs_until.as_micros() as u64);
    cluster.run_until("without a store", |world| !has_store(world));
    if peers_are_lost {
        for other in cluster.others() {
            assert!(cluster.world.crash_for(other, FOREVER_MICROS), "it ran");
        }
    }
    cluster.run_until("with a store again", has_store);
    assert_eq!(cluster.world.stats.installed, u64::from(!peers_are_lost));
}

/// No snapshot is due meanwhile, and those that are due afterwards are at the same slots on all.
fn a_damaged_snapshot_is_replaced(seed: u64, tape: &Tape) {
    let mut cluster = Cluster::at_work(seed, &[], tape);
    let laggard = cluster.laggard;
    let seen = cluster.applied(laggard);
    assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
    cluster.write_until_truncated(seen);
    for other in cluster.others() {
        cluster.world.damage_snapshots(other);
    }
    assert!(cluster.world.start(laggard), "its disk is sound");
    cluster.run_until_level();
    let installed = cluster.applied(laggard);
    if seed % 4 < 2 {
        assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
        assert!(cluster.world.start(laggard), "it starts from that snapshot");
    }
    let leader = cluster.leader;
    cluster.world.add_client_of(1, leader);
    cluster.run_until("truncated at the same slot", |world| {
        let first_kept = |id| Some(world.nodes[&id].driver.as_ref()?.replica()?.truncation_point());
        first_kept(laggard) == first_kept(leader) && first_kept(leader) > Some(installed.next())
    });
}

/// One history of each kind; panics if something is wrong in one.
pub fn schedule(seed: u64, tape: &Tape) {
    a_waiting_write_runs_once(seed, tape);
    a_snapshot_that_is_late_changes_nothing(seed, tape);
    a_snapshot_names_the_next_members(seed, tape);
    a_large_store_makes_room(seed, false, tape);
    a_large_store_makes_room(seed, true, tape);
    a_damaged_snapshot_is_replaced(seed, tape);
}

pub fn a_node_goes_on_from_a_snapshot_of_a_peer(runner: &Runner) {
    const SEEDS: u64 = 5;
    runner.for_each_seed(SEEDS, schedule);
}
