//! Tests how a lagging node fetches missing entries. It starts with the peer that reports the
//! highest chosen slot. If that fails, it tries the other peers in turn, even if the first is still
//! furthest ahead.

use paxos_ssh::paxos::ballot::{
    Ballot, ClusterId, Incarnation, NodeId, ProposalNumber, ProposerId, Slot, VoterGeneration,
};
use paxos_ssh::paxos::configuration::{Configuration, ConfigurationNumber, Genesis, Member, Roles};
use paxos_ssh::paxos::effects::Effects;
use paxos_ssh::paxos::message::{Entry, Payload, Statement, Value};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::paxos::replica::{Replica, Start};
use paxos_ssh::paxos::timing::Timing;
use std::collections::VecDeque;
use std::sync::Arc;

const TIMING: Timing = Timing { heartbeat: 5, election: 25, request: 12 };

const ME: NodeId = NodeId(2);
const LEADER: NodeId = NodeId(3);
/// A member without a log, which must never get a fetch request.
const CLIENT: NodeId = NodeId(4);
const NODES: u64 = 4;

/// The highest chosen slot that the leader initially reports.
const CHOSEN: Slot = Slot(10);

/// A dummy command with this size in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Command(usize);

impl Value for Command {
    fn weight(&self) -> usize {
        self.0
    }
}

fn genesis() -> Genesis {
    let member = |id| {
        let all = Roles {
            proposer: Some(ProposerId::new(id).expect("small")),
            acceptor: Some(VoterGeneration(id)),
            learner: true,
        };
        let roles = if NodeId(id) == CLIENT { Roles::default() } else { all };
        Member { name: format!("node{id}"), address: String::new(), roles }
    };
    let members = (1..=NODES).map(|id| (NodeId(id), member(id))).collect();
    let quorums = QuorumSystem::majority(3).expect("three acceptors");
    let configuration = Configuration::new(ConfigurationNumber(1), members, quorums);
    Genesis { cluster: ClusterId(1), window: 64, configuration: configuration.expect("sound") }
}

struct Laggard {
    replica: Replica<Command>,
    effects: Effects<Command>,
    /// The highest chosen slot that the leader reports.
    chosen: Slot,
}

impl Laggard {
    fn new() -> Laggard {
        let mut recovered = Recovered::default();
        let generation = Some(VoterGeneration(ME.0));
        let first = Record::Genesis { genesis: genesis(), generation };
        recovered.replay(first).expect("a log starts with its genesis");
        let effects = Effects::new(recovered.end);
        let (incarnation, seed) = (Incarnation(1), 1);
        let start = Start { id: ME, incarnation, seed, timing: TIMING, recovered };
        let replica = Replica::new(start).expect("there is a genesis");
        Laggard { replica, effects, chosen: CHOSEN }
    }

    fn hears(&mut self, from: NodeId, statement: Statement<Command>) {
        self.replica.step(from, statement.into(), &mut self.effects);
    }

    /// Sends leader heartbeats until the node fetches. Returns the peer and first slot of the
    /// request.
    fn asks(&mut self) -> Option<(NodeId, Slot)> {
        let number = ProposalNumber::from_raw(100 + LEADER.0);
        let ballot = Ballot { number, incarnation: Incarnation(9) };
        let configuration = ConfigurationNumber(1);
        for round in 0..4 * u64::from(TIMING.request) {
            let said = self.effects.take_statements();
            let fetch = said.iter().find_map(|said| match said.statement {
                Statement::Fetch { first } => Some((said.to[0], first)),
                _ => None,
            });
            if fetch.is_some() {
                return fetch;
            }
            let chosen = self.chosen;
            let heartbeat = Statement::Heartbeat { ballot, round, chosen, configuration };
            self.hears(LEADER, heartbeat);
            self.replica.tick(&mut self.effects);
        }
        None
    }

    fn is_told(&mut self, from: NodeId, first: Slot, count: usize) {
        self.is_told_a_piece(from, first, count, false);
    }

    fn is_told_a_piece(&mut self, from: NodeId, first: Slot, count: usize, more: bool) {
        let entries = (0..count).map(|_| Arc::new(Entry::noop())).collect();
        self.hears(
            from,
            Statement::Fetched { first, entries, chosen: CHOSEN, truncation_point: Slot(1), more },
        );
    }

