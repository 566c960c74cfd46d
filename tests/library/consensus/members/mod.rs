//! Tests of membership changes, and their fixture: several complete nodes in one thread, with
//! in-memory logs, real snapshot files and a fake clock.
//!
//! Nodes are identified by number, and the cluster starts with nodes 1 to 3. Links follow each
//! node's own list of peers, so a node that lacks a peer's address cannot reach that peer.

mod autopilot;
mod changes;
mod rebuild;

use crate::driver_fixture::{Pending, all_roles, new_disk, write_event};
use crate::fakes::{FakePeers, FakeWorld, Sent};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, Slot, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member};
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_interface::command::show::answer::MembersChanged;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::TimeoutBounds;
use paxos_ssh_server::disk::files::Kernel;
use paxos_ssh_server::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh_server::disk::snapshots::Loaded;
use paxos_ssh_server::disk::snapshots::thread::open_stepped;
use paxos_ssh_server::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh_server::disk::{Log, LogError, ReadBack};
use paxos_ssh_server::formats::peer::envelope::{decode_peer, encode_peer};
use paxos_ssh_server::node::driver::{Driver, Parts};
use paxos_ssh_server::node::state::events::{ChangeMembers, Event};
use paxos_ssh_server::node::state::world::{TICK, World};
use paxos_ssh_server::telemetry::metrics::ConsensusMetrics;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// The maximum number of open slots. It is small, so that a lagging node soon falls out of the
/// window.
const WINDOW: u32 = 16;

/// How many ticks a test waits for a condition. This is enough for several elections.
const TICKS_MAX: usize = 1000;

const NO_ROLES: RoleSet = RoleSet { proposer: false, acceptor: false, learner: false };
const LEARNER: RoleSet = RoleSet { learner: true, ..NO_ROLES };
const ACCEPTOR: RoleSet = RoleSet { acceptor: true, ..NO_ROLES };

/// A log that reads old entries for peers synchronously.
struct ReadingLog {
    log: MemoryLog,
    id: u64,
    /// The completed reads, with the node that made them. The fixture delivers them as events.
    reads: Arc<Mutex<Vec<(u64, ReadBack)>>>,
}

impl Log for ReadingLog {
    fn append(&mut self, records: Vec<Record<Bytes>>) {
        self.log.append(records);
    }

    fn sync(&mut self) {
        self.log.sync();
    }

    fn is_full(&self) -> bool {
        self.log.is_full()
    }

    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError> {
        self.log.read(first, last, bytes_max)
    }

    fn read_for_peer(&mut self, LogRead { to, first, chosen, .. }: LogRead) {
        if let Ok(entries) = self.log.read(first, chosen, 1 << 20) {
            let read = ReadBack { to, first, entries, chosen, more: false };
            self.reads.lock().unwrap().push((self.id, read));
        }
    }
}

/// A running node.
struct Process {
    driver: Driver<ReadingLog, FakePeers, FakeWorld>,
    durable: LogPosition,
    snapshots: SnapshotWorker,
    metrics: ConsensusMetrics,
}

struct DriverCluster {
    processes: BTreeMap<u64, Process>,
    disks: BTreeMap<u64, MemoryDisk>,
    snapshot_dirs: BTreeMap<u64, TempDir>,
    /// The bytes of log entries between snapshots.
    snapshot_after: u64,
    /// The node whose snapshot I/O is currently paused.
    snapshots_paused_at: Option<u64>,
    /// Each node's current address.
    addresses: BTreeMap<u64, String>,
    /// The open links, as (sender, receiver).
    links: BTreeSet<(u64, u64)>,
    peers: FakePeers,
    reads: Arc<Mutex<Vec<(u64, ReadBack)>>>,
    clock: FakeWorld,
    /// The number of keys that `put` has written.
    keys_written: u64,
}

/// Returns the initial membership: three nodes with all roles.
fn genesis() -> Genesis {
    let member = |id: u64| {
        let roles = all_roles(NodeId(id));
        (NodeId(id), Member { name: format!("n{id}"), address: format!("h{id}:1"), roles })
    };
    let quorums = QuorumSystem::majority(3).unwrap();
    let members = (1..=3).map(member).collect();
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
    Genesis { cluster: ClusterId(1), configuration, window: WINDOW }
}

impl DriverCluster {
    fn new() -> DriverCluster {
        DriverCluster::with_snapshot_interval(u64::MAX)
    }

    /// Creates a cluster that takes a snapshot every `snapshot_after` bytes.
    fn with_snapshot_interval(snapshot_after: u64) -> DriverCluster {
        let mut cluster = DriverCluster {
            processes: BTreeMap::new(),
            disks: BTreeMap::new(),
            snapshot_dirs: BTreeMap::new(),
            snapshot_after,
            snapshots_paused_at: None,
            addresses: BTreeMap::new(),
            links: BTreeSet::new(),
            peers: FakePeers::default(),
            reads: Arc::default(),
            clock: FakeWorld::default(),
            keys_written: 0,
        };
        cluster.clock.skip_random(1000);
        (1..=3).for_each(|id| cluster.start_new(id, Some(VoterGeneration(id))));
        cluster.wait_for("the nodes raise the cluster version", |cluster| {
            let mut stores = cluster.processes.values().filter_map(|node| node.driver.store());
            stores.all(|store| store.cluster_version() == SERVING_VERSION).then_some(())
        });
        cluster
    }

