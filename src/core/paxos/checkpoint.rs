//! Checkpoints, which summarize the metadata of deleted log segments.
//!
//! Old log segments are deleted once a snapshot covers their entries. But those segments also
//! contain metadata: the genesis (the cluster's initial state), the promise and the configurations.
//! A [`Checkpoint`] at the start of each later segment repeats this metadata, so that replay can
//! start there.
//!
//! [`Summary`] tracks the records as they are written, so that it can provide an up-to-date
//! checkpoint whenever a new segment begins.

use super::ballot::{Ballot, Slot, VoterGeneration};
use super::configuration::{Configuration, Genesis};
use super::message::{Entry, Payload};
use super::record::Record;
use std::collections::BTreeMap;

/// The metadata that results from replaying all records before a position in the log. It does not
/// include the values of slots, or the acceptor's votes for them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Checkpoint {
    /// The cluster's initial state.
    pub genesis: Genesis,
    /// The random ID that identifies this log in the acceptor's votes, or `None` if the node does
    /// not vote.
    pub generation: Option<VoterGeneration>,
    /// Whether the acceptor is barred from voting because its log was rolled back.
    pub fenced: bool,
    /// The highest promise.
    pub promised: Ballot,
    /// All slots up to and including this slot are chosen.
    pub chosen: Slot,
    /// Slots below this slot are covered by snapshots, and may have been deleted from the log.
    pub truncation_point: Slot,
    /// The configurations that apply to the slots above `chosen`, oldest first. Each is paired with
    /// the first slot to which it applies.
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

/// Appends the configuration `next`, which applies from slot `first` onwards. Does nothing unless
/// `next` [succeeds](Configuration::succeeds) the last configuration in `known`, that is, has a
/// higher number.
pub(super) fn add_chosen(known: &mut Vec<(Slot, Configuration)>, first: Slot, next: Configuration) {
    if known.last().is_none_or(|(_, newest)| next.succeeds(newest)) {
        known.push((first, next));
    }
}

/// Removes the obsolete configurations, which apply only to slots up to and including `chosen`.
pub(super) fn drop_past(configurations: &mut Vec<(Slot, Configuration)>, chosen: Slot) {
    let has_taken_effect = |(first, _): &(Slot, Configuration)| *first <= chosen.next();
    let in_effect =
        configurations.iter().take_while(|governing| has_taken_effect(governing)).count();
    // Keep the last configuration that has taken effect, because it applies to the next slot.
    configurations.drain(..in_effect.saturating_sub(1));
}

/// What `Summary` remembers about a slot above `Checkpoint::chosen`. Such a slot is tracked only if
/// it holds a configuration (a membership change), or if it is known to be chosen while an earlier
/// slot is not.
#[derive(Debug, Clone)]
struct PendingSlot {
    /// The configuration in the slot, or `None` if the slot's chosen value is something else.
    configuration: Option<Configuration>,
    /// Whether the slot's value is known to be chosen, rather than only voted for.
    is_learned: bool,
}

/// Builds a checkpoint incrementally from log records.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    checkpoint: Option<Checkpoint>,
    /// The tracked slots above the checkpoint's chosen prefix.
    open: BTreeMap<Slot, PendingSlot>,
}

impl Summary {
    /// Creates a summary that continues from `checkpoint`.
    pub fn after(checkpoint: Checkpoint) -> Summary {
        Summary { checkpoint: Some(checkpoint), open: BTreeMap::new() }
    }

    /// Returns the checkpoint for the end of the log, or `None` before the genesis record.
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref()
    }

    /// Returns whether the checkpoint is up to date with all configurations in the records so far.
    /// A configuration is added to the checkpoint only when its slot and all earlier slots are
    /// chosen. Until then, the result is false.
    pub fn is_complete(&self) -> bool {
        self.open.values().all(|open| open.configuration.is_none())
    }

    /// Updates the summary with the next record.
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
                    self.track(vote.slot, &vote.entry, false);
                }
            }
            Record::Learned { slot, entry } if *slot > checkpoint.chosen => {
                self.track(*slot, entry, true);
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
                // The new generation is not bound by the old generation's promise.
                checkpoint.promised = Ballot::ZERO;
            }
            Record::Fenced => checkpoint.fenced = true,
        }
    }

    /// Tracks `entry` as the value of a slot above the chosen prefix. A vote never replaces a value
    /// that was learned as chosen.
    #[inline]
    fn track<V>(&mut self, slot: Slot, entry: &Entry<V>, is_learned: bool) {
        if !is_learned && self.open.get(&slot).is_some_and(|open| open.is_learned) {
            return;
        }
        let configuration = match &entry.payload {
            Payload::Configuration(configuration) => Some(configuration.clone()),
            _ => None,
        };
        if configuration.is_some() || is_learned {
            self.open.insert(slot, PendingSlot { configuration, is_learned });
        } else {
            self.open.remove(&slot);
        }
    }

    /// Extends the chosen prefix to `up_to`, and adds the configurations in the newly chosen slots.
    fn choose(&mut self, up_to: Slot) {
        let Some(checkpoint) = &mut self.checkpoint else { return };
        if up_to <= checkpoint.chosen {
            return;
        }
        let still_open = self.open.split_off(&up_to.next());
        let window = u64::from(checkpoint.genesis.window);
        for (slot, open) in std::mem::replace(&mut self.open, still_open) {
            if let Some(configuration) = open.configuration {
                // A configuration takes effect `window` slots after its own slot.
                let first = Slot(slot.0.saturating_add(window));
                add_chosen(&mut checkpoint.configurations, first, configuration);
            }
        }
        checkpoint.chosen = up_to;
        drop_past(&mut checkpoint.configurations, up_to);
    }
}
