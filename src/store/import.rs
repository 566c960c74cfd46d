//! Keys from another store, which keep their revisions, versions and leases, and the steps around
//! them.

use super::digest::Digest;
use super::engine::{Engine, ReadEngine, Space};
use super::leases::{ATTACHED_MEMORY, LEASE_MEMORY};
use super::outcome::{Outcome, Refusal};
use super::parts::Part;
use super::range::{Item, KeyRange, LeaseId};
use super::rows::{IMPORTED_KEY, KEY_VALUE_BYTES};
use super::writer::Writer;
use bytes::Bytes;
use std::collections::BTreeSet;

/// The first cluster version with an [`ImportStep`] in its log.
pub(crate) const IMPORT_STEPS_VERSION: u16 = 5;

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

/// What an import asks beside writing keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ImportStep {
    /// Tell how much memory keys with these totals would take, and how much is free.
    Check(ImportSize),
    /// Continue above the revision of the other store, and make its leases, which have no holder.
    /// The history stays. Nothing changes if one of the ids is in use.
    Adopt {
        /// The other store's.
        revision: u64,
        /// With their seconds.
        leases: Vec<(LeaseId, u64)>,
    },
    /// Record that all keys of this prefix are there. The record ends when the prefix is deleted
    /// as a whole, or an import into the empty store begins.
    Complete(Bytes),
    /// Tell whether that is recorded for this prefix, or for any.
    Find(Option<Bytes>),
}

/// The totals of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ImportSize {
    pub(crate) keys: u64,
    /// Their memory beside what the engine adds to each.
    pub(crate) bytes: u64,
}

impl ImportSize {
    /// `has_new_lease` if no key before it had its lease.
    pub(crate) fn add(&mut self, item: &Item, has_new_lease: bool) {
        self.keys += 1;
        self.bytes += (item.key.len() + KEY_VALUE_BYTES + item.value.len()) as u64
            + item.lease.map_or(0, |_| ATTACHED_MEMORY + item.key.len() as u64)
            + u64::from(has_new_lease) * LEASE_MEMORY;
    }

    pub(super) fn memory(self, row_overhead: u64) -> u64 {
        self.bytes.saturating_add(self.keys.saturating_mul(row_overhead))
    }
}

impl ImportStep {
    pub(super) fn writes(&self) -> bool {
        matches!(self, ImportStep::Adopt { .. } | ImportStep::Complete(_))
    }

    pub(super) fn parts<'a>(&'a self, visit: &mut impl FnMut(Part<'a>)) {
        match self {
            ImportStep::Check(_) => visit(Part::Imports),
            ImportStep::Adopt { leases, .. } => {
                visit(Part::Imports);
                leases.iter().for_each(|(_, seconds)| visit(Part::Grants(*seconds)));
            }
            ImportStep::Complete(prefix) => {
                visit(Part::Imports);
                visit(Part::Reads(KeyRange::Prefix(prefix)));
            }
            ImportStep::Find(prefix) => prefix.iter().for_each(|it| visit(Part::After(it))),
        }
    }

    pub(super) fn digest(&self, digest: &mut Digest) {
        match self {
            ImportStep::Adopt { revision, leases } => {
                digest.words([14, *revision]);
                leases.iter().for_each(|(id, ttl)| digest.words([id.0.cast_unsigned(), *ttl]));
            }
            ImportStep::Complete(prefix) => {
                digest.word(15);
                digest.bytes(prefix);
            }
            ImportStep::Check(_) | ImportStep::Find(_) => {}
        }
    }
}

fn record_key(prefix: &[u8]) -> Bytes {
    [&IMPORTED_KEY[..], prefix].concat().into()
}

/// The answer to [`ImportStep::Find`].
pub(super) fn is_complete(rows: &impl ReadEngine, prefix: Option<&[u8]>) -> bool {
    let start = record_key(prefix.unwrap_or_default());
    let fits = |key: &[u8]| if prefix.is_some() { key == start } else { key.starts_with(&start) };
    rows.peek_from(Space::Meta, &start, fits) == Some(true)
}

impl<E: Engine> Writer<'_, E> {
    pub(super) fn import_step(&mut self, step: &ImportStep) -> Outcome {
        match step {
            ImportStep::Adopt { revision, leases } => {
                if *revision >= NUMBER_MAX || leases.iter().any(|(id, _)| id.0 == 0) {
                    return Outcome::ConditionFailed { revision: None };
                }
                if leases.iter().any(|(id, _)| self.lives(*id)) {
                    return Refusal::LeaseExists.into();
                }
                for (id, seconds) in leases {
                    let _named_twice = self.grant(Some(*id), *seconds);
                }
                self.meta.revision = self.meta.revision.max(revision + 1);
            }
            ImportStep::Complete(prefix) => {
                self.put(Space::Meta, &record_key(prefix), &self.meta.revision.to_be_bytes());
            }
            ImportStep::Check(_) | ImportStep::Find(_) => unreachable!("the decoder refuses reads"),
        }
        Outcome::Written { revision: self.meta.revision }
    }

    /// Drops the records of imports under this prefix. Else a rehearsal whose keys were deleted
    /// would count for the real move.
    pub(super) fn drop_import_records(&mut self, prefix: &[u8]) {
        let records = KeyRange::Prefix(record_key(prefix));
        self.drain(Space::Meta, &records, |writer, key, _| writer.delete(Space::Meta, key));
    }
}
