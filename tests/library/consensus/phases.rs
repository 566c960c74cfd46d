//! Tests a node's election and voting metrics. The test simulates both peers and the clock.

use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh::config::TimeoutBounds;
use paxos_ssh::disk::Log;
use paxos_ssh::disk::log::memory::{MemoryDisk, MemoryLog};
use paxos_ssh::disk::snapshots::NoSnapshots;
use paxos_ssh::internal::node::Event;
use paxos_ssh::internal::wire::PeerMessage;
use paxos_ssh::node::driver::{Driver, Parts};
use paxos_ssh::node::state::world::TICK;
use paxos_ssh::paxos::ballot::{
    Ballot, ClusterId, Incarnation, NodeId, ProposalNumber, ProposerId, Slot, VoterGeneration,
};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::message::{Entry, Message, Pledge, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::Record;
use paxos_ssh::telemetry::metrics::ConsensusMetrics;
use paxos_ssh::telemetry::phase_metrics::CampaignCause;
use std::sync::Arc;
use std::time::Duration;

const ME: NodeId = NodeId(1);
/// A peer that responds to every request.
const VOTER: NodeId = NodeId(2);
/// A peer that competes for leadership.
const RIVAL: NodeId = NodeId(3);

const CONFIGURATION: ConfigurationNumber = ConfigurationNumber(1);

/// The response time of `VOTER`.
const DELAY: Duration = Duration::from_millis(3);

/// Many times the number of ticks needed to detect a lost leader and elect another.
const TICKS_MAX: usize = 1000;

struct Node {
    driver: Driver<MemoryLog, FakePeers, FakeWorld>,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
    numbers: ConsensusMetrics,
}

fn genesis() -> Genesis {
    let member = |id: NodeId| {
        let roles = Roles {
            proposer: Some(ProposerId::new(id.0).unwrap()),
            acceptor: Some(VoterGeneration(id.0)),
            learner: true,
        };
        (id, Member { name: format!("n{}", id.0), address: String::new(), roles })
    };
    let members = [ME, VOTER, RIVAL].map(member).into_iter().collect();
    let quorums = QuorumSystem::majority(3).unwrap();
    let configuration = Configuration::new(CONFIGURATION, members, quorums).unwrap();
    Genesis { cluster: ClusterId(1), configuration, window: 64 }
}

/// The rival's ballot of this counter.
fn ballot(counter: u64) -> Ballot {
    let number = ProposalNumber::from_raw(counter * 100 + RIVAL.0);
    Ballot { number, incarnation: Incarnation(99) }
}

/// Returns the response of `VOTER` to a message.
fn answer(message: Message<Bytes>) -> Option<Message<Bytes>> {
    let generation = VoterGeneration(VOTER.0);
    let Message::Statement(statement) = message else { return None };
    Some(match statement {
        Statement::PreVoteRequest { round } => Message::Statement(Statement::PreVoteAnswer {
            round,
            generation: Some(generation),
            promised: Ballot::ZERO,
            hears: None,
            chosen: Slot(0),
        }),
        Statement::Prepare { ballot, .. } => {
            let (first_unchosen, votes, part, parts) = (Slot(1), Vec::new(), 0, 1);
            Pledge::Promise { ballot, generation, first_unchosen, votes, part, parts }.into()
        }
        Statement::Accept { ballot, first, entries, .. } => {
            let last = Slot(first.0 + entries.len() as u64 - 1);
            Pledge::Accepted { ballot, generation, first, last }.into()
        }
        _ => return None,
    })
}

impl Node {
    fn start() -> Node {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        let generation = Some(VoterGeneration(ME.0));
        log.append(vec![Record::Genesis { genesis: genesis(), generation }]);
        disk.sync();
        let (log, recovered) = disk.open().unwrap();
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let numbers = ConsensusMetrics::default();
        let parts = Parts {
            id: ME,
            cluster: "test".to_owned(),
            log,
            recovered,
            peers: peers.clone(),
            world: clock.clone(),
            bounds: TimeoutBounds { min: Duration::from_millis(250), max: Duration::from_secs(1) },
            metrics: numbers.clone(),
            judge: Box::new(|_, _| None),
            snapshots: Box::new(NoSnapshots),
            loaded: None,
            snapshot_after: u64::MAX,
        };
        Node { driver: Driver::new(parts).unwrap(), disk, clock, peers, numbers }
    }

    /// Handles an event and immediately syncs the resulting writes.
    fn hear(&mut self, event: Event) {
        self.driver.step(event);
        self.driver.finish();
        for _ in 0..4 {
            let durable = self.disk.sync();
            self.driver.step(Event::Persisted(durable, Duration::ZERO));
            self.driver.finish();
        }
    }

    fn rival_says(&mut self, statement: Statement<Bytes>) {
        self.hear(Event::Peer(RIVAL, Message::Statement(statement)));
    }

    fn rival_leads(&mut self, ballot: Ballot) {
        let (round, chosen, configuration) = (1, Slot(0), CONFIGURATION);
        self.rival_says(Statement::Heartbeat { ballot, round, chosen, configuration });
    }

    /// Responds as `VOTER` until the node sends no more requests.
    fn converse(&mut self) {
        loop {
            let asked = self.peers.take_each().into_iter().filter_map(|sent| match sent {
                (VOTER, PeerMessage::Paxos(message)) => Some(message),
                _ => None,
            });
            let answers: Vec<_> = asked.filter_map(answer).collect();
            if answers.is_empty() {
                return;
            }
            self.clock.advance(DELAY);
            for answer in answers {
                self.hear(Event::Peer(VOTER, answer));
            }
        }
    }

    /// Advances time until this node leads. Returns the number of campaigns with this cause, and
    /// the total number of campaigns.
    fn lead(&mut self, cause: CampaignCause) -> (u64, u64) {
        let counted = |numbers: &ConsensusMetrics| {
            (numbers.phases.campaigns(cause).get(), numbers.elections_started.get())
        };
        let before = counted(&self.numbers);
        self.converse();
        for _ in 0..TICKS_MAX {
            if self.driver.replica().unwrap().is_leading() {
                let after = counted(&self.numbers);
                return (after.0 - before.0, after.1 - before.1);
            }
            self.clock.advance(TICK);
            self.hear(Event::Tick);
            self.converse();
        }
        panic!("it never leads");
    }
}

#[test]
fn each_campaign_is_counted_by_its_cause() {
    let mut node = Node::start();
    assert_eq!(node.lead(CampaignCause::Start), (1, 1));

    node.rival_leads(ballot(10));
    node.hear(Event::LinkDown { peer: RIVAL, refused: true, error: "refused".to_owned() });
    assert_eq!(node.lead(CampaignCause::LeaderDown), (1, 1));

    node.rival_leads(ballot(20));
    assert_eq!(node.lead(CampaignCause::LeaderSilent), (1, 1));

    node.rival_leads(ballot(30));
    node.rival_says(Statement::TransferLeadership { ballot: ballot(30) });
    assert_eq!(node.lead(CampaignCause::Transfer), (1, 1));

    let (ballot, configuration, first) = (ballot(40), CONFIGURATION, Slot(1));
    let before = node.numbers.phases.campaigns(CampaignCause::Preempted).get();
    node.rival_says(Statement::Prepare { ballot, configuration, first });
    node.lead(CampaignCause::Preempted);
    assert_eq!(node.numbers.phases.campaigns(CampaignCause::Preempted).get(), before + 1);
}

#[test]
fn both_phases_are_timed_from_the_question_to_the_answer_that_makes_a_quorum() {
    let mut node = Node::start();
    node.lead(CampaignCause::Start);
    let phases = &node.numbers.phases;
    assert_eq!((phases.phase1_seconds.count(), phases.phase1_seconds.sum()), (1, DELAY));
    assert_eq!((phases.phase2_seconds.count(), phases.phase2_seconds.sum()), (1, DELAY));
    assert_eq!((phases.promises.get(), phases.votes.get()), (1, 1), "to itself, for one no-op");
}

#[test]
fn an_acceptor_between_two_proposers_counts_its_refusals() {
    let mut node = Node::start();
    let (high, low) = (ballot(9), Ballot { incarnation: Incarnation(1), ..ballot(8) });
    let (configuration, first, chosen) = (CONFIGURATION, Slot(1), Slot(0));
    let accept = |ballot| {
        let entries = vec![Arc::new(Entry::noop()), Arc::new(Entry::noop())];
        Statement::Accept { ballot, configuration, first, entries, chosen }
    };
    node.rival_says(Statement::Prepare { ballot: high, configuration, first });
    node.rival_says(accept(high));
    let phases = node.numbers.phases.clone();
    let refusals = || phases.refusals().map(|refusals| refusals.get());
    assert_eq!((phases.promises.get(), phases.votes.get(), refusals()), (1, 2, [0, 0]));
    node.rival_says(Statement::Prepare { ballot: low, configuration, first });
    assert_eq!(refusals(), [1, 0]);
    node.rival_says(accept(low));
    assert_eq!((phases.promises.get(), phases.votes.get(), refusals()), (1, 2, [1, 1]));
}
