//! Keys from another store, which keep their revisions, versions and leases, and the steps around
//! them.

pub(super) mod steps;

use super::parts::Part;
use super::range::{Item, KeyRange, LeaseId};
use super::versions::{IMPORT_SOURCES_VERSION, IMPORT_STEPS_VERSION};
use bytes::Bytes;
use std::collections::BTreeSet;

/// Revisions and versions stay below this, so that JSON's numbers hold them.
pub(super) const NUMBER_MAX: u64 = 1 << 52;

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

/// What an import asks beside writing keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ImportStep {
    /// Tell how much memory keys with these totals would take, and how much is free.
    Check(ImportSize),
    /// Drop the record of an earlier import of this prefix.
    Begin(Bytes),
    /// Continue above the revision of the other store, and make its leases, which have no holder.
    /// The history stays. Nothing changes if one of the ids is in use.
    Adopt {
        /// The other store's.
        revision: u64,
        /// With their seconds.
        leases: Vec<(LeaseId, u64)>,
    },
    /// Record that all keys of this prefix are there. The record ends when the prefix is deleted
    /// as a whole, or an import into the empty store begins. It does not count while all keys are
    /// gone.
    Complete(Bytes),
    /// Tell whether that is recorded for this prefix, or for any.
    Find(Option<Bytes>),
    /// Like `Complete`, and record where the other store is serving.
    CompleteFrom {
        /// As in `Complete`.
        prefix: Bytes,
        /// Its addresses, no longer than a key. The store does not read them.
        source: Bytes,
    },
    /// Tell the source of each record that `Find` finds.
    FindSources(Option<Bytes>),
}

/// The totals of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportSize {
    pub(crate) keys: u64,
    /// Their memory beside what the engine adds to each.
    pub(crate) bytes: u64,
}

impl ImportStep {
    pub(super) fn writes(&self) -> bool {
        matches!(
            self,
            ImportStep::Begin(_)
                | ImportStep::Adopt { .. }
                | ImportStep::Complete(_)
                | ImportStep::CompleteFrom { .. }
        )
    }

    pub(super) fn cluster_version(&self) -> u16 {
        match self {
            ImportStep::CompleteFrom { .. } | ImportStep::FindSources(_) => IMPORT_SOURCES_VERSION,
            _ => IMPORT_STEPS_VERSION,
        }
    }

    pub(super) fn parts<'a>(&'a self, visit: &mut impl FnMut(Part<'a>)) {
        match self {
            ImportStep::Check(_) => visit(Part::Imports),
            ImportStep::Adopt { leases, .. } => {
                visit(Part::Imports);
                leases.iter().for_each(|(_, seconds)| visit(Part::Grants(*seconds)));
            }
            ImportStep::Begin(prefix) | ImportStep::Complete(prefix) => {
                visit(Part::Imports);
                visit(Part::Reads(KeyRange::Prefix(prefix)));
            }
            ImportStep::CompleteFrom { prefix, source } => {
                visit(Part::Imports);
                visit(Part::Reads(KeyRange::Prefix(prefix)));
                visit(Part::After(source));
            }
            ImportStep::Find(prefix) | ImportStep::FindSources(prefix) => {
                prefix.iter().for_each(|it| visit(Part::After(it)))
            }
        }
    }
}
