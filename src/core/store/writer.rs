//! Writes the changes of one log slot to the storage engine, and adds them to the store's digest.
//!
//! An engine that [writes in place](Engine::WRITES_IN_PLACE) receives each change immediately. For
//! other engines, the changes are buffered and committed as one batch.

use super::bundles::EarlyBundles;
use super::cost::BYTES_PER_UNIT;
use super::digest::Digest;
use super::engine::{Batch, Change, Engine, ReadEngine, Row, Space};
use super::leases::scope::Requester;
use super::leases::shares::LeaseShares;
use super::leases::{LeaseTotals, TOTALS_KEY};
use super::operation::{Command, Operation};
use super::outcome::Outcome;
use super::range::{KeyRange, LeaseId, is_before};
use super::rows::SessionCounts;
use super::rows::{META_KEY, Meta};
use super::txn::compares::Keys;
use super::versions::{BUNDLES_VERSION, TIMED_IDS_VERSION};
use crate::paxos::ballot::{ClusterTime, Slot};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// The number of rows read at a time while deleting a range.
const DRAINED_ROWS: usize = 256;

/// A changed key, with its old row and its new row.
pub(super) type ChangedKey = (Arc<[u8]>, [Option<Row>; 2]);

/// Wraps an engine while a slot is being applied. Reads see the changes made so far.
pub(super) struct Writer<'a, E> {
    engine: &'a mut E,
    /// The buffered changes for each space (table). Empty for an engine that writes in place.
    draft: Vec<BTreeMap<Bytes, Option<Bytes>>>,
    digest: Digest,
    changed_rows: usize,
    changed_bytes: usize,
    /// The work spent on reads for this slot, in the work units that the `cost` module defines.
    pub read_work: u64,
    /// The client that sent the slot's command.
    pub requester: Option<&'a Requester>,
    /// The client first sent the slot's write at or after this time.
    pub sent_after: Option<ClusterTime>,
    /// The leases from which the command has detached keys.
    pub detached_leases: BTreeSet<LeaseId>,
    changed_keys: &'a mut Vec<ChangedKey>,
    /// The store's metadata, including the changes made so far.
    pub meta: Meta,
    pub leases: LeaseTotals,
    /// The lease totals before the slot. Their row is rewritten only if they have changed.
    leases_before: LeaseTotals,
    /// The oldest revision that can be read.
    pub oldest: u64,
    edits: HistoryEdits,
    /// Trust bundles (signed lists of trusted keys) that are kept only in memory until the cluster
    /// version allows storing them.
    pub early_bundles: &'a mut EarlyBundles,
    pub sessions: &'a mut SessionCounts,
    pub lease_shares: &'a mut LeaseShares,
}

/// Additional input for updating the store's change history after a slot. The main input is
/// `Writer::changed_keys`.
#[derive(Debug, Default)]
pub(super) struct HistoryEdits {
    /// An `(end, revision)` pair for each lease that expired in this slot. The lease's keys were
    /// deleted at `revision`, and those deletions end at index `end` of `changed_keys`. Any entries
    /// after the last lease's deletions come from the client's command.
    pub expiry_revisions: Vec<(usize, u64)>,
    /// The changes before this revision are dropped.
    pub keep_from: u64,
    /// Whether the history was cleared because of a change that events cannot describe, such as an
    /// import.
    pub has_gap: bool,
}

