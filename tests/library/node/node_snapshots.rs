//! Tests when a node takes snapshots, how it then truncates its log, and how it installs a peer's
//! snapshot while client writes are pending. The test simulates the peers and the snapshot storage.

mod rebuild;
mod views;

use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh::config::TimeoutBounds;
use paxos_ssh::disk::Log;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::{
    Loaded, PieceWanted, Snapshot, SnapshotEvent, SnapshotHead, SnapshotPiece, Snapshots,
};
use paxos_ssh::internal::node::{Event, RequestError, Write, caller};
use paxos_ssh::internal::store::{Command, Operation, apply};
use paxos_ssh::internal::wire::{PeerMessage, decode_command, encode_command};
use paxos_ssh::node::driver::{Driver, Parts, RebuildError};
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::node::state::world::{TICK, World};
use paxos_ssh::paxos::ballot::{
    Ballot, ClusterId, ClusterTime, Incarnation, NodeId, ProposalNumber, ProposerId, Slot,
    VoterGeneration,
};
use paxos_ssh::paxos::configuration::{
    Configuration, ConfigurationNumber, Configurations, Genesis, Member, Roles,
};
use paxos_ssh::paxos::message::{DiskHealth, Entry, Message, Payload, Pledge, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::paxos::snapshot::SnapshotPoint;
use paxos_ssh::store::Store;
use paxos_ssh::store::command::{Condition, SessionId};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::telemetry::metrics::ConsensusMetrics;
use paxos_ssh::wire::peer::snapshot_call::SnapshotMessage;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ME: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);
const PEER: NodeId = NodeId(3);
/// A node that votes but stores no data.
const WITNESS: NodeId = NodeId(4);

const CLUSTER: ClusterId = ClusterId(1);

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The bytes of log entries between snapshots in these tests.
const SNAPSHOT_AFTER: u64 = 4096;

/// The node's requests to its snapshot storage, which the test may complete or ignore.
#[derive(Default)]
struct Wishes {
    taken: Vec<Snapshot>,
    wanted: Vec<PieceWanted>,
    received: Vec<SnapshotPiece>,
    kept_from: Vec<Slot>,
}

#[derive(Clone, Default)]
struct Shelf(Arc<Mutex<Wishes>>);

impl Snapshots for Shelf {
    fn take(&mut self, snapshot: Snapshot) {
        self.0.lock().unwrap().taken.push(snapshot);
    }

    fn read_for_peer(&mut self, wanted: PieceWanted) {
        self.0.lock().unwrap().wanted.push(wanted);
    }

    fn receive(&mut self, piece: SnapshotPiece) {
        self.0.lock().unwrap().received.push(piece);
    }

    fn keep_from(&mut self, slot: Slot) {
        self.0.lock().unwrap().kept_from.push(slot);
    }
}

fn genesis() -> Genesis {
    let member = |id: NodeId| {
        let roles = Roles {
            proposer: (id != WITNESS).then(|| ProposerId::new(id.0).unwrap()),
            acceptor: Some(VoterGeneration(id.0)),
            learner: id != WITNESS,
        };
        (id, Member { name: format!("n{}", id.0), address: String::new(), roles })
    };
    let members = [ME, LEADER, PEER, WITNESS].map(member).into_iter().collect();
    let quorums = QuorumSystem::majority(4).unwrap();
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
    Genesis { cluster: CLUSTER, configuration, window: 64 }
}

/// The chosen log of the simulated cluster.
#[derive(Default)]
struct Chosen {
    entries: Vec<Arc<Entry<Bytes>>>,
    /// The session of the test's own client, or 0 before it is opened.
    session: u64,
    sequence: u64,
    time: ClusterTime,
}

impl Chosen {
    fn last(&self) -> Slot {
        Slot(self.entries.len() as u64)
    }

    fn push(&mut self, payload: Payload<Bytes>) {
        self.entries.push(Arc::new(Entry { stamp: self.time, payload }));
    }

    fn execute(&mut self, command: &Command) {
        self.push(Payload::Command(encode_command(command)));
    }

    /// Appends an operation from the test's own client.
    fn run(&mut self, operation: Operation) {
        let command = |session, sequence, operation| Command {
            session: SessionId(session),
            sequence,
            acknowledged_below: sequence,
            principal: "operator".to_owned(),
            requester: None,
            request_id: None,
            operation,
        };
        if self.session == 0 {
            self.execute(&command(0, 0, Operation::OpenSession { nonce: 7 }));
            self.session = self.last().0;
        }
        self.sequence += 1;
        self.execute(&command(self.session, self.sequence, operation));
    }

