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

use super::atlas::{Cause, EnvelopeNumber, Known, NodeNumber};
use super::node::{Fault, Value};
use paxos_ssh::paxos::ballot::Slot;
use std::collections::{HashMap, HashSet};

/// Everything that determines a node's possible moves.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Ground {
    pub node: NodeNumber,
    /// The messages sent to or by the node so far, in ascending order.
    pub sent: Vec<EnvelopeNumber>,
    /// `Some` if the node may campaign. The inner value is the command to propose with the
    /// campaign.
    pub campaign: Option<Option<u64>>,
    /// The command that the node may propose once it is a leader or a candidate.
    pub propose: Option<u64>,
    /// Whether the node may propose a membership change.
    pub may_change: bool,
    pub may_crash: bool,
    /// Whether the node's records become durable immediately.
    pub swift: bool,
}

/// Any number of quiet inputs followed by one visible input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// Each input, with the node's state before that input. The last input is the visible one.
    pub causes: Vec<(NodeNumber, Cause)>,
    /// The node's state after the move.
    pub node: NodeNumber,
    /// The messages that this move sends for the first time.
    pub said: Vec<EnvelopeNumber>,
    pub learned: Vec<(Slot, Value)>,
    pub fault: Option<Fault>,
}

impl Move {
    /// Returns the visible input.
    pub fn cause(&self) -> Cause {
        self.causes.last().expect("something happened").1
    }
}

/// A node state that is reachable by quiet inputs alone.
struct Place {
    node: NodeNumber,
    /// The smallest number of quiet inputs that reach this state.
    depth: usize,
    /// The predecessor states, each with the input that leads here. The search is breadth-first, so
    /// the first predecessor is on a shortest path.
    before: Vec<(usize, Cause)>,
}

/// Works out the moves of one node.
pub struct Turn<'a, Outcome, Causes> {
    pub ground: &'a Ground,
    /// Computes the result of an input.
    pub outcome: Outcome,
    /// Lists the inputs that are possible in a given node state.
    pub causes: Causes,
}

impl<Outcome, Causes> Turn<'_, Outcome, Causes>
where
    Outcome: Fn(NodeNumber, Cause) -> Known,
    Causes: Fn(NodeNumber) -> Vec<Cause>,
{
    pub fn moves(&self) -> Vec<Move> {
        let mut places = vec![Place { node: self.ground.node, depth: 0, before: Vec::new() }];
        let mut index = HashMap::from([(self.ground.node, 0)]);
        let mut shown = Vec::new();
        let mut at = 0;
        while at < places.len() {
            let (node, depth) = (places[at].node, places[at].depth);
            for cause in (self.causes)(node) {
                let known = (self.outcome)(node, cause);
                if !self.is_quiet(cause, &known, &[]) {
                    shown.push((at, cause, known));
                } else if known.node != node {
                    let to = *index.entry(known.node).or_insert_with(|| {
                        let (node, depth) = (known.node, depth + 1);
                        places.push(Place { node, depth, before: Vec::new() });
                        places.len() - 1
                    });
                    places[to].before.push((at, cause));
                }
            }
            at += 1;
        }
        let mut results = HashSet::new();
        let mut moves = Vec::new();
        for (at, cause, known) in shown {
            if self.may_come_later(&places, at, cause, &known) {
                continue;
            }
            let made = self.make(&places, (at, cause), &known);
            let spent = std::mem::discriminant(&cause);
            let spends = (!matches!(cause, Cause::Hear(_) | Cause::Sync)).then_some(spent);
            let learned = made.learned.clone();
            if results.insert((spends, made.node, made.said.clone(), learned)) {
                moves.push(made);
            }
        }
        moves
    }

    fn news<'b>(&'b self, known: &'b Known) -> impl Iterator<Item = EnvelopeNumber> + 'b {
        let said = known.more.iter().flat_map(|more| more.said.iter().copied());
        said.filter(|said| self.ground.sent.binary_search(said).is_err())
    }

    /// Returns whether an input only changes the node's own state. The messages in `said` count as
    /// already sent.
    fn is_quiet(&self, cause: Cause, known: &Known, said: &[EnvelopeNumber]) -> bool {
        let harmless =
            known.more.as_ref().is_none_or(|more| more.learned.is_empty() && more.fault.is_none());
        matches!(cause, Cause::Hear(_) | Cause::Sync)
            && harmless
            && self.news(known).all(|news| said.contains(&news))
    }

    /// Returns whether swapping `cause` with the quiet input before it gives the same result.
    fn may_come_later(&self, places: &[Place], at: usize, cause: Cause, known: &Known) -> bool {
        if matches!(cause, Cause::Crash(_)) {
            // A crash may change the disk's contents, so an input cannot be moved past it.
            return false;
        }
        let said: Vec<EnvelopeNumber> = self.news(known).collect();
        let rest = |known: &Known| {
            let more = known.more.as_ref();
            more.map(|more| (more.learned.clone(), more.fault.clone())).unwrap_or_default()
        };
        places[at].before.iter().any(|(before, quiet)| {
            if places[*before].depth >= places[at].depth {
                return false;
            }
            if !(self.causes)(places[*before].node).contains(&cause) {
                return false;
            }
            let sooner = (self.outcome)(places[*before].node, cause);
            if !self.news(&sooner).eq(said.iter().copied()) || rest(&sooner) != rest(known) {
                return false;
            }
            let after = (self.outcome)(sooner.node, *quiet);
            after.node == known.node && self.is_quiet(*quiet, &after, &said)
        })
    }

    fn make(&self, places: &[Place], (at, cause): (usize, Cause), known: &Known) -> Move {
        let mut causes = vec![(places[at].node, cause)];
        let mut place = &places[at];
        while let Some((before, quiet)) = place.before.first().filter(|_| place.depth > 0) {
            place = &places[*before];
            causes.push((place.node, *quiet));
        }
        causes.reverse();
        let said = self.news(known).collect();
        let more = known.more.as_ref();
        let learned = more.map(|more| more.learned.clone()).unwrap_or_default();
        let fault = more.and_then(|more| more.fault.clone());
        Move { causes, node: known.node, said, learned, fault }
    }
}
