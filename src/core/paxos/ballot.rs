//! The numbers that identify nodes and order proposals and slots.
//!
//! A [`Ballot`] is a pair of a proposal number and an incarnation. The proposal number is
//! `counter × 100 + proposer id`, and the incarnation is a random number generated at process
//! start.
//!
//! "Paxos Made Simple" §2.2 requires only that proposers choose their ballots from disjoint sets. A
//! proposer would normally have to save its ballot to disk before sending `Prepare`, so as not to
//! reuse the ballot after a restart. The incarnation makes that write unnecessary, because a
//! restarted process has a different incarnation. It also keeps ballots unique if a proposer is
//! cloned, or if two proposers accidentally have the same ID.
//!
//! The trade-off is that a ballot takes 16 bytes instead of 8. Two clones of a proposer cannot
//! corrupt the log, but they compete for leadership until an operator intervenes.

use std::fmt;

/// The permanent ID of a node. It is never reused, even after the node is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

/// The random ID of a cluster, generated when the cluster is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterId(pub u128);

/// A position in the replicated log. Slot 0 stands for the initial state, and entries start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Slot(pub u64);

/// Replicated time, in nanoseconds since the cluster was created. It is unrelated to calendar time.
///
/// Log entries carry this time as a timestamp, where zero means that the entry has none. A node's
/// current replicated time is the highest timestamp among the entries that it has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct ClusterTime(pub u64);

/// A random ID of an acceptor's log. A vote counts towards a quorum only if it carries the
/// generation that the configuration lists for the acceptor.
///
/// A node that loses its disk has forgotten its earlier votes, and might contradict them. Its new
/// log has a new generation, so its votes are ignored until a configuration lists that generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct VoterGeneration(pub u64);

/// A random ID that changes each time the process starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Incarnation(pub u64);

/// The number of possible proposer IDs, which range from 0 to 99.
pub const PROPOSERS_PER_COUNTER: u64 = 100;

/// How far a ballot's counter may exceed the highest counter seen so far. Higher ballots are
/// rejected before they are stored. Otherwise, one corrupt or malicious frame could exhaust the
/// counter and prevent all future elections.
pub const COUNTER_JUMP_MAX: u64 = 1 << 32;

/// The part of a proposal number that identifies the proposer. It ranges from 0 to 99, and is
/// unique among the current members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProposerId(u8);

/// The reason why a proposal number cannot be built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BallotError {
    /// A proposer id above 99.
    ProposerId(u64),
    /// `counter × 100 + id` does not fit in 64 bits.
    Exhausted,
}

impl fmt::Display for BallotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BallotError::ProposerId(id) => {
                write!(f, "proposer id {id} is out of range; use 0 to 99, unique among the members")
            }
            BallotError::Exhausted => {
                write!(
                    f,
                    "the proposal counter overflowed 64 bits; the cluster needs a new genesis"
                )
            }
        }
    }
}

impl std::error::Error for BallotError {}

impl ProposerId {
    /// Creates a proposer ID. Fails if `id` is above 99.
    pub fn new(id: u64) -> Result<ProposerId, BallotError> {
        match u8::try_from(id) {
            Ok(small) if id < PROPOSERS_PER_COUNTER => Ok(ProposerId(small)),
            _ => Err(BallotError::ProposerId(id)),
        }
    }

    /// Returns the ID as an integer.
    pub fn value(self) -> u8 {
        self.0
    }
}

/// A proposal number, computed as `counter × 100 + proposer id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct ProposalNumber(u64);

impl ProposalNumber {
    /// Wraps a number from a peer or from disk. Every `u64` is a valid proposal number.
    pub fn from_raw(raw: u64) -> ProposalNumber {
        ProposalNumber(raw)
    }

    /// Returns the proposal number as an integer.
    pub fn value(self) -> u64 {
        self.0
    }

    /// Returns the counter, which takes precedence over the proposer ID in comparisons.
    pub fn counter(self) -> u64 {
        self.0 / PROPOSERS_PER_COUNTER
    }

