//! Prevents an old leader's leftover proposals from taking effect late.
//!
//! A leader may crash with proposals that only its own log contains. Their slots can stay unused
//! while later leaders fill lower slots. Once the old leader is back, phase 1 of an election can
//! find these proposals and get them chosen. They would then be applied after newer commands, long
//! after their clients have given up.
//!
//! At cluster version 4 and later, each entry therefore has a *mark* with the term of the leader
//! that originally proposed it. A *term* is a configuration number and a ballot, compared in that
//! order. An entry is *void* if an earlier slot holds an entry with a higher term. The command and
//! the timestamp of a void entry are ignored. An unmarked entry counts as older than any marked
//! entry.
//!
//! When an operator forces a recovery from quorum loss, the highest term seen so far is forgotten.
//! For example, the log may contain an entry from configuration 3, while the recovered cluster
//! continues in configuration 2. All new entries would otherwise have a lower term, and be void.

use super::upkeep::Upkeep;
use crate::paxos::ballot::Slot;
use crate::paxos::proposer::mark::{Leadership, Mark};

/// Whether an entry takes effect, given the entries before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryValidity {
    Valid,
    Void,
    /// The result depends on slots that this node has not seen.
    Unknown,
}

/// Tracks the latest leader term that has appeared in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TermTracker {
    latest: Option<Leadership>,
    /// Set if this node skipped the log up to this slot. The skipped entries may have a higher term
    /// than `latest`.
    unseen: Option<Slot>,
}

impl TermTracker {
    /// Restores the tracker from the term saved in the store.
    pub(super) fn of(latest: Option<Leadership>) -> TermTracker {
        TermTracker { latest, unseen: None }
    }

    /// Creates the tracker for a node that skipped the log up to `slot` without receiving the
    /// store's data. Such a node does not know the highest term in the skipped entries.
    ///
    /// It learns the latest term from the first entry whose mark shows that the proposing leader
    /// had already applied `slot`. That leader's term is at least as high as the term of any
    /// skipped entry.
    pub fn after_unseen(slot: Slot) -> TermTracker {
        TermTracker { latest: None, unseen: Some(slot) }
    }

    /// Returns the latest term, or `None` before the first marked entry.
    pub fn latest(&self) -> Option<Leadership> {
        self.latest
    }

    /// Records the next entry, and returns whether it takes effect.
    pub fn observe(&mut self, mark: Option<Mark>, upkeep: Option<Upkeep>) -> EntryValidity {
        // A `RevisionJump` entry follows a recovery from quorum loss, so forget the highest term.
        if matches!(upkeep, Some(Upkeep::RevisionJump(_))) {
            *self = TermTracker::default();
        }
        let leadership = mark.map(|mark| mark.leadership);
        if leadership < self.latest && !planted!(OldEntriesCount) {
            return EntryValidity::Void;
        }
        self.latest = self.latest.max(leadership);
        // The latest term is known again once a leader has applied all of the skipped entries.
        self.unseen.take_if(|unseen| mark.is_some_and(|mark| mark.applied >= *unseen));
        if self.unseen.is_some() { EntryValidity::Unknown } else { EntryValidity::Valid }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Ballot, Incarnation, ProposalNumber};
    use crate::paxos::configuration::ConfigurationNumber;

    fn mark(configuration: u64, number: u64, applied: u64) -> Option<Mark> {
        let ballot =
            Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(1) };
        let leadership = Leadership { configuration: ConfigurationNumber(configuration), ballot };
        Some(Mark { leadership, applied: Slot(applied) })
    }

    #[test]
    fn entries_of_earlier_leaders_are_void_behind_a_later_one() {
        use EntryValidity::{Valid, Void};
        let mut order = TermTracker::default();
        let marks =
            [None, mark(1, 101, 0), mark(1, 202, 0), mark(1, 101, 0), None, mark(1, 202, 0)];
        assert_eq!(
            marks.map(|mark| order.observe(mark, None)),
            [Valid, Valid, Valid, Void, Void, Valid]
        );
    }

    #[test]
    fn the_next_configuration_may_begin_with_a_lower_ballot() {
        let mut order = TermTracker::default();
        let results = [mark(1, 901, 0), mark(2, 4, 0)].map(|mark| order.observe(mark, None));
        assert_eq!(results, [EntryValidity::Valid; 2]);
    }

    #[test]
    fn a_recovery_may_continue_in_a_lower_configuration_than_a_vote_named() {
        let mut order = TermTracker::default();
        order.observe(mark(3, 901, 0), None);
        order.observe(None, Some(Upkeep::RevisionJump(7)));
        assert_eq!(order.observe(mark(2, 4, 0), None), EntryValidity::Valid);
    }

    #[test]
    fn validity_is_unknown_until_a_leader_has_applied_the_snapshot() {
        use EntryValidity::{Unknown, Valid, Void};
        let mut order = TermTracker::after_unseen(Slot(50));
        let marks = [mark(1, 101, 49), None, mark(1, 202, 0), mark(1, 202, 50), mark(1, 202, 0)];
        assert_eq!(
            marks.map(|mark| order.observe(mark, None)),
            [Unknown, Void, Unknown, Valid, Valid]
        );
    }
}
