//! A map keyed by log slot, for slots that are in flight. It has to be fast, because every write
//! passes through several of these maps on each node.
//!
//! The map is a sorted deque. Slots are almost always consecutive, inserted at the back and removed
//! from the front. A slot's index is then simply its distance from the first slot.
//!
//! If there are gaps between the slots, a lookup falls back to binary search, and filling a gap
//! shifts other elements. These slower cases are acceptable because a map stays small. A leader may
//! have only a limited number of slots in flight, and a map holds at most a few times that number.

use super::ballot::Slot;
use std::collections::{BTreeMap, VecDeque};

/// A map from slots to values, ordered by slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SlotMap<T>(VecDeque<(Slot, T)>);

impl<T> SlotMap<T> {
    pub fn new() -> SlotMap<T> {
        SlotMap(VecDeque::new())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `Ok` with the index of `slot`, or `Err` with the index at which to insert it.
    #[inline]
    fn find(&self, slot: Slot) -> Result<usize, usize> {
        let distance = self.first_slot().and_then(|first| slot.0.checked_sub(first.0));
        let Some(distance) = distance else { return Err(0) };
        let guess = usize::try_from(distance).unwrap_or(usize::MAX);
        if self.0.get(guess).is_some_and(|(found, _)| *found == slot) {
            Ok(guess)
        } else if self.0.back().is_some_and(|(last, _)| *last < slot) {
            Err(self.len())
        } else {
            self.0.binary_search_by_key(&slot, |(slot, _)| *slot)
        }
    }

    fn count_below(&self, slot: Slot) -> usize {
        self.find(slot).unwrap_or_else(|at| at)
    }

    pub(crate) fn first_slot(&self) -> Option<Slot> {
        self.0.front().map(|(slot, _)| *slot)
    }

    #[inline]
    pub fn get(&self, slot: Slot) -> Option<&T> {
        self.find(slot).ok().map(|at| &self.0[at].1)
    }

    pub fn get_mut(&mut self, slot: Slot) -> Option<&mut T> {
        self.find(slot).ok().map(|at| &mut self.0[at].1)
    }

    pub(crate) fn get_or_insert_with(&mut self, slot: Slot, new: impl FnOnce() -> T) -> &mut T {
        let at = self.find(slot).unwrap_or_else(|at| {
            self.insert_at(at, slot, new());
            at
        });
        &mut self.0[at].1
    }

    /// Inserts a value, and returns the slot's previous value.
    pub fn insert(&mut self, slot: Slot, value: T) -> Option<T> {
        match self.find(slot) {
            Ok(at) => return Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => self.insert_at(at, slot, value),
        }
        None
    }

    #[inline]
    fn insert_at(&mut self, at: usize, slot: Slot, value: T) {
        if at == self.len() {
            self.0.push_back((slot, value));
        } else {
            self.0.insert(at, (slot, value));
        }
    }

    #[inline]
    pub fn remove(&mut self, slot: Slot) -> Option<T> {
        let row = if self.first_slot()? == slot {
            self.0.pop_front()
        } else {
            self.0.remove(self.find(slot).ok()?)
        };
        row.map(|(_, value)| value)
    }

    /// Removes and returns the first value, unless its slot is above `last`.
    pub(crate) fn pop_up_to(&mut self, last: Slot) -> Option<T> {
        self.0.pop_front_if(|(slot, _)| *slot <= last).map(|(_, value)| value)
    }

    pub fn drop_below(&mut self, first: Slot) {
        self.0.drain(..self.count_below(first));
    }

    pub(crate) fn rows_from(&self, first: Slot) -> impl ExactSizeIterator<Item = &(Slot, T)> {
        self.0.range(self.count_below(first)..)
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|(_, value)| value)
    }
}

impl<T> From<BTreeMap<Slot, T>> for SlotMap<T> {
    fn from(rows: BTreeMap<Slot, T>) -> SlotMap<T> {
        SlotMap(rows.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn behaves_like_a_btree_map(
            steps in prop::collection::vec(
                (0..10, prop_oneof![20 => 0..12_u64, 1 => Just(u64::MAX)]),
                0..100,
            ),
        ) {
            let mut map = SlotMap::new();
            let mut tree = BTreeMap::new();
            for (value, (step, slot)) in steps.into_iter().enumerate() {
                let slot = Slot(slot);
                prop_assert_eq!(map.get(slot), tree.get(&slot));
                prop_assert_eq!(map.rows_from(slot).len(), tree.range(slot..).count());
                match step {
                    0 => prop_assert_eq!(map.remove(slot), tree.remove(&slot)),
                    1 => {
                        let first = tree.first_entry().filter(|it| *it.key() <= slot);
                        prop_assert_eq!(map.pop_up_to(slot), first.map(|it| it.remove()));
                    }
                    2 => {
                        map.drop_below(slot);
                        tree = tree.split_off(&slot);
                    }
                    3..6 => {
                        let expected = tree.entry(slot).or_insert(value);
                        prop_assert_eq!(map.get_or_insert_with(slot, || value), expected);
                    }
                    _ => prop_assert_eq!(map.insert(slot, value), tree.insert(slot, value)),
                }
                prop_assert_eq!(&map, &SlotMap::from(tree.clone()));
            }
        }
    }
}
