//! Determines the chosen values from the set of all messages ever sent.
//!
//! An acceptor sends a vote only after the vote is durable, so the vote counts permanently even if
//! no node receives it. The messages alone therefore determine which values are chosen, regardless
//! of the nodes' later states ("Paxos Made Simple" §2.2: a value is chosen once a majority has
//! accepted it).

use super::node::{Envelope, Value};
use super::roles::generation;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::configuration::{Configuration, Genesis};
use paxos_ssh_core::paxos::message::{Message, Payload, Pledge, Statement};

/// The acceptors and the phase-2 quorum size of one configuration.
#[derive(Debug, Clone, Copy)]
struct Quorum {
    /// One bit for each acceptor.
    acceptors: u64,
    phase2: usize,
}

impl Quorum {
    fn of(configuration: &Configuration) -> Quorum {
        // A generation identifies an acceptor's log. An acceptor cannot vote if the configuration
        // lists a different generation than that of its log.
        let able_to_vote =
            configuration.voters().filter(|(id, configured)| *configured == generation(*id));
        let acceptors = able_to_vote.map(|(id, _)| 1 << id.0).sum();
        Quorum { acceptors, phase2: configuration.quorums().phase2() }
    }

    /// Whether the acceptors in the bit set `voters` form a phase-2 quorum.
    fn is_reached_by(self, voters: u64) -> bool {
        (voters & self.acceptors).count_ones() as usize >= self.phase2
    }
}

/// The quorums before and after a membership change. A change chosen in slot `i` takes effect at
/// slot `i + window`.
#[derive(Debug, Clone, Copy)]
pub struct Quorums {
    first: Quorum,
    next: Option<Quorum>,
    window: u64,
}

impl Quorums {
    pub fn new(genesis: &Genesis, next: Option<&Configuration>) -> Quorums {
        let first = Quorum::of(&genesis.configuration);
        Quorums { first, next: next.map(Quorum::of), window: u64::from(genesis.window) }
    }
}

/// The proposals and votes seen so far, with one row per slot and ballot.
#[derive(Default)]
pub struct Votes {
    rows: Vec<Row>,
    /// The ballot and the first slot of each `Prepare`.
    prepares: Vec<(Ballot, Slot)>,
}

struct Row {
    slot: Slot,
    ballot: Ballot,
    /// The acceptors that voted, with one bit for each.
    voters: u64,
    value: Option<Value>,
    /// Whether two different values were proposed for this slot and ballot.
    contradicted: bool,
}

impl Votes {
    fn row(&mut self, slot: Slot, ballot: Ballot) -> &mut Row {
        let existing = self.rows.iter().position(|row| (row.slot, row.ballot) == (slot, ballot));
        let index = existing.unwrap_or_else(|| {
            let (voters, value, contradicted) = (0, None, false);
            self.rows.push(Row { slot, ballot, voters, value, contradicted });
            self.rows.len() - 1
        });
        &mut self.rows[index]
    }

    /// Records a message that was sent.
    pub fn record(&mut self, envelope: &Envelope) {
        match &envelope.message {
            Message::Pledge(Pledge::Accepted { ballot, first, last, .. }) => {
                for slot in first.0..=last.0 {
                    self.row(Slot(slot), *ballot).voters |= 1 << envelope.from.0;
                }
            }
            Message::Statement(Statement::Accept { ballot, first, entries, .. }) => {
                for (slot, entry) in (first.0..).zip(entries) {
                    let row = self.row(Slot(slot), *ballot);
                    match &row.value {
                        Some(value) => row.contradicted |= value != entry,
                        None => row.value = Some(Value::clone(entry)),
                    }
                }
            }
            Message::Statement(Statement::Prepare { ballot, first, .. }) => {
                self.prepares.push((*ballot, *first));
            }
            _ => {}
        }
    }

    /// Returns the first slot that uses the new configuration, if that configuration is chosen.
    pub fn first_slot_after_change(&self, quorums: &Quorums) -> Option<Slot> {
        // A run without a membership change has no such slot.
        quorums.next?;
        let is_change = |row: &&Row| {
            let value = row.value.as_ref();
            value.is_some_and(|value| matches!(value.payload, Payload::Configuration(_)))
        };
        let mut chosen = self.rows.iter().filter(|row| quorums.first.is_reached_by(row.voters));
        chosen.find(is_change).map(|row| Slot(row.slot.0 + quorums.window))
    }

    /// Returns every value that a quorum voted for. If agreement is violated, a slot appears with
    /// several values.
    pub fn chosen(&self, quorums: &Quorums) -> impl Iterator<Item = (Slot, Ballot, &Value)> {
        let (first, changed) =
            (quorums.first, self.first_slot_after_change(quorums).zip(quorums.next));
        let has_quorum = move |row: &&Row| match changed {
            Some((from, next)) if row.slot >= from => next.is_reached_by(row.voters),
            _ => first.is_reached_by(row.voters),
        };
        let rows = self.rows.iter().filter(has_quorum);
        rows.filter_map(|row| Some((row.slot, row.ballot, row.value.as_ref()?)))
    }

    /// Finds a proposal for a slot of the new configuration from a leader that the old
    /// configuration elected.
    pub fn proposal_in_wrong_configuration(&self, quorums: &Quorums) -> Option<(Ballot, Slot)> {
        let from = self.first_slot_after_change(quorums)?;
        let was_elected_earlier = |ballot| {
            self.prepares.iter().any(|(prepared, first)| *prepared == ballot && *first < from)
        };
        let proposals = self.rows.iter().filter(|row| row.value.is_some() && row.slot >= from);
        proposals.map(|row| (row.ballot, row.slot)).find(|(ballot, _)| was_elected_earlier(*ballot))
    }

    /// Whether two values were proposed under one ballot.
    pub fn has_contradiction(&self) -> bool {
        self.rows.iter().any(|row| row.contradicted)
    }

    /// Returns whether a proposer has re-proposed another proposer's command under a higher ballot.
    pub fn has_adopted_value(&self) -> bool {
        let commands = || {
            let is_command = |value: &&Value| matches!(value.payload, Payload::Command(_));
            self.rows
                .iter()
                .filter_map(move |row| Some((row, row.value.as_ref().filter(is_command)?)))
        };
        commands().any(|(low, value)| {
            let proposer = low.ballot.number.proposer();
            commands().any(|(high, later_value)| {
                high.slot == low.slot
                    && high.ballot > low.ballot
                    && high.ballot.number.proposer() != proposer
                    && later_value == value
            })
        })
    }
}

/// Returns the message's ballot if the message is a promise or a vote from `node`.
pub fn pledged_ballot(envelope: &Envelope, node: NodeId) -> Option<Ballot> {
    match &envelope.message {
        Message::Pledge(Pledge::Promise { ballot, .. } | Pledge::Accepted { ballot, .. }) => {
            (envelope.from == node).then_some(*ballot)
        }
        Message::Statement(_) => None,
    }
}
