//! What an acceptor and a learner must remember across a crash, and how memory is rebuilt from it.
//!
//! The log is a sequence of [`Record`]s. Reading it from the start through [`Recovered::replay`]
//! gives the state that the writer held when the last record was appended. Replay never guesses: a
//! record that contradicts what came before it is an error, for no other program writes this log.

use super::ballot::{Ballot, Slot, VoterGeneration};
use super::checkpoint::{Checkpoint, add_chosen, drop_past};
use super::configuration::{Configuration, Genesis};
use super::message::{Entry, Payload, Vote};
use super::snapshot::SnapshotPoint;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Position in the log of records: how many were appended before. Not a [`Slot`]: one slot may have
/// several records, and a promise has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct LogPosition(pub u64);

/// One durable fact.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record<V> {
    /// The first record of every log: where the cluster starts, and which voter this log is.
    Genesis {
        /// Where the cluster starts.
        genesis: Genesis,
        /// This life of the log; none for a node that does not vote.
        generation: Option<VoterGeneration>,
    },
    /// No proposal below this ballot will be accepted any more.
    Promised(Ballot),
    /// A value was accepted; raises the promise to the vote's ballot as well.
    Accepted(Vote<V>),
    /// A value that is chosen, learned from a peer rather than accepted.
    Learned {
        /// Where.
        slot: Slot,
        /// What.
        entry: Arc<Entry<V>>,
    },
    /// Each slot up to here is chosen, and the newest record of each holds the chosen value.
    Chosen(Slot),
    /// Slots below this one are dropped; snapshots hold them.
    TruncationPoint(Slot),
    /// A snapshot of a peer was installed: everything up to its slot is chosen, and the log holds
    /// nothing of that.
    Installed(SnapshotPoint),
    /// From here on this log is the memory of another voter: one that never pledged anything.
    Voter(VoterGeneration),
    /// This log turned out to be behind what its acceptor was seen to pledge: no promise and no
    /// vote is given from it any more.
    Fenced,
}

/// What a node knows after reading its log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Recovered<V> {
    /// Where the cluster starts, if this log ever did.
    pub genesis: Option<Genesis>,
    /// Which voter this log is, if any.
    pub generation: Option<VoterGeneration>,
    /// Whether that voter may vote no more.
    pub fenced: bool,
    /// The highest promise.
    pub promised: Ballot,
    /// Everything up to here is chosen.
    pub chosen: Slot,
    /// Slots below may be gone; snapshots hold them.
    pub truncation_point: Slot,
    /// Whether the log's beginning is gone.
    pub is_cut: bool,
    /// The last chosen slot of which the log does not hold the value; see [`Recovered::check`].
    pub missing: Option<Slot>,
    /// Accepted values of slots not known chosen.
    pub votes: BTreeMap<Slot, Vote<V>>,
    /// The configurations that govern slots above the chosen prefix, each with the first slot that
    /// it governs, in order.
    pub configurations: Vec<(Slot, Configuration)>,
    /// Values learned out of order, above the chosen prefix.
    pub learned: BTreeMap<Slot, Arc<Entry<V>>>,
    /// Where the next record goes.
    pub end: LogPosition,
}

/// A log that says two things at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplayError {
    /// A record came before the genesis.
    NoGenesis(LogPosition),
    /// A second genesis.
    GenesisTwice(LogPosition),
    /// A vote below the promise that was already given.
    VoteBelowPromise(LogPosition),
    /// The chosen prefix covers a slot of which neither the log nor a snapshot holds the value.
    ChosenWithoutValue(LogPosition, Slot),
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplayError::NoGenesis(at) => write!(f, "record {} comes before the genesis", at.0),
            ReplayError::GenesisTwice(at) => write!(f, "record {} is a second genesis", at.0),
            ReplayError::VoteBelowPromise(at) => {
                write!(f, "record {} accepts below a promise given earlier", at.0)
            }
            ReplayError::ChosenWithoutValue(at, slot) => {
                write!(f, "record {} says slot {slot} is chosen, but its value is missing", at.0)
            }
        }
    }
}

impl std::error::Error for ReplayError {}

impl<V> Default for Recovered<V> {
    fn default() -> Self {
        Recovered {
            genesis: None,
            generation: None,
            fenced: false,
            promised: Ballot::ZERO,
            chosen: Slot(0),
            truncation_point: Slot(1),
            is_cut: false,
            missing: None,
            configurations: Vec::new(),
            votes: BTreeMap::new(),
            learned: BTreeMap::new(),
            end: LogPosition(0),
        }
    }
}

