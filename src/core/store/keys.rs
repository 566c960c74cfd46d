//! Executes write requests against the store's keys.

#![deny(clippy::wildcard_enum_match_arm)]

use super::command::Condition;
use super::cost::{Meter, check_budgets};
use super::digest::Digest;
use super::engine::{Engine, ReadEngine, Space};
use super::history::check_revision;
use super::import::Imported;
use super::leases::holders::check_leases;
use super::locks::Contender;
use super::outcome::Outcome;
use super::outcome::{Refusal, TxnOutcome};
use super::range::{Item, KeyRange, LeaseId};
use super::request::{Part, Request};
use super::rows::{Revisions, encode_key_value, split_key_value};
use super::txn::compares::Path;
use super::txn::{Attach, Op, Txn};
use super::versions::BUDGET_VERSION;
use super::writer::Writer;
use bytes::Bytes;

/// Hashes a write into `digest`. The digest is stored with the request ID, in order to detect an ID
/// that is reused for a different write. This encoding must therefore never change.
///
/// The first word identifies the kind of write. `operation_digest` already uses the values 0, 1, 2,
/// 5 and 6.
pub(super) fn digest(request: &Request, digest: &mut Digest) {
    match request {
        Request::Put { key, value, condition, lease } => {
            digest.word(3);
            digest.bytes(key);
            digest.bytes(value);
            digest.condition(condition);
            digest.attach(*lease);
        }
        Request::Delete { key, condition } => {
            digest.word(4);
            digest.bytes(key);
            digest.condition(condition);
        }
        Request::DeleteRange(keys) => {
            digest.word(7);
            digest.range(keys);
        }
        Request::Txn { txn, .. } => {
            digest.word(8);
            digest.txn(txn);
        }
        Request::GrantLease { id, ttl_seconds, note: _ } => {
            digest.words([9, id.map_or(0, |id| id.0.cast_unsigned()), *ttl_seconds]);
        }
        Request::Contend { contender, ttl_seconds, note: _ } => {
            digest.words([18, *ttl_seconds]);
            digest.txn(&contender.join());
        }
        Request::RevokeLease(id) => digest.words([10, id.0.cast_unsigned()]),
        Request::Compact(revision) => digest.words([11, *revision]),
        Request::Begin => digest.word(12),
        Request::ImportStep(step) => step.digest(digest),
        Request::Import(part) => {
            digest.words([13, part.revision, part.is_first.into(), part.leases.len() as u64]);
            part.leases.iter().for_each(|(id, ttl)| digest.words([id.0.cast_unsigned(), *ttl]));
            for item in &part.items {
                digest.bytes(&item.key);
                digest.words([item.revision, item.create_revision, item.version]);
                digest.bytes(&item.value);
            }
        }
        Request::Get { .. }
        | Request::List(_)
        | Request::Watch(_)
        | Request::RenewLease(_)
        | Request::ShowLease { .. }
        | Request::FindEmptyLeases { .. }
        | Request::CountLeases
        | Request::Usage(_)
        | Request::FindLeases(..)
        | Request::History(_)
        | Request::ListLeases => {}
    }
}

