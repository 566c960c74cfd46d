//! An ordered map of byte strings, optimized for rows that are inserted and removed in key order.
//! It stores *outcomes*, which are the cached results of each client session's commands.
//!
//! Rows whose keys have the same first eight bytes are stored in the same ring buffer, called a
//! *ring*. Two operations need neither a search nor an allocation: appending a row to a ring, and
//! removing its first row. Other insertions and removals shift the rows of the ring. Clones share
//! the rings, and copy them on write.

use smallvec::SmallVec;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// A key or a value. The keys and values of outcomes are short enough to be stored inline.
pub(super) type InlineBytes = SmallVec<u8, 23>;

type Ring = VecDeque<(InlineBytes, InlineBytes)>;

/// A ring is never shrunk below this capacity.
const KEPT_CAPACITY: usize = 64;

/// An ordered map for rows that are added and removed in key order. A ring is removed as soon as it
/// becomes empty.
#[derive(Debug, Clone, Default)]
pub(super) struct Queues(Arc<BTreeMap<u64, Arc<Ring>>>);

/// Returns the ID of the ring for `key`: the key's first eight bytes as a big-endian number. The
/// rings are therefore sorted in key order.
#[inline]
fn ring_of(key: &[u8]) -> u64 {
    let filled = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(filled))
}

/// Compares two keys. The 16-byte keys of outcomes are compared as integers, which avoids a call to
/// `memcmp`.
#[inline]
fn compare(left: &[u8], right: &[u8]) -> Ordering {
    match (left.try_into(), right.try_into()) {
        (Ok(left), Ok(right)) => u128::from_be_bytes(left).cmp(&u128::from_be_bytes(right)),
        _ => left.cmp(right),
    }
}

/// Returns `Ok` with the index of `key`, or `Err` with the index at which to insert it.
fn search(ring: &Ring, key: &[u8]) -> Result<usize, usize> {
    match ring.back().map(|(last, _)| compare(last, key)) {
        None | Some(Ordering::Less) => Err(ring.len()),
        _ => match compare(key, &ring[0].0) {
            Ordering::Less => Err(0),
            Ordering::Equal => Ok(0),
            Ordering::Greater => ring.binary_search_by(|(other, _)| compare(other, key)),
        },
    }
}

impl Queues {
    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let ring = self.0.get(&ring_of(key))?;
        search(ring, key).ok().map(|at| &ring[at].1[..])
    }

    /// Returns the smallest key that is greater than or equal to `key`.
    pub(super) fn first_from(&self, key: &[u8]) -> Option<&[u8]> {
        let ring = self.0.get(&ring_of(key));
        match ring.and_then(|ring| ring.get(search(ring, key).unwrap_or_else(|at| at))) {
            Some((found, _)) => Some(found),
            None => self.range(Bound::Included(key)).next().map(|(found, _)| found),
        }
    }

    /// Inserts a row, and returns the previous value.
    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) -> Option<InlineBytes> {
        let ring = Arc::make_mut(Arc::make_mut(&mut self.0).entry(ring_of(key)).or_default());
        let value = InlineBytes::from(value);
        match search(ring, key) {
            Ok(at) => Some(std::mem::replace(&mut ring[at].1, value)),
            Err(at) => {
                let row = (InlineBytes::from(key), value);
                if at == ring.len() {
                    ring.push_back(row);
                } else {
                    ring.insert(at, row);
                }
                None
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<InlineBytes> {
        let rings = Arc::make_mut(&mut self.0);
        let ring = rings.get_mut(&ring_of(key))?;
        let at = search(ring, key).ok()?;
        let ring = Arc::make_mut(ring);
        let removed = if at == 0 { ring.pop_front() } else { ring.remove(at) };
        if ring.is_empty() {
            rings.remove(&ring_of(key));
        } else if ring.capacity() > KEPT_CAPACITY.max(ring.len() * 4) {
            ring.shrink_to(KEPT_CAPACITY.max(ring.len() * 2));
        }
        removed.map(|(_, value)| value)
    }

    /// Iterates over the rows in key order, starting at `from`.
    pub(super) fn range<'a>(
        &'a self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let key = match from {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        };
        let first = ring_of(key);
        let skipped = match self.0.get(&first).map(|ring| search(ring, key)) {
            Some(Ok(at)) if matches!(from, Bound::Excluded(_)) => at + 1,
            Some(Ok(at) | Err(at)) => at,
            None => 0,
        };
        let rings = self.0.range(first..);
        rings
            .flat_map(move |(id, ring)| ring.range(if *id == first { skipped } else { 0 }..))
            .map(|(key, value)| (&key[..], &value[..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    #[test]
    fn it_behaves_as_a_sorted_map_and_clones_never_change() {
        let mut random = StdRng::seed_from_u64(1);
        // Short keys, keys that end in zeros, and keys that share a ring.
        let mut key = || -> InlineBytes {
            let length = [0, 1, 7, 8, 9, 10, 10, 10][random.random_range(0..8)];
            let most = |at| [1, 0, 0, 0, 0, 0, 0, 1, 3, 3][at];
            (0..length).map(|at: usize| random.random_range(0..=most(at))).collect()
        };
        let mut queues = Queues::default();
        let mut model = BTreeMap::<InlineBytes, InlineBytes>::new();
        for step in 0..3000_u32 {
            let old = queues.clone();
            let old_model = model.clone();
            let changed = key();
            let queried = key();
            if step % 5 < 2 {
                assert_eq!(queues.remove(&changed), model.remove(&changed));
            } else {
                let value = InlineBytes::from(&step.to_be_bytes());
                let replaced = queues.insert(&changed, &value);
                assert_eq!(replaced, model.insert(changed, value));
            }
            assert_eq!(queues.get(&queried), model.get(&queried).map(|value| &value[..]));
            for from in [Bound::Included(&queried[..]), Bound::Excluded(&queried), Bound::Unbounded]
            {
                let expected = old_model.range::<[u8], _>((from, Bound::Unbounded));
                assert!(old.range(from).eq(expected.map(|(key, value)| (&key[..], &value[..]))));
            }
        }
    }
}
