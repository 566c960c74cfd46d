//! Tests a node that stores no data. It forwards writes to the leader, and gets reads and write
//! outcomes from one learner, its upstream. The test simulates the leader, both learners and the
//! clock.

use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh::config::TimeoutBounds;
use paxos_ssh::disk::Log;
use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::NoSnapshots;
use paxos_ssh::internal::node::{Event, Lookup, RequestError, Write, caller};
use paxos_ssh::internal::store::{Command, Operation, outcome_code};
use paxos_ssh::internal::wire::{PeerMessage, decode_command};
use paxos_ssh::node::driver::{Driver, Parts};
use paxos_ssh::node::observe::report::Identity;
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::node::state::world::{TICK, World};
use paxos_ssh::paxos::ballot::{
    Ballot, ClusterId, Incarnation, NodeId, ProposalNumber, ProposerId, Slot, VoterGeneration,
};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::store::command::{Condition, SessionId};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::telemetry::metrics::ConsensusMetrics;
use paxos_ssh::wire::peer::store_call::{Found, Query, StoreAnswer, StoreCall};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const LEADER: NodeId = NodeId(1);
const L1: NodeId = NodeId(2);
const L2: NodeId = NodeId(3);
const CLIENT: NodeId = NodeId(4);

/// The first session that the log opens, and the next one.
const S1: SessionId = SessionId(10);
const S2: SessionId = SessionId(20);

const MINUTE: Duration = Duration::from_secs(60);

type Answer<T> = Arc<Mutex<Option<Result<T, RequestError>>>>;

/// The node under test.
struct Client {
    driver: Driver<MemoryLog, FakePeers, FakeWorld>,
    clock: FakeWorld,
    peers: FakePeers,
    /// The nonce of the node's most recent session.
    nonce: u128,
}

fn genesis() -> Genesis {
    let member = |id: NodeId| {
        let leads = id == LEADER;
        let roles = Roles {
            proposer: leads.then(|| ProposerId::new(id.0).unwrap()),
            acceptor: leads.then_some(VoterGeneration(7)),
            learner: [L1, L2].contains(&id),
        };
        (id, Member { name: format!("n{}", id.0), address: String::new(), roles })
    };
    let members = [LEADER, L1, L2, CLIENT].map(member).into_iter().collect();
    let quorums = QuorumSystem::majority(1).unwrap();
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
    Genesis { cluster: ClusterId(1), configuration, window: 64 }
}

impl Client {
    /// Starts a node that follows the leader and is linked to both learners.
    fn start() -> Client {
        Client::start_linked_to(&[L1, L2])
    }

    /// Starts a node that follows the leader and is linked to these learners.
    fn start_linked_to(learners: &[NodeId]) -> Client {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        log.append(vec![Record::Genesis { genesis: genesis(), generation: None }]);
        disk.sync();
        let (log, recovered) = disk.open().unwrap();
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let parts = Parts {
            id: CLIENT,
            cluster: "test".to_owned(),
            log,
            recovered,
            peers: peers.clone(),
            world: clock.clone(),
            bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(2) },
            metrics: ConsensusMetrics::default(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(NoSnapshots),
            loaded: None,
            snapshot_after: u64::MAX,
        };
        let driver = Driver::new(parts).unwrap();
        let mut client = Client { driver, clock, peers, nonce: 0 };
        for learner in learners {
            client.hear(Event::LinkUp(*learner));
        }
        client.pass(TICK);
        client
    }

    fn hear(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
    }

    /// Advances the clock and delivers a heartbeat from the leader.
    fn pass(&mut self, time: Duration) {
        self.clock.advance(time);
        let ballot =
            Ballot { number: ProposalNumber::from_raw(LEADER.0), incarnation: Incarnation(5) };
        let (chosen, configuration) = (Slot(0), ConfigurationNumber(1));
        let heartbeat = Statement::Heartbeat { ballot, round: 1, chosen, configuration };
        self.hear(Event::Peer(LEADER, Message::Statement(heartbeat)));
        self.hear(Event::Tick);
    }

    /// Advances one tick without a heartbeat.
    fn pass_in_silence(&mut self) {
        self.clock.advance(TICK);
        self.hear(Event::Tick);
    }

    fn put(&mut self, deadline: Duration) -> Answer<Outcome> {
        let answer: Answer<Outcome> = Arc::default();
        let told = Arc::clone(&answer);
        let operation =
            Operation::put(Bytes::from_static(b"k"), Bytes::from_static(b"v"), Condition::Always);
        self.hear(Event::Write(Write {
            caller: caller("alice"),
            operation,
            request_id: None,
            deadline: self.clock.now() + deadline,
            reply: Box::new(move |outcome| *told.lock().unwrap() = Some(outcome)),
        }));
        answer
    }

