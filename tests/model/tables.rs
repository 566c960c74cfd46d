//! Interning tables for the model checker. Each distinct node state and message is stored once and
//! identified by a numeric ID. The result of each input to each node state is cached.
//!
//! There are millions of cluster states, but only thousands of node states. A cluster state is a
//! few of these IDs, so it takes about a hundred bytes, and a transition is a table lookup. IDs are
//! assigned in order of discovery. Two runs may therefore assign different IDs, but they find the
//! same states.

use super::moves::{Move, MoveContext};
use super::node::{Envelope, Input, Node, Outcome, Value, Violation};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::configuration::Configuration;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Identifies one state of a node.
pub type NodeStateId = u32;

/// Identifies an envelope: a message with its sender and recipients.
pub type EnvelopeId = u32;

/// A compact form of `Input`, which refers to a message by its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CompactInput {
    Receive(EnvelopeId),
    Campaign(Option<u64>),
    Propose(u64),
    Change,
    Sync,
    Crash(usize),
    Restore(usize),
}

/// The cached result of an input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedOutcome {
    pub node: NodeStateId,
    /// `None` if the input only changed the node's own state, which is the usual case.
    pub effects: Option<Arc<VisibleEffects>>,
}

/// The effects of an input that are visible outside the node.
#[derive(Debug, PartialEq, Eq)]
pub struct VisibleEffects {
    /// The messages that the node sent, in order.
    pub sent: Vec<EnvelopeId>,
    pub learned: Vec<(Slot, Value)>,
    pub violation: Option<Violation>,
}

struct Interner<T> {
    ids: HashMap<Arc<T>, u32>,
    values: Vec<Arc<T>>,
}

impl<T: Eq + Hash> Interner<T> {
    /// Returns the ID of a value, adding the value if it is new.
    fn intern(&mut self, value: T) -> u32 {
        if let Some(id) = self.ids.get(&value) {
            return *id;
        }
        let id = u32::try_from(self.values.len()).expect("the table is full");
        let value = Arc::new(value);
        self.values.push(Arc::clone(&value));
        self.ids.insert(value, id);
        id
    }
}

impl<T> Default for Interner<T> {
    fn default() -> Interner<T> {
        Interner { ids: HashMap::new(), values: Vec::new() }
    }
}

/// The transitions that one node can make. Cluster states that allow the same transitions share the
/// list.
pub type Moves = Arc<[Arc<Move>]>;

/// The interning tables and caches of one run.
#[derive(Default)]
pub struct Tables {
    /// The configuration that [`CompactInput::Change`] proposes.
    next_configuration: Option<Configuration>,
    nodes: RwLock<Interner<Node>>,
    envelopes: RwLock<Interner<Envelope>>,
    /// Keyed by the node's state, the input, and whether records become durable immediately.
    outcomes: RwLock<HashMap<(NodeStateId, CompactInput, bool), CachedOutcome>>,
    moves: RwLock<HashMap<MoveContext, Moves>>,
}

/// Locks a table for reading. Poisoning is ignored, because entries are only ever added.
fn read<T>(table: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    table.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(table: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    table.write().unwrap_or_else(PoisonError::into_inner)
}

impl Tables {
    /// Creates empty tables. `next_configuration` is the configuration that a membership change
    /// proposes.
    pub fn new(next_configuration: Option<Configuration>) -> Tables {
        Tables { next_configuration, ..Tables::default() }
    }

    pub fn next_configuration(&self) -> Option<&Configuration> {
        self.next_configuration.as_ref()
    }

    pub fn node(&self, id: NodeStateId) -> Arc<Node> {
        Arc::clone(&read(&self.nodes).values[id as usize])
    }

    pub fn envelope(&self, id: EnvelopeId) -> Arc<Envelope> {
        Arc::clone(&read(&self.envelopes).values[id as usize])
    }

    /// Calls `visit` for each of the given envelopes, taking the lock only once.
    pub fn for_each_envelope(&self, ids: &[EnvelopeId], mut visit: impl FnMut(u32, &Envelope)) {
        let envelopes = read(&self.envelopes);
        ids.iter().for_each(|id| visit(*id, &envelopes.values[*id as usize]));
    }

    pub fn add_node(&self, node: Node) -> NodeStateId {
        write(&self.nodes).intern(node)
    }

    /// Returns the numbers of distinct node states and messages found so far.
    pub fn sizes(&self) -> [usize; 2] {
        [read(&self.nodes).values.len(), read(&self.envelopes).values.len()]
    }

    /// Returns the result of an input to a node, calling `compute` only on a cache miss. Outgoing
    /// messages for which `is_deliverable` returns false are dropped.
    pub fn outcome(
        &self,
        node: NodeStateId,
        input: CompactInput,
        instant_sync: bool,
        compute: impl FnOnce(&Node, &Input) -> Outcome,
        is_deliverable: impl Fn(&Envelope) -> bool,
    ) -> CachedOutcome {
        let key = (node, input, instant_sync);
        if let Some(cached) = read(&self.outcomes).get(&key) {
            return cached.clone();
        }
        let input = match input {
            CompactInput::Receive(envelope) => Input::Receive(self.envelope(envelope)),
            CompactInput::Campaign(command) => Input::Campaign(command),
            CompactInput::Propose(command) => Input::Propose(command),
            CompactInput::Change => Input::Change(
                self.next_configuration.clone().expect("this run has no membership change"),
            ),
            CompactInput::Sync => Input::Sync,
            CompactInput::Crash(kept) => Input::Crash { kept },
            CompactInput::Restore(kept) => Input::Restore { kept },
        };
        let outcome = compute(&self.node(node), &input);
        let cached = self.intern_outcome(outcome, is_deliverable);
        write(&self.outcomes).insert(key, cached.clone());
        cached
    }

    /// Converts an outcome to its compact form.
    fn intern_outcome(
        &self,
        outcome: Outcome,
        is_deliverable: impl Fn(&Envelope) -> bool,
    ) -> CachedOutcome {
        let Outcome { node, sent, learned, violation, .. } = outcome;
        let node = self.add_node(node);
        let mut envelopes = write(&self.envelopes);
        let sent =
            sent.into_iter().filter(is_deliverable).map(|envelope| envelopes.intern(envelope));
        let sent: Vec<EnvelopeId> = sent.collect();
        let is_invisible = sent.is_empty() && learned.is_empty() && violation.is_none();
        let effects =
            (!is_invisible).then(|| Arc::new(VisibleEffects { sent, learned, violation }));
        CachedOutcome { node, effects }
    }

    /// Returns the transitions that a node can make, calling `compute` only on a cache miss.
    pub fn moves(
        &self,
        context: MoveContext,
        compute: impl FnOnce(&MoveContext) -> Vec<Move>,
    ) -> Moves {
        if let Some(moves) = read(&self.moves).get(&context) {
            return Arc::clone(moves);
        }
        let moves: Moves = compute(&context).into_iter().map(Arc::new).collect();
        write(&self.moves).insert(context, Arc::clone(&moves));
        moves
    }
}
