//! Tests membership changes on a few node drivers with ideal disks and a fake clock. Links follow
//! each node's own list of peers, so a node that lacks a peer's address cannot reach that peer.

mod autopilot;
mod rebuild;

use crate::fakes::{FakePeers, FakeWorld, Sent};
use bytes::Bytes;
use paxos_ssh::config::TimeoutBounds;
use paxos_ssh::disk::files::Kernel;
use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::Loaded;
use paxos_ssh::disk::snapshots::thread::open_stepped;
use paxos_ssh::disk::snapshots::worker::SnapshotWorker;
use paxos_ssh::disk::{Log, LogError, ReadBack};
use paxos_ssh::internal::node::{ChangeMembers, Event, RequestError, Write, caller};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::internal::wire::{decode_peer, encode_peer};
use paxos_ssh::node::driver::{Driver, Parts};
use paxos_ssh::node::state::world::{TICK, World};
use paxos_ssh::paxos::ballot::{ClusterId, NodeId, ProposerId, Slot, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::effects::LogRead;
use paxos_ssh::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh::paxos::message::Entry;
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::{LogPosition, Record};
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::telemetry::metrics::ConsensusMetrics;
use paxos_ssh::wire::error::{Code, Failure};
use paxos_ssh::wire::frame::PROTOCOL_VERSIONS;
use paxos_ssh::wire::peer::member_call::MembersChanged;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// The maximum number of open slots. It is small, so that a lagging node soon falls out of the
/// window.
const WINDOW: u32 = 16;

/// The request timeout in ticks, long enough for several elections.
const TICKS_MAX: usize = 1000;

const NONE: RoleSet = RoleSet { proposer: false, acceptor: false, learner: false };
const LEARNER: RoleSet = RoleSet { learner: true, ..NONE };
const ACCEPTOR: RoleSet = RoleSet { acceptor: true, ..NONE };

/// A log that reads old entries for peers synchronously.
struct ReadingLog {
    log: MemoryLog,
    id: u64,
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

struct Process {
    driver: Driver<ReadingLog, FakePeers, FakeWorld>,
    durable: LogPosition,
    snapshots: SnapshotWorker,
    metrics: ConsensusMetrics,
}

type Answer<T> = Arc<Mutex<Option<Result<T, RequestError>>>>;

struct Cluster {
    processes: BTreeMap<u64, Process>,
    disks: BTreeMap<u64, MemoryDisk>,
    /// Each node's snapshot directory.
    folders: BTreeMap<u64, TempDir>,
    snapshot_after: u64,
    /// The node whose snapshot I/O is currently paused.
    stalled: Option<u64>,
    /// Each node's current address.
    addresses: BTreeMap<u64, String>,
    links: BTreeSet<(u64, u64)>,
    wire: FakePeers,
    reads: Arc<Mutex<Vec<(u64, ReadBack)>>>,
    clock: FakeWorld,
    written: u64,
}

/// Three nodes with all roles.
fn genesis() -> Genesis {
    let member = |id: u64| {
        let roles = Roles {
            proposer: ProposerId::new(id).ok(),
            acceptor: Some(VoterGeneration(id)),
            learner: true,
        };
        (NodeId(id), Member { name: format!("n{id}"), address: format!("h{id}:1"), roles })
    };
    let quorums = QuorumSystem::majority(3).unwrap();
    let members = (1..=3).map(member).collect();
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
    Genesis { cluster: ClusterId(1), configuration, window: WINDOW }
}

impl Cluster {
    /// Creates a cluster and raises it to the version that supports membership changes.
    fn new() -> Cluster {
        let mut cluster = Cluster::founded();
        cluster.raise();
        cluster
    }

    fn founded() -> Cluster {
        Cluster::founded_with(u64::MAX)
    }

    fn founded_with(snapshot_after: u64) -> Cluster {
        let mut cluster = Cluster {
            processes: BTreeMap::new(),
            disks: BTreeMap::new(),
            folders: BTreeMap::new(),
            snapshot_after,
            stalled: None,
            addresses: BTreeMap::new(),
            links: BTreeSet::new(),
            wire: FakePeers::default(),
            reads: Arc::default(),
            clock: FakeWorld::default(),
            written: 0,
        };
        cluster.clock.skip_random(1000);
        (1..=3).for_each(|id| cluster.join(id, Some(id)));
        cluster
    }

    /// Raises the cluster version to 3.
    fn raise(&mut self) {
        for to in [2, 3] {
            let outcome = self.write(1, Operation::RaiseVersion { to });
            assert_eq!(outcome, Outcome::ClusterVersion(to));
        }
    }

    /// Starts a node whose log has only the genesis (initial membership) and this voter generation.
    fn join(&mut self, id: u64, voter: Option<u64>) {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        let generation = voter.map(VoterGeneration);
        log.append(vec![Record::Genesis { genesis: genesis(), generation }]);
        disk.sync();
        self.disks.insert(id, disk);
        self.folders.insert(id, TempDir::new().unwrap());
        self.addresses.insert(id, format!("h{id}:1"));
        self.start(id);
    }

    fn start(&mut self, id: u64) {
        self.start_with(id, |_| ());
    }

    /// Starts a node, applying `change` to the snapshot that it loads.
    fn start_with(&mut self, id: u64, change: fn(&mut Loaded)) {
        let (log, recovered) = self.disks[&id].open().unwrap();
        let keeps_store = recovered.members().unwrap().keeps_store(NodeId(id));
        let opened =
            open_stepped(self.folders[&id].path(), ClusterId(1), keeps_store, Arc::new(Kernel));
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
            peers: self.wire.for_sender(NodeId(id)),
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
        self.processes.remove(&id).expect("it runs");
        self.links.retain(|(from, _)| *from != id);
        self.pass(1);
    }

    fn event(&mut self, id: u64, event: Event) {
        if let Some(process) = self.processes.get_mut(&id) {
            process.driver.step(event);
            process.driver.finish();
        }
    }

    /// Links each node to the running peers for which it has the correct address.
    fn connect(&mut self) {
        let mut wanted = BTreeSet::new();
        for (id, process) in &self.processes {
            for peer in &process.driver.contacts().borrow().links {
                let to = peer.id.0;
                let is_there = self.addresses.get(&to) == Some(&peer.address);
                if to != *id && is_there && self.processes.contains_key(&to) {
                    wanted.insert((*id, to));
                }
            }
        }
        let before = std::mem::replace(&mut self.links, wanted.clone());
        for (from, to) in wanted.difference(&before) {
            self.event(*from, Event::LinkUp(NodeId(*to)));
        }
        for (from, to) in before.difference(&wanted) {
            let (peer, error) = (NodeId(*to), "refused".to_owned());
            self.event(*from, Event::LinkDown { peer, refused: true, error });
        }
    }

    /// Delivers messages and syncs disks until nothing is left to do.
    fn settle(&mut self) {
        while self.go_on() {}
    }

    /// Syncs all disks and delivers pending messages once. Returns whether anything happened.
    fn go_on(&mut self) -> bool {
        let mut goes_on = false;
        for id in self.processes.keys().copied().collect::<Vec<_>>() {
            let durable = self.disks[&id].sync();
            let process = self.processes.get_mut(&id).unwrap();
            if durable > process.durable {
                process.durable = durable;
                goes_on = true;
                self.event(id, Event::Persisted(durable, Duration::ZERO));
            }
            let snapshots = &mut self.processes.get_mut(&id).unwrap().snapshots;
            if snapshots.is_wanted() && self.stalled != Some(id) {
                goes_on = true;
                if let Some(event) = snapshots.step(self.clock.now()) {
                    self.event(id, Event::Snapshot(event));
                }
            }
        }
        let reads = std::mem::take(&mut *self.reads.lock().unwrap());
        reads.into_iter().for_each(|(id, read)| self.event(id, Event::ReadBack(read)));
        let letters = self.wire.take();
        goes_on |= !letters.is_empty();
        for Sent { from, to, message } in letters {
            let (from, body) = (from.unwrap(), encode_peer(&message, PROTOCOL_VERSIONS.1));
            for NodeId(to) in to {
                if self.links.contains(&(from.0, to))
                    && let Some(event) = Event::from_peer(from, decode_peer(&body).unwrap())
                {
                    self.event(to, event);
                }
            }
        }
        goes_on
    }

    fn pass(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.clock.advance(TICK);
            self.connect();
            let ids: Vec<u64> = self.processes.keys().copied().collect();
            ids.into_iter().for_each(|id| self.event(id, Event::Tick));
            self.settle();
        }
    }

    #[track_caller]
    fn wait_for<T>(&mut self, what: &str, mut look: impl FnMut(&Cluster) -> Option<T>) -> T {
        for _ in 0..TICKS_MAX {
            if let Some(found) = look(self) {
                return found;
            }
            self.pass(1);
        }
        panic!("waited in vain until {what}");
    }

    fn deadline(&self) -> Duration {
        self.clock.now() + TICK * (TICKS_MAX as u32 / 2)
    }

    fn begin_write(&mut self, at: u64, operation: Operation) -> Answer<Outcome> {
        let answer: Answer<Outcome> = Arc::default();
        let told = Arc::clone(&answer);
        let write = Write {
            caller: caller("alice"),
            operation,
            request_id: None,
            deadline: self.deadline(),
            reply: Box::new(move |outcome| *told.lock().unwrap() = Some(outcome)),
        };
        self.event(at, Event::Write(write));
        answer
    }

    #[track_caller]
    fn write(&mut self, at: u64, operation: Operation) -> Outcome {
        let answer = self.begin_write(at, operation);
        let outcome = self.wait_for("a write is answered", |_| answer.lock().unwrap().take());
        outcome.unwrap_or_else(|error| panic!("a write at n{at} failed: {error}"))
    }

    /// Writes a key through the node `at`, and asserts success.
    #[track_caller]
    fn put(&mut self, at: u64) {
        self.written += 1;
        let operation =
            Operation::put(Bytes::from(self.written.to_string()), Bytes::new(), Condition::Always);
        assert!(matches!(self.write(at, operation), Outcome::Written { .. }));
    }

    /// Requests a membership change through the node `at`, and waits for the result.
    #[track_caller]
    fn change(&mut self, at: u64, change: MemberChange) -> Result<MembersChanged, Failure> {
        let answer = self.begin(at, change);
        let told = self.wait_for("a change is answered", |_| answer.lock().unwrap().take());
        told.unwrap_or_else(|error| panic!("no word of a change at n{at}: {error}"))
    }

    fn begin(&mut self, at: u64, change: MemberChange) -> Answer<Result<MembersChanged, Failure>> {
        let answer: Answer<Result<MembersChanged, Failure>> = Arc::default();
        let told = Arc::clone(&answer);
        let reply = Box::new(move |outcome| *told.lock().unwrap() = Some(outcome));
        let deadline = self.deadline();
        self.event(at, Event::ChangeMembers(ChangeMembers { change, deadline, reply }));
        answer
    }

    /// Like [`Cluster::change`], but asserts success and returns the configuration number.
    #[track_caller]
    fn make(&mut self, at: u64, change: MemberChange) -> u64 {
        match self.change(at, change.clone()) {
            Ok(changed) => changed.configuration.0,
            Err(failure) => panic!("{change:?}: {failure:?}"),
        }
    }

    /// Asserts that a change fails with `code` and an error text that contains `words`.
    #[track_caller]
    fn refuse(&mut self, at: u64, change: MemberChange, code: Code, words: &str) {
        let failure = self.change(at, change.clone()).expect_err("it was made");
        let text = failure.to_text();
        assert!(failure.code == code && text.contains(words), "{change:?}: {text}");
    }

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

#[test]
fn a_new_node_takes_the_place_of_the_leader_while_clients_write() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let other = if leader == 1 { 2 } else { 1 };
    // The node runs before it is a member, with only the genesis record in its log.
    cluster.join(4, Some(44));
    assert_eq!(cluster.make(other, add(4)), 2);
    assert_eq!(cluster.make(other, add(4)), 2, "it is registered already");
    // n4 fetched the log only to learn the membership. Without a role, it now falls behind.
    (0..2 * WINDOW).for_each(|_| cluster.put(other));
    cluster.refuse(other, promote(4, ACCEPTOR), Code::ConditionFailed, "promote n4 --to learner");
    let learner = cluster.change(other, promote(4, LEARNER)).unwrap();
    assert_eq!(learner.restart, None);
    cluster.wait_until_caught_up(4);
    cluster.pass(50);
    assert!(cluster.processes[&4].driver.store().is_some());
    assert_eq!(cluster.make(4, promote(4, RoleSet::ALL)), 4);
    assert_eq!(cluster.roles(4), Some(RoleSet::ALL));
    cluster.put(4);
    // Ask the leader to remove itself. It hands over, and its client still gets the response.
    let leader = cluster.leader();
    assert_eq!(cluster.make(leader, remove(leader)), 5);
    assert_eq!(cluster.make(4, remove(leader)), 5, "it is gone already");
    assert_ne!(cluster.leader(), leader);
    assert_eq!(cluster.roles(leader), None);
    cluster.stop(leader);
    cluster.put(4);
}

#[test]
fn an_older_cluster_version_has_fixed_members() {
    let mut cluster = Cluster::founded();
    cluster.put(1);
    cluster.refuse(1, add(4), Code::ConditionFailed, "upgrade --raise");
}

#[test]
fn a_change_that_would_stop_the_cluster_is_refused() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let [a, b] = match leader {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    };
    cluster.refuse(a, remove(9), Code::NotFound, "n1, n2, n3");
    let sizes = |phase1, phase2| MemberChange::Quorums { phase1, phase2 };
    cluster.refuse(a, sizes(2, 1), Code::ConditionFailed, "must be above 3");
    cluster.make(a, add(4));
    // n4 is not running.
    cluster.refuse(a, promote(4, ACCEPTOR), Code::ConditionFailed, "start n4");
    cluster.stop(b);
    cluster.pass(100);
    cluster.refuse(a, demote(a, LEARNER), Code::ConditionFailed, "no quorum");
    assert_eq!(cluster.make(a, demote(b, NONE)), 3, "what is lost can be left out");
}

