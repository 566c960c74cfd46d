//! Tests admission control: which writes a node refuses when a store reaches its memory limit.
//!
//! A store is a node's in-memory copy of the data. The node under test is the only acceptor, so all
//! its proposals are chosen. The test plays the other member.

use crate::driver_fixture::{
    Pending, TestDriver, all_roles, driver_parts, genesis, identity, is_raised, new_disk,
    version_report, write_event,
};
use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh_core::codec::command::decode_command;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Roles;
use paxos_ssh_core::paxos::message::{Message, Payload, Statement};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::config::StoreLimit;
use paxos_ssh_server::disk::engine::MemoryEngine;
use paxos_ssh_server::disk::log::memory::MemoryDisk;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::member_call::{MemberMessage, MemberSpace};
use paxos_ssh_server::internal::node::encode_command;
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::observe::node_status::NodeStatus;
use paxos_ssh_server::node::state::events::{Event, RequestError};
use paxos_ssh_server::node::state::world::{TICK, World};
use std::collections::BTreeSet;
use std::time::Duration;

const ME: NodeId = NodeId(1);

/// A learner that stores data but does not vote.
const PEER: NodeId = NodeId(2);

/// Far longer than an election or a write takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

struct Node {
    driver: TestDriver,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
}

impl Node {
    fn leader_with_store() -> Node {
        let mut node = Node::leader(all_roles(ME));
        assert!(node.advance_until(|node| is_raised(&node.driver)));
        // The next write frees the outcomes of the raises, which would shrink the store later.
        node.write(delete("none")).unwrap();
        node
    }

    fn leader_without_store() -> Node {
        let mut node = Node::leader(Roles { learner: false, ..all_roles(ME) });
        node.handle(version_report(PEER));
        node
    }

    fn leader(own_roles: Roles) -> Node {
        let roles =
            |id| if id == ME { own_roles } else { Roles { learner: true, ..Roles::default() } };
        let disk = new_disk(genesis(&[ME, PEER], roles), own_roles.acceptor);
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let driver = Driver::new(driver_parts(ME, &disk, &clock, &peers));
        let mut node = Node { driver: driver.unwrap(), disk, clock, peers };
        let is_leader = |node: &Node| {
            node.driver.replica().is_some_and(|replica| replica.status().chosen.0 > 0)
        };
        assert!(node.advance_until(is_leader), "the only proposer should become the leader");
        node
    }

    fn handle(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
    }

    /// Advances time, syncing after every tick, until `done` holds or `WAIT_TIMEOUT` elapses.
    fn advance_until(&mut self, done: impl Fn(&Node) -> bool) -> bool {
        let end = self.clock.now() + WAIT_TIMEOUT;
        while !done(self) && self.clock.now() < end {
            self.clock.advance(TICK);
            self.handle(Event::Tick);
            let durable = self.disk.sync();
            self.handle(Event::Persisted(durable, Duration::ZERO));
        }
        done(self)
    }

    fn advance(&mut self, time: Duration) {
        let end = self.clock.now() + time;
        self.advance_until(|node| node.clock.now() >= end);
    }

    fn begin_write(&mut self, operation: Operation) -> Pending<Outcome> {
        let (event, pending) = write_event(operation, self.clock.now() + WAIT_TIMEOUT);
        self.handle(event);
        pending
    }

    fn write(&mut self, operation: Operation) -> Result<Outcome, RequestError> {
        let pending = self.begin_write(operation);
        self.advance_until(|_| pending.is_complete());
        pending.take()
    }

    fn put(&mut self, key: &str, bytes: usize) -> Result<Outcome, RequestError> {
        self.write(put(key, bytes))
    }

