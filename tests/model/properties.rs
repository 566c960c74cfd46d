//! The properties that the model checker verifies: safety invariants, and events that must be
//! reachable so that a run does not pass vacuously.

use super::cluster_model::{Bounds, ClusterModel, State};
use super::moves::Move;
use super::node::{Value, Violation};
use super::roles::PROPOSERS;
use super::tables::EnvelopeId;
use super::votes::{Quorums, Votes, pledged_ballot};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::message::{Message, Payload, Statement};
use stateright::Property;

/// The events that have occurred, derived from the messages sent so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Milestones {
    /// For each proposer, whether one of its values is chosen.
    pub chosen: [bool; PROPOSERS as usize],
    /// Whether a proposer has adopted another proposer's value.
    pub adopted: bool,
    /// Whether the new configuration is chosen.
    pub changed: bool,
    /// Whether a value is chosen under the new configuration.
    pub chosen_after_change: bool,
    /// Whether a follower has learned a slot before any leader.
    pub follower_first: bool,
}

pub const FOLLOWER_FIRST: &str = "a follower learns first";

type ViolationFilter = fn(&Violation) -> bool;

/// The name of each invariant, and a predicate for its violations.
const INVARIANTS: [(&str, ViolationFilter); 8] = [
    ("agreement", |violation| matches!(violation, Violation::Disagreement(_))),
    ("validity", |violation| matches!(violation, Violation::Invalid(..))),
    ("a ballot proposes one value per slot", |violation| {
        matches!(violation, Violation::Contradiction)
    }),
    ("promises outlive crashes", |violation| matches!(violation, Violation::PromiseForgotten(_))),
    ("what is learned is chosen", |violation| matches!(violation, Violation::LearnedUnchosen(..))),
    ("promises and votes never decrease", |violation| {
        matches!(violation, Violation::PledgeDecreased(..))
    }),
    ("a ballot leads in one configuration", |violation| {
        matches!(violation, Violation::WrongConfiguration(..))
    }),
    ("assertions hold and logs can be replayed", |violation| {
        matches!(violation, Violation::Panicked(_) | Violation::Log(_))
    }),
];

// This is a macro because a `Property` takes a function pointer, which cannot capture the index.
macro_rules! invariant {
    ($index:literal) => {
        Property::always(INVARIANTS[$index].0, |_: &ClusterModel, state: &State| {
            !state.violation().is_some_and(INVARIANTS[$index].1)
        })
    };
}

/// Returns the invariants, and the events that must be reachable within these bounds.
pub fn for_bounds(bounds: &Bounds) -> Vec<Property<ClusterModel>> {
    let mut properties = vec![
        invariant!(0),
        invariant!(1),
        invariant!(2),
        invariant!(3),
        invariant!(4),
        invariant!(5),
        invariant!(6),
        invariant!(7),
    ];
    let mut expect_reachable = |name, condition: fn(&ClusterModel, &State) -> bool| {
        properties.push(Property::sometimes(name, condition));
    };
    if bounds.change.is_some() {
        expect_reachable("the membership changes", |_, state| state.milestones().changed);
        expect_reachable("the new members choose a value", |_, state| {
            state.milestones().chosen_after_change
        });
        expect_reachable("the rival's value is chosen", |_, state| state.milestones().chosen[1]);
    } else {
        expect_reachable("proposer 1's value is chosen", |_, state| state.milestones().chosen[0]);
        if bounds.campaigns.iter().all(|campaigns| *campaigns > 0) {
            expect_reachable("proposer 2's value is chosen", |_, state| {
                state.milestones().chosen[1]
            });
            expect_reachable("a rival's value is adopted", |_, state| state.milestones().adopted);
        }
        if bounds.acceptor_crashes > 0 {
            expect_reachable("a value is chosen despite a crash", |_, state| {
                state.has_crashed() && state.milestones().chosen[0]
            });
        }
    }
    if bounds.restored.is_some() {
        expect_reachable("a restored acceptor ends its wait", ClusterModel::has_checked_copy);
    }
    if bounds.high_latency {
        expect_reachable(FOLLOWER_FIRST, |_, state| state.milestones().follower_first);
    }
    properties
}