    /// Returns the ID of the proposer that owns this number.
    pub fn proposer(self) -> ProposerId {
        ProposerId((self.0 % PROPOSERS_PER_COUNTER) as u8)
    }

    /// Returns the smallest number above `self` that belongs to `proposer`.
    ///
    /// # Errors
    /// Returns [`BallotError::Exhausted`] if the number would not fit in 64 bits.
    pub fn next_for(self, proposer: ProposerId) -> Result<ProposalNumber, BallotError> {
        let same_counter = (self.counter().checked_mul(PROPOSERS_PER_COUNTER))
            .and_then(|base| base.checked_add(u64::from(proposer.0)))
            .ok_or(BallotError::Exhausted)?;
        if same_counter > self.0 {
            return Ok(ProposalNumber(same_counter));
        }
        same_counter
            .checked_add(PROPOSERS_PER_COUNTER)
            .map(ProposalNumber)
            .ok_or(BallotError::Exhausted)
    }
}

/// A proposal number made unique by the incarnation of the process that issued it. Ordered by
/// number, then incarnation. [`Ballot::ZERO`] is below every ballot that is ever issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Ballot {
    /// The proposal number, which combines a counter and the proposer's ID.
    pub number: ProposalNumber,
    /// The incarnation of the proposer's process.
    pub incarnation: Incarnation,
}

impl Ballot {
    /// The initial ballot of an acceptor that has not promised anything.
    pub const ZERO: Ballot = Ballot { number: ProposalNumber(0), incarnation: Incarnation(0) };

    /// Returns whether this ballot's counter is at most [`COUNTER_JUMP_MAX`] above that of `seen`.
    pub fn is_plausible_after(self, seen: Ballot) -> bool {
        self.number.counter() <= seen.number.counter().saturating_add(COUNTER_JUMP_MAX)
    }
}

impl Slot {
    /// Returns the next slot.
    ///
    /// # Panics
    /// Panics after 2⁶⁴ entries, which takes half a million years at a million writes per second.
    #[inline]
    pub fn next(self) -> Slot {
        Slot(self.0.checked_add(1).expect("slots are 64 bits wide"))
    }

    /// Returns the previous slot, saturating at slot 0.
    pub fn previous(self) -> Slot {
        Slot(self.0.saturating_sub(1))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for ProposalNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(raw: u64) -> ProposalNumber {
        ProposalNumber::from_raw(raw)
    }

    #[test]
    fn next_number_is_the_smallest_own_one_above() {
        let seven = ProposerId::new(7).unwrap();
        assert_eq!(number(0).next_for(seven), Ok(number(7)));
        assert_eq!(number(7).next_for(seven), Ok(number(107)));
        assert_eq!(number(100).next_for(seven), Ok(number(107)));
        assert_eq!(number(199).next_for(seven), Ok(number(207)));
        assert_eq!(number(0).next_for(ProposerId::new(0).unwrap()), Ok(number(100)));
    }

    #[test]
    fn numbers_end_without_wrapping() {
        let id = ProposerId::new(50).unwrap();
        assert_eq!(number(u64::MAX).next_for(id), Err(BallotError::Exhausted));
    }

    #[test]
    fn a_proposer_id_above_99_is_refused() {
        assert_eq!(ProposerId::new(100), Err(BallotError::ProposerId(100)));
        assert!(ProposerId::new(99).is_ok());
    }

    #[test]
    fn incarnation_breaks_ties_of_equal_numbers() {
        let low = Ballot { number: number(101), incarnation: Incarnation(1) };
        let high = Ballot { number: number(101), incarnation: Incarnation(2) };
        let above = Ballot { number: number(102), incarnation: Incarnation(0) };
        assert!(low < high && high < above && Ballot::ZERO < low);
    }

    #[test]
    fn a_counter_far_above_what_was_seen_is_implausible() {
        let far = Ballot { number: number(u64::MAX), incarnation: Incarnation(0) };
        assert!(!far.is_plausible_after(Ballot::ZERO));
        let near = Ballot { number: number(COUNTER_JUMP_MAX * 100), incarnation: Incarnation(0) };
        assert!(near.is_plausible_after(Ballot::ZERO));
    }
}