    fn fill(&mut self, count: usize) {
        for number in 0..count {
            self.run(put(&format!("k{:03}", number % 100)));
        }
    }

    /// Raises the cluster version to 3, which enables snapshots.
    fn raise(&mut self) {
        self.run(Operation::RaiseVersion { to: 2 });
        self.run(Operation::RaiseVersion { to: 3 });
    }

    fn store(&self, up_to: Slot) -> Store<MemoryEngine> {
        let mut store = Store::new(MemoryEngine::new());
        for (slot, entry) in (1..=up_to.0).zip(&self.entries) {
            let command = match &entry.payload {
                Payload::Command(bytes) => decode_command(bytes).ok(),
                _ => None,
            };
            apply(&mut store, Slot(slot), entry.stamp, command);
        }
        store
    }

    /// A snapshot of everything up to this slot, as it comes from the disk.
    fn snapshot(&self, slot: Slot) -> Loaded {
        let store = self.store(slot);
        let configurations = Configurations::new(&genesis()).after(slot);
        let head = SnapshotHead {
            cluster: CLUSTER,
            point: SnapshotPoint { slot, configurations },
            time: store.time(),
            cluster_version: store.cluster_version(),
            bundles: store.bundles(),
            counted: 0,
        };
        Loaded { head, store: Some(store), digest: 5 }
    }
}

fn put(key: &str) -> Operation {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from_static(b"value"));
    Operation::put(key, value, Condition::Always)
}

type Answer = Arc<Mutex<Option<Result<Outcome, RequestError>>>>;

struct Node {
    driver: Driver<MemoryLog, FakePeers, FakeWorld>,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
    shelf: Shelf,
}

impl Node {
    /// Starts a node on an empty disk.
    fn start(id: NodeId) -> Node {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        let generation = Some(VoterGeneration(id.0));
        log.append(vec![Record::Genesis { genesis: genesis(), generation }]);
        disk.sync();
        Node::restart(id, disk, None).unwrap()
    }

