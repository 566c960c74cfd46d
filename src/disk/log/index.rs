//! Where the value of each slot is.
//!
//! A slot may have several records, and which of them holds the chosen value is a matter of three
//! rules, the same for every implementation of the log:
//!
//! * an acceptance replaces an earlier acceptance of its slot, for its ballot is not lower;
//! * a learned value is the chosen one, and an acceptance that comes later does not replace it: it
//!   may be that of an old leader under a ballot below the one that chose;
//! * what is within the chosen prefix stays as it is, for the same reason.
//!
//! The cost is eight bytes of memory for each slot that no snapshot holds, which makes a read one
//! seek.

use crate::paxos::ballot::Slot;
use crate::paxos::message::Entry;
use crate::paxos::record::Record;
use crate::paxos::slot_map::SlotMap;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maps slots to locations. The owner chooses the type of a location.
#[derive(Debug, Clone)]
pub(crate) struct SlotIndex<P> {
    /// Slots below this one are dropped; snapshots hold them.
    first: Slot,
    /// Locations of the slots from `first` to the end of the chosen prefix.
    chosen: VecDeque<P>,
    /// Locations of the slots above the chosen prefix.
    open: SlotMap<Open<P>>,
}

#[derive(Debug, Clone)]
struct Open<P> {
    place: P,
    learned: bool,
}

impl<P: Clone> SlotIndex<P> {
    /// The index of a log that continues from a snapshot up to `chosen`; slot 0 for a new log.
    pub(crate) fn after(chosen: Slot) -> SlotIndex<P> {
        SlotIndex { first: chosen.next(), chosen: VecDeque::new(), open: SlotMap::new() }
    }

    /// The first slot whose location is kept once it is chosen.
    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    /// The end of the chosen prefix.
    pub(crate) fn chosen(&self) -> Slot {
        Slot(self.first.previous().0 + self.chosen.len() as u64)
    }

    /// Drops the slots below `first`, which are chosen and which snapshots hold.
    pub(super) fn drop_below(&mut self, first: Slot) {
        if first <= self.first {
            return;
        }
        let dropped = usize::try_from(first.0 - self.first.0).unwrap_or(usize::MAX);
        self.chosen.drain(..dropped.min(self.chosen.len()));
        // Shrink to twice the remaining size, or one long history would cost memory for ever.
        self.chosen.shrink_to(2 * self.chosen.len());
        self.open.drop_below(first);
        self.first = first;
    }

    /// Indexes a record. `place` gives the location of its value, if it carries one that counts.
    ///
    /// # Panics
    /// When it calls a slot chosen whose value was never recorded. Replay returns an error for such
    /// a log; appending such a record is a fault of the core.
    pub(crate) fn note(
        &mut self,
        record: &Record<Bytes>,
        place: impl FnOnce(&Arc<Entry<Bytes>>) -> P,
    ) {
        match record {
            Record::Accepted(vote) if vote.slot > self.chosen() => {
                let learned = self.open.get(vote.slot).is_some_and(|open| open.learned);
                if !learned {
                    let place = place(&vote.entry);
                    self.open.insert(vote.slot, Open { place, learned: false });
                }
            }
            Record::Learned { slot, entry } if *slot > self.chosen() => {
                let place = place(entry);
                self.open.insert(*slot, Open { place, learned: true });
            }
            Record::Chosen(up_to) => {
                while self.chosen() < *up_to {
                    let slot = self.chosen().next();
                    let open = self.open.remove(slot);
                    let open = open.unwrap_or_else(|| {
                        panic!("slot {slot} was recorded as chosen before its value was")
                    });
                    self.chosen.push_back(open.place);
                }
            }
            Record::TruncationPoint(first) => self.drop_below(*first),
            Record::Installed(point) => self.drop_below(point.slot.next()),
            Record::Accepted(_)
            | Record::Learned { .. }
            | Record::Genesis { .. }
            | Record::Promised(_)
            | Record::Voter(_)
            | Record::Fenced => {}
        }
    }

    /// Where the chosen value of a slot within the chosen prefix is, unless it was dropped.
    pub(super) fn get_chosen(&self, slot: Slot) -> Option<&P> {
        self.chosen.get(self.offset(slot)?)
    }

    fn offset(&self, slot: Slot) -> Option<usize> {
        usize::try_from(slot.0.checked_sub(self.first.0)?).ok()
    }

