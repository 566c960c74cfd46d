//! Tests a node that stores no data. It forwards writes to the leader, and gets reads and write
//! outcomes from one learner, its upstream. The test plays the leader and both learners.
//!
//! The node numbers its writes within a session, so that the store can detect duplicates. A session
//! expires after ten idle minutes. A forwarded write is identified by (session, sequence number).

use crate::driver_fixture::{
    Pending, TestDriver, driver_parts, genesis, identity, new_disk, version_report, write_event,
};
use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh_core::internal::outcome_code;
use paxos_ssh_core::paxos::ballot::{
    Ballot, Incarnation, NodeId, ProposalNumber, ProposerId, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Roles};
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::store_call::{Found, Query, StoreAnswer, StoreCall};
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::observe::status::Health;
use paxos_ssh_server::node::state::events::{Event, Lookup};
use paxos_ssh_server::node::state::world::{TICK, World};
use std::time::Duration;

const LEADER: NodeId = NodeId(1);
/// The learners.
const L1: NodeId = NodeId(2);
const L2: NodeId = NodeId(3);
/// The node under test.
const ME: NodeId = NodeId(4);

/// The node's first and second sessions.
const S1: SessionId = SessionId(10);
const S2: SessionId = SessionId(20);

/// The session and sequence number of a command that opens a session.
const OPEN_SESSION: (SessionId, u64) = (SessionId::NONE, 0);

const MINUTE: Duration = Duration::from_secs(60);

/// The outcome of a successful write.
const DONE: Outcome = Outcome::Written { revision: 1 };

struct Node {
    driver: TestDriver,
    clock: FakeWorld,
    peers: FakePeers,
    /// The nonce of the node's most recent session.
    nonce: u128,
}

impl Node {
    /// Starts a node that follows the leader and is linked to both learners.
    fn start() -> Node {
        Node::start_linked_to(&[L1, L2])
    }

    /// Starts a node that follows the leader and is linked to these learners.
    fn start_linked_to(learners: &[NodeId]) -> Node {
        let roles = |id: NodeId| Roles {
            proposer: (id == LEADER).then(|| ProposerId::new(id.0).unwrap()),
            acceptor: (id == LEADER).then_some(VoterGeneration(7)),
            learner: [L1, L2].contains(&id),
        };
        let disk = new_disk(genesis(&[LEADER, L1, L2, ME], roles), None);
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let mut parts = driver_parts(ME, &disk, &clock, &peers);
        parts.bounds.max = Duration::from_secs(2);
        let driver = Driver::new(parts).unwrap();
        let mut node = Node { driver, clock, peers, nonce: 0 };
        node.handle(version_report(L1));
        for learner in learners {
            node.handle(Event::LinkUp(*learner));
        }
        node.advance(TICK);
        node
    }

    fn handle(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
    }

    /// Advances the clock and delivers a heartbeat from the leader.
    fn advance(&mut self, time: Duration) {
        self.clock.advance(time);
        let ballot =
            Ballot { number: ProposalNumber::from_raw(LEADER.0), incarnation: Incarnation(5) };
        let (chosen, configuration) = (Slot(0), ConfigurationNumber(1));
        let heartbeat = Statement::Heartbeat { ballot, round: 1, chosen, configuration };
        self.handle(Event::Peer(LEADER, Message::Statement(heartbeat)));
        self.handle(Event::Tick);
    }

    /// Advances one tick without a heartbeat.
    fn tick_without_heartbeat(&mut self) {
        self.clock.advance(TICK);
        self.handle(Event::Tick);
    }

    fn begin_put(&mut self, timeout: Duration) -> Pending<Outcome> {
        let operation =
            Operation::put(Bytes::from_static(b"k"), Bytes::from_static(b"v"), Condition::Always);
        let (event, pending) = write_event(operation, self.clock.now() + timeout);
        self.handle(event);
        pending
    }

    /// Starts a client's read. The pages of one listing share a token.
    fn begin_read(&mut self, token: u64, page: u64, query: Query) -> Pending<Found> {
        let (pending, reply) = Pending::new();
        let deadline = self.clock.now() + MINUTE;
        self.handle(Event::Lookup(Lookup {
            token,
            linearizable: true,
            page,
            query,
            deadline,
            reply,
        }));
        pending
    }

    fn upstream(&self) -> NodeId {
        self.driver.upstream().expect("the node should have an upstream")
    }

