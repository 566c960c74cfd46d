//! Tracks the total size of the keys and values under each prefix that has a quota.
//!
//! Each node takes the prefixes from its own settings, so different nodes may track different
//! totals. Applying a log entry must give the same result on every node, and therefore must never
//! depend on these totals.

use super::engine::{ReadEngine, Row, Space};
use super::rows::split_key_value;
use super::writer::ChangedKey;
use std::iter::successors;
use std::ops::Bound;
use std::sync::Arc;

/// The total for a new prefix is computed by an *initial scan* of its keys, which runs in steps.
/// Each step reads this many rows, and takes about a millisecond.
const STEP_ROWS: usize = 16 * 1024;

/// Returns how many bytes a row counts towards a quota: the length of its key plus the length of
/// its value.
pub(super) fn size(key: &[u8], row: &[u8]) -> u64 {
    (key.len() + split_key_value(row).1.len()) as u64
}

/// A sorted list of prefixes. Each entry also holds the index of its closest enclosing prefix in
/// the list, if there is one. For example, the entry for `app/logs/` holds the index of `app/`.
#[derive(Debug, Default)]
pub struct Prefixes(Vec<(Vec<u8>, Option<usize>)>);

impl Prefixes {
    pub fn new<'a>(ascending: impl Iterator<Item = &'a [u8]>) -> Prefixes {
        let mut all = Prefixes::default();
        for prefix in ascending {
            let outer = all.covering(prefix).next();
            all.0.push((prefix.to_vec(), outer));
        }
        all
    }

    pub fn get(&self, index: usize) -> &[u8] {
        &self.0[index].0
    }

    /// Returns the indexes of the prefixes that `key` starts with, longest first. Uses a binary
    /// search.
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        // Any match is the last prefix that sorts at or before `key`, or encloses that prefix.
        let nearest = self.0.partition_point(|(prefix, _)| **prefix <= *key).checked_sub(1);
        successors(nearest, |at| self.0[*at].1)
            .skip_while(move |at| !key.starts_with(self.get(*at)))
    }
}

#[derive(Debug, Clone)]
struct Total {
    bytes: u64,
    /// The key at which the initial scan resumes, or `None` once the scan is complete.
    resume_at: Option<Vec<u8>>,
}

/// A total for each prefix.
#[derive(Debug, Clone, Default)]
pub struct PrefixTotals {
    prefixes: Arc<Prefixes>,
    totals: Vec<Total>,
    /// The initial scan has finished for all elements of `totals` before this index.
    complete: usize,
}

impl PrefixTotals {
    pub(super) fn has_any(&self) -> bool {
        !self.totals.is_empty()
    }

    /// Returns the total for `prefix`, or `None` if it is not tracked or is still being scanned.
    pub fn bytes(&self, prefix: &[u8]) -> Option<u64> {
        self.find(prefix).filter(|total| total.resume_at.is_none()).map(|total| total.bytes)
    }

    fn find(&self, prefix: &[u8]) -> Option<&Total> {
        self.totals.get(self.prefixes.0.binary_search_by(|(it, _)| it[..].cmp(prefix)).ok()?)
    }

    /// Switches to `prefixes`, keeping the totals that are known, and runs one step of the scan.
    pub(super) fn track(&mut self, prefixes: &Arc<Prefixes>, rows: &impl ReadEngine) {
        if !Arc::ptr_eq(prefixes, &self.prefixes) {
            let totals = prefixes.0.iter().map(|(prefix, _)| {
                self.find(prefix)
                    .cloned()
                    .unwrap_or(Total { bytes: 0, resume_at: Some(prefix.clone()) })
            });
            let prefixes = Arc::clone(prefixes);
            let totals = totals.collect();
            *self = PrefixTotals { prefixes, totals, complete: 0 };
        }
        let mut counted = 0;
        while counted <= STEP_ROWS
            && let Some(total) = self.totals.get_mut(self.complete)
        {
            let Some(from) = total.resume_at.take() else {
                self.complete += 1;
                continue;
            };
            rows.scan(Space::Keys, Bound::Included(&from), |key, row| {
                counted += 1;
                match key.starts_with(prefixes.get(self.complete)) {
                    true if counted > STEP_ROWS => total.resume_at = Some(key.to_vec()),
                    true => total.bytes += size(key, row),
                    false => return false,
                }
                total.resume_at.is_none()
            });
        }
    }

    /// Updates the totals with the changes of one slot.
    pub(super) fn add(&mut self, changes: &[ChangedKey]) {
        for (key, [before, after]) in changes {
            let size = |row: &Option<Row>| row.as_ref().map_or(0, |row| size(key, row));
            for at in self.prefixes.covering(key) {
                let total = &mut self.totals[at];
                // Skip a key that the initial scan has yet to reach, or it would count twice.
                if total.resume_at.as_ref().is_none_or(|rest| **key < **rest) {
                    total.bytes = (total.bytes + size(after)).saturating_sub(size(before));
                }
            }
        }
    }
}