    /// Fetches all entries from the node. Returns the first slot and the `more` flag of each chunk.
    fn answers(&mut self, peer: NodeId) -> Vec<(Slot, bool)> {
        self.effects.take_statements();
        self.hears(peer, Statement::Fetch { first: Slot(1) });
        let said = self.effects.take_statements();
        let piece = |statement: &Statement<Command>| match statement {
            Statement::Fetched { first, more, .. } => Some((*first, *more)),
            _ => None,
        };
        said.iter().filter_map(|said| piece(&said.statement)).collect()
    }
}

#[test]
fn a_lagging_node_asks_another_peer_when_one_does_not_answer() {
    let mut laggard = Laggard::new();
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))), "it tells of the most");
    // The leader cannot read those entries from its disk, but remains the leader.
    assert_eq!(laggard.asks(), Some((NodeId(1), Slot(1))));
    laggard.is_told(NodeId(1), Slot(1), 4);
    assert_eq!(laggard.asks(), Some((NodeId(1), Slot(5))), "who helped once is asked on");
    assert_eq!(laggard.asks(), Some((LEADER, Slot(5))), "both were asked for this one");
    laggard.is_told(LEADER, Slot(5), 6);
    assert_eq!(laggard.replica.status().chosen, CHOSEN);
    assert_eq!(laggard.asks(), None, "nothing is missing");
}

#[test]
fn a_peer_without_a_link_is_not_waited_for() {
    let mut laggard = Laggard::new();
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))));
    laggard.replica.unlinked(NodeId(1));
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))), "the other one cannot be reached");
    laggard.replica.linked(NodeId(1));
    laggard.replica.unlinked(LEADER);
    for _ in 0..2 {
        laggard.replica.tick(&mut laggard.effects);
    }
    let said = laggard.effects.take_statements();
    let asked = said
        .iter()
        .any(|s| s.to == [NodeId(1)] && s.statement == Statement::Fetch { first: Slot(1) });
    assert!(asked, "the answer of a peer that is gone never comes");
}

#[test]
fn entries_that_no_peer_has_are_fetched_once_one_announces_them() {
    let mut laggard = Laggard::new();
    for _ in 0..3 {
        assert_eq!(laggard.asks(), Some((LEADER, Slot(1))));
        assert_eq!(laggard.asks(), Some((NodeId(1), Slot(1))));
    }
}

#[test]
fn a_piece_that_follows_is_waited_for_and_not_asked_for() {
    let mut laggard = Laggard::new();
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))));
    laggard.is_told_a_piece(LEADER, Slot(1), 3, true);
    let said = laggard.effects.take_statements();
    let asked = said.iter().any(|said| matches!(said.statement, Statement::Fetch { .. }));
    assert!(!asked, "what is on the way would come twice");
    laggard.is_told_a_piece(LEADER, Slot(4), 3, false);
    assert_eq!(laggard.asks(), Some((LEADER, Slot(7))), "the last piece asks for the next ones");
    laggard.is_told_a_piece(LEADER, Slot(7), 1, true);
    assert_eq!(laggard.asks(), Some((NodeId(1), Slot(8))), "what was to follow got lost");
}

/// A very late duplicate response must not count as a sample of the response time.
#[test]
fn a_late_answer_does_not_delay_the_next_question() {
    let mut laggard = Laggard::new();
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))));
    laggard.is_told(LEADER, Slot(1), 10);
    for _ in 0..16 {
        assert_eq!(laggard.asks(), None, "nothing is missing");
    }
    laggard.is_told(LEADER, Slot(1), 10);
    laggard.is_told(NodeId(1), Slot(2), 0);
    laggard.chosen = Slot(20);
    assert_eq!(laggard.asks(), Some((LEADER, Slot(11))));
}

#[test]
fn a_running_wait_shortens_when_the_timeouts_do() {
    let mut laggard = Laggard::new();
    laggard.replica.retime(Timing { heartbeat: 5, election: 500, request: 250 });
    while laggard.asks().is_none() {}
    laggard.replica.retime(TIMING);
    assert_eq!(laggard.asks(), Some((NodeId(1), Slot(1))));
}

/// SSH links preserve order, but the protocol must not depend on that.
#[test]
fn pieces_that_overtake_one_another_do_not_make_it_wait() {
    let mut laggard = Laggard::new();
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))));
    laggard.is_told_a_piece(LEADER, Slot(5), 2, false);
    laggard.is_told_a_piece(LEADER, Slot(1), 2, true);
    let said = laggard.effects.take_statements();
    let asked = said
        .iter()
        .any(|said| said.to == [LEADER] && said.statement == Statement::Fetch { first: Slot(3) });
    assert!(asked, "the end has come, and 3 and 4 are missing");
}