    fn restart(id: NodeId, disk: MemoryDisk, loaded: Option<Loaded>) -> Result<Node, RebuildError> {
        let (log, recovered) = disk.open().unwrap();
        let (clock, peers, shelf) = (FakeWorld::default(), FakePeers::default(), Shelf::default());
        let parts = Parts {
            id,
            cluster: "test".to_owned(),
            log,
            recovered,
            peers: peers.clone(),
            world: clock.clone(),
            bounds: TimeoutBounds { min: Duration::from_millis(250), max: SECOND },
            metrics: ConsensusMetrics::default(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(shelf.clone()),
            loaded,
            snapshot_after: SNAPSHOT_AFTER,
        };
        let driver = Driver::new(parts)?;
        Ok(Node { driver, disk, clock, peers, shelf })
    }

    fn hear(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
    }

    /// Makes all written records durable.
    fn sync(&mut self) {
        let durable = self.disk.sync();
        self.hear(Event::Persisted(durable, Duration::ZERO));
    }

    /// Advances the clock and delivers a heartbeat from the leader.
    fn pass(&mut self, time: Duration) {
        self.clock.advance(time);
        let number = ProposalNumber::from_raw(100 + LEADER.0);
        let ballot = Ballot { number, incarnation: Incarnation(5) };
        let (chosen, configuration) = (Slot(0), ConfigurationNumber(1));
        let heartbeat = Statement::Heartbeat { ballot, round: 1, chosen, configuration };
        self.hear(Event::Peer(LEADER, Message::Statement(heartbeat)));
        self.hear(Event::Tick);
    }

    /// Advances time while the peers vote for this node. Returns the node's proposals.
    fn lead(&mut self, time: Duration) -> Vec<Payload<Bytes>> {
        let (until, mut proposed) = (self.clock.now() + time, Vec::new());
        while self.clock.now() < until {
            self.clock.advance(TICK);
            self.hear(Event::Tick);
            self.sync();
            for (to, message) in self.sent() {
                let PeerMessage::Paxos(Message::Statement(statement)) = message else { continue };
                if let Statement::Accept { entries, .. } = &statement {
                    proposed.extend(entries.iter().map(|entry| entry.payload.clone()));
                }
                for peer in to {
                    if let Some(answer) = vote(peer, &statement) {
                        self.hear(Event::Peer(peer, answer));
                    }
                }
            }
        }
        proposed
    }

    fn fetched(&mut self, entries: &[Arc<Entry<Bytes>>], chosen: Slot, truncation_point: Slot) {
        let (first, entries) = (self.driver.applied().next(), entries.to_vec());
        let fetched = Statement::Fetched { first, entries, chosen, truncation_point, more: false };
        self.hear(Event::Peer(LEADER, Message::Statement(fetched)));
    }

    /// Delivers the chosen entries to the node, `at_once` slots at a time.
    fn learn(&mut self, chosen: &Chosen, at_once: usize) {
        while self.driver.applied() < chosen.last() {
            let from = usize::try_from(self.driver.applied().0).unwrap();
            let to = chosen.entries.len().min(from + at_once);
            self.fetched(&chosen.entries[from..to], chosen.last(), Slot(1));
            self.sync();
        }
    }

    /// Informs the node that its peers have truncated their logs up to this slot.
    fn missed(&mut self, up_to: Slot) {
        self.fetched(&[], up_to, up_to.next());
    }

    fn go_on_from(&mut self, loaded: Loaded) {
        self.hear(Event::Snapshot(SnapshotEvent::Loaded(Box::new(loaded))));
    }

    fn write(&mut self, key: &str) -> Answer {
        let answer = Answer::default();
        let told = Arc::clone(&answer);
        self.hear(Event::Write(Write {
            caller: caller("alice"),
            operation: put(key),
            request_id: None,
            deadline: self.clock.now() + 30 * MINUTE,
            reply: Box::new(move |outcome| *told.lock().unwrap() = Some(outcome)),
        }));
        answer
    }

    fn sent(&mut self) -> Vec<(Vec<NodeId>, PeerMessage)> {
        self.peers.take().into_iter().map(|sent| (sent.to, sent.message)).collect()
    }

    /// Returns the commands that the node has forwarded to the leader since the last check.
    fn forwarded(&mut self) -> Vec<Command> {
        let commands = self.sent().into_iter().filter_map(|(_, message)| match message {
            PeerMessage::Paxos(Message::Statement(Statement::Forward { commands, .. })) => {
                Some(commands)
            }
            _ => None,
        });
        commands.flatten().map(|bytes| decode_command(&bytes).unwrap()).collect()
    }

    /// Returns the snapshot messages that the node has sent since the last check.
    fn said(&mut self) -> Vec<(Vec<NodeId>, SnapshotMessage)> {
        let said = self.sent().into_iter().filter_map(|(to, message)| match message {
            PeerMessage::Snapshot(message) => Some((to, message)),
            _ => None,
        });
        said.collect()
    }

    /// Opens a session for the node and starts writes of these keys. Returns the pending results
    /// and the commands, none of which has been executed yet.
    fn write_in_session<const N: usize>(
        &mut self,
        chosen: &mut Chosen,
        keys: [&str; N],
    ) -> ([Answer; N], [Command; N]) {
        self.pass(TICK);
        let first = self.write("first");
        for _ in 0..2 {
            let commands = self.forwarded();
            assert_eq!(commands.len(), 1, "{commands:?}");
            chosen.execute(&commands[0]);
            self.learn(chosen, 1);
        }
        assert!(is_done(&first));
        let answers = keys.map(|key| self.write(key));
        (answers, self.forwarded().try_into().expect("each is on its way"))
    }

    fn snapshots(&self) -> Vec<SnapshotHead> {
        let wishes = self.shelf.0.lock().unwrap();
        wishes.taken.iter().map(|snapshot| snapshot.head.clone()).collect()
    }

    fn kept_from(&self) -> Vec<Slot> {
        self.shelf.0.lock().unwrap().kept_from.clone()
    }

    /// Reports to the node that the snapshot of this slot is on disk.
    fn taken(&mut self, slot: Slot, digest: u64) {
        let (bytes, took) = (1000, SECOND);
        self.hear(Event::Snapshot(SnapshotEvent::Taken { slot, digest, bytes, took }));
    }

    fn log_begins_at(&self) -> Slot {
        self.driver.replica().unwrap().truncation_point()
    }

    fn why(&self) -> String {
        let (cluster, node) = ("test".to_owned(), "n1".to_owned());
        self.driver.node_status(&Identity { cluster, cluster_id: None, node, id: ME }).why
    }
}

/// Returns a peer's response to a message from a leader or candidate.
fn vote(peer: NodeId, statement: &Statement<Bytes>) -> Option<Message<Bytes>> {
    let generation = VoterGeneration(peer.0);
    Some(match *statement {
        Statement::PreVoteRequest { round } => {
            let (generation, promised, hears) = (Some(generation), Ballot::ZERO, None);
            let chosen = Slot(0);
            let answer = Statement::PreVoteAnswer { round, generation, promised, hears, chosen };
            Message::Statement(answer)
        }
        Statement::Prepare { ballot, .. } => {
            let (first_unchosen, votes, part, parts) = (Slot(1), Vec::new(), 0, 1);
            let promise =
                Pledge::Promise { ballot, generation, first_unchosen, votes, part, parts };
            Message::Pledge(promise)
        }
        Statement::Accept { ballot, first, ref entries, .. } => {
            let last = Slot(first.0 + entries.len() as u64 - 1);
            Message::Pledge(Pledge::Accepted { ballot, generation, first, last })
        }
        Statement::Heartbeat { ballot, round, chosen, .. } => {
            Message::Statement(Statement::HeartbeatAck {
                ballot,
                round,
                generation: Some(generation),
                promised: ballot,
                hears: None,
                disk: DiskHealth::Healthy,
                chosen,
            })
        }
        _ => return None,
    })
}

fn told(answer: &Answer) -> Option<Result<Outcome, RequestError>> {
    answer.lock().unwrap().clone()
}

fn is_done(answer: &Answer) -> bool {
    matches!(told(answer), Some(Ok(Outcome::Written { .. })))
}

fn is_unknown(answer: &Answer) -> bool {
    matches!(told(answer), Some(Err(RequestError::UnknownOutcome(_))))
}

#[test]
fn writes_under_way_go_on_from_a_peers_snapshot_and_run_once() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    let ([a, b, c], commands) = node.write_in_session(&mut chosen, ["a", "b", "c"]);
    // The first and last writes are executed without the node's knowledge.
    chosen.execute(&commands[0]);
    chosen.execute(&commands[2]);
    chosen.fill(10);
    node.missed(chosen.last());
    node.go_on_from(chosen.snapshot(chosen.last()));
    assert_eq!(node.driver.applied(), chosen.last());
    assert!(is_done(&a) && is_done(&c), "{:?}, {:?}", told(&a), told(&c));
    assert!(told(&b).is_none(), "{:?}", told(&b));
    // The remaining write is retried with the same sequence number, so only one copy is applied.
    node.pass(5 * SECOND);
    let again = node.forwarded();
    assert_eq!(again.len(), 1, "{again:?}");
    let named = |command: &Command| (command.session, command.sequence, command.operation.clone());
    assert_eq!(named(&again[0]), named(&commands[1]));
    chosen.execute(&commands[1]);
    chosen.execute(&again[0]);
    node.learn(&chosen, 1);
    assert!(is_done(&b));
    let view = node.driver.store().unwrap().view();
    for key in ["a", "b", "c"] {
        assert_eq!(view.get(key.as_bytes()).unwrap().version, 1, "{key} was written twice");
    }
}