#[test]
fn a_removed_node_turns_its_clients_away() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let removed = leader % 3 + 1;
    cluster.put(removed);
    let delete = || Operation::delete(Bytes::new(), Condition::Always);
    // This write never reaches the leader.
    let under_way = cluster.begin_write(removed, delete());
    cluster.wire.take();
    cluster.make(leader, remove(removed));
    cluster.pass(1);
    let answer = cluster.begin_write(removed, delete());
    let refused = answer.lock().unwrap().take().expect("it is answered at once");
    assert!(matches!(refused, Err(RequestError::NoQuorum(why)) if why.contains("was removed")));
    let ended = cluster.wait_for("the write ends", |_| under_way.lock().unwrap().take());
    let is_unknown = |why: &String| why.contains("was removed");
    assert!(
        matches!(&ended, Err(RequestError::UnknownOutcome(why)) if is_unknown(why)),
        "{ended:?}"
    );
}

#[test]
fn a_leader_reports_that_one_store_alone_holds_what_the_logs_drop() {
    let mut cluster = Cluster::founded_with(4096);
    cluster.raise();
    let leader = cluster.leader();
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let alarm = |cluster: &mut Cluster| {
        (0..100).for_each(|_| cluster.put(leader));
        cluster.pass(1100);
        cluster
            .processes
            .values()
            .map(|node| node.metrics.snapshots.single_store.get())
            .sum::<i64>()
    };
    cluster.make(leader, demote(others[0], ACCEPTOR));
    assert_eq!(alarm(&mut cluster), 0, "two stores");
    cluster.stop(others[1]);
    assert_eq!(alarm(&mut cluster), 1);
    cluster.start(others[1]);
    assert_eq!(alarm(&mut cluster), 0, "it is back");
}

