//! The bytes of the keys and values under some prefixes, for quotas.
//!
//! Each node counts for its own settings, so no outcome of a slot may depend on these totals.

use super::engine::{ReadEngine, Row, Space};
use super::rows::split_key_value;
use super::writer::ChangedKey;
use std::iter::successors;
use std::ops::Bound;
use std::sync::Arc;

/// Rows that one step counts: about a millisecond.
const STEP_ROWS: usize = 16 * 1024;

/// What a row counts.
pub(super) fn size(key: &[u8], row: &[u8]) -> u64 {
    (key.len() + split_key_value(row).1.len()) as u64
}

/// Prefixes in order, each with the index of the longest other one that it begins with.
#[derive(Debug, Default)]
pub(crate) struct Prefixes(Vec<(Vec<u8>, Option<usize>)>);

impl Prefixes {
    pub(crate) fn new<'a>(ascending: impl Iterator<Item = &'a [u8]>) -> Prefixes {
        let mut all = Prefixes::default();
        for prefix in ascending {
            let outer = all.covering(prefix).next();
            all.0.push((prefix.to_vec(), outer));
        }
        all
    }

    pub(crate) fn get(&self, index: usize) -> &[u8] {
        &self.0[index].0
    }

    /// The indexes of those that the key begins with, the longest first; by a binary search.
    pub(crate) fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let nearest = self.0.partition_point(|(prefix, _)| **prefix <= *key).checked_sub(1);
        successors(nearest, |at| self.0[*at].1)
            .skip_while(move |at| !key.starts_with(self.get(*at)))
    }
}

#[derive(Debug, Clone)]
struct Total {
    bytes: u64,
    /// The keys from this one on are not counted yet.
    rest: Option<Vec<u8>>,
}

/// A total for each prefix.
#[derive(Debug, Clone, Default)]
pub(crate) struct PrefixTotals {
    prefixes: Arc<Prefixes>,
    totals: Vec<Total>,
    /// The totals before this index are complete.
    complete: usize,
}

impl PrefixTotals {
    pub(super) fn has_any(&self) -> bool {
        !self.totals.is_empty()
    }

    /// None while it is being counted.
    pub(crate) fn bytes(&self, prefix: &[u8]) -> Option<u64> {
        self.find(prefix).filter(|total| total.rest.is_none()).map(|total| total.bytes)
    }

    fn find(&self, prefix: &[u8]) -> Option<&Total> {
        self.totals.get(self.prefixes.0.binary_search_by(|(it, _)| it[..].cmp(prefix)).ok()?)
    }

    pub(super) fn follow(&mut self, prefixes: &Arc<Prefixes>, rows: &impl ReadEngine) {
        if !Arc::ptr_eq(prefixes, &self.prefixes) {
            let totals = prefixes.0.iter().map(|(prefix, _)| {
                self.find(prefix).cloned().unwrap_or(Total { bytes: 0, rest: Some(prefix.clone()) })
            });
            let (prefixes, totals) = (Arc::clone(prefixes), totals.collect());
            *self = PrefixTotals { prefixes, totals, complete: 0 };
        }
        let mut counted = 0;
        while let Some(total) = self.totals.get_mut(self.complete).filter(|_| counted <= STEP_ROWS)
        {
            let Some(from) = total.rest.take() else {
                self.complete += 1;
                continue;
            };
            rows.scan(Space::Keys, Bound::Included(&from), |key, row| {
                counted += 1;
                match key.starts_with(prefixes.get(self.complete)) {
                    true if counted > STEP_ROWS => total.rest = Some(key.to_vec()),
                    true => total.bytes += size(key, row),
                    false => return false,
                }
                total.rest.is_none()
            });
        }
    }

    /// Takes in the changes of a slot.
    pub(super) fn add(&mut self, changes: &[ChangedKey]) {
        for (key, [before, after]) in changes {
            let size = |row: &Option<Row>| row.as_ref().map_or(0, |row| size(key, row));
            for at in self.prefixes.covering(key) {
                let total = &mut self.totals[at];
                if total.rest.as_ref().is_none_or(|rest| **key < **rest) {
                    total.bytes = (total.bytes + size(after)).saturating_sub(size(before));
                }
            }
        }
    }
}