#[test]
fn a_learner_whose_snapshots_have_no_rows_votes_on_without_a_store() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.fill(10);
    node.missed(chosen.last());
    node.go_on_from(chosen.snapshot(chosen.last()));
    node.sync();
    let head = Loaded { store: None, ..chosen.snapshot(chosen.last()) };
    let node = Node::restart(ME, node.disk, Some(head)).unwrap();
    assert_eq!((node.driver.applied(), node.driver.store().is_some()), (chosen.last(), false));
    assert!(node.why().contains("keeps no store yet"), "{}", node.why());
}

#[test]
fn writes_whose_session_ended_unseen_may_have_run_and_new_ones_go_on() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    let ([a, b], commands) = node.write_in_session(&mut chosen, ["a", "b"]);
    chosen.execute(&commands[0]);
    // The node is cut off for longer than its session lives.
    chosen.time = ClusterTime(11 * 60 * 1_000_000_000);
    chosen.fill(10);
    node.pass(11 * MINUTE);
    node.missed(chosen.last());
    node.forwarded();
    let late = node.write("late");
    assert_eq!(node.forwarded(), [], "it went under a session that may have ended");
    node.go_on_from(chosen.snapshot(chosen.last()));
    assert!(is_unknown(&a) && is_unknown(&b), "{:?}, {:?}", told(&a), told(&b));
    assert!(told(&late).is_none(), "it was never handed out");
    for _ in 0..2 {
        let commands = node.forwarded();
        assert_eq!(commands.len(), 1, "{commands:?}");
        assert!(commands[0].operation != put("a") && commands[0].operation != put("b"));
        chosen.execute(&commands[0]);
        node.learn(&chosen, 1);
    }
    assert!(is_done(&late));
}

