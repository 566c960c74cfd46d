//! The log records of an acceptor and a learner, and how their state is recovered after a crash.
//!
//! The log is a sequence of [`Record`]s. Passing them in order to [`Recovered::replay`] restores
//! the state that the node had when it appended the last record.
//!
//! The node is the only writer of its log, so a record can contradict earlier records only because
//! of damage or a bug. Replay then fails, and does not try to repair the log.

use super::ballot::{Ballot, Slot, VoterGeneration};
use super::checkpoint::{Checkpoint, add_chosen, drop_past};
use super::configuration::{Configuration, Genesis};
use super::message::{Entry, Payload, Vote};
use super::snapshot::SnapshotPoint;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A position in the log, counted in records. It differs from a [`Slot`]: one slot may have several
/// records, and a promise record belongs to no slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct LogPosition(pub u64);

/// A record in the write-ahead log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Record<V> {
    /// The first record of every log.
    Genesis {
        /// The cluster's initial state.
        genesis: Genesis,
        /// The random ID that identifies this log in the acceptor's votes, or `None` if the node
        /// does not vote.
        generation: Option<VoterGeneration>,
    },
    /// No proposal below this ballot will be accepted any more.
    Promised(Ballot),
    /// A value was accepted. This also raises the promise to the vote's ballot.
    Accepted(Vote<V>),
    /// A chosen value that this node learned from a peer without voting for it.
    Learned {
        /// The slot of the value.
        slot: Slot,
        /// The chosen value.
        entry: Arc<Entry<V>>,
    },
    /// All slots up to and including this slot are chosen. The chosen value of each slot is in the
    /// slot's `Learned` record if there is one, and otherwise in its newest `Accepted` record.
    Chosen(Slot),
    /// The slots below this slot are dropped from the log, because snapshots cover them.
    TruncationPoint(Slot),
    /// A peer's snapshot was installed. All slots that it covers are chosen, and are not in the
    /// log.
    Installed(SnapshotPoint),
    /// Starts a new voter generation: the acceptor has a new ID, and no earlier promises or votes.
    Voter(VoterGeneration),
    /// The log was found to have been rolled back: it lacks a promise or vote that a peer has
    /// received from this acceptor. The acceptor stops promising and voting.
    Fenced,
}

/// The state that a node recovers by replaying its log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Recovered<V> {
    /// The cluster's initial state, or `None` if the log was never initialized.
    pub genesis: Option<Genesis>,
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
    /// Whether the start of the log has been deleted, so that replay began at a checkpoint.
    pub is_cut: bool,
    /// The last chosen slot whose value is missing from the log. See [`Recovered::check`].
    pub missing: Option<Slot>,
    /// The votes for slots that are not known to be chosen.
    pub votes: BTreeMap<Slot, Vote<V>>,
    /// The configurations that apply to the slots above `chosen`, oldest first. Each is paired with
    /// the first slot to which it applies.
    pub configurations: Vec<(Slot, Configuration)>,
    /// Values learned out of order, above the chosen prefix.
    pub learned: BTreeMap<Slot, Arc<Entry<V>>>,
    /// The position of the next record.
    pub end: LogPosition,
}

/// An inconsistency found while replaying a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplayError {
    /// A record came before the genesis.
    NoGenesis(LogPosition),
    /// The log has a second genesis record.
    GenesisTwice(LogPosition),
    /// A vote has a lower ballot than an earlier promise.
    VoteBelowPromise(LogPosition),
    /// The value of a chosen slot is neither in the log nor in a snapshot.
    ChosenWithoutValue(LogPosition, Slot),
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplayError::NoGenesis(at) => write!(f, "record {} comes before the genesis", at.0),
            ReplayError::GenesisTwice(at) => write!(f, "record {} is a second genesis", at.0),
            ReplayError::VoteBelowPromise(at) => {
                write!(f, "record {} accepts a ballot below an earlier promise", at.0)
            }
            ReplayError::ChosenWithoutValue(at, slot) => {
                write!(f, "record {} marks slot {slot} as chosen, but its value is missing", at.0)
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
    /// Returns the state at `checkpoint`. `end` is the position of the first record after it.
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

    /// Returns the newest chosen configuration, or `None` if the log was never initialized.
    pub fn members(&self) -> Option<&Configuration> {
        self.configurations.last().map(|(_, newest)| newest)
    }

    /// Returns the slot at which the newest configuration was chosen, or `None` for the initial
    /// configuration.
    pub fn members_since(&self) -> Option<Slot> {
        let (first, newest) = self.configurations.last()?;
        let genesis = self.genesis.as_ref()?;
        let is_later = newest.number > genesis.configuration.number;
        is_later.then(|| Slot(first.0 - u64::from(genesis.window)))
    }
}

impl<V: Clone> Recovered<V> {
    /// Checks that a snapshot covers every chosen value that is missing from the log. Call this
    /// after replaying the last record.
    ///
    /// # Errors
    /// Fails if a value is missing from both, which means that the log is damaged.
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

    /// Replays the next record. Chosen entries are not kept in memory; the node reads them from the
    /// log again, in order, to apply them.
    ///
    /// # Errors
    /// Fails if the record contradicts earlier records, which indicates a damaged log or a bug.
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
                        // The value may have been in the deleted part of the log. This is harmless
                        // if a later record shows that a snapshot covers the slot, so leave the
                        // decision to `check`.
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
                self.generation = Some(generation);
                self.fenced = false;
                // The new generation is not bound by the old generation's promise and votes.
                self.promised = Ballot::ZERO;
                self.votes = BTreeMap::new();
            }
            Record::Fenced => self.fenced = true,
        }
        self.end = LogPosition(at.0 + 1);
        Ok(())
    }
}
