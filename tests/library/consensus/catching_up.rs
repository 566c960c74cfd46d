//! Tests how a lagging node fetches chosen log entries that it is missing.
//!
//! The node first sends a `Fetch` request to the peer that reports the highest chosen slot. After a
//! timeout, it tries the other peers in rotation. A response consists of one or more `Fetched`
//! messages, called chunks. Only one replica runs, and the test plays its peers.

use super::{TIMING, genesis_record, start_replica};
use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, NodeId, ProposalNumber, Slot};
use paxos_ssh_core::paxos::configuration::ConfigurationNumber;
use paxos_ssh_core::paxos::effects::Effects;
use paxos_ssh_core::paxos::message::{Entry, Payload, Statement, Value};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::paxos::timing::Timing;
use std::collections::VecDeque;
use std::sync::Arc;

const PEER: NodeId = NodeId(1);
/// The node under test.
const ME: NodeId = NodeId(2);
const LEADER: NodeId = NodeId(3);
/// A member without a log, which must never get a fetch request.
const CLIENT: NodeId = NodeId(4);

/// The highest chosen slot that the leader initially reports.
const CHOSEN: Slot = Slot(10);

/// Values for a chunk's `more` flag, which says whether another chunk follows.
const MORE: bool = true;
const LAST: bool = false;

/// A dummy command with this size in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Command(usize);

impl Value for Command {
    fn weight(&self) -> usize {
        self.0
    }
}

/// A follower whose log starts empty.
struct LaggingNode {
    replica: Replica<Command>,
    effects: Effects<Command>,
    /// The highest chosen slot that the leader reports.
    chosen: Slot,
}

impl LaggingNode {
    fn new() -> LaggingNode {
        let (voters, clients) = (3, 1);
        let log = [genesis_record(ME, voters, clients)];
        let (replica, effects) = start_replica(ME, Incarnation(1), 1, &log);
        LaggingNode { replica, effects, chosen: CHOSEN }
    }

    fn receive(&mut self, from: NodeId, statement: Statement<Command>) {
        self.replica.step(from, statement.into(), &mut self.effects);
    }

    /// Delivers leader heartbeats and ticks until the node sends a fetch request. Returns the
    /// request's recipient and first slot, or `None` after four request timeouts.
    fn next_fetch(&mut self) -> Option<(NodeId, Slot)> {
        let number = ProposalNumber::from_raw(100 + LEADER.0);
        let ballot = Ballot { number, incarnation: Incarnation(9) };
        let configuration = ConfigurationNumber(1);
        for round in 0..4 * u64::from(TIMING.request) {
            let sent = self.effects.take_statements();
            let fetch = sent.iter().find_map(|message| match message.statement {
                Statement::Fetch { first } => Some((message.to[0], first)),
                _ => None,
            });
            if fetch.is_some() {
                return fetch;
            }
            let chosen = self.chosen;
            let heartbeat = Statement::Heartbeat { ballot, round, chosen, configuration };
            self.receive(LEADER, heartbeat);
            self.replica.tick(&mut self.effects);
        }
        None
    }

    /// Delivers a complete response with `count` entries, starting at slot `first`.
    fn receive_entries(&mut self, from: NodeId, first: Slot, count: usize) {
        self.receive_chunk(from, first, count, LAST);
    }

    fn receive_chunk(&mut self, from: NodeId, first: Slot, count: usize, more: bool) {
        let entries = (0..count).map(|_| Arc::new(Entry::noop())).collect();
        self.receive(
            from,
            Statement::Fetched { first, entries, chosen: CHOSEN, truncation_point: Slot(1), more },
        );
    }

    /// Sends the node a fetch request from `peer`. Returns the first slot and the `more` flag of
    /// each chunk of the response.
    fn serve_fetch(&mut self, peer: NodeId) -> Vec<(Slot, bool)> {
        self.effects.take_statements();
        self.receive(peer, Statement::Fetch { first: Slot(1) });
        let sent = self.effects.take_statements();
        let chunk = |statement: &Statement<Command>| match statement {
            Statement::Fetched { first, more, .. } => Some((*first, *more)),
            _ => None,
        };
        sent.iter().filter_map(|message| chunk(&message.statement)).collect()
    }
}

