//! Model-checks linearizable reads that skip the heartbeat round. Such a read is confirmed by the
//! promised ballots of the leader and of the follower that reads.
//!
//! Initially, node 1 is the leader and its first no-op is chosen. Then, in any order, node 2 may
//! campaign, node 3 may crash once, and one follower reads. Any message may be delayed, duplicated
//! or lost. Heartbeat rounds never complete in this model, so they cannot confirm the read. The
//! read index must cover every slot that any node had learned when the read began.
//!
//! In the mode for high-latency links (`long_lines`), node 1 may also propose a value, which the
//! followers can learn before node 1 does. That mode has no campaigns or crashes, because they
//! would need millions of states.

use super::node::{Envelope, Input, Node};
use super::roles::{ACCEPTORS, Layout};
use paxos_ssh::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh::paxos::configuration::Genesis;
use paxos_ssh::paxos::message::{Message, Statement};
use paxos_ssh::paxos::quorum::QuorumSystem;
use stateright::{Checker, Model, Property};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

const IS_CURRENT: &str = "a read sees all that was learned before it began";
const IS_CONFIRMED: &str = "a read is confirmed";
const TOKEN: u64 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    nodes: Vec<Arc<Node>>,
    /// All messages sent so far, keyed by hash to give them a canonical order.
    sent: BTreeMap<u64, Arc<Envelope>>,
    has_campaigned: bool,
    has_crashed: bool,
    has_proposed: bool,
    /// The highest slot that any node has learned.
    learned: Slot,
    /// The value of `learned` when the read began.
    needed: Option<Slot>,
    /// The lowest read index that the reader received.
    index: Option<Slot>,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Hear(NodeId, Arc<Envelope>),
    Campaign(NodeId),
    Crash(NodeId),
    Propose(NodeId),
    Read(NodeId),
}

struct Reads {
    genesis: Genesis,
    reader: NodeId,
    /// Whether the network erases the follower's promised ballot from read index requests.
    hides_promise: bool,
    long_lines: bool,
}

impl Reads {
    fn new((phase1, phase2): (u16, u16), reader: u64, hides_promise: bool) -> Reads {
        let quorums = QuorumSystem::flexible(ACCEPTORS as u16, phase1, phase2).unwrap();
        Reads {
            genesis: Layout::Together.genesis(quorums, 2),
            reader: NodeId(reader),
            hides_promise,
            long_lines: false,
        }
    }

    /// Returns the message as it is delivered, or `None` if the network drops it.
    fn carry(&self, mut envelope: Envelope) -> Option<Envelope> {
        let Message::Statement(statement) = &mut envelope.message else { return Some(envelope) };
        let travels = match statement {
            Statement::Heartbeat { round, .. } => *round == 1,
            Statement::HeartbeatAck { round, promised, .. } => {
                *promised = if self.hides_promise { Ballot::ZERO } else { *promised };
                round.leading_zeros() == 0
            }
            Statement::Prepare { ballot, .. } => ballot.number.counter() == 0,
            Statement::Accept { .. }
            | Statement::ReadIndex { .. }
            | Statement::ReadIndexRequest { .. } => true,
            _ => false,
        };
        travels.then_some(envelope)
    }
}