    /// Starts a client read.
    fn look_up(&mut self, token: u64, page: u64, query: Query) -> Answer<Found> {
        let answer: Answer<Found> = Arc::default();
        let told = Arc::clone(&answer);
        let lookup = Lookup {
            token,
            linearizable: true,
            page,
            query,
            deadline: self.clock.now() + MINUTE,
            reply: Box::new(move |found| *told.lock().unwrap() = Some(found)),
        };
        self.hear(Event::Lookup(lookup));
        answer
    }

    fn upstream(&self) -> NodeId {
        self.driver.upstream().expect("it has an upstream")
    }

    /// Returns the calls that the node has sent to learners since the last check.
    fn calls(&mut self) -> Vec<(NodeId, StoreCall)> {
        let calls = self.sent().into_iter().filter_map(|(to, message)| match message {
            PeerMessage::Call(call) => Some((to, call)),
            _ => None,
        });
        calls.collect()
    }

    /// Advances time while the upstream keeps responding, but reports no outcomes.
    fn pass_in_vain(&mut self, time: Duration) {
        let end = self.clock.now() + time;
        while self.clock.now() < end {
            self.pass(5 * TICK);
            self.host_tells(S1, &[]);
        }
    }

    fn sent(&mut self) -> Vec<(NodeId, PeerMessage)> {
        self.peers.take_each()
    }

    /// Returns the commands that the node has forwarded to the leader since the last check.
    fn forwarded(&mut self) -> Vec<Command> {
        let commands = self.sent().into_iter().filter_map(|(_, message)| match message {
            PeerMessage::Paxos(Message::Statement(Statement::Forward { commands, .. })) => {
                Some(commands)
            }
            _ => None,
        });
        let commands: Vec<Command> =
            commands.flatten().map(|bytes| decode_command(&bytes).unwrap()).collect();
        for command in &commands {
            if let Operation::OpenSession { nonce } = command.operation {
                self.nonce = nonce;
            }
        }
        commands
    }

    /// Asserts that exactly one command was forwarded, and returns its session and sequence number.
    fn forwarded_one(&mut self) -> (SessionId, u64) {
        let commands = self.forwarded();
        assert_eq!(commands.len(), 1, "{commands:?}");
        (commands[0].session, commands[0].sequence)
    }

    fn tell(&mut self, from: NodeId, session: SessionId, outcomes: &[(u64, Outcome)]) {
        let codes = outcomes.iter().map(|(sequence, outcome)| (*sequence, outcome_code(*outcome)));
        let (nonce, outcomes) = (self.nonce, codes.collect());
        let answer = StoreAnswer::Outcomes { nonce, session, outcomes };
        self.hear(Event::StoreResponse(from, answer));
    }

    /// Delivers write outcomes from the upstream.
    fn host_tells(&mut self, session: SessionId, outcomes: &[(u64, Outcome)]) {
        self.tell(self.upstream(), session, outcomes);
    }

    /// Starts a write and opens `session` for it. The write is left pending.
    fn put_under(&mut self, session: SessionId, deadline: Duration) -> Answer<Outcome> {
        let answer = self.put(deadline);
        assert_eq!(self.forwarded_one(), (SessionId::NONE, 0), "no session was open");
        self.host_tells(session, &[]);
        assert_eq!(self.forwarded_one(), (session, 1));
        answer
    }
}

fn told<T: Clone>(answer: &Answer<T>) -> Option<Result<T, RequestError>> {
    answer.lock().unwrap().clone()
}

fn is_unknown(answer: &Answer<Outcome>) -> bool {
    matches!(told(answer), Some(Err(RequestError::UnknownOutcome(_))))
}

const DONE: Outcome = Outcome::Written { revision: 1 };

#[test]
fn a_leader_that_speaks_once_a_second_is_there() {
    let mut client = Client::start();
    let timing = client.driver.timing();
    let (cluster, node) = ("test".to_owned(), "n4".to_owned());
    let identity = Identity { cluster, cluster_id: None, node, id: CLIENT };
    for _ in 0..20 {
        client.pass(TICK);
        for _ in 1..100 {
            client.pass_in_silence();
            let status = client.driver.node_status(&identity);
            assert_eq!(status.health, Health::Healthy, "{}", status.why);
        }
    }
    assert_eq!(client.driver.timing(), timing, "it waits longer for answers");
    (0..200).for_each(|_| client.pass_in_silence());
    assert_eq!(client.driver.node_status(&identity).leader, None);
}

