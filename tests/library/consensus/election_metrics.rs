//! Tests a node's metrics for elections and for the two Paxos phases. One node of three runs, and
//! the test plays its peers and controls its clock.

use crate::driver_fixture::{
    TestDriver, all_roles, driver_parts, genesis, handle_and_sync, new_disk, voter_response,
};
use crate::fakes::{FakePeers, FakeWorld};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{
    Ballot, Incarnation, NodeId, ProposalNumber, Slot, VoterGeneration,
};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::message::{Entry, Message, Statement};
use paxos_ssh_server::disk::log::memory::MemoryDisk;
use paxos_ssh_server::formats::peer::envelope::PeerMessage;
use paxos_ssh_server::node::driver::Driver;
use paxos_ssh_server::node::state::events::Event;
use paxos_ssh_server::node::state::world::TICK;
use paxos_ssh_server::telemetry::metrics::ConsensusMetrics;
use paxos_ssh_server::telemetry::phase_metrics::CampaignCause;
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
    driver: TestDriver,
    disk: MemoryDisk,
    clock: FakeWorld,
    peers: FakePeers,
    metrics: ConsensusMetrics,
}

/// Returns a ballot of `RIVAL`. A higher counter gives a higher ballot.
fn rival_ballot(counter: u64) -> Ballot {
    let number = ProposalNumber::from_raw(counter * 100 + RIVAL.0);
    Ballot { number, incarnation: Incarnation(99) }
}

impl Node {
    fn start() -> Node {
        let disk = new_disk(genesis(&[ME, VOTER, RIVAL], all_roles), Some(VoterGeneration(ME.0)));
        let (clock, peers) = (FakeWorld::default(), FakePeers::default());
        let parts = driver_parts(ME, &disk, &clock, &peers);
        let metrics = parts.metrics.clone();
        Node { driver: Driver::new(parts).unwrap(), disk, clock, peers, metrics }
    }

    fn handle(&mut self, event: Event) {
        handle_and_sync(&mut self.driver, &self.disk, event);
    }

    fn receive_from_rival(&mut self, statement: Statement<Bytes>) {
        self.handle(Event::Peer(RIVAL, Message::Statement(statement)));
    }

    fn receive_rival_heartbeat(&mut self, ballot: Ballot) {
        let (round, chosen, configuration) = (1, Slot(0), CONFIGURATION);
        self.receive_from_rival(Statement::Heartbeat { ballot, round, chosen, configuration });
    }

    /// Responds as `VOTER` until the node sends no more requests.
    fn respond_as_voter(&mut self) {
        loop {
            let requests = self.peers.take_each().into_iter().filter_map(|sent| match sent {
                (VOTER, PeerMessage::Paxos(Message::Statement(request))) => Some(request),
                _ => None,
            });
            let responses: Vec<_> =
                requests.filter_map(|request| voter_response(VOTER, &request)).collect();
            if responses.is_empty() {
                return;
            }
            self.clock.advance(DELAY);
            for response in responses {
                self.handle(Event::Peer(VOTER, response));
            }
        }
    }

    /// Advances time until this node leads. Returns the number of campaigns with this cause, and
    /// the total number of campaigns.
    fn run_until_leader(&mut self, cause: CampaignCause) -> (u64, u64) {
        let counted = |metrics: &ConsensusMetrics| {
            (metrics.phases.campaigns(cause).get(), metrics.elections_started.get())
        };
        let before = counted(&self.metrics);
        self.respond_as_voter();
        for _ in 0..TICKS_MAX {
            if self.driver.replica().unwrap().is_leading() {
                let after = counted(&self.metrics);
                return (after.0 - before.0, after.1 - before.1);
            }
            self.clock.advance(TICK);
            self.handle(Event::Tick);
            self.respond_as_voter();
        }
        panic!("the node never became the leader");
    }
}

#[test]
fn each_campaign_is_counted_by_its_cause() {
    let mut node = Node::start();
    assert_eq!(node.run_until_leader(CampaignCause::Start), (1, 1));

    node.receive_rival_heartbeat(rival_ballot(10));
    node.handle(Event::LinkDown { peer: RIVAL, refused: true, error: "refused".to_owned() });
    assert_eq!(node.run_until_leader(CampaignCause::LeaderDown), (1, 1));

    node.receive_rival_heartbeat(rival_ballot(20));
    assert_eq!(node.run_until_leader(CampaignCause::LeaderSilent), (1, 1));

    node.receive_rival_heartbeat(rival_ballot(30));
    node.receive_from_rival(Statement::TransferLeadership { ballot: rival_ballot(30) });
    assert_eq!(node.run_until_leader(CampaignCause::Transfer), (1, 1));

    let (ballot, configuration, first) = (rival_ballot(40), CONFIGURATION, Slot(1));
    let before = node.metrics.phases.campaigns(CampaignCause::Preempted).get();
    node.receive_from_rival(Statement::Prepare { ballot, configuration, first });
    node.run_until_leader(CampaignCause::Preempted);
    assert_eq!(node.metrics.phases.campaigns(CampaignCause::Preempted).get(), before + 1);
}

#[test]
fn both_phases_are_timed_until_a_quorum_has_responded() {
    let mut node = Node::start();
    node.run_until_leader(CampaignCause::Start);
    let phases = &node.metrics.phases;
    assert_eq!((phases.phase1_seconds.count(), phases.phase1_seconds.sum()), (1, DELAY));
    assert_eq!((phases.phase2_seconds.count(), phases.phase2_seconds.sum()), (1, DELAY));
    assert_eq!(
        (phases.promises.get(), phases.votes.get()),
        (1, 1),
        "the node promised its own ballot, and voted for its own no-op"
    );
}

#[test]
fn an_acceptor_between_two_proposers_counts_its_refusals() {
    let mut node = Node::start();
    let (high, low) = (rival_ballot(9), Ballot { incarnation: Incarnation(1), ..rival_ballot(8) });
    let (configuration, first, chosen) = (CONFIGURATION, Slot(1), Slot(0));
    let accept = |ballot| {
        let entries = vec![Arc::new(Entry::noop()), Arc::new(Entry::noop())];
        Statement::Accept { ballot, configuration, first, entries, chosen }
    };
    node.receive_from_rival(Statement::Prepare { ballot: high, configuration, first });
    node.receive_from_rival(accept(high));
    let phases = node.metrics.phases.clone();
    // The numbers of refused `Prepare` and `Accept` messages.
    let refusals = || phases.refusals().map(|refusals| refusals.get());
    assert_eq!((phases.promises.get(), phases.votes.get(), refusals()), (1, 2, [0, 0]));
    node.receive_from_rival(Statement::Prepare { ballot: low, configuration, first });
    assert_eq!(refusals(), [1, 0]);
    node.receive_from_rival(accept(low));
    assert_eq!((phases.promises.get(), phases.votes.get(), refusals()), (1, 2, [1, 1]));
}