#[test]
fn a_session_that_was_opened_unseen_is_used() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    node.pass(TICK);
    let write = node.write("a");
    let opens = node.forwarded();
    chosen.execute(&opens[0]);
    let session = SessionId(chosen.last().0);
    chosen.fill(3);
    node.missed(chosen.last());
    node.go_on_from(chosen.snapshot(chosen.last()));
    let commands = node.forwarded();
    assert_eq!(commands.len(), 1, "{commands:?}");
    assert_eq!((commands[0].session, &commands[0].operation), (session, &put("a")));
    chosen.execute(&commands[0]);
    node.learn(&chosen, 1);
    assert!(is_done(&write));
}

#[test]
fn a_snapshot_that_came_too_late_changes_nothing() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.fill(5);
    let early = chosen.snapshot(chosen.last());
    chosen.fill(5);
    node.learn(&chosen, 100);
    node.go_on_from(early);
    assert_eq!(node.driver.applied(), chosen.last());
    assert_eq!(node.log_begins_at(), Slot(1));
}

#[test]
fn all_stores_take_their_snapshots_at_the_same_slots() {
    let mut chosen = Chosen::default();
    chosen.fill(300);
    let mut nodes = [Node::start(ME), Node::start(PEER)];
    nodes[0].learn(&chosen, 7);
    assert_eq!(nodes[0].snapshots(), [], "older programs know none");
    chosen.raise();
    let raised = chosen.last();
    chosen.fill(400);
    nodes[0].learn(&chosen, 7);
    nodes[1].learn(&chosen, 1);
    let snapshots = nodes[0].snapshots();
    assert_eq!(snapshots, nodes[1].snapshots());
    assert!(snapshots.len() > 4, "{} snapshots", snapshots.len());
    let first = snapshots[0].point.slot;
    assert!(first > raised);
    assert_eq!(snapshots[0], chosen.snapshot(first).head);
    // A node that began from a snapshot continues in the same way.
    let mut third = Node::start(ME);
    third.go_on_from(chosen.snapshot(first));
    third.learn(&chosen, 100);
    let after: Vec<Slot> = third.snapshots().iter().map(|head| head.point.slot).collect();
    // If several snapshots are due in one batch of entries, only the newest is written.
    assert!(!after.is_empty());
    assert!(after.iter().all(|slot| snapshots.iter().any(|head| head.point.slot == *slot)));
}

/// Otherwise, after a crash, the only node with a store could lack slots that its peers had
/// truncated because of its snapshot.
#[test]
fn a_snapshot_waits_until_the_log_knows_its_slots_durably() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    chosen.fill(200);
    node.fetched(&chosen.entries, chosen.last(), Slot(1));
    assert_eq!(node.snapshots(), []);
    node.sync();
    assert_eq!(node.snapshots().len(), 1);
}

#[test]
fn the_log_drops_what_a_durable_snapshot_holds_and_goes_on_from_there() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    while node.snapshots().is_empty() {
        chosen.fill(1);
        node.learn(&chosen, 1);
    }
    let slot = node.snapshots()[0].point.slot;
    chosen.fill(3);
    node.learn(&chosen, 1);
    node.sync();
    node.pass(TICK);
    assert_eq!(node.log_begins_at(), Slot(1), "the snapshot is not durable yet");
    node.taken(slot, 5);
    assert_eq!(node.log_begins_at(), slot.next());
    assert_eq!(node.kept_from(), [], "the log does not say so for good yet");
    node.sync();
    assert_eq!(node.kept_from(), [slot]);
    let held = SnapshotMessage::Held { slot, digest: 5 };
    assert!(node.said().contains(&(vec![LEADER, PEER, WITNESS], held)));

    let digest = node.driver.store().unwrap().digest();
    let disk = node.disk.clone();
    drop(node);
    let without = Node::restart(ME, disk.clone(), None).err().expect("it lacks the beginning");
    assert!(without.to_string().contains(&format!("begins at slot {}", slot.next())), "{without}");
    let again = Node::restart(ME, disk, Some(chosen.snapshot(slot))).unwrap();
    assert_eq!(again.driver.applied(), chosen.last());
    assert_eq!(again.driver.store().unwrap().digest(), digest);
}

