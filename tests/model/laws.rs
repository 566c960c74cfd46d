//! The properties that the model checker verifies: safety invariants, and events that must be
//! reachable so that a run does not pass vacuously.

use super::atlas::EnvelopeNumber;
use super::node::{Fault, Value};
use super::roles::PROPOSERS;
use super::turn::Move;
use super::votes::{Quorums, Votes, pledged};
use super::world::{Cluster, World};
use paxos_ssh::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh::paxos::configuration::Configuration;
use paxos_ssh::paxos::message::{Message, Payload, Statement};
use stateright::Property;

/// The events that have occurred, derived from the messages sent so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Seen {
    /// For each proposer, whether one of its values is chosen.
    pub chosen: [bool; PROPOSERS as usize],
    /// Whether a proposer has adopted another proposer's value.
    pub taken_up: bool,
    /// Whether the new configuration is chosen. `goes_on` is set once a value is chosen under that
    /// configuration.
    pub changed: bool,
    pub goes_on: bool,
    /// Whether a follower has learned a slot before any leader.
    pub follower_first: bool,
}

pub const FOLLOWER_FIRST: &str = "a follower learns first";

type Law = fn(&Fault) -> bool;

/// The name of each invariant, and a predicate for the faults that violate it.
const LAWS: [(&str, Law); 8] = [
    ("agreement", |fault| matches!(fault, Fault::Disagreement(_))),
    ("validity", |fault| matches!(fault, Fault::Invalid(..))),
    ("one value in one ballot", |fault| matches!(fault, Fault::Contradiction)),
    ("promises outlive crashes", |fault| matches!(fault, Fault::Forgot(_))),
    ("what is learned is chosen", |fault| matches!(fault, Fault::Learned(..))),
    ("pledges only rise", |fault| matches!(fault, Fault::Pledged(..))),
    ("a ballot leads in one configuration", |fault| matches!(fault, Fault::Elsewhere(..))),
    ("assertions and logs hold", |fault| matches!(fault, Fault::Panicked(_) | Fault::Log(_))),
];

macro_rules! law {
    ($at:literal) => {
        Property::always(LAWS[$at].0, |_: &Cluster, world: &World| {
            !world.fault().is_some_and(LAWS[$at].1)
        })
    };
}

/// Returns the properties to check. Set `rivals` if both proposers campaign, `crashes` if acceptors
/// may crash, and `changes` if the membership changes.
pub fn properties(rivals: bool, crashes: bool, changes: bool) -> Vec<Property<Cluster>> {
    let mut properties =
        vec![law!(0), law!(1), law!(2), law!(3), law!(4), law!(5), law!(6), law!(7)];
    if changes {
        properties.extend([
            Property::sometimes("the members change", |_, world: &World| world.seen().changed),
            Property::sometimes("the next members choose", |_, world: &World| world.seen().goes_on),
            Property::sometimes("a rival comes first", |_, world: &World| world.seen().chosen[1]),
        ]);
        return properties;
    }
    properties.push(Property::sometimes("a value of the first is chosen", |_, world: &World| {
        world.seen().chosen[0]
    }));
    if rivals {
        properties
            .push(Property::sometimes("a value of the second is chosen", |_, world: &World| {
                world.seen().chosen[1]
            }));
        properties.push(Property::sometimes("a value is taken up", |_, world: &World| {
            world.seen().taken_up
        }));
    }
    if crashes {
        let sees = |_: &Cluster, world: &World| world.has_crashed() && world.seen().chosen[0];
        properties.push(Property::sometimes("a value is chosen in spite of a crash", sees));
    }
    properties
}

