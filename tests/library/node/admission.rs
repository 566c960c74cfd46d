//! Tests which writes a node rejects for lack of space. The node is the only acceptor, so all its
//! proposals are chosen. The test simulates the other member.

use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh::config::StoreLimit;
use paxos_ssh::config::TimeoutBounds;
use paxos_ssh::disk::Log;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::NoSnapshots;
use paxos_ssh::internal::node::{Event, NodeStatus, RequestError, Write, caller};
use paxos_ssh::internal::store::{Command, Operation};
use paxos_ssh::internal::wire::{PeerMessage, encode_command};
use paxos_ssh::node::driver::{Driver, Parts};
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::node::state::world::{TICK, World};
use paxos_ssh::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::store::Store;
use paxos_ssh::store::command::{Condition, SessionId};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::telemetry::metrics::ConsensusMetrics;
use paxos_ssh::wire::peer::member_call::{MemberMessage, MemberSpace};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ME: NodeId = NodeId(1);

/// A learner that stores data but does not vote.
const PEER: NodeId = NodeId(2);

/// Far longer than an election or a write takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

type Answer = Arc<Mutex<Option<Result<Outcome, RequestError>>>>;

struct Node {
    driver: Driver<MemoryLog, FakePeers, FakeWorld>,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
}

impl Node {
    /// A leader, with or without a store.
    fn leading(keeps_store: bool) -> Node {
        let member = |id: NodeId| {
            let is_me = id == ME;
            let roles = Roles {
                proposer: is_me.then(|| ProposerId::new(1).unwrap()),
                acceptor: is_me.then_some(VoterGeneration(1)),
                learner: !is_me || keeps_store,
            };
            (id, Member { name: format!("n{}", id.0), address: String::new(), roles })
        };
        let members = [ME, PEER].map(member).into_iter().collect();
        let quorums = QuorumSystem::majority(1).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        let genesis = Genesis { cluster: ClusterId(1), configuration, window: 64 };
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        log.append(vec![Record::Genesis { genesis, generation: Some(VoterGeneration(1)) }]);
        disk.sync();
        let (log, recovered) = disk.open().unwrap();
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let second = Duration::from_secs(1);
        let driver = Driver::new(Parts {
            id: ME,
            cluster: "test".to_owned(),
            log,
            recovered,
            peers: peers.clone(),
            world: clock.clone(),
            bounds: TimeoutBounds { min: second / 4, max: second },
            metrics: ConsensusMetrics::default(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(NoSnapshots),
            loaded: None,
            snapshot_after: u64::MAX,
        });
        let mut node = Node { driver: driver.unwrap(), disk, clock, peers };
        let leads = |node: &Node| node.driver.replica().is_some_and(|it| it.status().chosen.0 > 0);
        assert!(node.pass_until(leads), "it is the only one that can lead");
        node
    }

    fn hear(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
    }

    /// Advances time, syncing after every tick, until `done` holds or `WAIT_TIMEOUT` elapses.
    fn pass_until(&mut self, done: impl Fn(&Node) -> bool) -> bool {
        let end = self.clock.now() + WAIT_TIMEOUT;
        while !done(self) && self.clock.now() < end {
            self.clock.advance(TICK);
            self.hear(Event::Tick);
            let durable = self.disk.sync();
            self.hear(Event::Persisted(durable, Duration::ZERO));
        }
        done(self)
    }

    fn pass(&mut self, time: Duration) {
        let end = self.clock.now() + time;
        self.pass_until(|node| node.clock.now() >= end);
    }

    fn begin(&mut self, operation: Operation) -> Answer {
        let answer = Answer::default();
        let told = Arc::clone(&answer);
        let (caller, deadline) = (caller("alice"), self.clock.now() + WAIT_TIMEOUT);
        let reply = Box::new(move |outcome| *told.lock().unwrap() = Some(outcome));
        self.hear(Event::Write(Write { caller, operation, request_id: None, deadline, reply }));
        answer
    }

    fn write(&mut self, operation: Operation) -> Result<Outcome, RequestError> {
        let answer = self.begin(operation);
        self.pass_until(|_| answer.lock().unwrap().is_some());
        answer.lock().unwrap().take().expect("a write is answered by its deadline")
    }

    fn put(&mut self, key: &str, bytes: usize) -> Result<Outcome, RequestError> {
        self.write(put(key, bytes))
    }

    /// Writes a new key. Returns the out-of-space message, or `None` if the write succeeds.
    fn refusal(&mut self, key: &str) -> Option<String> {
        match self.put(key, 100) {
            Ok(Outcome::Written { .. }) => None,
            Err(error @ RequestError::NoSpace { .. }) => Some(error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    fn memory(&self) -> u64 {
        self.driver.store().map_or(0, Store::memory)
    }

    /// Sets the store's limit to `more` bytes above its current size.
    fn limit(&mut self, more: u64) {
        let bytes = self.memory() + more;
        self.set_limit(bytes, false);
    }

    fn set_limit(&mut self, bytes: u64, is_default: bool) {
        self.hear(Event::StoreLimit(StoreLimit { bytes, is_default }));
    }

    fn hear_of_space(&mut self, from: NodeId, store_bytes_max: u64) {
        let space = MemberSpace { store_bytes: store_bytes_max, store_bytes_max, has_disk: true };
        self.hear(Event::Members(from, MemberMessage::Space(space)));
    }

    /// Returns the space reports that the node has sent since the last call.
    fn told(&mut self) -> Vec<MemberSpace> {
        let told = self.peers.take().into_iter().filter_map(|sent| match sent.message {
            PeerMessage::Members(MemberMessage::Space(space)) => Some(space),
            _ => None,
        });
        told.collect()
    }

    fn status(&self) -> NodeStatus {
        let (cluster, node) = ("test".to_owned(), "n1".to_owned());
        self.driver.node_status(&Identity { cluster, cluster_id: None, node, id: ME })
    }
}

fn put(key: &str, bytes: usize) -> Operation {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(vec![7; bytes]));
    Operation::put(key, value, Condition::Always)
}

fn delete(key: &str) -> Operation {
    Operation::delete(Bytes::from(key.to_owned()), Condition::Always)
}

/// Returns the memory used by a one-byte key with a value of length `bytes`.
fn row(bytes: usize) -> u64 {
    Store::<MemoryEngine>::memory_of(b"k", &vec![0; bytes])
}

#[test]
fn a_full_store_takes_deletions_and_then_new_data_again() {
    let mut node = Node::leading(true);
    node.put("a", 100).unwrap();
    node.limit(row(100) * 3 / 2);
    assert_eq!(node.refusal("b"), None, "there is room for one");
    let why = node.refusal("c").expect("there is room for half of one");
    for part in ["the store of n1 uses 0.0 MiB", "store_bytes_max", "nothing was written"] {
        assert!(why.contains(part), "{why}");
    }
    assert!(node.put("a", 100).is_ok() && node.put("a", 10).is_ok(), "this is no more data");
    assert!(matches!(node.put("a", 400), Err(RequestError::NoSpace { .. })), "and this is");
    assert!(matches!(node.write(delete("b")), Ok(Outcome::Deleted { .. })));
    assert_eq!(node.refusal("c"), None);

    node.limit(0);
    let status = node.status();
    assert!(status.why.contains("no data can be added: the store of n1"), "{}", status.why);
    assert!(status.next.contains("delete keys, or raise store_bytes_max"), "{}", status.next);
    let store = status.store.expect("it keeps a store");
    assert_eq!((store.bytes, store.bytes_max), (node.memory(), node.memory()));
    assert!(status.no_space.is_some() && node.refusal("d").is_some());
    // A new limit takes effect immediately.
    node.limit(1 << 20);
    assert!(node.status().no_space.is_none() && node.refusal("d").is_none());
}

/// A store may have outgrown the default before it was upgraded to a version with a limit.
#[test]
fn a_store_that_was_larger_than_the_default_at_its_start_may_grow() {
    let mut node = Node::leading(true);
    node.put("a", 10_000).unwrap();
    let memory = node.memory();
    node.set_limit(memory / 2, true);
    assert_eq!(node.refusal("b"), None);
    let status = node.status();
    assert_eq!(status.store.map(|store| store.bytes_max), Some(memory + memory / 8));
    assert!(status.why.contains("the store of n1 uses"), "{}", status.why);
    assert!(matches!(node.put("c", 10_000), Err(RequestError::NoSpace { .. })));
    node.set_limit(memory / 2, false);
    assert!(node.refusal("d").is_some(), "what an operator sets holds");
}

#[test]
fn writes_in_flight_count_towards_the_limit() {
    let mut node = Node::leading(true);
    node.put("a", 1).unwrap();
    node.limit(row(1000) * 3 / 2);
    let first = node.begin(put("b", 1000));
    let second = node.begin(put("c", 1000)).lock().unwrap().take();
    assert!(matches!(second, Some(Err(RequestError::Busy(_)))), "{second:?}");
    node.pass_until(|_| first.lock().unwrap().is_some());
    assert!(matches!(first.lock().unwrap().take(), Some(Ok(Outcome::Written { .. }))));
    assert!(matches!(node.put("c", 1000), Err(RequestError::NoSpace { .. })));
}

#[test]
fn the_smallest_limit_counts_while_its_node_is_there() {
    let mut node = Node::leading(true);
    node.limit(1 << 20);
    let memory = node.memory();
    node.hear_of_space(NodeId(9), memory);
    assert_eq!(node.refusal("a"), None, "a stranger has no say");
    node.hear_of_space(PEER, memory);
    let why = node.refusal("b").expect("the other store is full");
    assert!(why.contains("the store of n2"), "{why}");
    assert!(!node.status().is_ailing, "nothing is wrong with this node");
    assert!(matches!(node.write(delete("a")), Ok(Outcome::Deleted { .. })));
    for _ in 0..2 {
        node.pass(WAIT_TIMEOUT);
    }
    assert_eq!(node.refusal("b"), None, "it is gone");

    let mut without_store = Node::leading(false);
    without_store.hear_of_space(PEER, memory);
    let refused = without_store.begin(put("a", 1)).lock().unwrap().take();
    assert!(matches!(refused, Some(Err(RequestError::NoSpace { .. }))), "{refused:?}");
    assert_eq!(*without_store.begin(delete("a")).lock().unwrap(), None, "it is on its way");
}

#[test]
fn a_node_announces_its_space_only_while_little_is_left() {
    let mut node = Node::leading(true);
    node.limit(1);
    node.pass(WAIT_TIMEOUT);
    assert_eq!(node.told(), [], "older programs do not know this message");
    node.limit(1 << 20);
    for to in [2, 3] {
        node.write(Operation::RaiseVersion { to }).unwrap();
    }
    node.pass(WAIT_TIMEOUT);
    assert_eq!(node.told(), []);
    node.limit(1);
    node.pass(WAIT_TIMEOUT);
    let (told, memory) = (node.told(), node.memory());
    assert!((2..=3).contains(&told.len()), "{told:?}");
    assert_eq!((told[0].store_bytes, told[0].store_bytes_max), (memory, memory + 1));
    node.limit(1 << 20);
    node.pass(WAIT_TIMEOUT);
    let told = node.told();
    assert!(told.len() == 1 && told[0].store_bytes_max > 1 << 20, "{told:?}");
}

/// Nodes of older versions forward writes without checking for space.
#[test]
fn a_store_far_above_its_limit_takes_no_forwarded_data() {
    let mut node = Node::leading(true);
    let mut sequence = 0;
    let mut forward = |node: &mut Node| {
        let mut command = |operation| {
            sequence += 1;
            encode_command(&Command {
                session: SessionId(1),
                sequence,
                acknowledged_below: 0,
                principal: "bob".to_owned(),
                requester: None,
                request_id: None,
                operation,
            })
        };
        let before = node.driver.applied().0;
        let commands = vec![command(put("x", 9)), command(delete("x"))];
        let forward = Statement::Forward { commands, hops: 0 };
        node.hear(Event::Peer(PEER, Message::Statement(forward)));
        node.pass(Duration::from_secs(1));
        node.driver.applied().0 - before
    };
    node.limit(0);
    assert_eq!(forward(&mut node), 2, "it was admitted before all nodes knew");
    node.set_limit(node.memory() / 2, false);
    assert_eq!(forward(&mut node), 1, "the deletion");
}
