//! What a part of the log that is gone said, in one piece.
//!
//! Old parts of a log are deleted once a snapshot holds their entries. What else they said (the
//! genesis, the promise, the configurations) is repeated in a [`Checkpoint`] at the start of later
//! parts, so that a log can be read from there. [`Summary`] follows the log as it is written, and
//! knows the checkpoint for its end.

use super::ballot::{Ballot, Slot, VoterGeneration};
use super::configuration::{Configuration, Genesis};
use super::message::{Entry, Payload};
use super::record::Record;
use std::collections::BTreeMap;

/// Everything that the records before a place in the log amount to, but for values and votes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Checkpoint {
    /// Where the cluster started.
    pub genesis: Genesis,
    /// This life of the log; none for a node that does not vote.
    pub generation: Option<VoterGeneration>,
    /// Whether that voter may vote no more.
    pub fenced: bool,
    /// The highest promise.
    pub promised: Ballot,
    /// Everything up to here is chosen.
    pub chosen: Slot,
    /// Slots below may be gone; snapshots hold them.
    pub truncation_point: Slot,
    /// The configurations that govern slots above `chosen`, each with the first slot that it
    /// governs, in order.
    pub configurations: Vec<(Slot, Configuration)>,
}

impl Checkpoint {
    fn begin(genesis: &Genesis, generation: Option<VoterGeneration>) -> Checkpoint {
        Checkpoint {
            genesis: genesis.clone(),
            generation,
            fenced: false,
            promised: Ballot::ZERO,
            chosen: Slot(0),
            truncation_point: Slot(1),
            configurations: vec![(Slot(1), genesis.configuration.clone())],
        }
    }
}

/// Adds a configuration that governs from `first` on, if it [succeeds](Configuration::succeeds).
pub(super) fn add_chosen(known: &mut Vec<(Slot, Configuration)>, first: Slot, next: Configuration) {
    if known.last().is_none_or(|(_, newest)| next.succeeds(newest)) {
        known.push((first, next));
    }
}

/// Leaves out the configurations that govern nothing above `chosen` any more.
pub(super) fn drop_past(configurations: &mut Vec<(Slot, Configuration)>, chosen: Slot) {
    let is_past = |(first, _): &(Slot, Configuration)| *first <= chosen.next();
    let past = configurations.iter().take_while(|governing| is_past(governing)).count();
    // The last of them governs what comes next.
    configurations.drain(..past.saturating_sub(1));
}

/// A slot above the chosen prefix that may change the members.
#[derive(Debug, Clone)]
struct Open {
    /// None if the slot holds something else, which was learned and stays.
    configuration: Option<Configuration>,
    is_learned: bool,
}

/// Sums up records into a checkpoint.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    checkpoint: Option<Checkpoint>,
    open: BTreeMap<Slot, Open>,
}

impl Summary {
    /// As after the records that a checkpoint stands for.
    pub fn after(checkpoint: Checkpoint) -> Summary {
        Summary { checkpoint: Some(checkpoint), open: BTreeMap::new() }
    }

    /// The checkpoint for the log's end; none before the genesis.
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref()
    }

    /// Whether the checkpoint says all that the records say of the members. It does not while a
    /// record holds a configuration for a slot that is not known to be chosen.
    pub fn is_complete(&self) -> bool {
        self.open.values().all(|open| open.configuration.is_none())
    }

    /// Takes in the next record.
    pub fn note<V>(&mut self, record: &Record<V>) {
        if let Record::Genesis { genesis, generation } = record {
            self.checkpoint = Some(Checkpoint::begin(genesis, *generation));
            return;
        }
        let Some(checkpoint) = &mut self.checkpoint else { return };
        match record {
            Record::Genesis { .. } => {}
            Record::Promised(_) if planted!(PromiseNotInCheckpoint) => {}
            Record::Promised(ballot) => checkpoint.promised = checkpoint.promised.max(*ballot),
            Record::Accepted(vote) => {
                checkpoint.promised = checkpoint.promised.max(vote.ballot);
                if vote.slot > checkpoint.chosen {
                    self.hold(vote.slot, &vote.entry, false);
                }
            }
            Record::Learned { slot, entry } if *slot > checkpoint.chosen => {
                self.hold(*slot, entry, true);
            }
            Record::Learned { .. } => {}
            Record::Chosen(up_to) => self.choose(*up_to),
            Record::TruncationPoint(slot) => {
                checkpoint.truncation_point = checkpoint.truncation_point.max(*slot);
            }
            Record::Installed(point) => {
                checkpoint.chosen = point.slot;
                checkpoint.truncation_point = point.slot.next();
                checkpoint.configurations.clone_from(&point.configurations);
                self.open = self.open.split_off(&point.slot.next());
            }
            Record::Voter(generation) => {
                (checkpoint.generation, checkpoint.fenced) = (Some(*generation), false);
                checkpoint.promised = Ballot::ZERO;
            }
            Record::Fenced => checkpoint.fenced = true,
        }
    }

    /// A slot above the chosen prefix holds this now, unless it holds what was learned.
    fn hold<V>(&mut self, slot: Slot, entry: &Entry<V>, is_learned: bool) {
        if !is_learned && self.open.get(&slot).is_some_and(|open| open.is_learned) {
            return;
        }
        let configuration = match &entry.payload {
            Payload::Configuration(configuration) => Some(configuration.clone()),
            _ => None,
        };
        if configuration.is_some() || is_learned {
            self.open.insert(slot, Open { configuration, is_learned });
        } else {
            self.open.remove(&slot);
        }
    }

    fn choose(&mut self, up_to: Slot) {
        let Some(checkpoint) = &mut self.checkpoint else { return };
        if up_to <= checkpoint.chosen {
            return;
        }
        let left = self.open.split_off(&up_to.next());
        let window = u64::from(checkpoint.genesis.window);
        for (slot, open) in std::mem::replace(&mut self.open, left) {
            if let Some(configuration) = open.configuration {
                let first = Slot(slot.0.saturating_add(window));
                add_chosen(&mut checkpoint.configurations, first, configuration);
            }
        }
        checkpoint.chosen = up_to;
        drop_past(&mut checkpoint.configurations, up_to);
    }
}
