//! The requests that import keys from another store (the *source*), preserving their revisions,
//! versions and leases.

pub(super) mod steps;

use super::parts::Part;
use super::range::{Item, KeyRange, LeaseId};
use bytes::Bytes;
use std::collections::BTreeSet;

/// The upper bound on imported revisions and versions, so that JSON numbers represent them exactly.
pub(super) const NUMBER_MAX: u64 = 1 << 52;

/// One batch of imported keys. Applying a batch creates a new revision, and discards this store's
/// history of earlier changes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Imported {
    /// The source's revision. This store's revision is raised to at least this value.
    pub revision: u64,
    /// Whether this is the first batch, which requires the store to have no keys.
    pub is_first: bool,
    /// Lease IDs with their TTLs in seconds, including every lease that `items` uses. Each lease
    /// starts with its full TTL.
    pub leases: Vec<(LeaseId, u64)>,
    /// The keys, in ascending order. None of them may already exist.
    pub items: Vec<Item>,
}

impl Imported {
    /// Creates a batch from its fields.
    pub fn new(
        revision: u64,
        is_first: bool,
        leases: Vec<(LeaseId, u64)>,
        items: Vec<Item>,
    ) -> Imported {
        Imported { revision, is_first, leases, items }
    }

    /// Returns whether the revisions, versions, leases and key order are valid for a store.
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

/// A step of an import other than writing keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportStep {
    /// Reports how much memory an import of this size needs, and how much is free.
    Check(ImportSize),
    /// Starts an import of the keys under this prefix. It deletes the completion records (see
    /// `Complete`) that earlier imports left under the prefix.
    Begin(Bytes),
    /// Raises this store's revision above the source's revision, and recreates the source's leases
    /// in this store. No client is recorded as the holder of these leases.
    ///
    /// Unlike a batch of keys, this step does not discard the history. It changes nothing if any of
    /// the lease IDs is in use.
    Adopt {
        /// The source's revision.
        revision: u64,
        /// The lease IDs with their TTLs in seconds.
        leases: Vec<(LeaseId, u64)>,
    },
    /// Writes a *completion record*, which shows that all keys under this prefix have been
    /// imported.
    ///
    /// The record is ignored while there are no keys under the prefix. It is deleted by `Begin`, by
    /// the start of an import into an empty store, or by a single request that deletes the whole
    /// prefix. Deleting the keys one by one leaves it in place.
    Complete(Bytes),
    /// Reports whether this prefix has a completion record. `None` matches any prefix.
    Find(Option<Bytes>),
    /// Like `Complete`, but also records the source's addresses.
    CompleteFrom {
        /// The prefix whose keys have been imported.
        prefix: Bytes,
        /// The network addresses of the source. The store does not parse this field, and applies
        /// the same length limit to it as to a key.
        source: Bytes,
    },
    /// Like `Find`, but returns the source addresses in each matching record.
    FindSources(Option<Bytes>),
}

/// The total size of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportSize {
    pub keys: u64,
    /// The memory that the keys need, excluding the storage engine's overhead per row.
    pub bytes: u64,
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
                visit(Part::KeySized(source));
            }
            ImportStep::Find(prefix) | ImportStep::FindSources(prefix) => {
                prefix.iter().for_each(|it| visit(Part::KeySized(it)))
            }
        }
    }
}