/// If the entries after a snapshot were truncated during its transfer, a slow peer would need one
/// snapshot after another.
#[test]
fn snapshots_wait_while_a_peer_reads_one_but_not_for_ever() {
    let (mut node, mut other) = (Node::start(ME), Node::start(ME));
    let mut chosen = Chosen::default();
    chosen.raise();
    while node.snapshots().len() < 2 {
        chosen.fill(1);
        node.learn(&chosen, 1);
        other.learn(&chosen, 1);
        if let (1, [head]) = (other.snapshots().len(), &node.snapshots()[..]) {
            let (slot, bytes) = (head.point.slot, Bytes::from_static(b"piece"));
            let piece = SnapshotPiece { slot, file_bytes: 10, offset: 0, bytes };
            node.hear(Event::Snapshot(SnapshotEvent::Piece(PEER, piece)));
        }
    }
    assert_eq!(other.snapshots().len(), 6, "four were left out between these two");
    assert_eq!(node.snapshots()[1].point.slot, other.snapshots()[5].point.slot);
}

/// Another thread reads the entries while they are applied.
#[test]
fn a_long_log_gives_the_same_store_after_a_restart() {
    let mut chosen = Chosen::default();
    (0..40_000).for_each(|key| chosen.run(put(&(key % 999).to_string())));
    let mut node = Node::start(ME);
    node.learn(&chosen, 1_000);
    let state = |node: &Node| node.driver.store().map(|store| (store.revision(), store.digest()));
    let before = state(&node);
    assert_eq!(state(&Node::restart(ME, node.disk, None).unwrap()), before);
    assert_eq!(before.map(|(revision, _)| revision), Some(40_000));
}

/// The node crashed after the snapshot became durable, but before the log recorded it.
#[test]
fn a_node_that_starts_from_a_snapshot_truncates_its_log() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    chosen.fill(10);
    node.learn(&chosen, 1);
    node.sync();
    let slot = Slot(chosen.last().0 - 3);
    let mut node = Node::restart(ME, node.disk, Some(chosen.snapshot(slot))).unwrap();
    assert_eq!(node.driver.applied(), chosen.last());
    node.pass(TICK);
    assert_eq!(node.log_begins_at(), slot.next());
    node.sync();
    assert_eq!(node.kept_from(), [slot]);
}

#[test]
fn a_node_without_a_store_waits_for_the_word_of_the_log() {
    let (mut node, mut chosen) = (Node::start(WITNESS), Chosen::default());
    chosen.raise();
    chosen.fill(200);
    node.learn(&chosen, 10);
    assert_eq!(node.snapshots(), []);
    chosen.push(Payload::TruncationPoint(Slot(101)));
    let at = chosen.last();
    chosen.fill(5);
    node.learn(&chosen, 100);
    let heads = node.snapshots();
    assert_eq!((heads.len(), heads[0].point.slot), (1, at));
    assert!(node.shelf.0.lock().unwrap().taken[0].store.is_none());
    node.taken(at, 0);
    assert_eq!(node.log_begins_at(), Slot(101), "stores may need what comes after that");
    assert!(node.said().is_empty(), "it holds no data");
    node.sync();
    assert_eq!(node.kept_from(), [at]);
    let loaded = Loaded { head: heads[0].clone(), store: None, digest: 0 };
    let again = Node::restart(WITNESS, node.disk, Some(loaded)).unwrap();
    assert_eq!((again.driver.applied(), again.log_begins_at()), (chosen.last(), Slot(101)));
}

/// Otherwise the logs of nodes without a store would grow without bound under heavy writes.
#[test]
fn a_leader_lets_witnesses_drop_entries_however_often_snapshots_are_taken() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    chosen.fill(400);
    node.learn(&chosen, 1);
    let slots: Vec<Slot> = node.snapshots().iter().map(|head| head.point.slot).collect();
    let mut proposed = Vec::new();
    for slot in slots[..4].iter().copied() {
        node.taken(slot, 5);
        for peer in [LEADER, PEER] {
            let held = SnapshotMessage::Held { slot, digest: 5 };
            node.hear(Event::SnapshotMessage(peer, held));
        }
        proposed.extend(node.lead(6 * SECOND));
    }
    assert!(proposed.contains(&Payload::Noop), "it never led");
    let is_truncation = |payload: &Payload<Bytes>| matches!(payload, Payload::TruncationPoint(_));
    assert!(proposed.iter().any(is_truncation), "the witness keeps everything");
}

#[test]
fn stores_that_differ_are_reported() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    chosen.fill(200);
    node.learn(&chosen, 1);
    let slot = node.snapshots()[0].point.slot;
    let tell = |node: &mut Node, from, digest| {
        let held = SnapshotMessage::Held { slot, digest };
        node.hear(Event::SnapshotMessage(from, held));
    };
    tell(&mut node, PEER, 5);
    node.taken(slot, 5);
    assert!(!node.why().contains("differs"), "{}", node.why());
    tell(&mut node, LEADER, 6);
    assert!(node.why().contains("the store of this node differs from that of n2"));
}