    /// Returns the calls that the node has sent to learners since the last check.
    fn take_calls(&mut self) -> Vec<(NodeId, StoreCall)> {
        let calls = self.peers.take_each().into_iter().filter_map(|(to, message)| match message {
            PeerMessage::Call(call) => Some((to, call)),
            _ => None,
        });
        calls.collect()
    }

    /// Advances time while the upstream keeps responding, but reports no outcomes.
    fn advance_without_outcomes(&mut self, time: Duration) {
        let end = self.clock.now() + time;
        while self.clock.now() < end {
            self.advance(5 * TICK);
            self.receive_outcomes(S1, &[]);
        }
    }

    /// Returns the commands that the node has forwarded to the leader since the last check.
    fn take_forwarded(&mut self) -> Vec<Command> {
        let commands = self.peers.take_forwarded();
        for command in &commands {
            if let Operation::OpenSession { nonce } = command.operation {
                self.nonce = nonce;
            }
        }
        commands
    }

    /// Asserts that exactly one command was forwarded, and returns its session and sequence number.
    fn take_one_forwarded(&mut self) -> (SessionId, u64) {
        let commands = self.take_forwarded();
        assert_eq!(commands.len(), 1, "{commands:?}");
        (commands[0].session, commands[0].sequence)
    }

    /// Delivers a learner's report on `session`, with the outcome of each sequence number.
    fn receive_outcomes_from(
        &mut self,
        from: NodeId,
        session: SessionId,
        outcomes: &[(u64, Outcome)],
    ) {
        let codes = outcomes.iter().map(|(sequence, outcome)| (*sequence, outcome_code(*outcome)));
        let (nonce, outcomes) = (self.nonce, codes.collect());
        let response = StoreAnswer::Outcomes { nonce, session, outcomes };
        self.handle(Event::StoreResponse(from, response));
    }

    /// Delivers write outcomes from the upstream. An empty report also tells the node that the
    /// session is open.
    fn receive_outcomes(&mut self, session: SessionId, outcomes: &[(u64, Outcome)]) {
        self.receive_outcomes_from(self.upstream(), session, outcomes);
    }

    /// Starts a write and opens `session` for it. The write is left pending.
    fn begin_put_in_new_session(
        &mut self,
        session: SessionId,
        timeout: Duration,
    ) -> Pending<Outcome> {
        let pending = self.begin_put(timeout);
        assert_eq!(self.take_one_forwarded(), OPEN_SESSION, "the node should open a session");
        self.receive_outcomes(session, &[]);
        assert_eq!(self.take_one_forwarded(), (session, 1));
        pending
    }
}

#[test]
fn one_heartbeat_per_second_keeps_the_leader_alive() {
    let mut node = Node::start();
    let timing = node.driver.timing();
    let identity = identity(ME);
    for _ in 0..20 {
        node.advance(TICK);
        for _ in 1..100 {
            node.tick_without_heartbeat();
            let status = node.driver.node_status(&identity);
            assert_eq!(status.health, Health::Healthy, "{}", status.why);
        }
    }
    assert_eq!(node.driver.timing(), timing, "the timeouts should not grow");
    // After two more seconds of silence, the node gives up on the leader.
    (0..200).for_each(|_| node.tick_without_heartbeat());
    assert_eq!(node.driver.node_status(&identity).leader, None);
}

#[test]
fn a_write_whose_session_expired_has_an_unknown_outcome() {
    let mut node = Node::start();
    let first = node.begin_put_in_new_session(S1, 20 * MINUTE);
    // The write is executed, but its session expires before the outcome arrives. From the node's
    // view this can happen quickly, if its machine was suspended or too many sessions were opened.
    node.advance(Duration::from_secs(2));
    assert_eq!(node.take_one_forwarded(), (S1, 1), "the write should be retried");
    node.receive_outcomes(S1, &[(1, Outcome::SessionUnknown)]);
    assert!(first.has_unknown_outcome(), "{:?}", first.result());
    // The write must not be retried under a new session.
    assert_eq!(node.take_one_forwarded(), OPEN_SESSION);
    node.receive_outcomes(S2, &[]);
    node.advance(MINUTE);
    assert_eq!(node.take_forwarded(), []);
}

