//! Computes the transitions of one node, with a partial-order reduction.
//!
//! Most inputs only change the state of the receiving node: it counts a promise or a vote, or
//! appends a record, but sends nothing. Such an input is called *quiet*, and any other input is
//! *visible*. A quiet input commutes with all events on other nodes, because delivering a message
//! does not remove it from the network. Every execution can therefore be reordered, without
//! changing the messages sent, so that a node's quiet inputs come directly before its next visible
//! input. A [`Move`] is such a group: any number of quiet inputs followed by one visible input. The
//! transitions of the model are exactly the possible moves.
//!
//! If two moves differ only in a quiet input that could be postponed, only the shorter move is
//! kept. To test this, the node is given the two inputs in both orders. It must reach the same
//! state, send the same messages and learn the same values.

use super::node::{Value, Violation};
use super::tables::{CachedOutcome, CompactInput, EnvelopeId, NodeStateId};
use paxos_ssh_core::paxos::ballot::Slot;
use std::collections::{HashMap, HashSet};

/// Everything that determines a node's possible moves.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MoveContext {
    pub node: NodeStateId,
    /// The messages sent to or by the node so far, in ascending order.
    pub sent: Vec<EnvelopeId>,
    /// `Some` if the node may campaign. The inner value is the command to propose with the
    /// campaign.
    pub campaign: Option<Option<u64>>,
    /// The command that the node may propose once it is a leader or a candidate.
    pub propose: Option<u64>,
    /// Whether the node may propose a membership change.
    pub may_change: bool,
    pub may_crash: bool,
    /// Whether the node may be restored from an old copy of its log.
    pub may_be_restored: bool,
    /// Whether the node's records become durable immediately.
    pub instant_sync: bool,
}

/// Any number of quiet inputs followed by one visible input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// Each input, with the node's state before that input. The last input is the visible one.
    pub inputs: Vec<(NodeStateId, CompactInput)>,
    /// The node's state after the move.
    pub node: NodeStateId,
    /// The messages that this move sends for the first time.
    pub sent: Vec<EnvelopeId>,
    pub learned: Vec<(Slot, Value)>,
    pub violation: Option<Violation>,
}

impl Move {
    /// Returns the visible input.
    pub fn input(&self) -> CompactInput {
        self.inputs.last().expect("a move has at least one input").1
    }
}

/// A node state that is reachable by quiet inputs alone.
struct QuietState {
    node: NodeStateId,
    /// The smallest number of quiet inputs that reach this state.
    depth: usize,
    /// The predecessor states, each with the input that leads here. The search is breadth-first, so
    /// the first predecessor is on a shortest path.
    predecessors: Vec<(usize, CompactInput)>,
}

/// A breadth-first search for the moves of one node.
pub struct MoveSearch<'a, Outcome, Inputs> {
    pub context: &'a MoveContext,
    /// Computes the result of an input.
    pub outcome: Outcome,
    /// Lists the inputs that are possible in a given node state.
    pub inputs: Inputs,
}

