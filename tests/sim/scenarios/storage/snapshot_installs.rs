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
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_server::internal::node::caller;
use paxos_ssh_server::node::observe::report::Identity;
use paxos_ssh_server::node::state::events::{Event, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Small, so that logs are soon truncated.
const SNAPSHOT_AFTER: u64 = 2 * 1024;

/// Large enough that a snapshot is sent in a single chunk.
const CHUNK_BYTES: usize = 1 << 20;

/// The number of slots until a membership change takes effect. They are filled with no-ops that
/// count as 64 bytes each. This triggers several snapshots.
const WINDOW: u32 = 215;

/// A window that ends half a snapshot interval later. With one of the two windows, the last
/// snapshot is taken well before the change takes effect.
const LONGER_WINDOW: u32 = WINDOW + SNAPSHOT_AFTER as u32 / 64 / 2;

/// Long enough for requests in flight to complete.
const DRAIN_TIME: Duration = Duration::from_millis(300);

/// A generous deadline for truncating logs, transferring a snapshot or catching up.
const DONE_WITHIN: Duration = Duration::from_secs(20);

/// How long the lagging node's disk hangs while the node learns the entries from another peer.
const HANG_DURATION: Duration = Duration::from_secs(30);

/// Starts with `c`, because the checks require such keys to be written only once.
const KEY: &[u8] = b"c-waiting";

/// A running cluster, its leader, and the follower that will fall behind.
struct LaggardFixture {
    world: World,
    leader: NodeId,
    laggard: NodeId,
}

impl LaggardFixture {
    /// Starts three nodes with all roles, plus one node for each element of `others`. With an odd
    /// seed, stores count as large, so a node frees its own before it loads a snapshot.
    fn start(seed: u64, others: &[NodeRoles], trace: &Trace) -> LaggardFixture {
        LaggardFixture::with_window(seed, others, WINDOW, trace)
    }

    fn with_window(seed: u64, others: &[NodeRoles], window: u32, trace: &Trace) -> LaggardFixture {
        let mut params = Params::fault_free(3 + others.len() as u64);
        params.roles.truncate(3);
        params.roles.extend(others);
        (params.snapshot_after, params.snapshot_chunk_bytes) = (SNAPSHOT_AFTER, CHUNK_BYTES);
        params.window = window;
        params.large_stores = seed % 2 == 1;
        let mut world = World::new(seed, params, trace);
        let leader = world.run_until_version_raised();
        // A node that was late at startup may already have installed a snapshot.
        world.stats.installed = 0;
        let laggard = (1..=3).map(NodeId).find(|id| *id != leader).expect("there are three nodes");
        LaggardFixture { world, leader, laggard }
    }

    /// Returns all nodes except the lagging node.
    fn others(&self) -> Vec<NodeId> {
        self.world.nodes.keys().copied().filter(|id| *id != self.laggard).collect()
    }

    #[track_caller]
    fn run_until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        let deadline = self.world.now() + DONE_WITHIN;
        let is_done = self.world.run(deadline, |world| done(world));
        assert!(is_done, "[liveness] timed out waiting until {what}: {:?}", self.world.statuses());
    }

    /// Writes until all learners except the lagging node have truncated the slot that follows
    /// `after`.
    fn write_until_truncated(&mut self, after: Slot) {
        self.world.add_client_at(1, self.leader);
        let laggard = self.laggard;
        self.run_until("the logs are truncated", |world| {
            let drivers = world.nodes.iter().filter(|(id, _)| **id != laggard);
            let mut drivers = drivers.filter_map(|(_, node)| node.driver.as_ref());
            drivers.all(|driver| {
                let replica = driver.replica().expect("the node is initialized");
                driver.store().is_none() || replica.truncation_point() > after.next()
            })
        });
        self.world.clients.stop_all();
        self.world.run_for(DRAIN_TIME);
    }

    fn applied(&self, machine: NodeId) -> Slot {
        self.world.applied(machine).expect("the node is running")
    }

    fn run_until_caught_up(&mut self) {
        let (leader, laggard) = (self.leader, self.laggard);
        self.run_until("the node catches up", |world| {
            world.applied(leader) == world.applied(laggard)
        });
    }
}

/// Returns whether the machine is receiving a snapshot.
fn is_receiving(world: &World, machine: NodeId) -> bool {
    let node = machine.to_string();
    let identity = Identity { cluster: "sim".to_owned(), cluster_id: None, node, id: machine };
    let driver = world.nodes[&machine].driver.as_ref();
    driver.is_some_and(|driver| driver.node_status(&identity).snapshots.transfer.is_some())
}