/// Returns the chunks that the node requested, as (peer, snapshot slot, offset).
fn asked(node: &mut Node) -> Vec<(NodeId, Option<Slot>, u64)> {
    let asked = node.said().into_iter().filter_map(|(to, message)| match message {
        SnapshotMessage::Ask { slot, offset } => Some((to[0], slot, offset)),
        _ => None,
    });
    asked.collect()
}

fn piece(node: &mut Node, from: NodeId, slot: Slot, offset: u64, bytes: &'static [u8]) {
    let checksum = crc32c::crc32c(bytes);
    let (file_bytes, bytes) = (60, Bytes::from_static(bytes));
    let piece = SnapshotMessage::Piece { slot, file_bytes, offset, checksum, bytes };
    node.hear(Event::SnapshotMessage(from, piece));
}

#[test]
fn a_transfer_goes_on_at_another_peer_where_the_first_left_off() {
    const TEN: &[u8] = &[1; 10];
    let (mut node, slot) = (Node::start(ME), Slot(100));
    node.pass(TICK);
    node.missed(slot);
    node.pass(TICK);
    assert_eq!(asked(&mut node), [], "a peer may still have the entries");
    node.pass(SECOND);
    assert_eq!(asked(&mut node), [(LEADER, None, 0)]);
    piece(&mut node, LEADER, slot, 0, TEN);
    let next = |offset| (LEADER, Some(slot), offset);
    assert_eq!(asked(&mut node), [10, 20, 30].map(next));
    node.hear(Event::Snapshot(SnapshotEvent::Received { slot, next: 10 }));
    assert_eq!(asked(&mut node), [next(40)]);
    piece(&mut node, LEADER, slot, 10, TEN);
    piece(&mut node, LEADER, slot, 30, TEN);
    node.hear(Event::Snapshot(SnapshotEvent::Received { slot, next: 20 }));
    assert_eq!(asked(&mut node), [next(50)]);
    // One chunk is lost, and no more arrive.
    node.pass(3 * SECOND);
    let next = |offset| (PEER, Some(slot), offset);
    assert_eq!(asked(&mut node), [20, 30, 40, 50].map(next));
    piece(&mut node, PEER, slot, 20, TEN);
    let received = node.shelf.0.lock().unwrap().received.clone();
    let offsets: Vec<u64> = received.iter().map(|piece| piece.offset).collect();
    assert_eq!(offsets, [0, 10, 20]);
    // Both peers now have only a newer snapshot, so the transfer restarts.
    piece(&mut node, PEER, Slot(200), 30, &[]);
    assert_eq!(asked(&mut node).first(), Some(&(LEADER, Some(slot), 20)));
    piece(&mut node, LEADER, Slot(200), 20, &[]);
    node.pass(2 * SECOND);
    assert_eq!(asked(&mut node), [(PEER, None, 0)]);
    // The transfer stops once the node gets the missing entries from a peer's log.
    let mut chosen = Chosen::default();
    chosen.fill(120);
    node.learn(&chosen, 1000);
    node.pass(10 * SECOND);
    assert_eq!(asked(&mut node), []);
}

/// Otherwise the node would wait for those entries forever.
#[test]
fn entries_after_a_snapshot_are_fetched_at_once_from_its_sender() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    chosen.fill(10);
    let slot = chosen.last();
    node.fetched(&[], Slot(slot.0 + 5), slot.next());
    node.pass(2 * SECOND);
    let (sender, ..) = asked(&mut node)[0];
    piece(&mut node, sender, slot, 0, b"ab");
    node.go_on_from(chosen.snapshot(slot));
    let fetch = PeerMessage::Paxos(Statement::Fetch { first: slot.next() }.into());
    assert!(node.sent().contains(&(vec![sender], fetch)));
}

#[test]
fn broken_links_do_not_lengthen_the_wait_for_a_silent_peer() {
    let mut node = Node::start(ME);
    node.pass(TICK);
    node.missed(Slot(100));
    node.pass(SECOND + TICK);
    for _ in 0..5 {
        let (peer, ..) = asked(&mut node)[0];
        node.hear(Event::LinkDown { peer, refused: false, error: "reset".to_owned() });
        node.pass(TICK);
        node.hear(Event::LinkUp(peer));
    }
    assert_eq!(asked(&mut node).len(), 1);
    node.pass(3 * SECOND);
    assert_eq!(asked(&mut node).len(), 1, "it asks again");
}