#[test]
fn a_lagging_node_tries_another_peer_after_a_timeout() {
    let mut node = LaggingNode::new();
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))), "the leader is furthest ahead");
    // The leader cannot read those entries from its disk, but remains the leader.
    assert_eq!(node.next_fetch(), Some((PEER, Slot(1))));
    node.receive_entries(PEER, Slot(1), 4);
    assert_eq!(node.next_fetch(), Some((PEER, Slot(5))), "a peer that responds is used again");
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(5))), "after a timeout, the node moves on");
    node.receive_entries(LEADER, Slot(5), 6);
    assert_eq!(node.replica.status().chosen, CHOSEN);
    assert_eq!(node.next_fetch(), None, "nothing is missing");
}

#[test]
fn a_disconnected_peer_is_skipped() {
    let mut node = LaggingNode::new();
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))));
    node.replica.unlinked(PEER);
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))), "the other peer is unreachable");
    node.replica.linked(PEER);
    node.replica.unlinked(LEADER);
    for _ in 0..2 {
        node.replica.tick(&mut node.effects);
    }
    let sent = node.effects.take_statements();
    let fetches = sent.iter().any(|message| {
        message.to == [PEER] && message.statement == Statement::Fetch { first: Slot(1) }
    });
    assert!(fetches, "the node should not wait for a disconnected peer");
}

#[test]
fn a_lagging_node_keeps_rotating_through_peers_that_do_not_respond() {
    let mut node = LaggingNode::new();
    for _ in 0..3 {
        assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))));
        assert_eq!(node.next_fetch(), Some((PEER, Slot(1))));
    }
}

#[test]
fn an_announced_chunk_is_not_requested_until_it_times_out() {
    let mut node = LaggingNode::new();
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))));
    node.receive_chunk(LEADER, Slot(1), 3, MORE);
    let sent = node.effects.take_statements();
    let fetches = sent.iter().any(|message| matches!(message.statement, Statement::Fetch { .. }));
    assert!(!fetches, "the node should wait for the announced chunk");
    node.receive_chunk(LEADER, Slot(4), 3, LAST);
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(7))), "the last chunk triggers a new request");
    node.receive_chunk(LEADER, Slot(7), 1, MORE);
    assert_eq!(node.next_fetch(), Some((PEER, Slot(8))), "the announced chunk was lost");
}

/// A very late duplicate response must not count as a sample of the response time.
#[test]
fn a_late_response_does_not_delay_the_next_request() {
    let mut node = LaggingNode::new();
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))));
    node.receive_entries(LEADER, Slot(1), 10);
    // Let much time pass before the duplicate responses arrive.
    for _ in 0..16 {
        assert_eq!(node.next_fetch(), None, "nothing is missing");
    }
    node.receive_entries(LEADER, Slot(1), 10);
    node.receive_entries(PEER, Slot(2), 0);
    node.chosen = Slot(20);
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(11))));
}

#[test]
fn a_shorter_timeout_applies_to_a_request_in_progress() {
    let mut node = LaggingNode::new();
    node.replica.retime(Timing { heartbeat: 5, election: 500, request: 250 });
    while node.next_fetch().is_none() {}
    node.replica.retime(TIMING);
    assert_eq!(node.next_fetch(), Some((PEER, Slot(1))));
}

/// SSH links preserve order, but the protocol must not depend on that.
#[test]
fn reordered_chunks_do_not_delay_the_next_request() {
    let mut node = LaggingNode::new();
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))));
    node.receive_chunk(LEADER, Slot(5), 2, LAST);
    node.receive_chunk(LEADER, Slot(1), 2, MORE);
    let sent = node.effects.take_statements();
    let fetches = sent.iter().any(|message| {
        message.to == [LEADER] && message.statement == Statement::Fetch { first: Slot(3) }
    });
    assert!(fetches, "the last chunk has arrived, so the node should fetch slots 3 and 4");
}

#[test]
fn a_small_response_is_a_single_chunk() {
    let mut node = LaggingNode::new();
    node.next_fetch();
    node.receive_entries(LEADER, Slot(1), 10);
    assert_eq!(node.serve_fetch(PEER), [(Slot(1), LAST)], "small entries fit in one chunk");
}