impl<'a, E: Engine> Writer<'a, E> {
    pub(super) fn new(
        engine: &'a mut E,
        (meta, leases, oldest): (Meta, LeaseTotals, u64),
        early_bundles: &'a mut EarlyBundles,
        changed_keys: &'a mut Vec<ChangedKey>,
        (sessions, lease_shares): (&'a mut SessionCounts, &'a mut LeaseShares),
    ) -> Writer<'a, E> {
        Writer {
            engine,
            draft: if E::WRITES_IN_PLACE {
                Vec::new()
            } else {
                vec![BTreeMap::new(); Space::COUNT]
            },
            digest: Digest(meta.digest),
            changed_rows: 0,
            changed_bytes: 0,
            read_work: 0,
            requester: None,
            sent_after: None,
            detached_leases: BTreeSet::new(),
            changed_keys,
            meta,
            leases,
            leases_before: leases,
            oldest,
            edits: HistoryEdits::default(),
            early_bundles,
            sessions,
            lease_shares,
        }
    }

    /// Starts a slot. Call this after advancing the time, and before making any change.
    pub(super) fn begin(&mut self, slot: Slot) {
        self.meta.applied = slot;
        self.digest.words([slot.0, self.meta.time.0]);
    }

    /// Calls `remove` for each row in a range, in order. `remove` must delete the row.
    pub(super) fn drain(
        &mut self,
        space: Space,
        keys: &KeyRange,
        mut remove: impl FnMut(&mut Self, &[u8], &[u8]),
    ) {
        loop {
            let mut rows = Vec::new();
            self.scan(space, Bound::Included(keys.start()), |key, row| {
                let is_within = keys.contains(key);
                rows.extend(is_within.then(|| (key.to_vec(), Row::clone(row))));
                is_within && rows.len() < DRAINED_ROWS
            });
            self.read_work += 1;
            rows.iter().for_each(|(key, row)| remove(self, key, row));
            if rows.len() < DRAINED_ROWS {
                return;
            }
        }
    }

    /// Returns the client that sent the slot's command. If the entry has no client, returns an
    /// anonymous client that may write all keys.
    pub(super) fn requester(&self) -> Requester {
        self.requester.cloned().unwrap_or_default()
    }

    /// Returns the work done for this slot so far.
    pub(super) fn work(&self) -> u64 {
        self.changed_rows as u64 + self.changed_bytes as u64 / BYTES_PER_UNIT + self.read_work
    }

    pub(super) fn changed_rows(&self) -> usize {
        self.changed_rows
    }

    /// Call this after deleting the keys of an expired lease. The history then attributes those
    /// deletions to the expiry, rather than to the client that sent the slot's command.
    pub(super) fn end_expiry_revision(&mut self) {
        self.edits.expiry_revisions.push((self.changed_keys.len(), self.meta.revision));
    }

    /// Drops the history before revision `keep_from`. A value above the current revision drops all
    /// of it.
    pub(super) fn compact(&mut self, keep_from: u64) {
        let keep_from = keep_from.min(self.meta.revision.saturating_add(1));
        self.edits.keep_from = self.edits.keep_from.max(keep_from);
        self.oldest = self.oldest.max(keep_from.min(self.meta.revision));
    }

    /// Drops the whole history after a change that events cannot describe. Unlike a compaction,
    /// this cancels every watch.
    pub(super) fn clear_history(&mut self) {
        self.compact(u64::MAX);
        self.edits.has_gap = true;
    }

    fn write_row(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) {
        if E::WRITES_IN_PLACE {
            return self.engine.write(space, key, value);
        }
        let value = value.map(Bytes::copy_from_slice);
        self.draft[space as usize].insert(Bytes::copy_from_slice(key), value);
    }

    fn count_change(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) {
        self.changed_rows += 1;
        self.changed_bytes += key.len() + value.map_or(0, <[u8]>::len);
        self.digest.change(space, key, value);
    }

    /// Writes a row. For `Space::Keys`, use `write_key` instead.
    pub(super) fn put(&mut self, space: Space, key: &[u8], value: &[u8]) {
        self.count_change(space, key, Some(value));
        self.write_row(space, key, Some(value));
    }

    pub(super) fn delete(&mut self, space: Space, key: &[u8]) {
        if space == Space::Keys {
            self.changed_keys.push((key.into(), [self.shared(space, key), None]));
        }
        self.count_change(space, key, None);
        self.write_row(space, key, None);
    }

    /// Replaces a key's row with the result of calling `make` on its current row, and returns the
    /// old and the new row. The caller must then call [`Writer::key_written`].
    pub(super) fn write_key(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&[u8]>) -> Row,
    ) -> (Option<Row>, Row) {
        if E::WRITES_IN_PLACE {
            return self.engine.write_key(key, make);
        }
        let before = self.shared(Space::Keys, key);
        let after = make(before.as_deref());
        self.write_row(Space::Keys, key, Some(&after));
        (before, after)
    }

    /// Adds the change of a key to the digest and to the history.
    pub(super) fn key_written(&mut self, key: &[u8], (before, after): (Option<Row>, Row)) {
        self.count_change(Space::Keys, key, Some(&after));
        self.changed_keys.push((key.into(), [before, Some(after)]));
    }

    /// Commits the slot, and returns the updated metadata, lease totals and history edits.
    pub(super) fn finish(mut self) -> ((Meta, LeaseTotals), HistoryEdits) {
        self.write_lease_totals();
        self.meta.digest = self.digest.0;
        self.commit()
    }

    /// Commits changes made outside any slot. They are not included in the digest.
    pub(super) fn finish_between_slots(mut self) {
        self.write_lease_totals();
        self.commit();
    }

    #[inline]
    fn write_lease_totals(&mut self) {
        if self.leases != self.leases_before {
            self.put(Space::Meta, &TOTALS_KEY, &self.leases.encode());
        }
    }

    fn commit(mut self) -> ((Meta, LeaseTotals), HistoryEdits) {
        self.write_row(Space::Meta, &META_KEY, Some(&self.meta.encode()));
        let mut changes = Vec::new();
        if !E::WRITES_IN_PLACE {
            for (rows, space) in self.draft.into_iter().zip(Space::ALL) {
                changes.extend(rows.into_iter().map(|(key, value)| Change { space, key, value }));
            }
        }
        self.engine.commit(Batch { applied: self.meta.applied, changes });
        ((self.meta, self.leases), self.edits)
    }

    /// Returns the buffered change to a row, if there is one. `Some(None)` is a deletion.
    fn drafted(&self, space: Space, key: &[u8]) -> Option<&Option<Bytes>> {
        if E::WRITES_IN_PLACE { None } else { self.draft[space as usize].get(key) }
    }
}