/// Checks the invariants that span all votes. Returns the events that have occurred and the first
/// violation. The valid commands are `1..=last_command`.
fn check_votes(
    votes: &Votes,
    quorums: &Quorums,
    next_configuration: Option<&Configuration>,
    last_command: u64,
) -> (Milestones, Option<Violation>) {
    let changed = votes.first_slot_after_change(quorums);
    let mut milestones = Milestones {
        adopted: votes.has_adopted_value(),
        changed: changed.is_some(),
        ..Milestones::default()
    };
    let mut violation = votes.has_contradiction().then_some(Violation::Contradiction);
    violation = violation.or_else(|| {
        votes
            .proposal_in_wrong_configuration(quorums)
            .map(|(ballot, slot)| Violation::WrongConfiguration(ballot, slot))
    });
    let mut chosen_so_far: Vec<(Slot, &Value)> = Vec::new();
    for (slot, _, value) in votes.chosen(quorums) {
        milestones.chosen_after_change |= changed.is_some_and(|from| slot >= from);
        let valid = match &value.payload {
            Payload::Noop => true,
            Payload::Configuration(configuration) => next_configuration == Some(configuration),
            Payload::Command(command) if (1..=last_command).contains(command) => {
                // The proposers use alternate numbers, so a command identifies its proposer.
                milestones.chosen[((command - 1) % PROPOSERS) as usize] = true;
                true
            }
            Payload::Command(_) | Payload::TruncationPoint(_) => false,
        };
        if !valid {
            violation.get_or_insert(Violation::Invalid(slot, Value::clone(value)));
        }
        if chosen_so_far.iter().any(|(other_slot, other)| *other_slot == slot && *other != value) {
            violation.get_or_insert(Violation::Disagreement(slot));
        }
        chosen_so_far.push((slot, value));
    }
    (milestones, violation)
}

impl ClusterModel {
    /// Checks a node's transition, updates `milestones`, and returns the first violation.
    /// `sent_before` and `sent_after` hold all messages ever sent, before and after the transition.
    pub fn check_transition(
        &self,
        node: NodeId,
        transition: &Move,
        sent_before: &[EnvelopeId],
        sent_after: &[EnvelopeId],
        milestones: &mut Milestones,
    ) -> Option<Violation> {
        let mut violation = transition.violation.clone();
        // A pledge is a promise or a vote. Find the node's highest one before this transition.
        let mut highest_before = Ballot::ZERO;
        self.tables().for_each_envelope(sent_before, |_, envelope| {
            highest_before = highest_before.max(pledged_ballot(envelope, node).unwrap_or_default());
        });
        let mut highest = highest_before;
        self.tables().for_each_envelope(&transition.sent, |_, envelope| {
            // Messages of one transition may be sent in any order, so each is compared only with
            // those of earlier transitions.
            let Some(ballot) = pledged_ballot(envelope, node) else { return };
            if ballot < highest_before {
                violation.get_or_insert(Violation::PledgeDecreased(ballot, highest_before));
            }
            highest = highest.max(ballot);
        });
        // A copy may lack a promise until it has been checked.
        let after = self.tables().node(transition.node);
        if after.promised() < highest && !after.is_copy() {
            violation.get_or_insert(Violation::PromiseForgotten(highest));
        }
        if !transition.sent.is_empty() {
            let next_configuration = self.tables().next_configuration();
            let (reached, vote_violation) = check_votes(
                &self.votes(sent_after),
                self.quorums(),
                next_configuration,
                self.last_command(),
            );
            *milestones = reached;
            violation = violation.or(vote_violation);
        }
        violation.or_else(|| self.check_learned(sent_after, &transition.learned))
    }

    /// Returns whether a node that never campaigned learns a slot that no leader has announced as
    /// chosen.
    pub fn learns_first(&self, node: NodeId, transition: &Move, sent: &[EnvelopeId]) -> bool {
        let Some((slot, _)) = transition.learned.last() else { return false };
        let mut is_first = true;
        self.tables().for_each_envelope(sent, |_, envelope| match &envelope.message {
            Message::Statement(Statement::Prepare { .. }) => is_first &= envelope.from != node,
            Message::Statement(
                Statement::Chosen { chosen, .. } | Statement::Accept { chosen, .. },
            ) => is_first &= chosen < slot,
            _ => {}
        });
        is_first
    }

    /// Returns a violation if a node learned a value that no quorum has voted for.
    pub fn check_learned(
        &self,
        sent: &[EnvelopeId],
        learned: &[(Slot, Value)],
    ) -> Option<Violation> {
        let mut learned =
            learned.iter().filter(|(slot, _)| self.is_slot_in_bounds(*slot)).peekable();
        // Skip counting the votes if nothing was learned.
        learned.peek()?;
        let votes = self.votes(sent);
        let is_chosen = |slot: Slot, value: &Value| {
            votes
                .chosen(self.quorums())
                .any(|(other_slot, _, chosen)| (other_slot, chosen) == (slot, value))
        };
        let (slot, value) = learned.find(|(slot, value)| !is_chosen(*slot, value))?;
        Some(Violation::LearnedUnchosen(*slot, Value::clone(value)))
    }
}