#[test]
fn a_new_write_is_not_sent_in_a_session_that_may_have_expired() {
    let mut node = Node::start();
    let first = node.begin_put_in_new_session(S1, 20 * MINUTE);
    node.advance(11 * MINUTE);
    assert_eq!(node.take_one_forwarded(), (S1, 1));
    let second = node.begin_put(MINUTE);
    assert_eq!(node.take_forwarded(), [], "the second write should wait");
    node.receive_outcomes(S1, &[(1, Outcome::SessionUnknown)]);
    assert!(first.has_unknown_outcome(), "{:?}", first.result());
    assert_eq!(node.take_one_forwarded(), OPEN_SESSION);
    node.receive_outcomes(S2, &[]);
    assert_eq!(node.take_one_forwarded(), (S2, 1));
    node.receive_outcomes(S2, &[(1, DONE)]);
    assert_eq!(second.result(), Some(Ok(DONE)));
}

#[test]
fn a_node_that_was_idle_writes_under_a_new_session() {
    let mut node = Node::start();
    let first = node.begin_put_in_new_session(S1, MINUTE);
    node.receive_outcomes(S1, &[(1, DONE)]);
    assert_eq!(first.result(), Some(Ok(DONE)));
    node.advance(4 * MINUTE);
    node.begin_put(MINUTE);
    assert_eq!(node.take_one_forwarded(), (S1, 2), "the session should still be used");
    node.receive_outcomes(S1, &[(2, DONE)]);
    node.advance(6 * MINUTE);
    let last = node.begin_put_in_new_session(S2, MINUTE);
    node.receive_outcomes(S2, &[(1, DONE)]);
    assert_eq!(last.result(), Some(Ok(DONE)));
}

#[test]
fn a_write_has_an_unknown_outcome_if_only_one_of_its_copies_was_refused() {
    let mut node = Node::start();
    let write = node.begin_put_in_new_session(S1, Duration::from_secs(3));
    node.advance(Duration::from_secs(2));
    assert_eq!(node.take_one_forwarded(), (S1, 1), "the write should be sent again");
    // Both learners report that the first copy was rejected. The second copy is still in flight.
    node.receive_outcomes_from(L1, S1, &[(1, Outcome::WindowFull)]);
    node.receive_outcomes_from(L2, S1, &[(1, Outcome::WindowFull)]);
    node.advance(Duration::from_secs(2));
    assert!(write.has_unknown_outcome(), "{:?}", write.result());
}

#[test]
fn an_upstream_that_reports_no_outcome_is_replaced() {
    let mut node = Node::start();
    let write = node.begin_put_in_new_session(S1, MINUTE);
    let first = node.upstream();
    node.advance_without_outcomes(Duration::from_secs(1));
    assert_eq!(node.upstream(), first, "the upstream was replaced too early");
    node.advance_without_outcomes(Duration::from_secs(3));
    let next = node.upstream();
    assert_ne!(next, first, "the upstream should be replaced");
    node.receive_outcomes(S1, &[(1, DONE)]);
    assert_eq!(write.result(), Some(Ok(DONE)));
    // The new upstream is kept, because it reports outcomes.
    for sequence in 2..10 {
        node.begin_put(MINUTE);
        node.advance_without_outcomes(Duration::from_secs(1));
        node.receive_outcomes(S1, &[(sequence, DONE)]);
    }
    assert_eq!(node.upstream(), next);
}

#[test]
fn an_upstream_that_ignores_reads_is_replaced_although_it_reports_outcomes() {
    let mut node = Node::start();
    node.begin_put_in_new_session(S1, MINUTE);
    node.receive_outcomes(S1, &[(1, DONE)]);
    let first = node.upstream();
    let read = node.begin_read(1, 0, Query::Get { key: Bytes::from_static(b"k") });
    for sequence in 2..6 {
        node.begin_put(MINUTE);
        node.advance_without_outcomes(Duration::from_secs(1));
        node.receive_outcomes_from(first, S1, &[(sequence, DONE)]);
    }
    let next = node.upstream();
    assert_ne!(next, first, "the upstream should be replaced");
    let token = node.take_calls().into_iter().find_map(|call| match call {
        (to, StoreCall::Read { token, .. }) if to == next => Some(token),
        _ => None,
    });
    let token = token.expect("the read should go to the new upstream");
    let found = Found { revision: 1, records: Vec::new(), ended: true };
    let response = StoreAnswer::Found { token, page: 0, found: found.clone() };
    node.handle(Event::StoreResponse(next, response));
    assert_eq!(read.result(), Some(Ok(found)));
}

