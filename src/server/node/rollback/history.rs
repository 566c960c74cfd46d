//! Computes the digest of any range of a node's chosen entries in constant time. Nodes compare
//! these digests to find out whether they have the same entries.
//!
//! The digest of a range is the sum of its entries' checksums. It is computed as the difference
//! between two running sums.

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use std::collections::VecDeque;

/// The checksums of this many slots before a snapshot are kept, in memory and with the snapshot. A
/// peer that missed the snapshot can then still be compared, unless it is further behind.
pub const CHECKSUMS_KEPT: u64 = 1 << 16;

/// An odd constant that spreads the bits of a number (2⁶⁴ divided by the golden ratio).
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

/// Running sums of the entries' checksums, at four bytes for each slot of the log.
#[derive(Debug)]
pub(crate) struct History {
    /// The slot before the first known entry.
    base: Slot,
    /// The element at index `i` is the sum up to slot `base + i`. There is always at least one.
    sums: VecDeque<u32>,
    /// See [`CHECKSUMS_KEPT`]. Tests lower it.
    pub(crate) kept: u64,
}

impl History {
    /// Creates a history whose first entry will be the one after slot `base`.
    pub(crate) fn after(base: Slot) -> History {
        History { base, sums: VecDeque::from([0]), kept: CHECKSUMS_KEPT }
    }

    /// Creates a history that ends at a snapshot's `slot`, from the result of `checksums_up_to`.
    pub(crate) fn of_snapshot(slot: Slot, checksums: &[u8]) -> History {
        let (_, checksums) = checksums.as_rchunks::<4>();
        let count = slot.0.min(checksums.len() as u64);
        let count = if planted!(ChecksumsNotLoaded) { 0 } else { count };
        let mut history = History::after(Slot(slot.0 - count));
        for checksum in &checksums[checksums.len() - count as usize..] {
            history.push_checksum(u32::from_le_bytes(*checksum));
        }
        history
    }

    /// Returns the checksums to keep with a snapshot of `slot`: four bytes each, little-endian.
    pub(crate) fn checksums_up_to(&self, slot: Slot) -> Bytes {
        if slot > self.last() {
            return Bytes::new();
        }
        let first = self.base.0.max(slot.0.saturating_sub(self.kept)) + 1;
        let checksums = (first..=slot.0).filter_map(|slot| self.digest(Slot(slot), Slot(slot)));
        checksums.flat_map(u32::to_le_bytes).collect()
    }

    /// Returns whether the two histories differ in the slots that both know.
    pub(crate) fn differs_from(&self, other: &History) -> bool {
        let (first, last) = (self.first().max(other.first()), self.last().min(other.last()));
        self.digest(first, last) != other.digest(first, last)
    }

    pub(crate) fn first(&self) -> Slot {
        self.base.next()
    }

    /// Returns the last chosen slot. It is below `first` if no entry is known.
    pub(crate) fn last(&self) -> Slot {
        Slot(self.base.0 + self.sums.len() as u64 - 1)
    }

    /// Adds the chosen entry of the slot after `last`.
    #[inline]
    pub(crate) fn push(&mut self, entry: &Entry<Bytes>) {
        self.push_checksum(checksum(self.last().next(), entry));
    }

    #[inline]
    fn push_checksum(&mut self, checksum: u32) {
        let before = self.sums.back().copied().unwrap_or_default();
        self.sums.push_back(before.wrapping_add(checksum));
    }

    /// Returns the digest of the slots `first..=last`, unless the range is empty or not known.
    pub(crate) fn digest(&self, first: Slot, last: Slot) -> Option<u32> {
        if first > last || first < self.first() {
            return None;
        }
        let sum = |slot: Slot| self.sums.get(usize::try_from(slot.0 - self.base.0).ok()?);
        Some(sum(last)?.wrapping_sub(*sum(first.previous())?))
    }

    /// Drops old digests, because the log has dropped the entries up to `slot`.
    pub(crate) fn truncate(&mut self, slot: Slot) {
        let base = slot.min(self.last()).0.saturating_sub(self.kept);
        if base > self.base.0 {
            self.sums.drain(..(base - self.base.0) as usize);
            self.base = Slot(base);
        }
    }
}

/// Returns the checksum of an entry. Nodes of different releases compare it, so it must not change.
#[inline]
fn checksum(slot: Slot, entry: &Entry<Bytes>) -> u32 {
    let (kind, number, command): (u64, u64, &[u8]) = match &entry.payload {
        Payload::Noop => (0, 0, &[]),
        Payload::Command(command) => (1, 0, command),
        Payload::Configuration(configuration) => (2, configuration.number.0, &[]),
        Payload::TruncationPoint(first_kept) => (3, first_kept.0, &[]),
    };
    let contents = u64::from(crc32c::crc32c(command));
    let mix = |hash: u64, word: u64| (hash ^ word).wrapping_mul(SPREAD).rotate_left(32);
    [slot.0, entry.stamp.0, kind, number, contents].into_iter().fold(0, mix) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(base: u64, commands: impl IntoIterator<Item = u64>) -> History {
        let mut history = History::after(Slot(base));
        for command in commands {
            let payload = Payload::Command(Bytes::from(command.to_string()));
            history.push(&Entry { payload, ..Entry::noop() });
        }
        history
    }

    #[test]
    fn two_ranges_have_equal_digests_exactly_if_their_entries_are_equal() {
        let whole = history(0, 1..=9);
        // Slots 4 and 5 are swapped, and the first two slots are unknown.
        let other = history(2, [3, 5, 4, 6, 7, 8]);
        for first in 0..=10 {
            for last in 0..=10 {
                let digest = other.digest(Slot(first), Slot(last));
                assert_eq!(digest.is_some(), 3 <= first && first <= last && last <= 8);
                if digest.is_some() {
                    let is_equal = digest == whole.digest(Slot(first), Slot(last));
                    assert_eq!(is_equal, last < 4 || first > 5, "slots {first} to {last}");
                }
            }
        }
    }

    #[test]
    fn the_checksums_of_a_snapshot_restore_the_end_of_its_history() {
        let mut whole = history(2, 3..=9);
        for (kept, first) in [(4, 5), (100, 3)] {
            whole.kept = kept;
            let restored = History::of_snapshot(Slot(8), &whole.checksums_up_to(Slot(8)));
            assert_eq!((restored.first(), restored.last()), (Slot(first), Slot(8)));
            assert!(!restored.differs_from(&whole));
            assert!(restored.differs_from(&history(0, [1, 2, 3, 4, 5, 0])));
        }
        // A peer may send more checksums than there are slots, or a part of one.
        assert_eq!(History::of_snapshot(Slot(2), &[7; 15]).first(), Slot(1));
    }

    #[test]
    fn a_truncation_keeps_the_newest_digests() {
        let last = CHECKSUMS_KEPT + 10;
        let mut history = history(0, 1..=last);
        let before = history.digest(Slot(11), Slot(last));
        history.truncate(Slot(CHECKSUMS_KEPT + 4));
        assert_eq!(history.first(), Slot(5));
        history.truncate(Slot(last));
        assert_eq!((history.first(), history.last()), (Slot(11), Slot(last)));
        assert_eq!(history.digest(Slot(11), Slot(last)), before);
    }
}