impl Model for Reads {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let nodes = (1..=ACCEPTORS)
            .map(|id| Arc::new(Node::new(NodeId(id), &self.genesis, self.long_lines)));
        let mut world = World {
            nodes: nodes.collect(),
            sent: BTreeMap::new(),
            has_campaigned: false,
            has_crashed: false,
            has_proposed: false,
            learned: Slot(0),
            needed: None,
            index: None,
        };
        let mut heard = vec![Action::Campaign(NodeId(1))];
        loop {
            world = self.next_state(&world, heard[heard.len() - 1].clone()).unwrap();
            let mut actions = Vec::new();
            self.actions(&world, &mut actions);
            actions.retain(|action| matches!(action, Action::Hear(..)) && !heard.contains(action));
            let first = actions.into_iter().next();
            let Some(first) = first else { break };
            heard.push(first);
        }
        assert_eq!(world.learned, Slot(1));
        // Keep only the leader's heartbeat for redelivery. It can make a node follow the old leader
        // even though the node knows a higher ballot.
        let is_heartbeat =
            |said: &Message<u64>| matches!(said, Message::Statement(Statement::Heartbeat { .. }));
        world.sent.retain(|_, envelope| is_heartbeat(&envelope.message));
        vec![World { has_campaigned: self.long_lines, ..world }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        for envelope in world.sent.values() {
            actions.extend(envelope.to.iter().map(|to| Action::Hear(*to, Arc::clone(envelope))));
        }
        actions.extend((!world.has_campaigned).then_some(Action::Campaign(NodeId(2))));
        if self.long_lines {
            actions.extend((!world.has_proposed).then_some(Action::Propose(NodeId(1))));
        } else {
            actions.extend((!world.has_crashed).then_some(Action::Crash(NodeId(3))));
        }
        actions.extend(world.needed.is_none().then_some(Action::Read(self.reader)));
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut next = world.clone();
        let (id, input) = match action {
            Action::Hear(id, envelope) => (id, Input::Hear(envelope)),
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
                next.needed = Some(world.learned);
                (id, Input::Read(TOKEN))
            }
        };
        let place = id.0 as usize - 1;
        // Discard the state change caused by a read index request. Otherwise each duplicate would
        // add a waiting reader, and the state space would be infinite.
        let is_question = matches!(&input, Input::Hear(envelope) if matches!(
            envelope.message,
            Message::Statement(Statement::HeartbeatAck { .. } | Statement::ReadIndexRequest { .. })
        ));
        let outcome = world.nodes[place].after(&input, &self.genesis, true);
        assert_eq!(outcome.fault, None);
        if !is_question {
            next.nodes[place] = Arc::new(outcome.node);
        }
        for envelope in outcome.said.into_iter().filter_map(|said| self.carry(said)) {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&envelope);
            next.sent.insert(hash, Arc::new(envelope));
        }
        next.learned = outcome.learned.iter().map(|(slot, _)| *slot).fold(world.learned, Slot::max);
        next.index = outcome.confirmed.iter().map(|read| read.index).chain(world.index).min();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Reads>> {
        vec![
            Property::always(IS_CURRENT, |_, world: &World| {
                world.index.is_none() || world.index >= world.needed
            }),
            Property::sometimes(IS_CONFIRMED, |_, world: &World| world.index.is_some()),
        ]
    }
}

#[cfg_attr(not(feature = "planted"), test)]
fn reads_without_a_round_are_current() {
    for (quorums, reader) in [((2, 2), 2), ((2, 2), 3), ((3, 1), 3), ((1, 3), 3)] {
        let checker = Reads::new(quorums, reader, false).checker().spawn_bfs().join();
        println!("{quorums:?}, n{reader} reads: {} states", checker.unique_state_count());
        checker.assert_no_discovery(IS_CURRENT);
        // With a phase-1 quorum of one, a read needs all three acceptors.
        assert_eq!(checker.discovery(IS_CONFIRMED).is_some(), quorums.0 > 1);
    }
}

#[cfg_attr(not(feature = "planted"), test)]
fn without_the_followers_promise_a_read_is_stale() {
    Reads::new((2, 2), 3, true).checker().spawn_bfs().join().assert_any_discovery(IS_CURRENT);
}

/// Returns whether, in the mode for high-latency links, a read can miss a slot that a follower has
/// learned.
pub fn is_stale_on_long_lines() -> bool {
    [2, 3].into_iter().any(|reader| {
        let model = Reads { long_lines: true, ..Reads::new((2, 2), reader, false) };
        let checker = model.checker().spawn_bfs().join();
        println!("long lines, n{reader} reads: {} states", checker.unique_state_count());
        checker.discovery(IS_CURRENT).is_some()
    })
}

#[cfg_attr(not(feature = "planted"), test)]
fn reads_see_what_only_a_follower_has_learned() {
    assert!(!is_stale_on_long_lines());
}