/// Checks the invariants that span all votes. Returns the events that have occurred and the first
/// violation. The valid commands are `1..=last`.
fn count(
    votes: &Votes,
    (quorums, next): (&Quorums, Option<&Configuration>),
    last: u64,
) -> (Seen, Option<Fault>) {
    let changed = votes.changed(quorums);
    let mut seen =
        Seen { taken_up: votes.takes_up(), changed: changed.is_some(), ..Seen::default() };
    let mut fault = votes.are_contradicted().then_some(Fault::Contradiction);
    fault = fault
        .or_else(|| votes.elsewhere(quorums).map(|(ballot, slot)| Fault::Elsewhere(ballot, slot)));
    let mut known: Vec<(Slot, &Value)> = Vec::new();
    for (slot, _, value) in votes.chosen(quorums) {
        seen.goes_on |= changed.is_some_and(|from| slot >= from);
        let valid = match &value.payload {
            Payload::Noop => true,
            Payload::Configuration(configuration) => next == Some(configuration),
            Payload::Command(command) if (1..=last).contains(command) => {
                seen.chosen[((command - 1) % PROPOSERS) as usize] = true;
                true
            }
            Payload::Command(_) | Payload::TruncationPoint(_) => false,
        };
        if !valid {
            fault.get_or_insert(Fault::Invalid(slot, Value::clone(value)));
        }
        if known.iter().any(|(at, other)| *at == slot && *other != value) {
            fault.get_or_insert(Fault::Disagreement(slot));
        }
        known.push((slot, value));
    }
    (seen, fault)
}

impl Cluster {
    /// Checks a node's transition, updates `seen`, and returns the first violation. `before` and
    /// `now` hold all messages ever sent, before and after the transition.
    pub fn judge(
        &self,
        (node, made): (NodeId, &Move),
        (before, now): (&[EnvelopeNumber], &[EnvelopeNumber]),
        seen: &mut Seen,
    ) -> Option<Fault> {
        let mut fault = made.fault.clone();
        let mut pledges = Ballot::ZERO;
        self.atlas().for_each(before, |_, sent| {
            pledges = pledges.max(pledged(sent, node).unwrap_or_default());
        });
        let mut highest = pledges;
        self.atlas().for_each(&made.said, |_, said| {
            // Messages of one transition may be sent in any order, so each is compared only with
            // those of earlier transitions.
            let Some(ballot) = pledged(said, node) else { return };
            if ballot < pledges {
                fault.get_or_insert(Fault::Pledged(ballot, pledges));
            }
            highest = highest.max(ballot);
        });
        if self.atlas().node(made.node).promised() < highest {
            fault.get_or_insert(Fault::Forgot(highest));
        }
        if !made.said.is_empty() {
            let quorums = (self.quorums(), self.atlas().next());
            let (amount, broken) = count(&self.votes(now), quorums, self.last_command());
            *seen = amount;
            fault = fault.or(broken);
        }
        fault.or_else(|| self.learned_falsely(now, &made.learned))
    }

    /// Returns whether a node that never campaigned learns a slot that no leader has announced as
    /// chosen.
    pub fn learns_first(&self, (node, made): (NodeId, &Move), sent: &[EnvelopeNumber]) -> bool {
        let Some((slot, _)) = made.learned.last() else { return false };
        let mut is_first = true;
        self.atlas().for_each(sent, |_, envelope| match &envelope.message {
            Message::Statement(Statement::Prepare { .. }) => is_first &= envelope.from != node,
            Message::Statement(
                Statement::Chosen { chosen, .. } | Statement::Accept { chosen, .. },
            ) => is_first &= chosen < slot,
            _ => {}
        });
        is_first
    }

    /// Returns a fault if a node learned a value that no quorum has voted for.
    pub fn learned_falsely(
        &self,
        sent: &[EnvelopeNumber],
        learned: &[(Slot, Value)],
    ) -> Option<Fault> {
        let mut learned = learned.iter().filter(|(slot, _)| self.is_within(*slot)).peekable();
        learned.peek()?;
        let votes = self.votes(sent);
        let is_chosen = |slot: Slot, value: &Value| {
            votes.chosen(self.quorums()).any(|(at, _, v)| (at, v) == (slot, value))
        };
        let (slot, value) = learned.find(|(slot, value)| !is_chosen(*slot, value))?;
        Some(Fault::Learned(*slot, Value::clone(value)))
    }
}