/// The node forwards a write, and then receives nothing until its peers have executed the write and
/// truncated its entry.
fn a_waiting_write_runs_once(seed: u64, trace: &Trace) {
    let mut fixture = LaggardFixture::start(seed, &[], trace);
    let laggard = fixture.laggard;
    // Run some writes, so that the node opens its session.
    fixture.world.add_client_at(1, laggard);
    fixture.world.run_for(DRAIN_TIME);
    fixture.world.clients.stop_all();
    fixture.world.run_for(DRAIN_TIME);
    let last_applied = fixture.applied(laggard);
    for other in fixture.others() {
        fixture.world.network.cut((other, laggard));
    }
    let operation =
        Operation::put(Bytes::from_static(KEY), Bytes::from_static(b"value"), Condition::Always);
    fixture.world.checks.validity.record_operation(&operation);
    let deadline = fixture.world.default_deadline(laggard) + 2 * DONE_WITHIN;
    let response = Arc::new(Mutex::new(None));
    let destination = Arc::clone(&response);
    let reply = Box::new(move |outcome| *destination.lock().unwrap() = Some(outcome));
    let caller = caller("client");
    let write = Write { caller, operation, request_id: None, sent_after: None, deadline, reply };
    fixture.world.deliver_event(laggard, Event::Write(write));
    fixture.world.run_for(DRAIN_TIME);
    fixture.write_until_truncated(last_applied);
    for other in fixture.others() {
        fixture.world.network.restore((other, laggard));
    }
    fixture.run_until("the write completes", |_| response.lock().unwrap().is_some());
    assert!(fixture.world.stats.installed > 0, "the node needed no snapshot");
    // Give a duplicate of the write time to be executed, if the node sent one.
    fixture.world.run_for(2 * DRAIN_TIME);
    let driver = fixture.world.nodes[&fixture.leader].driver.as_ref().expect("the node is running");
    let view = driver.views().load_full().expect("the node has a store");
    assert!(view.get(KEY).is_some(), "the write was never executed");
    fixture.world.checks.sessions.check_final_store(&view);
}

