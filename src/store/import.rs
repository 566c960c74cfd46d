//! Keys from another store, which keep their revisions, versions and leases.

use super::range::{Item, LeaseId};
use std::collections::BTreeSet;

/// Revisions and versions stay below this, so that JSON's numbers hold them.
const NUMBER_MAX: u64 = 1 << 52;

/// One part of an import. Each makes a revision, and ends the history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Imported {
    /// The other store's revision. This one continues from there, unless it is further.
    pub revision: u64,
    /// The store must have no keys.
    pub is_first: bool,
    /// The leases of the keys, and perhaps others, with their seconds. Each gets its whole time.
    pub leases: Vec<(LeaseId, u64)>,
    /// In order. None of them may exist.
    pub items: Vec<Item>,
}

impl Imported {
    pub(super) fn is_consistent(&self) -> bool {
        let leases: BTreeSet<LeaseId> = self.leases.iter().map(|(id, _)| *id).collect();
        let fits = |item: &Item| {
            (1..=item.revision).contains(&item.create_revision)
                && item.revision <= self.revision
                && (1..NUMBER_MAX).contains(&item.version)
                && item.lease.is_none_or(|id| leases.contains(&id))
        };
        self.revision < NUMBER_MAX
            && !leases.contains(&LeaseId(0))
            && self.items.iter().all(fits)
            && self.items.is_sorted_by(|one, next| one.key < next.key)
    }
}
