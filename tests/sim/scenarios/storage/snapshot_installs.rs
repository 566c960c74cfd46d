//! Tests a lagging node that must install a peer's snapshot, because its peers have truncated the
//! entries that it missed. The cases are:
//!
//! * A write that is pending at the node was executed in a slot that the snapshot covers. The write
//!   must not be executed again.
//! * The node learns the entries from another peer during the transfer. The snapshot is then
//!   outdated, and must be ignored.
//! * A membership change was chosen just before the snapshot. The snapshot must include the
//!   upcoming configuration.
//! * The node frees its large store during the transfer. It must reload that store if its peers
//!   fail.
//! * All snapshots of the peers are damaged. The peers must write new snapshots from memory.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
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

/// Large enough that a snapshot is sent in a single chunk.
const PART_BYTES: usize = 1 << 20;

/// The number of slots until a membership change takes effect. They are filled with no-ops that
/// count as 64 bytes each. This triggers several snapshots, the last of them well before the change
/// takes effect.
const WINDOW: u32 = 215;

/// Long enough for requests in flight to complete.
const MOMENT: Duration = Duration::from_millis(300);

/// A generous deadline for truncating logs, transferring a snapshot or catching up.
const DONE_WITHIN: Duration = Duration::from_secs(20);

/// How long the lagging node's disk hangs while the node learns the entries from another peer.
const HANGS: Duration = Duration::from_secs(30);

const FOREVER_MICROS: u64 = 3_600_000_000;

/// Starts with `c`, because the checks require such keys to be written only once.
const KEY: &[u8] = b"c-waiting";

/// A running cluster, its leader, and the follower that will fall behind.
struct Cluster {
    world: World,
    leader: NodeId,
    laggard: NodeId,
}

