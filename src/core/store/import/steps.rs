//! Applies the steps of an import to the store, and tracks which imports are complete.

use super::{ImportSize, ImportStep, NUMBER_MAX};
use crate::store::digest::Digest;
use crate::store::engine::{Engine, ReadEngine, Space};
use crate::store::leases::{ATTACHED_MEMORY, LEASE_MEMORY};
use crate::store::outcome::{Outcome, Refusal};
use crate::store::range::{Item, KeyRange};
use crate::store::rows::{IMPORTED_KEY, KEY_VALUE_BYTES, decode_number};
use crate::store::writer::Writer;
use bytes::Bytes;
use std::ops::Bound;

impl ImportSize {
    /// Adds `item` to the totals. `has_new_lease` is true if the item has a lease that has not been
    /// counted yet.
    pub fn add(&mut self, item: &Item, has_new_lease: bool) {
        self.keys += 1;
        self.bytes += (item.key.len() + KEY_VALUE_BYTES + item.value.len()) as u64
            + item.lease.map_or(0, |_| ATTACHED_MEMORY + item.key.len() as u64)
            + u64::from(has_new_lease) * LEASE_MEMORY;
    }

    pub(in crate::store) fn memory(self, row_overhead: u64) -> u64 {
        self.bytes.saturating_add(self.keys.saturating_mul(row_overhead))
    }
}

impl ImportStep {
    pub(in crate::store) fn digest(&self, digest: &mut Digest) {
        match self {
            ImportStep::Adopt { revision, leases } => {
                digest.words([14, *revision]);
                leases.iter().for_each(|(id, ttl)| digest.words([id.0.cast_unsigned(), *ttl]));
            }
            ImportStep::Complete(prefix) => {
                digest.word(15);
                digest.bytes(prefix);
            }
            ImportStep::CompleteFrom { prefix, source } => {
                digest.word(17);
                digest.bytes(prefix);
                digest.bytes(source);
            }
            ImportStep::Begin(prefix) => {
                digest.word(16);
                digest.bytes(prefix);
            }
            ImportStep::Check(_) | ImportStep::Find(_) | ImportStep::FindSources(_) => {}
        }
    }
}

fn keys_under(rows: &impl ReadEngine, prefix: &[u8]) -> u64 {
    rows.count_between(Space::Keys, prefix, KeyRange::Prefix(prefix).end().as_deref())
}

/// Returns the key of the record that marks the import of `prefix` as complete. The record holds
/// the number of imported keys, followed by the addresses of the source store.
fn record_key(prefix: &[u8]) -> Bytes {
    [&IMPORTED_KEY[..], prefix].concat().into()
}

/// The maximum number of imports whose source addresses are listed in one response. This keeps the
/// response within a megabyte.
const SOURCES_MAX: usize = 256;

/// Returns one element for each completed import: the addresses of the store that it was copied
/// from. The element is empty if the import recorded no addresses. If `prefix` is given, only the
/// import of that prefix is considered.
pub(in crate::store) fn sources(rows: &impl ReadEngine, prefix: Option<&[u8]>) -> Vec<Bytes> {
    let start = record_key(prefix.unwrap_or_default());
    let fits = |key: &[u8]| if prefix.is_some() { key == start } else { key.starts_with(&start) };
    let records = rows.range(Space::Meta, Bound::Included(&start)).take_while(|it| fits(&it.0));
    // Ignore the record of a non-empty import if all of its keys have been deleted since.
    let complete = records.filter(|(key, row)| {
        decode_number(row) == 0 || keys_under(rows, &key[IMPORTED_KEY.len()..]) > 0
    });
    complete.take(SOURCES_MAX).map(|(_, row)| row.slice(size_of::<u64>()..)).collect()
}

impl<E: Engine> Writer<'_, E> {
    pub(in crate::store) fn import_step(&mut self, step: &ImportStep) -> Outcome {
        match step {
            ImportStep::Adopt { revision, leases } => {
                if *revision >= NUMBER_MAX || leases.iter().any(|(id, _)| id.0 == 0) {
                    return Outcome::ConditionFailed { revision: None };
                }
                if leases.iter().any(|(id, _)| self.exists_after_expiry(*id)) {
                    return Refusal::LeaseExists.into();
                }
                for (id, seconds) in leases {
                    // This fails only if the list has the same ID twice, which is harmless.
                    let _ = self.grant(Some(*id), *seconds);
                }
                self.meta.revision = self.meta.revision.max(revision + 1);
            }
            ImportStep::Complete(prefix) => self.record_import(prefix, b""),
            ImportStep::CompleteFrom { prefix, source } => self.record_import(prefix, source),
            ImportStep::Begin(prefix) => self.drop_import_records(prefix),
            ImportStep::Check(_) | ImportStep::Find(_) | ImportStep::FindSources(_) => {
                unreachable!("the decoder refuses reads")
            }
        }
        Outcome::Written { revision: self.meta.revision }
    }

    fn record_import(&mut self, prefix: &[u8], source: &[u8]) {
        let row = [&keys_under(self, prefix).to_be_bytes(), source].concat();
        self.put(Space::Meta, &record_key(prefix), &row);
    }

    /// Deletes the records that mark imports under `prefix` as complete.
    ///
    /// A record of a non-empty import is ignored while its prefix has no keys, for example after an
    /// operator has deleted the keys of a trial import. But it would count again as soon as the
    /// next import wrote its first key, and make that import appear complete.
    pub(in crate::store) fn drop_import_records(&mut self, prefix: &[u8]) {
        let records = KeyRange::Prefix(record_key(prefix));
        self.drain(Space::Meta, &records, |writer, key, _| writer.delete(Space::Meta, key));
    }
}