#[test]
fn a_large_response_has_a_limited_number_of_chunks() {
    let mut node = LaggingNode::new();
    node.next_fetch();
    // Give the node ten entries of 1 MiB, each of which fills a chunk.
    let large = || Entry { payload: Payload::Command(Command(1 << 20)), ..Entry::noop() };
    let entries = (0..10).map(|_| Arc::new(large())).collect();
    let (first, truncation_point, more) = (Slot(1), Slot(1), false);
    node.receive(
        LEADER,
        Statement::Fetched { first, entries, chosen: CHOSEN, truncation_point, more },
    );
    let chunks = [(Slot(1), MORE), (Slot(2), MORE), (Slot(3), MORE), (Slot(4), LAST)];
    assert_eq!(node.serve_fetch(PEER), chunks, "a response has at most four chunks");
    assert_eq!(node.serve_fetch(CLIENT), [(Slot(1), LAST)], "a client gets only one chunk");
}

/// The link carries one chunk at a time, in order, and each takes ten request timeouts. The log
/// grows at first, so responses to retries cover more slots than the first response did.
#[test]
fn responses_to_retries_do_not_pile_up_on_a_slow_link() {
    const CHUNK_TICKS: u32 = 10 * TIMING.request;
    const GROWING_TICKS: u32 = 10 * CHUNK_TICKS;
    let mut node = LaggingNode::new();
    node.replica.unlinked(PEER);
    let number = ProposalNumber::from_raw(100 + LEADER.0);
    let ballot = Ballot { number, incarnation: Incarnation(9) };
    // The responses in transit: arrival tick, first slot and last slot.
    let mut link: VecDeque<(u32, Slot, Slot)> = VecDeque::new();
    let mut chosen = CHOSEN;
    for now in 0..2 * GROWING_TICKS {
        chosen.0 += u64::from(now < GROWING_TICKS);
        let (round, configuration) = (u64::from(now), ConfigurationNumber(1));
        node.receive(LEADER, Statement::Heartbeat { ballot, round, chosen, configuration });
        node.replica.tick(&mut node.effects);
        if let Some((_, first, chosen)) = link.pop_front_if(|(arrives, ..)| *arrives <= now) {
            let entries = (first.0..=chosen.0).map(|_| Arc::new(Entry::noop())).collect();
            let (truncation_point, more) = (Slot(1), LAST);
            let chunk = Statement::Fetched { first, entries, chosen, truncation_point, more };
            node.receive(LEADER, chunk);
        }
        for message in node.effects.take_statements() {
            if let Statement::Fetch { first } = message.statement {
                let begins = link.back().map_or(now, |(arrives, ..)| *arrives);
                link.push_back((begins + CHUNK_TICKS, first, chosen));
            }
        }
        assert!(now < GROWING_TICKS || link.len() <= 1, "responses pile up on the link: {link:?}");
    }
    assert_eq!((node.replica.status().chosen, link.len()), (chosen, 0));
}

#[test]
fn an_empty_response_from_a_peer_that_is_behind_is_not_reported_as_invalid() {
    let mut node = LaggingNode::new();
    node.effects.take_notes();
    node.receive_entries(PEER, Slot(CHOSEN.0 + 5), 0);
    assert_eq!(node.effects.take_notes(), []);
}

#[test]
fn a_slow_peer_is_used_again_if_no_other_peer_has_the_entries() {
    let mut node = LaggingNode::new();
    assert_eq!(node.next_fetch(), Some((LEADER, Slot(1))));
    // Each chunk is slower than the previous one, and arrives just before the timeout.
    for (slot, ticks) in (1..).zip([10, 18, 34, 66, 130]) {
        (0..ticks).for_each(|_| node.replica.tick(&mut node.effects));
        node.receive_chunk(LEADER, Slot(slot), 1, slot < 5);
    }
    let first = Slot(6);
    assert_eq!(node.next_fetch(), Some((PEER, first)), "another peer may be faster");
    // The other peer has already truncated those entries from its log.
    let (entries, truncation_point) = (Vec::new(), Slot(9));
    let truncated =
        Statement::Fetched { first, entries, chosen: CHOSEN, truncation_point, more: false };
    node.receive(PEER, truncated);
    assert_eq!(node.replica.needs_snapshot(), None);
    assert_eq!(node.next_fetch(), Some((LEADER, first)));
}