/// A witness (a voter without a store) still has the missing entries, but is unreachable until the
/// snapshot transfer has begun.
fn a_snapshot_that_is_late_changes_nothing(seed: u64, trace: &Trace) {
    let mut fixture = LaggardFixture::start(seed, &[NodeRoles::ACCEPTOR], trace);
    let (laggard, witness) = (fixture.laggard, NodeId(4));
    let last_applied = fixture.applied(laggard);
    assert!(fixture.world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    fixture.write_until_truncated(last_applied);
    let links = [(laggard, witness), (witness, laggard)];
    links.into_iter().for_each(|link| fixture.world.network.cut(link));
    assert!(fixture.world.start(laggard), "the node starts");
    // The hung disk keeps the snapshot from being installed until it is outdated.
    let hangs_until = fixture.world.now() + HANG_DURATION;
    fixture.world.disk_hangs_until.insert(laggard, hangs_until.as_micros() as u64);
    fixture.run_until("the transfer begins", |world| is_receiving(world, laggard));
    links.into_iter().for_each(|link| fixture.world.network.restore(link));
    fixture.run_until_caught_up();
    assert!(fixture.world.now() < hangs_until, "the disk recovered before the node caught up");
    fixture.world.run_for(HANG_DURATION);
    assert_eq!(fixture.world.stats.installed, 0, "an outdated snapshot was installed");
}

/// A snapshot is taken after a membership change is chosen, but before the change takes effect.
fn a_snapshot_includes_the_next_configuration(seed: u64, trace: &Trace) {
    let is_between = [WINDOW, LONGER_WINDOW].into_iter().any(|window| {
        catch_up_after_a_change(LaggardFixture::with_window(seed, &[], window, trace))
    });
    assert!(is_between, "no snapshot was taken between the change and its effect");
}

/// Returns whether the lagging node got a snapshot from between the change and its effect.
fn catch_up_after_a_change(mut fixture: LaggardFixture) -> bool {
    let (leader, laggard) = (fixture.leader, fixture.laggard);
    let last_applied = fixture.applied(laggard);
    assert!(fixture.world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    let to = RoleSet { proposer: false, ..RoleSet::ALL };
    let name = format!("node{}", laggard.0);
    fixture.world.change_and_wait(leader, MemberChange::Demote { name, to });
    fixture.world.run_for(DRAIN_TIME);
    let log_state = |world: &World, id: NodeId| {
        let driver = world.nodes[&id].driver.as_ref().expect("the node is running");
        let replica = driver.replica().expect("the node is initialized");
        (replica.truncation_point(), replica.configurations().newest().number)
    };
    let (truncated, newest) = log_state(&fixture.world, leader);
    let (first_governed, _) = fixture.world.checks.members.newest();
    // The log is truncated beyond what the lagging node has, but not up to the slot at which the
    // change takes effect.
    let is_between = truncated > last_applied.next() && truncated < first_governed;
    assert!(fixture.world.start(laggard), "the node starts");
    fixture.run_until_caught_up();
    assert!(fixture.world.stats.installed > 0, "the node needed no snapshot");
    let (_, actual) = log_state(&fixture.world, laggard);
    assert_eq!(actual, newest, "[members] {laggard} does not know the members");
    is_between
}

/// The node must never hold two large stores in memory, and must end up with a store.
fn a_large_store_is_freed_during_the_transfer(seed: u64, peers_are_lost: bool, trace: &Trace) {
    // An odd seed selects large stores.
    let mut fixture = LaggardFixture::start(seed | 1, &[], trace);
    let laggard = fixture.laggard;
    let last_applied = fixture.applied(laggard);
    assert!(fixture.world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    fixture.write_until_truncated(last_applied);
    assert!(fixture.world.start(laggard), "the node starts");
    let has_store = move |world: &World| {
        world.nodes[&laggard].driver.as_ref().is_some_and(|driver| driver.store().is_some())
    };
    // Stall the disk, so that the transfer lasts longer than a clock tick.
    let hangs_until = fixture.world.now() + DONE_WITHIN / 4;
    fixture.world.disk_hangs_until.insert(laggard, hangs_until.as_micros() as u64);
    fixture.run_until("the store is freed", |world| !has_store(world));
    if peers_are_lost {
        for other in fixture.others() {
            assert!(fixture.world.crash_for(other, FOREVER_MICROS), "the node was running");
        }
    }
    fixture.run_until("the node has a store again", has_store);
    assert_eq!(fixture.world.stats.installed, u64::from(!peers_are_lost));
}

/// The peers must replace their damaged snapshots even though no regular snapshot is due. Later
/// snapshots must again be at the same slots on all nodes.
fn a_damaged_snapshot_is_replaced(seed: u64, trace: &Trace) {
    let mut fixture = LaggardFixture::start(seed, &[], trace);
    let laggard = fixture.laggard;
    let last_applied = fixture.applied(laggard);
    assert!(fixture.world.crash_for(laggard, FOREVER_MICROS), "the node was running");
    fixture.write_until_truncated(last_applied);
    for other in fixture.others() {
        fixture.world.damage_snapshots(other);
    }
    assert!(fixture.world.start(laggard), "the node starts");
    fixture.run_until_caught_up();
    let installed = fixture.applied(laggard);
    // Half of the seeds also restart the node from the installed snapshot.
    if seed % 4 < 2 {
        assert!(fixture.world.crash_for(laggard, FOREVER_MICROS), "the node was running");
        assert!(fixture.world.start(laggard), "the node starts from the snapshot");
    }
    let leader = fixture.leader;
    fixture.world.add_client_at(1, leader);
    fixture.run_until("both logs are truncated at the same slot", |world| {
        let first_kept = |id| Some(world.nodes[&id].driver.as_ref()?.replica()?.truncation_point());
        first_kept(laggard) == first_kept(leader) && first_kept(leader) > Some(installed.next())
    });
}

/// Runs every case for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    a_waiting_write_runs_once(seed, trace);
    a_snapshot_that_is_late_changes_nothing(seed, trace);
    a_snapshot_includes_the_next_configuration(seed, trace);
    a_large_store_is_freed_during_the_transfer(seed, false, trace);
    a_large_store_is_freed_during_the_transfer(seed, true, trace);
    a_damaged_snapshot_is_replaced(seed, trace);
}

/// A lagging node must end up with a correct store in each case that the module comment lists.
pub fn a_node_goes_on_from_a_snapshot_of_a_peer(runner: &Runner) {
    const SEEDS: u64 = 5;
    runner.for_each_seed(SEEDS, schedule);
}
