//! An in-memory index from each slot to the log record that holds its value.
//!
//! A slot can have several records. Three rules, shared by all log implementations, determine which
//! record holds the slot's value:
//!
//! * A later `Accepted` record replaces an earlier one, because the later ballot is at least as
//!   high.
//! * A `Learned` record holds the chosen value, so a later `Accepted` record does not replace it.
//!   The `Accepted` record could hold a different value, from a delayed proposal of an old leader.
//! * Once a slot is in the *chosen prefix*, later records for it are ignored. The chosen prefix is
//!   the gap-free run of chosen slots at the start of the log.
//!
//! The index uses eight bytes for each slot that is not covered by a snapshot. It allows any such
//! slot to be read with one seek.

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_core::paxos::slot_map::SlotMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maps slots to locations of type `P`.
#[derive(Debug, Clone)]
pub(crate) struct SlotIndex<P> {
    /// The lowest indexed slot. Lower slots are covered by a snapshot.
    first: Slot,
    /// Locations of the slots from `first` to the end of the chosen prefix.
    chosen: VecDeque<P>,
    /// Locations of the slots above the chosen prefix.
    open: SlotMap<OpenSlot<P>>,
}

#[derive(Debug, Clone)]
struct OpenSlot<P> {
    location: P,
    /// Whether the value comes from a `Learned` record.
    learned: bool,
}

impl<P: Clone> SlotIndex<P> {
    /// Creates the index for a log that follows a snapshot of the slots up to `chosen`. Pass slot 0
    /// for a new log.
    pub(crate) fn after(chosen: Slot) -> SlotIndex<P> {
        SlotIndex { first: chosen.next(), chosen: VecDeque::new(), open: SlotMap::new() }
    }

    /// Returns the lowest slot that has not been dropped.
    pub(crate) fn first(&self) -> Slot {
        self.first
    }

    /// Returns the last slot of the chosen prefix.
    pub(crate) fn chosen(&self) -> Slot {
        Slot(self.first.previous().0 + self.chosen.len() as u64)
    }

    /// Drops the slots below `first`, which must be chosen and covered by a snapshot.
    pub(super) fn drop_below(&mut self, first: Slot) {
        if first <= self.first {
            return;
        }
        let dropped = usize::try_from(first.0 - self.first.0).unwrap_or(usize::MAX);
        self.chosen.drain(..dropped.min(self.chosen.len()));
        // Release excess capacity, so that a log that was once long does not use memory forever.
        self.chosen.shrink_to(2 * self.chosen.len());
        self.open.drop_below(first);
        self.first = first;
    }

    /// Indexes a record. If the record sets its slot's value, the callback is called to get the
    /// record's location.
    ///
    /// # Panics
    /// Panics if the record marks a slot as chosen before any value was recorded for it. Records
    /// from disk are validated before they get here, so only a bug in the protocol code can cause
    /// this.
    pub(crate) fn apply(
        &mut self,
        record: &Record<Bytes>,
        location: impl FnOnce(&Arc<Entry<Bytes>>) -> P,
    ) {
        match record {
            Record::Accepted(vote) if vote.slot > self.chosen() => {
                let learned = self.open.get(vote.slot).is_some_and(|open| open.learned);
                if !learned {
                    let location = location(&vote.entry);
                    self.open.insert(vote.slot, OpenSlot { location, learned: false });
                }
            }
            Record::Learned { slot, entry } if *slot > self.chosen() => {
                let location = location(entry);
                self.open.insert(*slot, OpenSlot { location, learned: true });
            }
            Record::Chosen(up_to) => {
                while self.chosen() < *up_to {
                    let slot = self.chosen().next();
                    let open = self.open.remove(slot);
                    let open = open.unwrap_or_else(|| {
                        panic!("slot {slot} was recorded as chosen before its value was")
                    });
                    self.chosen.push_back(open.location);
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

    /// Returns the location of a slot's chosen value, or `None` if the slot has been dropped or is
    /// beyond the chosen prefix.
    pub(super) fn get_chosen(&self, slot: Slot) -> Option<&P> {
        self.chosen.get(self.offset(slot)?)
    }

    fn offset(&self, slot: Slot) -> Option<usize> {
        usize::try_from(slot.0.checked_sub(self.first.0)?).ok()
    }

    /// Returns the location of a slot's current value, chosen or not, so that the caller can update
    /// it.
    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut P> {
        if slot > self.chosen() {
            return self.open.get_mut(slot).map(|open| &mut open.location);
        }
        let offset = self.offset(slot)?;
        self.chosen.get_mut(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{Ballot, Incarnation, ProposalNumber};
    use paxos_ssh_core::paxos::message::Vote;
    use paxos_ssh_core::paxos::snapshot::SnapshotPoint;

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
            index.apply(record, |_| position);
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
        index.apply(&Record::TruncationPoint(Slot(3)), |_| 0);
        assert_eq!((index.first(), index.chosen()), (Slot(3), Slot(3)));
        assert_eq!(index.get_chosen(Slot(2)), None);
        assert_eq!(index.get_mut(Slot(2)), None);
        assert_eq!(index.get_chosen(Slot(3)), Some(&2));
        let point = SnapshotPoint { slot: Slot(7), configurations: Vec::new() };
        index.apply(&Record::Installed(point), |_| 0);
        assert_eq!((index.first(), index.chosen()), (Slot(8), Slot(7)));
        assert_eq!(index.get_chosen(Slot(3)), None);
        assert_eq!(index.get_mut(Slot(9)), Some(&mut 3));
        index.apply(&learned(8), |_| 5);
        index.apply(&Record::Chosen(Slot(9)), |_| 0);
        assert_eq!((index.get_chosen(Slot(8)), index.get_chosen(Slot(9))), (Some(&5), Some(&3)));
    }

    #[test]
    fn memory_is_for_the_slots_since_the_last_snapshot() {
        let mut index = SlotIndex::after(Slot(0));
        let rounds = 50;
        let slots = 1_000;
        for slot in (1..=rounds * slots).map(Slot) {
            index.apply(&learned(slot.0), |_| 0);
            index.apply(&Record::Chosen(slot), |_| 0);
            if slot.0.is_multiple_of(slots) {
                index.apply(&Record::TruncationPoint(Slot(slot.0 - 9)), |_| 0);
                assert_eq!((index.chosen.len(), index.open.len()), (10, 0));
                assert!(index.chosen.capacity() < 100, "capacity is {}", index.chosen.capacity());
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
