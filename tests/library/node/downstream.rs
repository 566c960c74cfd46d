//! Tests how a node with a store (a copy of the data) serves downstream nodes, which have none.
//!
//! A downstream node forwards its clients' reads, each identified by a token, and polls for the
//! outcomes of its writes. For a listing with several pages, the serving node keeps a view: a
//! frozen state of its store. The test plays the downstream nodes.

use crate::driver_fixture::{
    TestDriver, driver_parts, genesis, handle_and_sync, is_raised, new_disk, write_event,
};
use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh_core::internal::outcome_code;
use paxos_ssh_core::paxos::ballot::{NodeId, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::Roles;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::SESSION_TTL;
use paxos_ssh_interface::transport::pki::identity::node_principal;
use paxos_ssh_server::disk::log::memory::MemoryDisk;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::store_call::{
    Found, LISTED_MAX, Query, StoreAnswer, StoreCall,
};
use paxos_ssh_server::internal::node::encode_command;
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::{TICK, World};
use std::time::Duration;

/// The node under test.
const ME: NodeId = NodeId(1);
/// An acceptor that is down; if the quorum needs it, there is no leader.
const DOWN: NodeId = NodeId(2);
/// The downstream nodes.
const C1: NodeId = NodeId(3);
const C2: NodeId = NodeId(4);

const SECOND: Duration = Duration::from_secs(1);

/// A listing of all keys by the node `from`, with `limit` keys per page.
#[derive(Clone, Copy)]
struct Listing {
    from: NodeId,
    token: u64,
    limit: u64,
}

struct Node {
    driver: TestDriver,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
}

impl Node {
    fn start(acceptors: &[NodeId]) -> Node {
        let roles = |id: NodeId| Roles {
            proposer: (id == ME).then(|| ProposerId::new(id.0).unwrap()),
            acceptor: acceptors.contains(&id).then_some(VoterGeneration(id.0)),
            learner: id == ME,
        };
        let disk = new_disk(genesis(&[ME, DOWN, C1, C2], roles), Some(VoterGeneration(ME.0)));
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let driver = Driver::new(driver_parts(ME, &disk, &clock, &peers)).unwrap();
        Node { driver, disk, clock, peers }
    }

    /// Returns the responses sent since the last call, with their recipients.
    fn take_responses(&self) -> Vec<(NodeId, StoreAnswer)> {
        let response = |(to, message)| match message {
            PeerMessage::Answer(response) => Some((to, response)),
            _ => None,
        };
        self.peers.take_each().into_iter().filter_map(response).collect()
    }

    /// Starts a leader that is the only acceptor, and writes `keys` keys starting at `k000`.
    fn leader_with_keys(keys: usize) -> Node {
        let mut node = Node::start(&[ME]);
        for _ in 0..1000 {
            node.advance(TICK);
            if is_raised(&node.driver) {
                break;
            }
        }
        for key in 0..keys {
            node.put(key);
        }
        node
    }

    /// Starts a node whose cluster has no leader.
    fn without_leader() -> Node {
        Node::start(&[ME, DOWN])
    }

    fn handle(&mut self, event: Event) {
        handle_and_sync(&mut self.driver, &self.disk, event);
    }

    fn advance(&mut self, time: Duration) {
        self.clock.advance(time);
        self.handle(Event::Tick);
    }

    fn put(&mut self, key: usize) {
        let (key, value) = (Bytes::from(format!("k{key:03}")), Bytes::from_static(b"v"));
        let operation = Operation::put(key, value, Condition::Always);
        let (event, pending) = write_event(operation, self.clock.now() + SECOND);
        self.handle(event);
        assert!(pending.is_written(), "{:?}", pending.result());
    }

    /// Sends a call to the node and returns its responses.
    fn call(&mut self, from: NodeId, call: StoreCall) -> Vec<StoreAnswer> {
        self.peers.take();
        self.handle(Event::StoreCall(from, call));
        let responses = self.take_responses();
        responses.into_iter().filter(|(to, _)| *to == from).map(|(_, response)| response).collect()
    }

    /// Requests one page of a listing, counting from 0, and returns the responses.
    fn list(&mut self, listing: Listing, page: u64) -> Vec<StoreAnswer> {
        let Listing { from, token, limit } = listing;
        // Skip the keys of the earlier pages.
        let before = page * limit;
        let after = before.checked_sub(1).map(|last| Bytes::from(format!("k{last:03}")));
        let query =
            Query::List { prefix: Bytes::from_static(b"k"), after, limit, keys_only: false };
        self.call(from, read(token, page, query))
    }

    /// Forwards a command from a peer to the leader, and returns the responses.
    fn forward(&mut self, from: NodeId, command: &Command) -> Vec<StoreAnswer> {
        self.peers.take();
        let commands = vec![encode_command(command)];
        let forward = Statement::Forward { commands, hops: 0 };
        self.handle(Event::Peer(from, Message::Statement(forward)));
        let responses = self.take_responses();
        responses.into_iter().map(|(_, response)| response).collect()
    }
}

fn read(token: u64, page: u64, query: Query) -> StoreCall {
    StoreCall::Read { token, page, linearizable: true, patience: 10 * SECOND, query }
}

/// Asserts that the responses are exactly one page, and returns it.
fn only_page(responses: &[StoreAnswer]) -> &Found {
    match responses {
        [StoreAnswer::Found { found, .. }] => found,
        _ => panic!("expected one page, got {responses:?}"),
    }
}

/// Whether the node refused a read for a reason other than overload, such as a missing view.
fn is_unreadable(responses: &[StoreAnswer]) -> bool {
    matches!(responses, [StoreAnswer::Unreadable { busy: false, .. }])
}

#[test]
fn a_retried_read_is_queued_only_once() {
    let mut node = Node::without_leader();
    for _ in 0..20 {
        for token in 0..100 {
            let query = Query::Get { key: Bytes::from_static(b"k") };
            assert_eq!(node.call(C1, read(token, 0, query)), []);
        }
    }
    assert_eq!(node.driver.pending(), 100);
    // Without a leader, the reads time out.
    node.clock.advance(11 * SECOND);
    node.handle(Event::Tick);
    assert_eq!(node.driver.pending(), 0);
    assert_eq!(node.take_responses().len(), 100, "each read gets one response");
    // The same lookup may be repeated afterwards.
    let query = Query::Get { key: Bytes::from_static(b"k") };
    node.call(C1, read(1, 0, query));
    assert_eq!(node.driver.pending(), 1);
}

#[test]
fn a_late_retry_of_a_closed_listing_does_not_create_a_view() {
    let mut node = Node::leader_with_keys(9);
    let listing = Listing { from: C1, token: 7, limit: 2 };
    assert!(!only_page(&node.list(listing, 0)).ended);
    node.call(C1, StoreCall::Leave { token: 7 });
    assert_eq!(node.list(listing, 0), [], "the late retry should be ignored");
    assert!(
        !only_page(&node.list(Listing { from: C2, ..listing }, 0)).ended,
        "each node has its own tokens"
    );
    assert!(is_unreadable(&node.list(listing, 1)));
}

#[test]
fn the_last_page_of_a_listing_can_be_requested_again() {
    let mut node = Node::leader_with_keys(3);
    let listing = Listing { from: C1, token: 7, limit: 2 };
    assert!(!only_page(&node.list(listing, 0)).ended);
    let last = only_page(&node.list(listing, 1)).clone();
    assert!(last.ended);
    // The last page is delayed, so the caller requests it again.
    node.put(9);
    node.advance(SECOND);
    assert_eq!(only_page(&node.list(listing, 1)), &last);
    // The caller releases the view; if that message is lost, the view expires soon.
    node.advance(6 * SECOND);
    assert!(is_unreadable(&node.list(listing, 1)));
}

#[test]
fn a_page_has_a_maximum_size_regardless_of_the_requested_limit() {
    let mut node = Node::leader_with_keys(LISTED_MAX + 1);
    for limit in [u64::MAX, LISTED_MAX as u64 + 1] {
        let page = only_page(&node.list(Listing { from: C1, token: limit, limit }, 0)).clone();
        assert_eq!(page.records.len(), LISTED_MAX);
        assert!(!page.ended);
    }
    let small = Listing { from: C1, token: 1, limit: 3 };
    assert_eq!(only_page(&node.list(small, 0)).records.len(), 3, "a lower limit is respected");
}

#[test]
fn outcomes_are_reported_only_for_the_session_that_the_caller_polls() {
    let mut node = Node::leader_with_keys(0);
    let (nonce, principal) = (5, node_principal(C1, "test"));
    let open = Command {
        session: SessionId::NONE,
        sequence: 0,
        acknowledged_below: 0,
        principal,
        requester: None,
        request_id: None,
        operation: Operation::OpenSession { nonce },
    };
    let poll = |session| StoreCall::AskOutcomes { nonce, session, sequences: vec![1] };
    assert_eq!(node.call(C1, poll(SessionId::NONE)).len(), 1);
    let session = match &node.forward(C1, &open)[..] {
        [StoreAnswer::Outcomes { session, .. }] => *session,
        other => panic!("the new session was not reported: {other:?}"),
    };
    assert_ne!(session, SessionId::NONE);
    // The session expires, and a duplicate of the command that opened it opens another session.
    node.clock.advance(Duration::from_nanos(SESSION_TTL) + SECOND);
    node.put(1);
    node.call(C1, poll(session));
    assert_eq!(node.forward(C1, &open), [], "the duplicate session should not be reported");
    let outcomes = |outcomes| StoreAnswer::Outcomes { nonce, session, outcomes };
    assert_eq!(node.call(C1, poll(session)), [outcomes(Vec::new())]);
    let operation = Operation::delete(Bytes::from_static(b"k"), Condition::Always);
    let command = Command { session, sequence: 1, operation, ..open };
    assert_eq!(
        node.forward(C1, &command),
        [outcomes(vec![(1, outcome_code(Outcome::SessionUnknown))])]
    );
}

#[test]
fn open_listings_of_one_node_do_not_block_other_nodes() {
    let mut node = Node::leader_with_keys(3);
    // Whether the listing has started. If it has not, the node must have reported overload.
    let has_started = |responses: Vec<StoreAnswer>| match responses[..] {
        [StoreAnswer::Unreadable { busy: true, .. }] => false,
        _ => !only_page(&responses).ended,
    };
    let listing = |from, token| Listing { from, token, limit: 1 };
    let listings =
        (0..1000).take_while(|token| has_started(node.list(listing(C1, *token), 0))).count();
    assert!((16..1000).contains(&listings), "{listings} listings were open at once");
    assert!(has_started(node.list(listing(C2, 1), 0)), "another node can still list");
    node.call(C1, StoreCall::Leave { token: 0 });
    assert!(has_started(node.list(listing(C1, 5000), 0)), "closing a listing frees a view");
}

#[test]
fn a_view_expires_unless_its_reader_sends_keep_alives() {
    let mut node = Node::leader_with_keys(3);
    let [kept, abandoned] = [1, 2].map(|token| Listing { from: C1, token, limit: 1 });
    for listing in [kept, abandoned] {
        assert!(!only_page(&node.list(listing, 0)).ended);
    }
    for _ in 0..12 {
        node.advance(10 * SECOND);
        assert_eq!(node.call(C1, StoreCall::Keep { token: kept.token }), []);
    }
    assert_eq!(only_page(&node.list(kept, 1)).records[0].key, "k001");
    assert!(is_unreadable(&node.list(abandoned, 1)), "that view has expired");
    node.advance(31 * SECOND);
    assert!(is_unreadable(&node.list(kept, 2)));
}

#[test]
fn a_keys_only_listing_returns_no_values() {
    let mut node = Node::leader_with_keys(2);
    let prefix = Bytes::from_static(b"k");
    let query = Query::List { prefix, after: None, limit: 9, keys_only: true };
    let responses = node.call(C1, read(1, 0, query));
    let records = &only_page(&responses).records;
    assert_eq!(
        records.iter().map(|record| &record.key[..]).collect::<Vec<_>>(),
        [b"k000", b"k001"]
    );
    assert!(records.iter().all(|record| record.value.is_none() && record.version == 1));
    let with_values = node.list(Listing { from: C1, token: 2, limit: 9 }, 0);
    assert!(only_page(&with_values).records.iter().all(|record| record.value.is_some()));
}
