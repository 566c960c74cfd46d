//! Model-checks linearizable reads that skip the heartbeat round. Such a read is confirmed by the
//! promised ballots of the leader and of the follower that reads.
//!
//! Initially, node 1 is the leader and its first no-op is chosen. Then, in any order, node 2 may
//! campaign, node 3 may crash once, and one follower reads. Any message may be delayed, duplicated
//! or lost. Heartbeat rounds never complete in this model, so they cannot confirm the read. The
//! read index must cover every slot that any node had learned when the read began.
//!
//! In the mode for high-latency links (`high_latency`), node 1 may also propose a value, which the
//! followers can learn before node 1 does. That mode has no campaigns or crashes, because they
//! would need millions of states.

use super::node::{Envelope, Input, Node};
use super::roles::{ACCEPTORS, Layout};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Genesis;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use stateright::{Checker, Model, Property};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

// The names of the two properties.
const IS_CURRENT: &str = "a read sees all that was learned before it began";
const IS_CONFIRMED: &str = "a read is confirmed";
/// Identifies the only read.
const TOKEN: u64 = 1;

/// In this model, log records become durable immediately.
const INSTANT_SYNC: bool = true;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    nodes: Vec<Arc<Node>>,
    /// All messages sent so far, keyed by hash to give them a canonical order.
    sent: BTreeMap<u64, Arc<Envelope>>,
    has_campaigned: bool,
    has_crashed: bool,
    has_proposed: bool,
    /// The highest slot that any node has learned.
    learned: Slot,
    /// The value of `learned` when the read began.
    index_needed: Option<Slot>,
    /// The lowest read index that the reader received.
    index: Option<Slot>,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Receive(NodeId, Arc<Envelope>),
    Campaign(NodeId),
    Crash(NodeId),
    Propose(NodeId),
    Read(NodeId),
}

struct ReadModel {
    genesis: Genesis,
    reader: NodeId,
    /// Whether the network erases the follower's promised ballot from read index requests.
    hides_promise: bool,
    high_latency: bool,
}

impl ReadModel {
    fn new((phase1, phase2): (u16, u16), reader: u64) -> ReadModel {
        let quorums = QuorumSystem::flexible(ACCEPTORS as u16, phase1, phase2).unwrap();
        ReadModel {
            genesis: Layout::Combined.genesis(quorums, 2),
            reader: NodeId(reader),
            hides_promise: false,
            high_latency: false,
        }
    }

    /// Returns the message as it is delivered, or `None` if the network drops it.
    fn transmit(&self, mut envelope: Envelope) -> Option<Envelope> {
        let Message::Statement(statement) = &mut envelope.message else { return Some(envelope) };
        let is_deliverable = match statement {
            // Only the first heartbeat is delivered, and no real acknowledgement of it.
            Statement::Heartbeat { round, .. } => *round == 1,
            Statement::HeartbeatAck { round, promised, .. } => {
                *promised = if self.hides_promise { Ballot::ZERO } else { *promised };
                // A direct read request is an acknowledgement whose round has the top bit set.
                round.leading_zeros() == 0
            }
            Statement::Prepare { ballot, .. } => ballot.number.counter() == 0,
            Statement::Accept { .. }
            | Statement::ReadIndex { .. }
            | Statement::ReadIndexRequest { .. } => true,
            _ => false,
        };
        is_deliverable.then_some(envelope)
    }
}