#[test]
fn a_silent_peer_is_given_up_when_the_others_have_newer_snapshots_only() {
    let (mut node, slot) = (Node::start(ME), Slot(100));
    node.pass(TICK);
    node.missed(slot);
    node.pass(TICK);
    node.pass(SECOND);
    piece(&mut node, LEADER, slot, 0, &[1; 10]);
    node.hear(Event::Snapshot(SnapshotEvent::Received { slot, next: 10 }));
    node.pass(3 * SECOND);
    assert_eq!(asked(&mut node).last(), Some(&(PEER, Some(slot), 40)));
    piece(&mut node, PEER, Slot(200), 10, &[]);
    assert_eq!(asked(&mut node).first(), Some(&(LEADER, Some(slot), 10)));
    node.pass(MINUTE);
    node.pass(2 * SECOND);
    assert_eq!(asked(&mut node), [(PEER, None, 0)], "any snapshot will do");
}

#[test]
fn entries_stay_while_a_peer_reads_the_snapshot_before_them() {
    let (mut node, mut chosen) = (Node::start(ME), Chosen::default());
    chosen.raise();
    chosen.fill(250);
    node.learn(&chosen, 1);
    let slots: Vec<Slot> = node.snapshots().iter().map(|head| head.point.slot).collect();
    node.taken(slots[0], 1);
    node.said();
    let ask = SnapshotMessage::Ask { slot: None, offset: 0 };
    node.hear(Event::SnapshotMessage(PEER, ask));
    let wanted = PieceWanted { to: PEER, slot: None, offset: 0 };
    assert_eq!(node.shelf.0.lock().unwrap().wanted, [wanted]);
    let bytes = Bytes::from_static(b"piece");
    let piece = SnapshotPiece { slot: slots[0], file_bytes: 9, offset: 0, bytes: bytes.clone() };
    node.hear(Event::Snapshot(SnapshotEvent::Piece(PEER, piece)));
    let checksum = crc32c::crc32c(&bytes);
    let sent = SnapshotMessage::Piece { slot: slots[0], file_bytes: 9, offset: 0, checksum, bytes };
    assert_eq!(node.said(), [(vec![PEER], sent)]);
    node.taken(slots[1], 2);
    assert_eq!(node.log_begins_at(), slots[0].next());
    // The entries are not kept indefinitely.
    node.taken(slots[2], 3);
    assert_eq!(node.log_begins_at(), slots[2].next());
    node.pass(2 * MINUTE);
    node.taken(slots[3], 4);
    assert_eq!(node.log_begins_at(), slots[3].next(), "the peer is gone");
}

/// Returns how many of a snapshot's 60 chunks come from the leader and from the peer. `paces` gives
/// each source's milliseconds per chunk.
fn pieces_by_source(paces: [u64; 2]) -> [u32; 2] {
    let (mut node, slot) = (Node::start(ME), Slot(100));
    node.pass(TICK);
    node.missed(slot);
    node.pass(SECOND + TICK);
    let (mut source, mut pieces) = (LEADER, [0, 0]);
    for offset in 0..60 {
        source = asked(&mut node).last().map_or(source, |(peer, ..)| *peer);
        let which = usize::from(source == PEER);
        node.pass(Duration::from_millis(paces[which]));
        piece(&mut node, source, slot, offset, b"x");
        node.hear(Event::Snapshot(SnapshotEvent::Received { slot, next: offset + 1 }));
        pieces[which] += 1;
    }
    assert_eq!(node.shelf.0.lock().unwrap().received.len(), 60);
    pieces
}

#[test]
fn a_far_slower_source_of_a_snapshot_is_replaced() {
    assert_eq!(pieces_by_source([50, 10]), [60, 0], "the first is fast enough");
    assert_eq!(pieces_by_source([1_500, 50]), [16, 44]);
    assert_eq!(pieces_by_source([1_000, 1_500]), [16, 44], "another change would not pay");
    assert_eq!(pieces_by_source([500, 1_500]), [44, 16], "it returns to the first");
}

#[test]
fn a_piece_is_not_asked_for_again_while_its_bytes_arrive() {
    let mut node = Node::start(ME);
    node.pass(TICK);
    node.missed(Slot(100));
    node.pass(SECOND + TICK);
    assert_eq!(asked(&mut node).len(), 1);
    for _ in 0..10 {
        node.peers.lane.lock().unwrap().get_or_insert_default().snapshot_bytes += 100_000;
        node.pass(SECOND);
    }
    assert_eq!(asked(&mut node), []);
    node.pass(3 * SECOND);
    assert_eq!(asked(&mut node).len(), 1, "the bytes have stopped");
}