#[test]
fn the_only_store_that_answers_stays() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let (stopped, witness) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.make(leader, demote(witness, ACCEPTOR));
    cluster.stop(stopped);
    cluster.pass(100);
    let without_store = RoleSet { proposer: true, acceptor: true, learner: false };
    cluster.refuse(leader, demote(leader, without_store), Code::ConditionFailed, "the only store");
}

#[test]
fn one_change_is_made_at_a_time_and_each_once() {
    let mut cluster = Cluster::new();
    cluster.put(1);
    let leader = cluster.leader();
    let (first, second) = (cluster.begin(leader, add(4)), cluster.begin(leader, add(5)));
    cluster.pass(100);
    let outcomes = [first, second].map(|answer| answer.lock().unwrap().take().unwrap().unwrap());
    assert_eq!(outcomes[0].as_ref().unwrap().configuration, ConfigurationNumber(2));
    assert_eq!(outcomes[1].as_ref().unwrap_err().code, Code::Busy);
    assert_eq!(cluster.make(leader, add(5)), 3);
}

#[test]
fn a_node_that_lost_its_log_votes_again_as_a_new_voter() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let (lost, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop(lost);
    cluster.put(other);
    let replace = MemberChange::Replace { name: name(lost) };
    cluster.refuse(other, replace.clone(), Code::ConditionFailed, "not responding to the leader");
    // The node first returns with a new voter generation, and then without one, in which case it
    // generates one on request.
    for (voter, number) in [(Some(77), 2), (None, 3)] {
        cluster.join(lost, voter);
        cluster.pass(200);
        assert_eq!(cluster.make(other, replace.clone()), number);
        assert_eq!(cluster.make(other, replace.clone()), number, "it votes already");
        // Stop another node, so that the quorum needs the replaced node's vote.
        let leader = cluster.leader();
        let idle = (1..=3).find(|id| ![leader, lost].contains(id)).unwrap();
        cluster.stop(idle);
        cluster.put(leader);
        cluster.start(idle);
        cluster.pass(100);
        cluster.stop(lost);
    }
}