    /// Starts a node on a new disk. The log holds only the genesis (the initial membership) and the
    /// voter generation, which is an ID for this log.
    fn start_new(&mut self, id: u64, voter: Option<VoterGeneration>) {
        self.disks.insert(id, new_disk(genesis(), voter));
        self.snapshot_dirs.insert(id, TempDir::new().unwrap());
        self.addresses.insert(id, format!("h{id}:1"));
        self.start(id);
    }

    /// Restarts a stopped node from its disk.
    fn start(&mut self, id: u64) {
        self.start_with(id, |_| ());
    }

    /// Starts a node, applying `change` to the snapshot that it loads.
    fn start_with(&mut self, id: u64, change: fn(&mut Loaded)) {
        let (log, recovered) = self.disks[&id].open().unwrap();
        let keeps_store = recovered.members().unwrap().keeps_store(NodeId(id));
        let opened = open_stepped(
            self.snapshot_dirs[&id].path(),
            ClusterId(1),
            keeps_store,
            Arc::new(Kernel),
        );
        let (files, snapshots) = opened.unwrap();
        let mut loaded = files.load_newest(recovered.chosen).unwrap();
        loaded.iter_mut().for_each(change);
        let (durable, reads) = (recovered.end, Arc::clone(&self.reads));
        let metrics = ConsensusMetrics::default();
        let parts = Parts {
            id: NodeId(id),
            cluster: "test".to_owned(),
            log: ReadingLog { log, id, reads },
            recovered,
            peers: self.peers.for_sender(NodeId(id)),
            world: self.clock.clone(),
            bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(1) },
            metrics: metrics.clone(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(files),
            loaded,
            snapshot_after: self.snapshot_after,
        };
        let driver = Driver::new(parts).unwrap();
        self.processes.insert(id, Process { driver, durable, snapshots, metrics });
    }

    fn stop(&mut self, id: u64) {
        self.processes.remove(&id).expect("the node should be running");
        self.links.retain(|(from, _)| *from != id);
        self.advance_ticks(1);
    }

    /// Passes an event to a node, if the node is running.
    fn handle(&mut self, id: u64, event: Event) {
        if let Some(process) = self.processes.get_mut(&id) {
            process.driver.step(event);
            process.driver.finish();
        }
    }

    /// Links each node to the running peers for which it has the correct address.
    fn connect(&mut self) {
        let mut links = BTreeSet::new();
        for (id, process) in &self.processes {
            for peer in &process.driver.contacts().borrow().links {
                let to = peer.id.0;
                let is_correct = self.addresses.get(&to) == Some(&peer.address);
                if to != *id && is_correct && self.processes.contains_key(&to) {
                    links.insert((*id, to));
                }
            }
        }
        let before = std::mem::replace(&mut self.links, links.clone());
        for (from, to) in links.difference(&before) {
            self.handle(*from, Event::LinkUp(NodeId(*to)));
        }
        for (from, to) in before.difference(&links) {
            let (peer, error) = (NodeId(*to), "refused".to_owned());
            self.handle(*from, Event::LinkDown { peer, refused: true, error });
        }
    }

    /// Delivers messages and syncs disks until nothing is left to do.
    fn settle(&mut self) {
        while self.deliver_once() {}
    }

