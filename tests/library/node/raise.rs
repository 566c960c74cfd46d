//! Tests how a node without a store raises a cluster whose other nodes do not raise it, as in a
//! rolling upgrade. The test plays the leader, which is also the only learner.

use crate::driver_fixture::{
    Pending, TestDriver, all_roles, driver_parts, genesis, identity, new_disk, write_event,
};
use crate::fakes::{FakePeers, FakeWorld};
use crate::stored_node::put;
use paxos_ssh_core::internal::outcome_code;
use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, NodeId, ProposalNumber, Slot};
use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Roles};
use paxos_ssh_core::paxos::message::Statement;
use paxos_ssh_core::store::answer::Answer;
use paxos_ssh_core::store::command::SessionId;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::{Outcome, Refusal};
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::formats::peer::store_call::{StoreAnswer, StoreCall};
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::observe::status::Health;
use paxos_ssh_server::node::state::events::{Event, RequestError};
use paxos_ssh_server::node::state::world::TICK;
use std::time::Duration;

const LEADER: NodeId = NodeId(1);
const ME: NodeId = NodeId(2);
const SESSION: SessionId = SessionId(10);
const SECOND: Duration = Duration::from_secs(1);

struct Node {
    driver: TestDriver,
    clock: FakeWorld,
    peers: FakePeers,
    nonce: u128,
}

impl Node {
    fn start() -> Node {
        let roles = |id| if id == LEADER { all_roles(id) } else { Roles::default() };
        let disk = new_disk(genesis(&[LEADER, ME], roles), None);
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let driver = Driver::new(driver_parts(ME, &disk, &clock, &peers)).unwrap();
        let mut node = Node { driver, clock, peers, nonce: 0 };
        node.handle(Event::LinkUp(LEADER));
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
        self.handle(Event::Peer(LEADER, heartbeat.into()));
        self.handle(Event::Tick);
    }

    fn write(&mut self, operation: Operation, timeout: Duration) -> Pending<Outcome> {
        let (event, pending) = write_event(operation, self.driver.now() + timeout);
        self.handle(event);
        pending
    }

    /// Returns the token of the query for the version. The node must have sent it.
    fn take_query(&mut self) -> u64 {
        let mut sent = self.peers.take().into_iter();
        let token = sent.find_map(|sent| match sent.message {
            PeerMessage::Call(StoreCall::Ask { token, .. }) => Some(token),
            _ => None,
        });
        token.expect("the node queries the version")
    }

    fn respond_to_query(&mut self, answer: Answer) {
        let token = self.take_query();
        self.handle(Event::StoreResponse(LEADER, StoreAnswer::Answered { token, answer }));
    }

    fn report_outcomes(&mut self, outcomes: &[(u64, Outcome)]) {
        let outcomes = outcomes.iter().map(|(sequence, it)| (*sequence, outcome_code(*it)));
        let report = StoreAnswer::Outcomes {
            nonce: self.nonce,
            session: SESSION,
            outcomes: outcomes.collect(),
        };
        self.handle(Event::StoreResponse(LEADER, report));
    }

    /// Returns the operations that the node has forwarded. Opens its session if it asks for one.
    fn take_forwarded(&mut self) -> Vec<Operation> {
        let forwarded = self.peers.take_forwarded().into_iter();
        let operations: Vec<_> = forwarded.map(|command| command.operation).collect();
        let [Operation::OpenSession { nonce }] = operations[..] else { return operations };
        self.nonce = nonce;
        self.report_outcomes(&[]);
        self.take_forwarded()
    }

    fn health(&mut self) -> (Health, bool) {
        self.advance(TICK);
        (self.driver.node_status(&identity(ME)).health, self.driver.keeps_up())
    }
}

fn raises(from: u16) -> Vec<Operation> {
    (from + 1..=8).map(|to| Operation::RaiseVersion { to }).collect()
}

#[test]
fn a_node_raises_each_old_version_to_8_and_then_submits_the_held_writes_in_order() {
    for version in 1..8 {
        let mut node = Node::start();
        let writes = [put("k", "first"), put("k", "second")];
        let _first = node.write(writes[0].clone(), 60 * SECOND);
        assert_eq!(node.health(), (Health::Degraded, false));
        node.respond_to_query(match version {
            ..7 => Answer::Refused(Refusal::Version(version)),
            _ => Answer::Passed { cluster_version: version },
        });
        assert_eq!(node.take_forwarded(), raises(version));
        let outcomes: Vec<_> = (1..).zip((version + 1..=8).map(Outcome::ClusterVersion)).collect();
        node.report_outcomes(&outcomes);
        let _second = node.write(writes[1].clone(), 60 * SECOND);
        assert_eq!(node.take_forwarded(), writes);
        assert_eq!(node.health(), (Health::Healthy, true));
    }
}

#[test]
fn a_node_writes_nothing_if_the_cluster_is_already_raised() {
    let mut node = Node::start();
    node.respond_to_query(Answer::Passed { cluster_version: 8 });
    assert_eq!(node.health(), (Health::Healthy, true));
    assert_eq!(node.take_forwarded(), []);
}

#[test]
fn raises_that_were_chosen_out_of_order_are_proposed_again() {
    let mut node = Node::start();
    node.respond_to_query(Answer::Passed { cluster_version: 6 });
    assert_eq!(node.take_forwarded(), raises(6));
    node.report_outcomes(&[(2, Outcome::ClusterVersion(6)), (1, Outcome::ClusterVersion(7))]);
    assert_eq!(node.take_forwarded(), raises(6));
}

/// Clients would take the code `condition_failed` for the result of their own condition.
#[test]
fn a_held_write_times_out_with_an_error_that_makes_clients_try_another_node() {
    let mut node = Node::start();
    let pending = node.write(put("k", "v"), 2 * SECOND);
    node.advance(SECOND);
    assert!(!pending.is_complete());
    node.advance(SECOND);
    let result = pending.take();
    let is_definite = |why: &String| why.ends_with("it was not applied");
    assert!(matches!(&result, Err(RequestError::NoQuorum(why)) if is_definite(why)), "{result:?}");
    node.respond_to_query(Answer::Passed { cluster_version: 8 });
    assert_eq!(node.take_forwarded(), []);
}