#[test]
fn a_write_whose_session_ended_may_have_been_executed() {
    let mut client = Client::start();
    let first = client.put_under(S1, 20 * MINUTE);
    // The write is executed, but its session expires before the outcome arrives. From the node's
    // view this can happen quickly, if its machine was suspended or too many sessions were opened.
    client.pass(Duration::from_secs(2));
    assert_eq!(client.forwarded_one(), (S1, 1), "it is not tried again");
    client.host_tells(S1, &[(1, Outcome::SessionUnknown)]);
    assert!(is_unknown(&first), "{:?}", told(&first));
    // The write must not be retried under a new session.
    assert_eq!(client.forwarded_one(), (SessionId::NONE, 0));
    client.host_tells(S2, &[]);
    client.pass(MINUTE);
    assert_eq!(client.forwarded(), []);
}

#[test]
fn an_unsent_write_waits_while_its_session_is_in_doubt() {
    let mut client = Client::start();
    let first = client.put_under(S1, 20 * MINUTE);
    client.pass(11 * MINUTE);
    assert_eq!(client.forwarded_one(), (S1, 1));
    let second = client.put(MINUTE);
    assert_eq!(client.forwarded(), [], "it went under a session that may have ended");
    client.host_tells(S1, &[(1, Outcome::SessionUnknown)]);
    assert!(is_unknown(&first), "{:?}", told(&first));
    assert_eq!(client.forwarded_one(), (SessionId::NONE, 0));
    client.host_tells(S2, &[]);
    assert_eq!(client.forwarded_one(), (S2, 1));
    client.host_tells(S2, &[(1, DONE)]);
    assert_eq!(told(&second), Some(Ok(DONE)));
}

#[test]
fn a_node_that_was_idle_writes_under_a_new_session() {
    let mut client = Client::start();
    let first = client.put_under(S1, MINUTE);
    client.host_tells(S1, &[(1, DONE)]);
    assert_eq!(told(&first), Some(Ok(DONE)));
    client.pass(4 * MINUTE);
    client.put(MINUTE);
    assert_eq!(client.forwarded_one(), (S1, 2), "a session is given up too early");
    client.host_tells(S1, &[(2, DONE)]);
    client.pass(6 * MINUTE);
    let last = client.put_under(S2, MINUTE);
    client.host_tells(S2, &[(1, DONE)]);
    assert_eq!(told(&last), Some(Ok(DONE)));
}

#[test]
fn a_write_of_which_one_copy_was_refused_may_have_been_executed() {
    let mut client = Client::start();
    let write = client.put_under(S1, Duration::from_secs(3));
    client.pass(Duration::from_secs(2));
    assert_eq!(client.forwarded_one(), (S1, 1), "there is one copy only");
    // Both learners report that the first copy was rejected. The second copy is still in flight.
    client.tell(L1, S1, &[(1, Outcome::WindowFull)]);
    client.tell(L2, S1, &[(1, Outcome::WindowFull)]);
    client.pass(Duration::from_secs(2));
    assert!(is_unknown(&write), "{:?}", told(&write));
}

#[test]
fn an_upstream_that_reports_no_outcome_is_replaced() {
    let mut client = Client::start();
    let write = client.put_under(S1, MINUTE);
    let first = client.upstream();
    client.pass_in_vain(Duration::from_secs(1));
    assert_eq!(client.upstream(), first, "it is left too early");
    client.pass_in_vain(Duration::from_secs(3));
    let next = client.upstream();
    assert_ne!(next, first, "it is never left");
    client.host_tells(S1, &[(1, DONE)]);
    assert_eq!(told(&write), Some(Ok(DONE)));
    // The new upstream is kept, because it reports outcomes.
    for sequence in 2..10 {
        client.put(MINUTE);
        client.pass_in_vain(Duration::from_secs(1));
        client.host_tells(S1, &[(sequence, DONE)]);
    }
    assert_eq!(client.upstream(), next);
}

#[test]
fn an_upstream_that_answers_no_reads_is_replaced_though_it_reports_outcomes() {
    let mut client = Client::start();
    client.put_under(S1, MINUTE);
    client.host_tells(S1, &[(1, DONE)]);
    let first = client.upstream();
    let read = client.look_up(1, 0, Query::Get { key: Bytes::from_static(b"k") });
    for sequence in 2..6 {
        client.put(MINUTE);
        client.pass_in_vain(Duration::from_secs(1));
        client.tell(first, S1, &[(sequence, DONE)]);
    }
    let next = client.upstream();
    assert_ne!(next, first, "it is never left");
    let asked = client.calls().into_iter().find_map(|call| match call {
        (to, StoreCall::Read { token, .. }) if to == next => Some(token),
        _ => None,
    });
    let token = asked.expect("the next one is not asked");
    let found = Found { revision: 1, records: Vec::new(), ended: true };
    let answer = StoreAnswer::Found { token, page: 0, found: found.clone() };
    client.hear(Event::StoreResponse(next, answer));
    assert_eq!(told(&read), Some(Ok(found)));
}