impl<Outcome, Inputs> MoveSearch<'_, Outcome, Inputs>
where
    Outcome: Fn(NodeStateId, CompactInput) -> CachedOutcome,
    Inputs: Fn(NodeStateId) -> Vec<CompactInput>,
{
    pub fn moves(&self) -> Vec<Move> {
        let mut states =
            vec![QuietState { node: self.context.node, depth: 0, predecessors: Vec::new() }];
        let mut index_of = HashMap::from([(self.context.node, 0)]);
        // First find all states that quiet inputs can reach, and the visible inputs in each of
        // them.
        let mut visible = Vec::new();
        let mut index = 0;
        while index < states.len() {
            let (node, depth) = (states[index].node, states[index].depth);
            for input in (self.inputs)(node) {
                let outcome = (self.outcome)(node, input);
                if !self.is_quiet(input, &outcome, &[]) {
                    visible.push((index, input, outcome));
                } else if outcome.node != node {
                    let to = *index_of.entry(outcome.node).or_insert_with(|| {
                        let (node, depth) = (outcome.node, depth + 1);
                        states.push(QuietState { node, depth, predecessors: Vec::new() });
                        states.len() - 1
                    });
                    states[to].predecessors.push((index, input));
                }
            }
            index += 1;
        }
        // Then turn each visible input into a move, omitting the redundant ones.
        let mut results = HashSet::new();
        let mut moves = Vec::new();
        for (index, input, outcome) in visible {
            if self.can_postpone_quiet_input(&states, index, input, &outcome) {
                continue;
            }
            let transition = self.build_move(&states, index, input, &outcome);
            // Moves with the same result still differ if they use up different bounded events.
            let is_bounded = !matches!(input, CompactInput::Receive(_) | CompactInput::Sync);
            let bounded_event = is_bounded.then_some(std::mem::discriminant(&input));
            let learned = transition.learned.clone();
            if results.insert((bounded_event, transition.node, transition.sent.clone(), learned)) {
                moves.push(transition);
            }
        }
        moves
    }

    /// Returns the messages of an outcome that are not in the network yet.
    fn new_messages<'b>(
        &'b self,
        outcome: &'b CachedOutcome,
    ) -> impl Iterator<Item = EnvelopeId> + 'b {
        let sent = outcome.effects.iter().flat_map(|effects| effects.sent.iter().copied());
        sent.filter(|message| self.context.sent.binary_search(message).is_err())
    }

    /// Returns whether an input only changes the node's own state. The messages in `sent` count as
    /// already sent.
    fn is_quiet(&self, input: CompactInput, outcome: &CachedOutcome, sent: &[EnvelopeId]) -> bool {
        let has_no_other_effect = outcome
            .effects
            .as_ref()
            .is_none_or(|effects| effects.learned.is_empty() && effects.violation.is_none());
        matches!(input, CompactInput::Receive(_) | CompactInput::Sync)
            && has_no_other_effect
            && self.new_messages(outcome).all(|message| sent.contains(&message))
    }

    /// Returns whether swapping the visible `input` with the quiet input before it gives the same
    /// result.
    fn can_postpone_quiet_input(
        &self,
        states: &[QuietState],
        index: usize,
        input: CompactInput,
        outcome: &CachedOutcome,
    ) -> bool {
        if matches!(input, CompactInput::Crash(_) | CompactInput::Restore(_)) {
            // A crash may change the disk's contents, so an input cannot be moved past it.
            return false;
        }
        let sent: Vec<EnvelopeId> = self.new_messages(outcome).collect();
        let other_effects = |outcome: &CachedOutcome| {
            let effects = outcome.effects.as_ref();
            effects
                .map(|effects| (effects.learned.clone(), effects.violation.clone()))
                .unwrap_or_default()
        };
        states[index].predecessors.iter().any(|(previous, quiet)| {
            // Consider only predecessors on a shortest path, whose move is the shorter one.
            if states[*previous].depth >= states[index].depth {
                return false;
            }
            if !(self.inputs)(states[*previous].node).contains(&input) {
                return false;
            }
            let visible_first = (self.outcome)(states[*previous].node, input);
            if !self.new_messages(&visible_first).eq(sent.iter().copied())
                || other_effects(&visible_first) != other_effects(outcome)
            {
                return false;
            }
            let swapped = (self.outcome)(visible_first.node, *quiet);
            swapped.node == outcome.node && self.is_quiet(*quiet, &swapped, &sent)
        })
    }

    /// Builds the move that takes a shortest path to `states[index]`, and then applies `input`.
    fn build_move(
        &self,
        states: &[QuietState],
        index: usize,
        input: CompactInput,
        outcome: &CachedOutcome,
    ) -> Move {
        let mut inputs = vec![(states[index].node, input)];
        let mut state = &states[index];
        while let Some((previous, quiet)) = state.predecessors.first().filter(|_| state.depth > 0) {
            state = &states[*previous];
            inputs.push((state.node, *quiet));
        }
        inputs.reverse();
        let sent = self.new_messages(outcome).collect();
        let effects = outcome.effects.as_ref();
        let learned = effects.map(|effects| effects.learned.clone()).unwrap_or_default();
        let violation = effects.and_then(|effects| effects.violation.clone());
        Move { inputs, node: outcome.node, sent, learned, violation }
    }
}