impl Cluster {
    /// Starts three nodes with all roles, plus one node for each element of `others`.
    fn at_work(seed: u64, others: &[NodeRoles], trace: &Trace) -> Cluster {
        let mut params = Params::fault_free(3 + others.len() as u64);
        params.roles.truncate(3);
        params.roles.extend(others);
        (params.snapshot_after, params.snapshot_chunk_bytes) = (SNAPSHOT_AFTER, PART_BYTES);
        params.window = WINDOW;
        params.large_stores = seed % 2 == 1;
        let mut world = World::new(seed, params, trace);
        let leader = world.run_until_version_raised();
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

    /// Writes until all learners except the lagging node have truncated the slot that follows
    /// `after`.
    fn write_until_truncated(&mut self, after: Slot) {
        self.world.add_client_at(1, self.leader);
        let laggard = self.laggard;
        self.run_until("truncated", |world| {
            let drivers = world.nodes.iter().filter(|(id, _)| **id != laggard);
            let mut drivers = drivers.filter_map(|(_, node)| node.driver.as_ref());
            drivers.all(|driver| {
                let replica = driver.replica().expect("it has a genesis");
                driver.store().is_none() || replica.truncation_point() > after.next()
            })
        });
        self.world.clients.stop_all();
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

/// Returns whether the machine is receiving a snapshot.
fn is_receiving(world: &World, machine: NodeId) -> bool {
    let (cluster, node) = ("sim".to_owned(), machine.to_string());
    let identity = Identity { cluster, cluster_id: None, node, id: machine };
    let driver = world.nodes[&machine].driver.as_ref();
    driver.is_some_and(|driver| driver.node_status(&identity).snapshots.transfer.is_some())
}

/// The node forwards a write, and then receives nothing until its peers have executed the write and
/// truncated its entry.
fn a_waiting_write_runs_once(seed: u64, trace: &Trace) {
    let mut cluster = Cluster::at_work(seed, &[], trace);
    let laggard = cluster.laggard;
    // Run some writes, so that the node opens its session.
    cluster.world.add_client_at(1, laggard);
    cluster.rest(MOMENT);
    cluster.world.clients.stop_all();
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
    let deadline = cluster.world.default_deadline(laggard) + 2 * DONE_WITHIN;
    let reply = Box::new(move |outcome| *told.lock().unwrap() = Some(outcome));
    let caller = caller("client");
    let write = Write { caller, operation, request_id: None, deadline, reply };
    cluster.world.deliver_event(laggard, Event::Write(write));
    cluster.rest(MOMENT);
    cluster.write_until_truncated(seen);
    for other in cluster.others() {
        cluster.world.network.restore((other, laggard));
    }
    cluster.run_until("answered", |_| answer.lock().unwrap().is_some());
    assert!(cluster.world.stats.installed > 0, "the node needed no snapshot");
    // Give a duplicate of the write time to be executed, if the node sent one.
    cluster.rest(2 * MOMENT);
    let driver = cluster.world.nodes[&cluster.leader].driver.as_ref().expect("it runs");
    let view = driver.views().load_full().expect("it is a learner");
    assert!(view.get(KEY).is_some(), "it was never executed");
    cluster.world.checks.sessions.complete(&view);
}

/// A witness still has the missing entries, but is unreachable until the snapshot transfer has
/// begun.
fn a_snapshot_that_is_late_changes_nothing(seed: u64, trace: &Trace) {
    let mut cluster = Cluster::at_work(seed, &[NodeRoles::ACCEPTOR], trace);
    let (laggard, witness) = (cluster.laggard, NodeId(4));
    let seen = cluster.applied(laggard);
    assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
    cluster.write_until_truncated(seen);
    let links = [(laggard, witness), (witness, laggard)];
    links.into_iter().for_each(|link| cluster.world.network.cut(link));
    assert!(cluster.world.start(laggard), "its disk is sound");
    let hangs_until = cluster.world.now() + HANGS;
    cluster.world.disk_hangs_until.insert(laggard, hangs_until.as_micros() as u64);
    cluster.run_until("receiving a snapshot", |world| is_receiving(world, laggard));
    links.into_iter().for_each(|link| cluster.world.network.restore(link));
    cluster.run_until_level();
    assert!(cluster.world.now() < hangs_until, "the disk must hang for longer");
    cluster.rest(HANGS);
    assert_eq!(cluster.world.stats.installed, 0, "it knew more than the snapshot");
}

/// A snapshot is taken after a membership change is chosen, but before the change takes effect.
fn a_snapshot_names_the_next_members(seed: u64, trace: &Trace) {
    let mut cluster = Cluster::at_work(seed, &[], trace);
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

/// The node must never hold two large stores in memory, and must end up with a store.
fn a_large_store_makes_room(seed: u64, peers_are_lost: bool, trace: &Trace) {
    let mut cluster = Cluster::at_work(seed | 1, &[], trace);
    let laggard = cluster.laggard;
    let seen = cluster.applied(laggard);
    assert!(cluster.world.crash_for(laggard, FOREVER_MICROS), "it ran");
    cluster.write_until_truncated(seen);
    assert!(cluster.world.start(laggard), "its disk is sound");
    let has_store = move |world: &World| {
        world.nodes[&laggard].driver.as_ref().is_some_and(|driver| driver.store().is_some())
    };
    // Stall the disk, so that the transfer lasts longer than a clock tick.
    let hangs_until = cluster.world.now() + DONE_WITHIN / 4;
    cluster.world.disk_hangs_until.insert(laggard, hangs_until.as_micros() as u64);
    cluster.run_until("without a store", |world| !has_store(world));
    if peers_are_lost {
        for other in cluster.others() {
            assert!(cluster.world.crash_for(other, FOREVER_MICROS), "it ran");
        }
    }
    cluster.run_until("with a store again", has_store);
    assert_eq!(cluster.world.stats.installed, u64::from(!peers_are_lost));
}

/// The peers must replace their damaged snapshots even though no regular snapshot is due. Later
/// snapshots must again be at the same slots on all nodes.
fn a_damaged_snapshot_is_replaced(seed: u64, trace: &Trace) {
    let mut cluster = Cluster::at_work(seed, &[], trace);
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
    cluster.world.add_client_at(1, leader);
    cluster.run_until("truncated at the same slot", |world| {
        let first_kept = |id| Some(world.nodes[&id].driver.as_ref()?.replica()?.truncation_point());
        first_kept(laggard) == first_kept(leader) && first_kept(leader) > Some(installed.next())
    });
}

/// Runs every case for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    a_waiting_write_runs_once(seed, trace);
    a_snapshot_that_is_late_changes_nothing(seed, trace);
    a_snapshot_names_the_next_members(seed, trace);
    a_large_store_makes_room(seed, false, trace);
    a_large_store_makes_room(seed, true, trace);
    a_damaged_snapshot_is_replaced(seed, trace);
}

pub fn a_node_goes_on_from_a_snapshot_of_a_peer(runner: &Runner) {
    const SEEDS: u64 = 5;
    runner.for_each_seed(SEEDS, schedule);
}