#[test]
fn an_upstream_is_kept_while_there_is_no_leader_or_no_alternative() {
    let mut client = Client::start();
    client.put_under(S1, 20 * MINUTE);
    let first = client.upstream();
    let other = if first == L1 { L2 } else { L1 };
    let down = |peer| Event::LinkDown { peer, refused: false, error: String::new() };
    client.hear(down(other));
    client.pass_in_vain(Duration::from_secs(20));
    assert_eq!(client.upstream(), first);
    // The leader falls silent, and the other learner comes back.
    for _ in 0..300 {
        client.pass_in_silence();
        client.host_tells(S1, &[]);
    }
    client.hear(Event::LinkUp(other));
    for _ in 0..1000 {
        client.pass_in_silence();
        assert_eq!(client.upstream(), first, "lists that are read there are lost for nothing");
        client.host_tells(S1, &[]);
    }
}

#[test]
fn a_silent_upstream_is_replaced_though_no_other_link_is_known_to_be_up() {
    let mut client = Client::start_linked_to(&[L1]);
    client.put_under(S1, 20 * MINUTE);
    assert_eq!(client.upstream(), L1);
    // The upstream falls silent, and no event reports a broken link.
    let end = client.clock.now() + Duration::from_secs(1);
    while client.upstream() == L1 {
        assert!(client.clock.now() < end, "it asks a silent host again and again");
        client.pass(TICK);
    }
    assert_eq!(client.upstream(), L2);
}

/// Earlier slow responses have raised the upstream's timeout above the deadline of every request.
#[test]
fn a_silent_upstream_is_replaced_though_every_request_times_out_sooner() {
    let mut client = Client::start();
    let write = client.put_under(S1, MINUTE);
    let first = client.upstream();
    // Each response is slower, which raises the timeout for the next one.
    for late in [150, 500] {
        client.pass(10 * TICK);
        client.pass(Duration::from_millis(late));
        client.host_tells(S1, &[]);
    }
    client.host_tells(S1, &[(1, DONE)]);
    assert_eq!(told(&write), Some(Ok(DONE)));
    assert_eq!(client.upstream(), first);
    for _ in 0..10 {
        client.pass(Duration::from_secs(1));
        let write = client.put(Duration::from_millis(500));
        while told(&write).is_none() {
            client.pass(TICK);
        }
        if client.upstream() != first {
            return;
        }
    }
    panic!("it asks a silent host again and again");
}

#[test]
fn a_list_that_was_read_to_its_end_is_released() {
    let mut client = Client::start();
    let query = |after| Query::List { prefix: Bytes::new(), after, limit: 1, keys_only: false };
    let mut token = None;
    for page in 0..3 {
        let read = client.look_up(1, page, query(None));
        let calls = client.calls();
        token = calls.iter().find_map(|(_, call)| match call {
            StoreCall::Read { token, .. } => Some(*token),
            _ => None,
        });
        let left = calls.iter().any(|(_, call)| matches!(call, StoreCall::Leave { .. }));
        assert!(!left, "page {page} is not the last one");
        let found = Found { revision: 1, records: Vec::new(), ended: page == 2 };
        let token = token.expect("the host is asked");
        client.hear(Event::StoreResponse(
            client.upstream(),
            StoreAnswer::Found { token, page, found },
        ));
        assert!(matches!(told(&read), Some(Ok(_))));
    }
    let left = StoreCall::Leave { token: token.unwrap() };
    assert_eq!(client.calls(), [(client.upstream(), left)]);
}

#[test]
fn the_view_of_a_list_that_is_read_slowly_is_kept() {
    let mut client = Client::start();
    let query = Query::List { prefix: Bytes::new(), after: None, limit: 1, keys_only: false };
    client.look_up(1, 0, query);
    let token = client.calls().into_iter().find_map(|(_, call)| match call {
        StoreCall::Read { token, .. } => Some(token),
        _ => None,
    });
    let token = token.expect("the host is asked");
    let found = Found { revision: 1, records: Vec::new(), ended: false };
    client.hear(Event::StoreResponse(
        client.upstream(),
        StoreAnswer::Found { token, page: 0, found },
    ));
    let kept = |seconds: u64, client: &mut Client| {
        for _ in 0..seconds {
            client.pass(Duration::from_secs(1));
        }
        client.calls().iter().filter(|(_, call)| *call == StoreCall::Keep { token }).count()
    };
    assert_eq!(kept(60, &mut client), 6);
    client.hear(Event::Leave(1));
    assert_eq!(kept(60, &mut client), 0, "its client has gone");
}