impl<E: Engine> Writer<'_, E> {
    pub(super) fn write(&mut self, request: &Request) -> Outcome {
        let outcome = self.admit(request).map_or_else(Outcome::from, |()| self.execute(request));
        self.remove_emptied_leases();
        outcome
    }

    /// Expires any overdue leases that the request uses. At cluster version 5 and later, also
    /// rejects a request that exceeds a cost limit or uses a lease without permission.
    fn admit(&mut self, request: &Request) -> Result<(), Refusal> {
        // `None` if the client may write all keys, and so needs no permission check.
        let restricted = self.requester.filter(|client| client.scope.is_some());
        if matches!(request, Request::Txn { .. }) || restricted.is_some() {
            request.parts(&mut |part| {
                if let Part::UsesLease(id) = part {
                    // Called only for its side effect, which is to remove an overdue lease.
                    self.exists_after_expiry(id);
                }
            });
            self.read_work += request.part_count();
        }
        if self.meta.cluster_version < BUDGET_VERSION {
            return Ok(());
        }
        restricted.map_or(Ok(()), |client| check_leases(self, request, client))?;
        let Request::Txn { txn, .. } = request else { return Ok(()) };
        check_budgets(txn, self)
    }

    fn execute(&mut self, request: &Request) -> Outcome {
        let written = |revision| Outcome::Written { revision };
        let outcome = match request {
            Request::Put { key, value, condition, lease } => {
                return self.put_key(key, value, condition, *lease);
            }
            Request::Delete { key, condition } => return self.delete_key(key, condition),
            Request::DeleteRange(keys) => {
                if let KeyRange::Prefix(prefix) = keys {
                    self.drop_import_records(prefix);
                }
                let delete = Op::Delete { keys: keys.clone(), previous: false };
                self.txn(&Txn::of(vec![delete])).map(Outcome::Txn)
            }
            Request::Txn { txn, .. } => self.txn(txn).map(Outcome::Txn),
            Request::GrantLease { id, ttl_seconds, note } => {
                let granted = self.grant(*id, *ttl_seconds);
                granted.inspect(|id| self.record_holder(*id, note)).map(Outcome::Granted)
            }
            Request::Contend { contender, ttl_seconds, note } => {
                self.contend(contender, *ttl_seconds, note).map(Outcome::Txn)
            }
            Request::RevokeLease(id) => self.revoke(*id).map(written),
            Request::Compact(revision) => {
                // As in etcd, the revision must be higher than that of the previous compaction.
                let checked = check_revision(*revision, self.oldest + 1, self.meta.revision);
                checked.map(|()| self.compact(*revision)).map(|()| written(*revision))
            }
            Request::Begin => {
                // Move a new store to revision 1, at which etcd starts. More generally, advance the
                // revision without changing a key, but only while the history is empty.
                if self.meta.revision <= self.oldest {
                    self.meta.revision += 1;
                }
                Ok(written(self.meta.revision))
            }
            Request::Import(part) => return self.import(part),
            Request::ImportStep(step) => return self.import_step(step),
            Request::Get { .. }
            | Request::List(_)
            | Request::Watch(_)
            | Request::RenewLease(_)
            | Request::ShowLease { .. }
            | Request::FindEmptyLeases { .. }
            | Request::CountLeases
            | Request::Usage(_)
            | Request::FindLeases(..)
            | Request::History(_)
            | Request::ListLeases => unreachable!("the decoder refuses reads"),
        };
        outcome.unwrap_or_else(Outcome::from)
    }

    /// Grants the contender's lease, and adds its key to the lock's queue.
    fn contend(
        &mut self,
        contender: &Contender,
        ttl_seconds: u64,
        note: &str,
    ) -> Result<TxnOutcome, Refusal> {
        let id = contender.lease();
        // Refuse the lease ID if the lease exists, or if the client's lock key exists. The key's
        // name contains the ID, so such a key is left over from an earlier lease with the same ID.
        // The client must not inherit that key's position in the lock's queue.
        if self.exists_after_expiry(id) || self.peek(Space::Keys, contender.key(), |_| ()).is_some()
        {
            return Err(Refusal::LeaseExists);
        }
        self.grant(Some(id), ttl_seconds)?;
        self.record_holder(id, note);
        self.txn(&contender.join())
    }

    fn import(&mut self, part: &Imported) -> Outcome {
        let exists = |item: &Item| self.peek(Space::Keys, &item.key, |_| ()).is_some();
        let is_in_use = (part.is_first && self.meta.keys > 0) || part.items.iter().any(exists);
        if is_in_use || !part.is_consistent() {
            return Outcome::ConditionFailed { revision: None };
        }
        if part.is_first {
            self.drop_import_records(b"");
        }
        for (id, seconds) in &part.leases {
            // The lease may already exist because an earlier batch used it too.
            if self.grant(Some(*id), *seconds).is_err() {
                self.renew(&[*id]);
            }
        }
        for Item { key, value, revision, create_revision, version, lease } in &part.items {
            let mod_revision = *revision;
            let create_revision = *create_revision;
            let version = *version;
            let lease = *lease;
            let numbers = Revisions { create_revision, mod_revision, version, lease };
            self.attach(key, None, lease);
            let rows = self.write_key(key, |_| encode_key_value(numbers, value));
            self.key_written(key, rows);
        }
        self.meta.keys += part.items.len() as u64;
        self.meta.revision = part.revision.max(self.meta.revision + 1);
        // Imported keys keep their old revisions. The history is ordered by revision and cannot
        // record them, so clear it.
        self.clear_history();
        Outcome::Written { revision: self.meta.revision }
    }

    fn put_key(&mut self, key: &Bytes, value: &[u8], when: &Condition, lease: Attach) -> Outcome {
        if matches!(lease, Attach::Lease(id) if !self.exists_after_expiry(id)) {
            return Refusal::NoLease.into();
        }
        if *when != Condition::Always || lease == Attach::Keep {
            match self.check(key, when) {
                Ok(None) if lease == Attach::Keep => return Refusal::NoKey.into(),
                Ok(_) => {}
                Err(failed) => return failed,
            }
        }
        self.meta.revision += 1;
        self.store_row(key, value, lease);
        Outcome::Written { revision: self.meta.revision }
    }

    /// Writes a key at the current revision.
    fn store_row(&mut self, key: &[u8], value: &[u8], attach: Attach) {
        let mod_revision = self.meta.revision;
        let mut previous_lease = None;
        let mut lease = match attach {
            Attach::None | Attach::Keep => None,
            Attach::Lease(id) => Some(id),
            Attach::Ttl(seconds) => self.grant(None, seconds).ok(),
        };
        let (old_row, new_row) = self.write_key(key, |row| {
            let current = row.map(|row| split_key_value(row).0);
            previous_lease = current.and_then(|existing| existing.lease);
            if attach == Attach::Keep {
                lease = previous_lease;
            }
            let (create_revision, version) = match current {
                Some(existing) => (existing.create_revision, existing.version + 1),
                None => (mod_revision, 1),
            };
            encode_key_value(Revisions { create_revision, mod_revision, version, lease }, value)
        });

        if old_row.is_none() {
            self.meta.keys += 1;
        }
        if let (Attach::Ttl(_), Some(id)) = (attach, lease) {
            self.record_holder_of_key(id, key, previous_lease);
        }
        self.attach(key, previous_lease, lease);
        self.key_written(key, (old_row, new_row));
    }

    fn remove_row(&mut self, key: &[u8], lease: Option<LeaseId>) {
        self.attach(key, lease, None);
        self.meta.keys -= 1;
        self.delete(Space::Keys, key);
    }

    /// Checks `condition` against the key. On success, returns the key's metadata if the key
    /// exists.
    fn check(&self, key: &[u8], condition: &Condition) -> Result<Option<Revisions>, Outcome> {
        let evaluate = |row: &[u8]| {
            let (revisions, value) = split_key_value(row);
            (Some(revisions), holds(condition, Some((revisions, value))))
        };
        let found = self.peek(Space::Keys, key, evaluate);
        let (current, is_met) = found.unwrap_or_else(|| (None, holds(condition, None)));
        let revision = current.map(|found| found.mod_revision);
        if is_met { Ok(current) } else { Err(Outcome::ConditionFailed { revision }) }
    }

    fn delete_key(&mut self, key: &Bytes, condition: &Condition) -> Outcome {
        match self.check(key, condition) {
            Ok(Some(current)) => self.remove_row(key, current.lease),
            Ok(None) => return Outcome::NotFound,
            Err(failed) => return failed,
        }
        self.meta.revision += 1;
        Outcome::Deleted { revision: self.meta.revision }
    }

    /// Executes a transaction: evaluates all comparisons, validates the selected operations, and
    /// writes.
    fn txn(&mut self, txn: &Txn) -> Result<TxnOutcome, Refusal> {
        let meter = Meter::unlimited();
        let mut operations = Vec::new();
        let taken = txn.evaluate(self, &meter);
        self.read_work += meter.work();
        add_operations(txn, &taken, &mut operations);
        operations.iter().try_for_each(|operation| self.check_operation(operation))?;

        // All writes share this revision. The store advances to it only if something is written.
        let revision = self.meta.revision + 1;
        for operation in operations.into_iter().take(if planted!(TxnTorn) { 1 } else { usize::MAX })
        {
            match operation {
                Op::Put { key, value, lease, .. } => {
                    // A put without a value keeps the key's current value.
                    let kept = if value.is_none() { self.shared(Space::Keys, key) } else { None };
                    let value =
                        value.as_deref().or(kept.as_deref().map(|it| split_key_value(it).1));
                    self.meta.revision = revision;
                    self.store_row(key, value.unwrap_or_default(), *lease);
                }
                Op::Delete { keys, .. } => {
                    self.drain(Space::Keys, keys, |writer, key, row| {
                        writer.meta.revision = revision;
                        writer.remove_row(key, split_key_value(row).0.lease);
                    });
                }
                Op::Get(_) | Op::Txn(_) => {}
            }
        }
        let wrote = self.meta.revision == revision;
        Ok(TxnOutcome { revision: self.meta.revision, succeeded: taken.succeeded, wrote })
    }

    fn check_operation(&mut self, operation: &Op) -> Result<(), Refusal> {
        match operation {
            Op::Put { lease: Attach::Lease(id), .. } if !self.exists_after_expiry(*id) => {
                Err(Refusal::NoLease)
            }
            Op::Put { key, value, lease, .. } if value.is_none() || *lease == Attach::Keep => {
                self.peek(Space::Keys, key, |_| ()).ok_or(Refusal::NoKey)
            }
            Op::Get(read) => read.revision.map_or(Ok(()), |revision| {
                check_revision(revision, self.oldest, self.meta.revision)
            }),
            Op::Put { .. } | Op::Delete { .. } | Op::Txn(_) => Ok(()),
        }
    }
}