    /// Syncs all disks and delivers pending messages once. Returns whether anything happened.
    fn deliver_once(&mut self) -> bool {
        let mut made_progress = false;
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            let durable = self.disks[&id].sync();
            let process = self.processes.get_mut(&id).unwrap();
            if durable > process.durable {
                process.durable = durable;
                made_progress = true;
                self.handle(id, Event::Persisted(durable, Duration::ZERO));
            }
            let snapshots = &mut self.processes.get_mut(&id).unwrap().snapshots;
            if snapshots.is_wanted() && self.snapshots_paused_at != Some(id) {
                made_progress = true;
                if let Some(event) = snapshots.step(self.clock.now()) {
                    self.handle(id, Event::Snapshot(event));
                }
            }
        }
        let reads = std::mem::take(&mut *self.reads.lock().unwrap());
        reads.into_iter().for_each(|(id, read)| self.handle(id, Event::ReadBack(read)));
        let messages = self.peers.take();
        made_progress |= !messages.is_empty();
        for Sent { from, to, message } in messages {
            let (from, body) = (from.unwrap(), encode_peer(&message));
            for NodeId(to) in to {
                if self.links.contains(&(from.0, to))
                    && let Some(event) = Event::from_peer(from, decode_peer(&body).unwrap())
                {
                    self.handle(to, event);
                }
            }
        }
        made_progress
    }

    fn advance_ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.clock.advance(TICK);
            self.connect();
            let ids: Vec<u64> = self.processes.keys().copied().collect();
            ids.into_iter().for_each(|id| self.handle(id, Event::Tick));
            self.settle();
        }
    }

    /// Advances time until `poll` returns a value.
    #[track_caller]
    fn wait_for<T>(&mut self, what: &str, mut poll: impl FnMut(&DriverCluster) -> Option<T>) -> T {
        for _ in 0..TICKS_MAX {
            if let Some(value) = poll(self) {
                return value;
            }
            self.advance_ticks(1);
        }
        panic!("timed out while waiting until {what}");
    }

    fn deadline(&self) -> Duration {
        self.clock.now() + TICK * (TICKS_MAX as u32 / 2)
    }

    fn begin_write(&mut self, at: u64, operation: Operation) -> Pending<Outcome> {
        let (event, pending) = write_event(operation, self.deadline());
        self.handle(at, event);
        pending
    }

    #[track_caller]
    fn write(&mut self, at: u64, operation: Operation) -> Outcome {
        let pending = self.begin_write(at, operation);
        let outcome = self.wait_for("a write completes", |_| pending.try_take());
        outcome.unwrap_or_else(|error| panic!("a write at n{at} failed: {error}"))
    }

    /// Writes a key through the node `at`, and asserts success.
    #[track_caller]
    fn put(&mut self, at: u64) {
        self.keys_written += 1;
        let operation = Operation::put(
            Bytes::from(self.keys_written.to_string()),
            Bytes::new(),
            Condition::Always,
        );
        assert!(matches!(self.write(at, operation), Outcome::Written { .. }));
    }

    /// Requests a membership change through the node `at`, and waits for the result.
    #[track_caller]
    fn try_change(&mut self, at: u64, change: MemberChange) -> Result<MembersChanged, Failure> {
        let pending = self.begin_change(at, change);
        let result = self.wait_for("a membership change completes", |_| pending.try_take());
        result.unwrap_or_else(|error| panic!("a change at n{at} got no response: {error}"))
    }

    fn begin_change(
        &mut self,
        at: u64,
        change: MemberChange,
    ) -> Pending<Result<MembersChanged, Failure>> {
        let (pending, reply) = Pending::new();
        let deadline = self.deadline();
        self.handle(at, Event::ChangeMembers(ChangeMembers { change, deadline, reply }));
        pending
    }

    /// Like [`DriverCluster::try_change`], but asserts success and returns the new configuration's
    /// number.
    #[track_caller]
    fn change(&mut self, at: u64, change: MemberChange) -> u64 {
        match self.try_change(at, change.clone()) {
            Ok(changed) => changed.configuration.0,
            Err(failure) => panic!("{change:?}: {failure:?}"),
        }
    }

    /// Asserts that a change fails with `code` and an error text that contains `expected`.
    #[track_caller]
    fn assert_refused(&mut self, at: u64, change: MemberChange, code: Code, expected: &str) {
        let failure =
            self.try_change(at, change.clone()).expect_err("the change should be refused");
        let text = failure.to_text();
        assert!(failure.code == code && text.contains(expected), "{change:?}: {text}");
    }

    /// Waits until there is a leader, and returns its ID.
    #[track_caller]
    fn leader(&mut self) -> u64 {
        self.wait_for("a node leads", |cluster| {
            let leads = |process: &Process| process.driver.replica().unwrap().is_leading();
            cluster.processes.iter().find(|(_, process)| leads(process)).map(|(id, _)| *id)
        })
    }

    #[track_caller]
    fn wait_until_caught_up(&mut self, id: u64) {
        let leader = self.leader();
        self.wait_for("a node has caught up", |cluster| {
            let applied = |id| cluster.processes[&id].driver.applied();
            (applied(id) == applied(leader)).then_some(())
        });
    }

    /// Returns a member's roles according to the leader's log.
    fn roles(&mut self, id: u64) -> Option<RoleSet> {
        let leader = self.leader();
        let replica = self.processes[&leader].driver.replica().unwrap();
        let member = replica.configurations().newest().member(NodeId(id))?;
        Some(RoleSet::of(member.roles))
    }
}

/// Returns the two initial nodes other than `id`.
fn other_nodes(id: u64) -> [u64; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

fn name(id: u64) -> String {
    format!("n{id}")
}

fn add(id: u64) -> MemberChange {
    MemberChange::Add { name: name(id), id: NodeId(id), address: format!("h{id}:1") }
}

fn promote(id: u64, to: RoleSet) -> MemberChange {
    MemberChange::Promote { name: name(id), to }
}

fn demote(id: u64, to: RoleSet) -> MemberChange {
    MemberChange::Demote { name: name(id), to }
}

fn remove(id: u64) -> MemberChange {
    MemberChange::Remove { name: name(id) }
}