#[test]
fn an_upstream_is_kept_while_there_is_no_leader_or_no_alternative() {
    let mut node = Node::start();
    node.begin_put_in_new_session(S1, 20 * MINUTE);
    let first = node.upstream();
    let other = if first == L1 { L2 } else { L1 };
    let down = |peer| Event::LinkDown { peer, refused: false, error: String::new() };
    node.handle(down(other));
    node.advance_without_outcomes(Duration::from_secs(20));
    assert_eq!(node.upstream(), first);
    // The leader falls silent, and the other learner comes back.
    for _ in 0..300 {
        node.tick_without_heartbeat();
        node.receive_outcomes(S1, &[]);
    }
    node.handle(Event::LinkUp(other));
    for _ in 0..1000 {
        node.tick_without_heartbeat();
        assert_eq!(node.upstream(), first, "a switch would needlessly abort listings");
        node.receive_outcomes(S1, &[]);
    }
}

#[test]
fn a_silent_upstream_is_replaced_though_no_other_link_is_known_to_be_up() {
    let mut node = Node::start_linked_to(&[L1]);
    node.begin_put_in_new_session(S1, 20 * MINUTE);
    assert_eq!(node.upstream(), L1);
    // The upstream falls silent, and no event reports a broken link.
    let end = node.clock.now() + Duration::from_secs(1);
    while node.upstream() == L1 {
        assert!(node.clock.now() < end, "the silent upstream was not replaced");
        node.advance(TICK);
    }
    assert_eq!(node.upstream(), L2);
}

/// Earlier slow responses have raised the upstream's timeout above the deadline of every request.
#[test]
fn a_silent_upstream_is_replaced_though_every_request_times_out_sooner() {
    let mut node = Node::start();
    let write = node.begin_put_in_new_session(S1, MINUTE);
    let first = node.upstream();
    // Each response is slower, which raises the timeout for the next one.
    for delay_ms in [150, 500] {
        node.advance(10 * TICK);
        node.advance(Duration::from_millis(delay_ms));
        node.receive_outcomes(S1, &[]);
    }
    node.receive_outcomes(S1, &[(1, DONE)]);
    assert_eq!(write.result(), Some(Ok(DONE)));
    assert_eq!(node.upstream(), first);
    for _ in 0..10 {
        node.advance(Duration::from_secs(1));
        let write = node.begin_put(Duration::from_millis(500));
        while write.result().is_none() {
            node.advance(TICK);
        }
        if node.upstream() != first {
            return;
        }
    }
    panic!("the silent upstream was not replaced");
}

#[test]
fn a_listing_is_closed_after_its_last_page() {
    let mut node = Node::start();
    let query = |after| Query::List { prefix: Bytes::new(), after, limit: 1, keys_only: false };
    let mut token = None;
    for page in 0..3 {
        let read = node.begin_read(1, page, query(None));
        let calls = node.take_calls();
        token = calls.iter().find_map(|(_, call)| match call {
            StoreCall::Read { token, .. } => Some(*token),
            _ => None,
        });
        let is_closed = calls.iter().any(|(_, call)| matches!(call, StoreCall::Leave { .. }));
        assert!(!is_closed, "page {page} is not the last one");
        let found = Found { revision: 1, records: Vec::new(), ended: page == 2 };
        let token = token.expect("the read should go to the upstream");
        node.handle(Event::StoreResponse(
            node.upstream(),
            StoreAnswer::Found { token, page, found },
        ));
        assert!(matches!(read.result(), Some(Ok(_))));
    }
    let close = StoreCall::Leave { token: token.unwrap() };
    assert_eq!(node.take_calls(), [(node.upstream(), close)]);
}

#[test]
fn a_paused_listing_is_kept_alive_until_its_client_leaves() {
    let mut node = Node::start();
    let query = Query::List { prefix: Bytes::new(), after: None, limit: 1, keys_only: false };
    node.begin_read(1, 0, query);
    let token = node.take_calls().into_iter().find_map(|(_, call)| match call {
        StoreCall::Read { token, .. } => Some(token),
        _ => None,
    });
    let token = token.expect("the read should go to the upstream");
    let found = Found { revision: 1, records: Vec::new(), ended: false };
    node.handle(Event::StoreResponse(
        node.upstream(),
        StoreAnswer::Found { token, page: 0, found },
    ));
    // Advances time, and counts the keep-alives that the node sends for the listing.
    let keep_alives_during = |seconds: u64, node: &mut Node| {
        for _ in 0..seconds {
            node.advance(Duration::from_secs(1));
        }
        node.take_calls().iter().filter(|(_, call)| *call == StoreCall::Keep { token }).count()
    };
    assert_eq!(keep_alives_during(60, &mut node), 6);
    node.handle(Event::Leave(1));
    assert_eq!(keep_alives_during(60, &mut node), 0, "the client has left");
}