impl<V> Recovered<V> {
    /// What is known before the first record after a checkpoint, whose position is `end`.
    pub fn after(checkpoint: Checkpoint, end: LogPosition) -> Recovered<V> {
        let Checkpoint { genesis, generation, fenced, promised, chosen, .. } = checkpoint;
        Recovered {
            genesis: Some(genesis),
            generation,
            fenced,
            promised,
            chosen,
            truncation_point: checkpoint.truncation_point,
            configurations: checkpoint.configurations,
            is_cut: true,
            end,
            ..Recovered::default()
        }
    }

    /// The newest configuration that is known to be chosen; none if the log never began.
    pub fn members(&self) -> Option<&Configuration> {
        self.configurations.last().map(|(_, newest)| newest)
    }

    /// The slot at which that configuration was chosen; none if it is that of the genesis.
    pub fn members_since(&self) -> Option<Slot> {
        let (first, newest) = self.configurations.last()?;
        let genesis = self.genesis.as_ref()?;
        let is_later = newest.number > genesis.configuration.number;
        is_later.then(|| Slot(first.0 - u64::from(genesis.window)))
    }
}

impl<V: Clone> Recovered<V> {
    /// Checks what can be said only after the last record: no chosen value is missing but those
    /// that a snapshot holds.
    ///
    /// # Errors
    /// When there is one; the log is damaged.
    pub fn check(&self) -> Result<(), ReplayError> {
        match self.missing.filter(|slot| *slot >= self.truncation_point) {
            Some(slot) => Err(ReplayError::ChosenWithoutValue(self.end, slot)),
            None => Ok(()),
        }
    }

    fn choose(&mut self, slot: Slot, entry: &Entry<V>) {
        if let Payload::Configuration(configuration) = &entry.payload {
            let window = self.genesis.as_ref().map_or(0, |genesis| u64::from(genesis.window));
            let first = Slot(slot.0.saturating_add(window));
            add_chosen(&mut self.configurations, first, configuration.clone());
        }
    }

    /// Takes in the next record of the log. Entries that are chosen leave memory here: they are
    /// read from the log again, in order, to be applied.
    ///
    /// # Errors
    /// When the record contradicts those before it; the log is damaged or was written by a faulty
    /// program.
    pub fn replay(&mut self, record: Record<V>) -> Result<(), ReplayError> {
        let at = self.end;
        match record {
            Record::Genesis { genesis, generation } => {
                if self.genesis.is_some() {
                    return Err(ReplayError::GenesisTwice(at));
                }
                self.configurations = vec![(Slot(1), genesis.configuration.clone())];
                self.genesis = Some(genesis);
                self.generation = generation;
            }
            _ if self.genesis.is_none() => return Err(ReplayError::NoGenesis(at)),
            Record::Promised(ballot) => self.promised = self.promised.max(ballot),
            Record::Accepted(vote) => {
                if vote.ballot < self.promised {
                    return Err(ReplayError::VoteBelowPromise(at));
                }
                self.promised = vote.ballot;
                if vote.slot > self.chosen {
                    self.votes.insert(vote.slot, vote);
                }
            }
            Record::Learned { slot, entry } => {
                if slot > self.chosen {
                    self.learned.insert(slot, entry);
                }
            }
            Record::Chosen(up_to) => {
                let mut slot = self.chosen.next();
                while slot <= up_to {
                    let vote = self.votes.remove(&slot).map(|vote| vote.entry);
                    match self.learned.remove(&slot).or(vote) {
                        Some(entry) => self.choose(slot, &entry),
                        // A later record may say that a snapshot holds it.
                        None if self.is_cut => self.missing = Some(slot),
                        None => return Err(ReplayError::ChosenWithoutValue(at, slot)),
                    }
                    slot = slot.next();
                }
                self.chosen = self.chosen.max(up_to);
                drop_past(&mut self.configurations, self.chosen);
            }
            Record::TruncationPoint(slot) => {
                self.truncation_point = self.truncation_point.max(slot)
            }
            Record::Installed(point) => {
                self.votes = self.votes.split_off(&point.slot.next());
                self.learned = self.learned.split_off(&point.slot.next());
                self.chosen = point.slot;
                self.truncation_point = point.slot.next();
                self.configurations = point.configurations;
            }
            Record::Voter(generation) => {
                (self.generation, self.fenced) = (Some(generation), false);
                // Those were another voter's, and this one may vote below them.
                (self.promised, self.votes) = (Ballot::ZERO, BTreeMap::new());
            }
            Record::Fenced => self.fenced = true,
        }
        self.end = LogPosition(at.0 + 1);
        Ok(())
    }
}