#[test]
fn a_node_that_slept_while_all_others_were_replaced_finds_those_that_lead() {
    let mut cluster = Cluster::new();
    cluster.put(1);
    cluster.stop(3);
    for id in [4, 5] {
        cluster.join(id, Some(40 + id));
        cluster.make(1, add(id));
        cluster.make(1, promote(id, LEARNER));
        cluster.wait_until_caught_up(id);
        cluster.pass(50);
        cluster.make(1, promote(id, RoleSet::ALL));
    }
    cluster.make(4, demote(3, LEARNER));
    cluster.make(4, remove(1));
    cluster.make(4, remove(2));
    cluster.stop(1);
    cluster.stop(2);
    cluster.put(4);
    cluster.start(3);
    cluster.wait_until_caught_up(3);
    cluster.put(3);
}

#[test]
fn a_member_moves_to_another_address() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let moved = leader % 3 + 1;
    cluster.addresses.insert(moved, "elsewhere:7".to_owned());
    cluster.pass(100);
    cluster.put(leader);
    let address = MemberChange::Address { name: name(moved), address: "elsewhere:7".to_owned() };
    assert_eq!(cluster.make(leader, address), 2);
    cluster.pass(50);
    cluster.put(moved);
    cluster.wait_until_caught_up(moved);
}