/// Collects the operations of the selected branch, including those of nested transactions.
fn add_operations<'t>(txn: &'t Txn, taken: &Path, operations: &mut Vec<&'t Op>) {
    let mut paths = taken.nested.iter();
    for operation in txn.branch(taken.succeeded) {
        match operation {
            Op::Txn(nested) => {
                let path = paths.next().expect("each nested transaction has a path");
                add_operations(nested, path, operations);
            }
            Op::Put { .. } | Op::Delete { .. } | Op::Get(_) => operations.push(operation),
        }
    }
}

/// Returns whether the key's current state meets `condition`. A missing key has revision 0.
fn holds(condition: &Condition, current: Option<(Revisions, &[u8])>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => current.is_none(),
        Condition::Value(_) if planted!(ConditionIgnored) => true,
        Condition::Value(value) => current.is_some_and(|(_, found)| found == value),
        Condition::Revision(revision) => {
            current.map_or(0, |(found, _)| found.mod_revision) == *revision
        }
    }
}

/// Returns whether a deletion's condition, or a transaction's comparisons, would succeed now.
pub(super) fn would_succeed(rows: &impl ReadEngine, request: &Request) -> bool {
    if let Request::Delete { key, condition } = request {
        return rows.peek(Space::Keys, key, |row| holds(condition, Some(split_key_value(row))))
            == Some(true);
    }
    matches!(request, Request::Txn { txn, .. } if txn.evaluate(rows, &Meter::unlimited()).succeeded)
}