#[test]
fn an_answer_has_several_pieces_and_an_end() {
    let mut holder = Laggard::new();
    holder.asks();
    holder.is_told(LEADER, Slot(1), 10);
    assert_eq!(holder.answers(NodeId(1)), [(Slot(1), false)], "all of it fits in one");

    let mut holder = Laggard::new();
    holder.asks();
    let heavy = || Entry { payload: Payload::Command(Command(1 << 20)), ..Entry::noop() };
    let entries = (0..10).map(|_| Arc::new(heavy())).collect();
    let (first, truncation_point, more) = (Slot(1), Slot(1), false);
    holder.hears(
        LEADER,
        Statement::Fetched { first, entries, chosen: CHOSEN, truncation_point, more },
    );
    let pieces = [(Slot(1), true), (Slot(2), true), (Slot(3), true), (Slot(4), false)];
    assert_eq!(holder.answers(NodeId(1)), pieces, "one that is asked for so much never ends");
    assert_eq!(holder.answers(CLIENT), [(Slot(1), false)], "hundreds may ask at once");
}

/// The link carries one chunk at a time, in order, and each takes ten request timeouts. The log
/// grows at first, so responses to retries cover more slots than the first response did.
#[test]
fn answers_to_repeated_questions_do_not_keep_a_slow_line_full() {
    const PIECE_TICKS: u32 = 10 * TIMING.request;
    const GROWING_TICKS: u32 = 10 * PIECE_TICKS;
    let mut laggard = Laggard::new();
    laggard.replica.unlinked(NodeId(1));
    let number = ProposalNumber::from_raw(100 + LEADER.0);
    let ballot = Ballot { number, incarnation: Incarnation(9) };
    let mut line: VecDeque<(u32, Slot, Slot)> = VecDeque::new();
    let mut chosen = CHOSEN;
    for now in 0..2 * GROWING_TICKS {
        chosen.0 += u64::from(now < GROWING_TICKS);
        let (round, configuration) = (u64::from(now), ConfigurationNumber(1));
        laggard.hears(LEADER, Statement::Heartbeat { ballot, round, chosen, configuration });
        laggard.replica.tick(&mut laggard.effects);
        if let Some((_, first, chosen)) = line.pop_front_if(|(arrives, ..)| *arrives <= now) {
            let entries = (first.0..=chosen.0).map(|_| Arc::new(Entry::noop())).collect();
            let (truncation_point, more) = (Slot(1), false);
            let piece = Statement::Fetched { first, entries, chosen, truncation_point, more };
            laggard.hears(LEADER, piece);
        }
        for said in laggard.effects.take_statements() {
            if let Statement::Fetch { first } = said.statement {
                let begins = line.back().map_or(now, |(arrives, ..)| *arrives);
                line.push_back((begins + PIECE_TICKS, first, chosen));
            }
        }
        assert!(now < GROWING_TICKS || line.len() <= 1, "answers wait on the line: {line:?}");
    }
    assert_eq!((laggard.replica.status().chosen, line.len()), (chosen, 0));
}

#[test]
fn the_empty_answer_of_a_peer_that_is_further_behind_is_no_offence() {
    let mut laggard = Laggard::new();
    laggard.effects.take_notes();
    laggard.is_told(NodeId(1), Slot(CHOSEN.0 + 5), 0);
    assert_eq!(laggard.effects.take_notes(), []);
}

#[test]
fn a_slow_source_is_asked_again_if_it_alone_holds_the_entries() {
    let mut laggard = Laggard::new();
    assert_eq!(laggard.asks(), Some((LEADER, Slot(1))));
    // Each chunk is slower than the previous one, and arrives just before the timeout.
    for (slot, ticks) in (1..).zip([10, 18, 34, 66, 130]) {
        (0..ticks).for_each(|_| laggard.replica.tick(&mut laggard.effects));
        laggard.is_told_a_piece(LEADER, Slot(slot), 1, slot < 5);
    }
    let (other, first) = (NodeId(1), Slot(6));
    assert_eq!(laggard.asks(), Some((other, first)), "it may be faster");
    let (entries, truncation_point) = (Vec::new(), Slot(9));
    let gone = Statement::Fetched { first, entries, chosen: CHOSEN, truncation_point, more: false };
    laggard.hears(other, gone);
    assert_eq!(laggard.replica.needs_snapshot(), None);
    assert_eq!(laggard.asks(), Some((LEADER, first)));
}