    /// Writes a value of 100 bytes. Returns the out-of-space message, or `None` on success.
    fn put_error(&mut self, key: &str) -> Option<String> {
        match self.put(key, 100) {
            Ok(Outcome::Written { .. }) => None,
            Err(error @ RequestError::NoSpace { .. }) => Some(error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    fn memory(&self) -> u64 {
        self.driver.store().map_or(0, Store::memory)
    }

    /// Sets the store's limit to `free` bytes above its current size.
    fn set_free_space(&mut self, free: u64) {
        let bytes = self.memory() + free;
        self.set_limit(bytes);
    }

    /// Sets the limit as an operator would, with the setting `store_bytes_max`.
    fn set_limit(&mut self, bytes: u64) {
        self.handle(Event::StoreLimit(StoreLimit { bytes, is_default: false }));
    }

    /// Delivers a peer's report that its store is full, at `store_bytes_max` bytes.
    fn receive_full_report(&mut self, from: NodeId, store_bytes_max: u64) {
        let space = MemberSpace { store_bytes: store_bytes_max, store_bytes_max, has_disk: true };
        self.handle(Event::Members(from, MemberMessage::Space(space)));
    }

    /// Returns the sequence numbers of the commands that the node has proposed since the last call.
    fn take_proposed(&mut self) -> BTreeSet<u64> {
        let entries = self.peers.take().into_iter().flat_map(|sent| match sent.message {
            PeerMessage::Paxos(Message::Statement(Statement::Accept { entries, .. })) => entries,
            _ => Vec::new(),
        });
        let sequences = entries.filter_map(|entry| match &entry.payload {
            Payload::Command(bytes) => Some(decode_command(bytes).ok()?.sequence),
            _ => None,
        });
        sequences.collect()
    }

    /// Returns the space reports that the node has sent since the last call.
    fn take_space_reports(&mut self) -> Vec<MemberSpace> {
        let reports = self.peers.take().into_iter().filter_map(|sent| match sent.message {
            PeerMessage::Members(MemberMessage::Space(space)) => Some(space),
            _ => None,
        });
        reports.collect()
    }

    fn status(&self) -> NodeStatus {
        self.driver.node_status(&identity(ME))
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
fn row_memory(bytes: usize) -> u64 {
    Store::<MemoryEngine>::memory_of(b"k", &vec![0; bytes])
}

#[test]
fn a_full_store_refuses_only_writes_that_add_data() {
    let mut node = Node::leader_with_store();
    node.put("a", 100).unwrap();
    node.set_free_space(row_memory(100) * 3 / 2);
    assert_eq!(node.put_error("b"), None, "one more key fits");
    let why = node.put_error("c").expect("a second key should not fit");
    for part in ["the store of n1 uses 0.0 MiB", "store_bytes_max", "nothing was written"] {
        assert!(why.contains(part), "{why}");
    }
    assert!(node.put("a", 100).is_ok() && node.put("a", 10).is_ok(), "these add no data");
    assert!(matches!(node.put("a", 400), Err(RequestError::NoSpace { .. })), "this adds data");
    assert!(matches!(node.write(delete("b")), Ok(Outcome::Deleted { .. })));
    assert_eq!(node.put_error("c"), None);

    // The node's status explains that the store is full.
    node.set_free_space(0);
    let status = node.status();
    assert!(status.why.contains("no data can be added: the store of n1"), "{}", status.why);
    assert!(status.next.contains("delete keys, or raise store_bytes_max"), "{}", status.next);
    let store = status.store.expect("the node has a store");
    assert_eq!((store.bytes, store.bytes_max), (node.memory(), node.memory()));
    assert!(status.no_space.is_some() && node.put_error("d").is_some());
    // A new limit takes effect immediately.
    node.set_free_space(1 << 20);
    assert!(node.status().no_space.is_none() && node.put_error("d").is_none());
}

/// A store may have outgrown the default before it was upgraded to a version with a limit.
#[test]
fn a_store_that_already_exceeds_the_default_limit_may_grow_by_an_eighth() {
    let mut node = Node::leader_with_store();
    node.put("a", 10_000).unwrap();
    let memory = node.memory();
    node.handle(Event::StoreLimit(StoreLimit { bytes: memory / 2, is_default: true }));
    assert_eq!(node.put_error("b"), None);
    let status = node.status();
    assert_eq!(status.store.map(|store| store.bytes_max), Some(memory + memory / 8));
    assert!(status.why.contains("the store of n1 uses"), "{}", status.why);
    assert!(matches!(node.put("c", 10_000), Err(RequestError::NoSpace { .. })));
    node.set_limit(memory / 2);
    assert!(node.put_error("d").is_some(), "a configured limit applies exactly");
}

#[test]
fn writes_in_flight_count_towards_the_limit() {
    let mut node = Node::leader_with_store();
    node.put("a", 1).unwrap();
    node.set_free_space(row_memory(1000) * 3 / 2);
    let first = node.begin_write(put("b", 1000));
    let second = node.begin_write(put("c", 1000)).try_take();
    assert!(matches!(second, Some(Err(RequestError::Busy(_)))), "{second:?}");
    node.advance_until(|_| first.is_complete());
    assert!(matches!(first.try_take(), Some(Ok(Outcome::Written { .. }))));
    assert!(matches!(node.put("c", 1000), Err(RequestError::NoSpace { .. })));
}

#[test]
fn a_peers_full_store_blocks_writes_until_its_report_expires() {
    let mut node = Node::leader_with_store();
    node.set_free_space(1 << 20);
    let memory = node.memory();
    node.receive_full_report(NodeId(9), memory);
    assert_eq!(node.put_error("a"), None, "a non-member's report is ignored");
    node.receive_full_report(PEER, memory);
    let why = node.put_error("b").expect("the peer's store is full");
    assert!(why.contains("the store of n2"), "{why}");
    assert!(!node.status().is_ailing, "nothing is wrong with this node");
    assert!(matches!(node.write(delete("a")), Ok(Outcome::Deleted { .. })));
    for _ in 0..2 {
        node.advance(WAIT_TIMEOUT);
    }
    assert_eq!(node.put_error("b"), None, "the peer's report has expired");

    // A node without a store obeys the report too.
    let mut without_store = Node::leader_without_store();
    without_store.receive_full_report(PEER, memory);
    let refused = without_store.begin_write(put("a", 1)).try_take();
    assert!(matches!(refused, Some(Err(RequestError::NoSpace { .. }))), "{refused:?}");
    assert_eq!(without_store.begin_write(delete("a")).result(), None, "a deletion is admitted");
}

#[test]
fn a_node_reports_its_space_to_peers_only_while_little_is_left() {
    let mut node = Node::leader_with_store();
    node.set_free_space(1 << 20);
    node.advance(WAIT_TIMEOUT);
    assert_eq!(node.take_space_reports(), []);
    node.set_free_space(1);
    node.advance(WAIT_TIMEOUT);
    let (reports, memory) = (node.take_space_reports(), node.memory());
    // The report is repeated every five seconds.
    assert!((2..=3).contains(&reports.len()), "{reports:?}");
    assert_eq!((reports[0].store_bytes, reports[0].store_bytes_max), (memory, memory + 1));
    // One last report says that there is space again.
    node.set_free_space(1 << 20);
    node.advance(WAIT_TIMEOUT);
    let reports = node.take_space_reports();
    assert!(reports.len() == 1 && reports[0].store_bytes_max > 1 << 20, "{reports:?}");
}

/// A node that has missed the reports about space forwards writes as usual.
#[test]
fn a_store_far_above_its_limit_drops_forwarded_writes_that_add_data() {
    let mut node = Node::leader_with_store();
    let mut sequence = 0;
    // Forwards a put and a deletion from the peer, and returns how many of them are proposed.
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
        node.peers.take();
        let commands = vec![command(put("x", 9)), command(delete("x"))];
        let forward = Statement::Forward { commands, hops: 0 };
        node.handle(Event::Peer(PEER, Message::Statement(forward)));
        node.advance(Duration::from_secs(1));
        node.take_proposed().len()
    };
    node.set_free_space(0);
    assert_eq!(forward(&mut node), 2, "a small excess is tolerated");
    node.set_limit(node.memory() / 2);
    assert_eq!(forward(&mut node), 1, "only the deletion is proposed");
}
