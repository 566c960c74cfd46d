//! What an old leader left behind does not come back.
//!
//! A leader may die with proposals that only it holds. Later leaders may never use those slots
//! before phase 1 finds the old votes, so the old commands are chosen after newer ones, and long
//! after their clients gave up. From cluster version 4 on an entry names the leader that proposed
//! it first. It is *void* if an earlier slot names a later leader: its command and its stamp change
//! nothing. An entry without a mark is older than all marks.
//!
//! An unsafe recovery ends the order. It takes over votes that may name configurations which no
//! survivor knows, and all later leaders would count as earlier ones.

use super::upkeep::Upkeep;
use crate::paxos::ballot::Slot;
use crate::paxos::proposer::mark::{Leadership, Mark};

/// What the slots so far say about one more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Counts,
    Void,
    /// That depends on slots that the node has not seen.
    Unknown,
}

/// The latest leader that the log has named.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Order {
    latest: Option<Leadership>,
    /// The marks up to this slot are not known.
    unseen: Option<Slot>,
}

impl Order {
    /// As a store keeps it.
    pub(super) fn of(latest: Option<Leadership>) -> Order {
        Order { latest, unseen: None }
    }

    /// For a node that continues from the head of a snapshot, which holds no mark. It knows again
    /// from the first entry whose leader had applied the snapshot's slot.
    pub(crate) fn after_unseen(slot: Slot) -> Order {
        Order { latest: None, unseen: Some(slot) }
    }

    /// None before the first mark.
    pub(crate) fn latest(&self) -> Option<Leadership> {
        self.latest
    }

    /// Takes in the next slot.
    pub(crate) fn judge(&mut self, mark: Option<Mark>, upkeep: Option<Upkeep>) -> Verdict {
        if matches!(upkeep, Some(Upkeep::RevisionJump(_))) {
            *self = Order::default();
        }
        let leadership = mark.map(|mark| mark.leadership);
        if leadership < self.latest && !planted!(OldEntriesCount) {
            return Verdict::Void;
        }
        self.latest = self.latest.max(leadership);
        self.unseen.take_if(|unseen| mark.is_some_and(|mark| mark.applied >= *unseen));
        if self.unseen.is_some() { Verdict::Unknown } else { Verdict::Counts }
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
        use Verdict::{Counts, Void};
        let mut order = Order::default();
        let marks =
            [None, mark(1, 101, 0), mark(1, 202, 0), mark(1, 101, 0), None, mark(1, 202, 0)];
        assert_eq!(
            marks.map(|mark| order.judge(mark, None)),
            [Counts, Counts, Counts, Void, Void, Counts]
        );
    }

    #[test]
    fn the_next_configuration_may_begin_with_a_lower_ballot() {
        let mut order = Order::default();
        let verdicts = [mark(1, 901, 0), mark(2, 4, 0)].map(|mark| order.judge(mark, None));
        assert_eq!(verdicts, [Verdict::Counts; 2]);
    }

    #[test]
    fn a_recovery_may_continue_in_a_lower_configuration_than_a_vote_named() {
        let mut order = Order::default();
        order.judge(mark(3, 901, 0), None);
        order.judge(None, Some(Upkeep::RevisionJump(7)));
        assert_eq!(order.judge(mark(2, 4, 0), None), Verdict::Counts);
    }

    #[test]
    fn after_the_head_of_a_snapshot_a_leader_that_applied_it_ends_the_doubt() {
        use Verdict::{Counts, Unknown, Void};
        let mut order = Order::after_unseen(Slot(50));
        let marks = [mark(1, 101, 49), None, mark(1, 202, 0), mark(1, 202, 50), mark(1, 202, 0)];
        assert_eq!(
            marks.map(|mark| order.judge(mark, None)),
            [Unknown, Void, Unknown, Counts, Counts]
        );
    }
}