impl Model for ReadModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let nodes = (1..=ACCEPTORS)
            .map(|id| Arc::new(Node::new(NodeId(id), &self.genesis, self.high_latency)));
        let mut state = State {
            nodes: nodes.collect(),
            sent: BTreeMap::new(),
            has_campaigned: false,
            has_crashed: false,
            has_proposed: false,
            learned: Slot(0),
            index_needed: None,
            index: None,
        };
        // Elect node 1, and deliver every message once.
        let mut delivered = vec![Action::Campaign(NodeId(1))];
        loop {
            state = self.next_state(&state, delivered[delivered.len() - 1].clone()).unwrap();
            let mut actions = Vec::new();
            self.actions(&state, &mut actions);
            actions.retain(|action| {
                matches!(action, Action::Receive(..)) && !delivered.contains(action)
            });
            let first = actions.into_iter().next();
            let Some(first) = first else { break };
            delivered.push(first);
        }
        assert_eq!(state.learned, Slot(1));
        // Keep only the leader's heartbeat for redelivery. It can make a node follow the old leader
        // even though the node knows a higher ballot.
        let is_heartbeat = |message: &Message<u64>| {
            matches!(message, Message::Statement(Statement::Heartbeat { .. }))
        };
        state.sent.retain(|_, envelope| is_heartbeat(&envelope.message));
        // Marking the campaign as used disables it in the mode for high-latency links.
        vec![State { has_campaigned: self.high_latency, ..state }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for envelope in state.sent.values() {
            actions.extend(envelope.to.iter().map(|to| Action::Receive(*to, Arc::clone(envelope))));
        }
        actions.extend((!state.has_campaigned).then_some(Action::Campaign(NodeId(2))));
        if self.high_latency {
            actions.extend((!state.has_proposed).then_some(Action::Propose(NodeId(1))));
        } else {
            actions.extend((!state.has_crashed).then_some(Action::Crash(NodeId(3))));
        }
        actions.extend(state.index_needed.is_none().then_some(Action::Read(self.reader)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let (id, input) = match action {
            Action::Receive(id, envelope) => (id, Input::Receive(envelope)),
            Action::Campaign(id) => {
                next.has_campaigned = true;
                (id, Input::Campaign(None))
            }
            Action::Crash(id) => {
                next.has_crashed = true;
                (id, Input::Crash { kept: 0 })
            }
            Action::Propose(id) => {
                next.has_proposed = true;
                (id, Input::Propose(1))
            }
            Action::Read(id) => {
                next.index_needed = Some(state.learned);
                (id, Input::Read(TOKEN))
            }
        };
        let node_index = id.0 as usize - 1;
        // Discard the state change caused by a read index request. Otherwise each duplicate would
        // add a waiting reader, and the state space would be infinite.
        let is_read_request = matches!(&input, Input::Receive(envelope) if matches!(
            envelope.message,
            Message::Statement(Statement::HeartbeatAck { .. } | Statement::ReadIndexRequest { .. })
        ));
        let outcome = state.nodes[node_index].apply(&input, &self.genesis, INSTANT_SYNC);
        assert_eq!(outcome.violation, None);
        if !is_read_request {
            next.nodes[node_index] = Arc::new(outcome.node);
        }
        for envelope in outcome.sent.into_iter().filter_map(|envelope| self.transmit(envelope)) {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&envelope);
            next.sent.insert(hash, Arc::new(envelope));
        }
        next.learned = outcome.learned.iter().map(|(slot, _)| *slot).fold(state.learned, Slot::max);
        next.index = outcome.confirmed.iter().map(|read| read.index).chain(state.index).min();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<ReadModel>> {
        vec![
            Property::always(IS_CURRENT, |_, state: &State| {
                state.index.is_none() || state.index >= state.index_needed
            }),
            Property::sometimes(IS_CONFIRMED, |_, state: &State| state.index.is_some()),
        ]
    }
}

#[cfg_attr(not(feature = "planted"), test)]
fn reads_that_skip_the_heartbeat_round_are_never_stale() {
    // Each case has the quorum sizes of phase 1 and phase 2, and the node that reads.
    for (quorums, reader) in [((2, 2), 2), ((2, 2), 3), ((3, 1), 3), ((1, 3), 3)] {
        let checker = ReadModel::new(quorums, reader).checker().spawn_bfs().join();
        println!("{quorums:?}, n{reader} reads: {} states", checker.unique_state_count());
        checker.assert_no_discovery(IS_CURRENT);
        // With a phase-1 quorum of one, all three acceptors must confirm a read. That takes a
        // heartbeat round, so the read is never confirmed in this model.
        assert_eq!(checker.discovery(IS_CONFIRMED).is_some(), quorums.0 > 1);
    }
}

/// A control, which shows that this model can detect a stale read.
#[cfg_attr(not(feature = "planted"), test)]
fn without_the_followers_promise_a_read_is_stale() {
    let model = ReadModel { hides_promise: true, ..ReadModel::new((2, 2), 3) };
    model.checker().spawn_bfs().join().assert_any_discovery(IS_CURRENT);
}

/// Returns whether, in the mode for high-latency links, a read can miss a slot that a follower has
/// learned.
pub fn can_be_stale_with_high_latency() -> bool {
    [2, 3].into_iter().any(|reader| {
        let model = ReadModel { high_latency: true, ..ReadModel::new((2, 2), reader) };
        let checker = model.checker().spawn_bfs().join();
        println!("high latency, n{reader} reads: {} states", checker.unique_state_count());
        checker.discovery(IS_CURRENT).is_some()
    })
}

#[cfg_attr(not(feature = "planted"), test)]
fn reads_see_what_only_a_follower_has_learned() {
    assert!(!can_be_stale_with_high_latency());
}