impl<R: ReadEngine> Keys for R {
    fn row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.peek(Space::Keys, key, read)
    }

    fn rows_from(&self, start: &[u8], mut visit: impl FnMut(&[u8], Option<&[u8]>) -> bool) {
        self.scan(Space::Keys, Bound::Included(start), |key, row| visit(key, Some(row)));
    }
}

impl<E: Engine> ReadEngine for Writer<'_, E> {
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.drafted(space, key).map_or_else(|| self.engine.get(space, key), Clone::clone)
    }

    fn peek<T>(&self, space: Space, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        match self.drafted(space, key) {
            Some(value) => value.as_deref().map(read),
            None => self.engine.peek(space, key, read),
        }
    }

    fn peek_first<T>(&self, space: Space, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if E::WRITES_IN_PLACE {
            return self.engine.peek_first(space, read);
        }
        self.peek_from(space, &[], read)
    }

    fn peek_from<T>(&self, space: Space, from: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if E::WRITES_IN_PLACE {
            return self.engine.peek_from(space, from, read);
        }
        self.keys(space, Bound::Included(from)).next().map(|key| read(&key))
    }

    fn count_before(&self, space: Space, key: &[u8]) -> u64 {
        self.count_between(space, &[], Some(key))
    }

    fn count_between(&self, space: Space, start: &[u8], end: Option<&[u8]>) -> u64 {
        if E::WRITES_IN_PLACE {
            return self.engine.count_between(space, start, end);
        }
        self.keys(space, Bound::Included(start)).take_while(|key| is_before(key, end)).count()
            as u64
    }

    fn scan(&self, space: Space, from: Bound<&[u8]>, mut visit: impl FnMut(&[u8], &Row) -> bool) {
        if E::WRITES_IN_PLACE {
            return self.engine.scan(space, from, visit);
        }
        self.range(space, from).all(|(key, row)| visit(&key, &Row::from(&*row)));
    }

    fn shared(&self, space: Space, key: &[u8]) -> Option<Row> {
        match self.drafted(space, key) {
            Some(value) => value.as_deref().map(Row::from),
            None => self.engine.shared(space, key),
        }
    }

    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        let drafted = self.draft.get(space as usize);
        let drafted = drafted.map(|rows| rows.range::<[u8], _>((from, Bound::Unbounded)));
        let mut drafted = drafted.into_iter().flatten().peekable();
        let mut stored = self.engine.range(space, from).peekable();
        // Merge the two sorted sequences. A buffered change hides the stored row with its key.
        std::iter::from_fn(move || {
            while let Some((key, value)) =
                drafted.next_if(|(key, _)| stored.peek().is_none_or(|(next, _)| *key <= next))
            {
                stored.next_if(|(replaced, _)| replaced == key);
                if let Some(value) = value {
                    return Some((key.clone(), value.clone()));
                }
            }
            stored.next()
        })
    }
}

impl<E: Engine> Writer<'_, E> {
    /// Executes one command of a log entry, at most once.
    pub(super) fn run(
        &mut self,
        slot: Slot,
        command: &Command,
        sent_after: Option<ClusterTime>,
    ) -> Outcome {
        self.sent_after = sent_after;
        if let Operation::OpenSession { nonce } = command.operation {
            return self.open_session(slot, &command.principal, nonce);
        }
        // List the session's outcomes now, before `once` deletes the acknowledged ones. See
        // `close_session` for the reason.
        let closes = matches!(command.operation, Operation::CloseSession);
        let sequences = if closes { self.sequences(command.session) } else { Vec::new() };
        self.once(slot, command, |writer| match &command.operation {
            Operation::OpenSession { .. } => unreachable!("OpenSession is handled above"),
            Operation::CloseSession => {
                writer.close_session(command.session, &sequences);
                Outcome::SessionClosed
            }
            Operation::Request(request) => writer.write(request),
            Operation::RefuseId => Outcome::RequestIdsFull,
            Operation::RaiseVersion { to } => writer.raise_version(*to),
            Operation::PublishBundle { epoch, signed } => {
                writer.publish_bundle(slot, *epoch, signed)
            }
        })
    }

    fn raise_version(&mut self, to: u16) -> Outcome {
        if self.meta.cluster_version.checked_add(1) == Some(to) {
            self.meta.cluster_version = to;
            if to == TIMED_IDS_VERSION {
                self.start_timing_ids();
            }
            if to == BUNDLES_VERSION {
                self.store_early_bundles();
            }
            self.drop_obsolete_bundles();
        }
        Outcome::ClusterVersion(self.meta.cluster_version)
    }
}