/// After the demotion, the node's own store is no longer updated.
#[test]
fn a_node_that_is_no_learner_any_more_serves_from_the_store_of_another() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader();
    let voter = leader % 3 + 1;
    cluster.put(voter);
    cluster.make(voter, demote(voter, ACCEPTOR));
    cluster.pass(10);
    assert!(cluster.processes[&voter].driver.store().is_none());
    cluster.put(voter);
    cluster.make(voter, promote(voter, LEARNER));
    cluster.pass(10);
    assert!(cluster.processes[&voter].driver.store().is_some());
}

/// Kills the leader at every stage: before it receives the change, while the proposal is in flight,
/// and after the change is chosen, when the new members must elect a leader.
#[test]
fn a_change_outlives_the_leader_that_began_it() {
    for steps in 0..16 {
        let mut cluster = Cluster::new();
        let leader = cluster.leader();
        let other = leader % 3 + 1;
        let answer = cluster.begin(other, add(4));
        (0..steps).for_each(|_| _ = cluster.go_on());
        cluster.stop(leader);
        let told = cluster.wait_for("it is answered", |_| answer.lock().unwrap().take());
        let changed = told.unwrap().unwrap_or_else(|failure| panic!("{steps}: {failure:?}"));
        assert_eq!(changed.configuration, ConfigurationNumber(2), "after {steps} steps");
        cluster.put(other);
    }
}
