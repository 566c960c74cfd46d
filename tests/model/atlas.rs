//! Interning tables for the model checker. Each distinct node state and message is stored once and
//! identified by a number. The result of each input to each node state is cached.
//!
//! There are millions of cluster states, but only thousands of node states. A cluster state is a
//! few of these numbers, so it takes about a hundred bytes, and a transition is a table lookup.
//! Numbers are assigned in order of discovery. Two runs may therefore assign different numbers, but
//! they find the same states.

use super::node::{Envelope, Fault, Input, Node, Outcome, Value};
use super::turn::{Ground, Move};
use paxos_ssh::paxos::ballot::Slot;
use paxos_ssh::paxos::configuration::Configuration;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Identifies one state of a node.
pub type NodeNumber = u32;

/// Identifies an envelope: a message with its sender and recipients.
pub type EnvelopeNumber = u32;

/// A compact form of `Input`, which refers to a message by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    Hear(EnvelopeNumber),
    Campaign(Option<u64>),
    Propose(u64),
    Change,
    Sync,
    Crash(usize),
}

/// The cached result of an input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    pub node: NodeNumber,
    /// `None` if the input only changed the node's own state, which is the usual case.
    pub more: Option<Arc<More>>,
}

/// The effects of an input that are visible outside the node.
#[derive(Debug, PartialEq, Eq)]
pub struct More {
    /// The messages that the node sent, in order.
    pub said: Vec<EnvelopeNumber>,
    pub learned: Vec<(Slot, Value)>,
    pub fault: Option<Fault>,
}

struct Numbered<T> {
    numbers: HashMap<Arc<T>, u32>,
    things: Vec<Arc<T>>,
}

impl<T: Eq + Hash> Numbered<T> {
    fn number(&mut self, thing: T) -> u32 {
        if let Some(number) = self.numbers.get(&thing) {
            return *number;
        }
        let number = u32::try_from(self.things.len()).expect("fewer than 2³² of them");
        let thing = Arc::new(thing);
        self.things.push(Arc::clone(&thing));
        self.numbers.insert(thing, number);
        number
    }
}

impl<T> Default for Numbered<T> {
    fn default() -> Numbered<T> {
        Numbered { numbers: HashMap::new(), things: Vec::new() }
    }
}

/// The transitions that one node can make. Cluster states that allow the same transitions share the
/// list.
pub type Moves = Arc<[Arc<Move>]>;

/// The interning tables and caches of one run.
#[derive(Default)]
pub struct Atlas {
    /// The configuration that [`Cause::Change`] proposes.
    next: Option<Configuration>,
    nodes: RwLock<Numbered<Node>>,
    envelopes: RwLock<Numbered<Envelope>>,
    outcomes: RwLock<HashMap<(NodeNumber, Cause, bool), Known>>,
    moves: RwLock<HashMap<Ground, Moves>>,
}

/// Locks a table for reading. Poisoning is ignored, because entries are only ever added.
fn read<T>(table: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    table.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(table: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    table.write().unwrap_or_else(PoisonError::into_inner)
}

impl Atlas {
    /// Creates empty tables. `next` is the configuration that a membership change proposes.
    pub fn new(next: Option<Configuration>) -> Atlas {
        Atlas { next, ..Atlas::default() }
    }

    pub fn next(&self) -> Option<&Configuration> {
        self.next.as_ref()
    }

    pub fn node(&self, number: NodeNumber) -> Arc<Node> {
        Arc::clone(&read(&self.nodes).things[number as usize])
    }

    pub fn envelope(&self, number: EnvelopeNumber) -> Arc<Envelope> {
        Arc::clone(&read(&self.envelopes).things[number as usize])
    }

    /// Calls `look` for each of the given envelopes, taking the lock only once.
    pub fn for_each(&self, numbers: &[EnvelopeNumber], mut look: impl FnMut(u32, &Envelope)) {
        let envelopes = read(&self.envelopes);
        numbers.iter().for_each(|number| look(*number, &envelopes.things[*number as usize]));
    }

    pub fn add_node(&self, node: Node) -> NodeNumber {
        write(&self.nodes).number(node)
    }

    /// Returns the numbers of distinct node states and messages found so far.
    pub fn sizes(&self) -> [usize; 2] {
        [read(&self.nodes).things.len(), read(&self.envelopes).things.len()]
    }

    /// Returns the result of an input to a node, calling `work` only on a cache miss. Outgoing
    /// messages for which `travels` returns false are dropped.
    pub fn outcome(
        &self,
        (node, cause, swift): (NodeNumber, Cause, bool),
        work: impl FnOnce(&Node, &Input) -> Outcome,
        travels: impl Fn(&Envelope) -> bool,
    ) -> Known {
        let key = (node, cause, swift);
        if let Some(known) = read(&self.outcomes).get(&key) {
            return known.clone();
        }
        let input = match cause {
            Cause::Hear(envelope) => Input::Hear(self.envelope(envelope)),
            Cause::Campaign(command) => Input::Campaign(command),
            Cause::Propose(command) => Input::Propose(command),
            Cause::Change => Input::Change(self.next.clone().expect("the members may change")),
            Cause::Sync => Input::Sync,
            Cause::Crash(kept) => Input::Crash { kept },
        };
        let outcome = work(&self.node(node), &input);
        let known = self.keep(outcome, travels);
        write(&self.outcomes).insert(key, known.clone());
        known
    }

    fn keep(&self, outcome: Outcome, travels: impl Fn(&Envelope) -> bool) -> Known {
        let Outcome { node, said, learned, fault, .. } = outcome;
        let node = self.add_node(node);
        let mut envelopes = write(&self.envelopes);
        let said = said.into_iter().filter(travels).map(|said| envelopes.number(said));
        let said: Vec<EnvelopeNumber> = said.collect();
        let nothing = said.is_empty() && learned.is_empty() && fault.is_none();
        let more = (!nothing).then(|| Arc::new(More { said, learned, fault }));
        Known { node, more }
    }

    /// Returns the transitions that a node can make, calling `work` only on a cache miss.
    pub fn moves(&self, ground: Ground, work: impl FnOnce(&Ground) -> Vec<Move>) -> Moves {
        if let Some(moves) = read(&self.moves).get(&ground) {
            return Arc::clone(moves);
        }
        let moves: Moves = work(&ground).into_iter().map(Arc::new).collect();
        write(&self.moves).insert(ground, Arc::clone(&moves));
        moves
    }
}