    /// The location of a slot's newest value, chosen or not, to be replaced when the value moves.
    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut P> {
        if slot > self.chosen() {
            return self.open.get_mut(slot).map(|open| &mut open.place);
        }
        let offset = self.offset(slot)?;
        self.chosen.get_mut(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Ballot, Incarnation, ProposalNumber};
    use crate::paxos::message::Vote;
    use crate::paxos::snapshot::SnapshotPoint;

    fn accepted(slot: u64, number: u64) -> Record<Bytes> {
        let number = ProposalNumber::from_raw(number);
        let ballot = Ballot { number, incarnation: Incarnation(0) };
        Record::Accepted(Vote { slot: Slot(slot), ballot, entry: Arc::new(Entry::noop()) })
    }

    fn learned(slot: u64) -> Record<Bytes> {
        Record::Learned { slot: Slot(slot), entry: Arc::new(Entry::noop()) }
    }

    fn index(records: &[Record<Bytes>]) -> SlotIndex<usize> {
        let mut index = SlotIndex::after(Slot(0));
        for (position, record) in records.iter().enumerate() {
            index.note(record, |_| position);
        }
        index
    }

    #[test]
    fn a_later_acceptance_replaces_an_earlier_one() {
        let index = index(&[accepted(1, 101), accepted(1, 201), Record::Chosen(Slot(1))]);
        assert_eq!(index.get_chosen(Slot(1)), Some(&1));
    }

    #[test]
    fn a_learned_value_is_not_replaced_by_an_old_leaders() {
        let index = index(&[learned(1), accepted(1, 101), Record::Chosen(Slot(1))]);
        assert_eq!(index.get_chosen(Slot(1)), Some(&0));
    }

    #[test]
    fn a_chosen_slot_stays_as_it_is() {
        let index = index(&[learned(1), Record::Chosen(Slot(1)), accepted(1, 101), learned(1)]);
        assert_eq!(index.get_chosen(Slot(1)), Some(&0));
    }

    #[test]
    fn only_the_chosen_prefix_is_readable() {
        let mut index = index(&[accepted(1, 101), accepted(2, 101), Record::Chosen(Slot(1))]);
        assert_eq!(index.get_chosen(Slot(0)), None);
        assert_eq!(index.get_chosen(Slot(1)), Some(&0));
        assert_eq!(index.get_chosen(Slot(2)), None);
        assert_eq!(index.get_mut(Slot(2)), Some(&mut 1));
        assert_eq!(index.get_mut(Slot(3)), None);
    }

    #[test]
    fn slots_that_snapshots_hold_are_dropped() {
        let votes = [accepted(1, 101), accepted(2, 101), accepted(3, 101), accepted(9, 101)];
        let mut index = index(&[&votes[..], &[Record::Chosen(Slot(3))]].concat());
        index.note(&Record::TruncationPoint(Slot(3)), |_| 0);
        assert_eq!((index.first(), index.chosen()), (Slot(3), Slot(3)));
        assert_eq!(index.get_chosen(Slot(2)), None);
        assert_eq!(index.get_mut(Slot(2)), None);
        assert_eq!(index.get_chosen(Slot(3)), Some(&2));
        let point = SnapshotPoint { slot: Slot(7), configurations: Vec::new() };
        index.note(&Record::Installed(point), |_| 0);
        assert_eq!((index.first(), index.chosen()), (Slot(8), Slot(7)));
        assert_eq!(index.get_chosen(Slot(3)), None);
        assert_eq!(index.get_mut(Slot(9)), Some(&mut 3));
        index.note(&learned(8), |_| 5);
        index.note(&Record::Chosen(Slot(9)), |_| 0);
        assert_eq!((index.get_chosen(Slot(8)), index.get_chosen(Slot(9))), (Some(&5), Some(&3)));
    }

    #[test]
    fn memory_is_for_the_slots_since_the_last_snapshot() {
        let mut index = SlotIndex::after(Slot(0));
        let (rounds, slots) = (50, 1_000);
        for slot in (1..=rounds * slots).map(Slot) {
            index.note(&learned(slot.0), |_| 0);
            index.note(&Record::Chosen(slot), |_| 0);
            if slot.0.is_multiple_of(slots) {
                index.note(&Record::TruncationPoint(Slot(slot.0 - 9)), |_| 0);
                assert_eq!((index.chosen.len(), index.open.len()), (10, 0));
                assert!(index.chosen.capacity() < 100, "room for {}", index.chosen.capacity());
            }
        }
        assert_eq!(index.chosen(), Slot(rounds * slots));
    }

    #[test]
    #[should_panic(expected = "slot 2 was recorded as chosen before its value was")]
    fn a_gap_in_the_chosen_prefix_is_a_fault() {
        index(&[accepted(1, 101), Record::Chosen(Slot(2))]);
    }
}
