//! Leases. When a lease expires, all keys attached to it are deleted together. A client keeps a
//! lease alive by renewing it.
//!
//! Log entries carry timestamps, which give all nodes the same clock: the *replicated time*. Leases
//! are measured in *lease time*, which follows that clock but advances by at most [`GAP_MAX`] from
//! one timestamp to the next. For example, a one-minute outage without log entries uses up only two
//! seconds of each lease. A lease never expires early, and an election does not reset its remaining
//! time.
//!
//! Lease rows are stored in `Space::Meta`, and sort before its other rows. `due` is the lease time
//! at which a lease expires.
//!
//! ```text
//! key                   value
//! 1 | due u64 | id      empty (indexes the leases by expiry)
//! 2 | id                TTL in seconds u64 | due u64
//! 3 | id | key          empty (lists the keys of each lease)
//! 4 | id                the holder (see `holders`); cluster version 5 and later
//! 5 | id                the holder's description of itself, if it gave one
//! "leases"              count | last allocated id | skipped time | expired count
//! ```

pub mod filter;
pub mod holders;
mod ids;
pub mod scope;
pub(crate) mod shares;
pub(crate) mod tenants;

use super::cost::LARGE_WORK;
use super::engine::{Engine, ReadEngine, Space};
use super::locks::lock_of;
use super::outcome::Refusal;
use super::range::{KeyRange, LeaseId};
use super::rows::{decode_pair, pair, split_key_value};
use super::writer::Writer;
use crate::paxos::ballot::ClusterTime;
use crate::store::versions::{BUDGET_VERSION, TENANTS_VERSION};
use bytes::Bytes;
use holders::LeaseHolder;
use std::collections::BTreeMap;
use std::ops::Bound;

const SECOND: u64 = 1_000_000_000;

/// The most that lease time advances between two consecutive timestamps, in nanoseconds.
pub(crate) const GAP_MAX: u64 = 2 * SECOND;

/// The minimum TTL. Shorter TTLs are raised to this value, because a single outage can use up as
/// much as `GAP_MAX` of a lease's remaining time.
pub(crate) const TTL_SECONDS_MIN: u64 = 2;

/// The maximum TTL, as in etcd. In nanoseconds, it fits in 63 bits.
pub const TTL_SECONDS_MAX: u64 = 9_000_000_000;

/// Limits the work of expiring leases while one log slot is applied. Once this many rows have
/// changed, which takes about 2 ms, the remaining overdue leases are left for later slots.
const EXPIRED_ROWS_MAX: usize = 2048;

// The first byte of a row's key. See the table in the module comment.
const DUE: u8 = 1;
const LEASE: u8 = 2;
const ATTACHED: u8 = 3;
const HOLDER: u8 = 4;
const NOTE: u8 = 5;

pub(super) const TOTALS_KEY: Bytes = Bytes::from_static(b"leases");

/// The memory used by a lease's rows. Attaching a key adds `ATTACHED_MEMORY` plus the key's length.
pub const LEASE_MEMORY: u64 = 320;
pub const ATTACHED_MEMORY: u64 = 150;

/// Returns the memory of a row that holds `bytes` bytes in addition to its kind and lease ID.
const fn row_memory(bytes: usize) -> u64 {
    /// The in-memory engine's overhead per row, plus the kind and the ID.
    const FIXED: u64 = 136 + 9;
    FIXED + bytes as u64
}

/// The memory of the two rows that every lease has. [`LEASE_MEMORY`] rounds it up.
const BASE_MEMORY: u64 = row_memory(8) + row_memory(16);

/// Information about a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The lease's ID.
    pub id: LeaseId,
    /// The time to live, to which each renewal resets the lease.
    pub ttl_seconds: u64,
    /// The time until the lease expires, rounded down.
    pub remaining_seconds: u64,
    /// The attached keys, if they were requested.
    pub keys: Vec<Bytes>,
    /// Whether the lease has more keys than fit in the response.
    pub more_keys: bool,
    /// The client to which the lease was granted. `None` for leases granted before cluster version
    /// 5.
    pub holder: Option<LeaseHolder>,
}

impl LeaseInfo {
    /// Returns the information for a lease that has just been granted or renewed.
    #[doc(hidden)]
    pub fn fresh(id: LeaseId, ttl_seconds: u64) -> LeaseInfo {
        let ttl_seconds = ttl_seconds.max(TTL_SECONDS_MIN);
        let remaining_seconds = ttl_seconds;
        let keys = Vec::new();
        LeaseInfo { id, ttl_seconds, remaining_seconds, keys, more_keys: false, holder: None }
    }
}

/// A batch of lease renewals that one node proposes as one entry. Unlike a client command, it has
/// no session and no stored outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewal {
    /// Identifies the batch by the node's incarnation (a random ID of its process) and a batch
    /// number.
    pub batch: (u64, u64),
    pub leases: Vec<LeaseId>,
}

/// Counters that cover all leases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaseTotals {
    pub count: u64,
    /// The last lease ID that the cluster allocated.
    last_id: u64,
    /// How far lease time is behind replicated time. It grows when the gap between two timestamps
    /// exceeds `GAP_MAX`.
    skipped: u64,
    /// The number of leases that have expired.
    pub expired: u64,
}

impl LeaseTotals {
    /// Returns whether an entry with this timestamp would expire a lease.
    pub(super) fn is_due(&self, engine: &impl ReadEngine, stamp: ClusterTime) -> bool {
        self.count > 0 && next_due(engine).is_some_and(|due| due <= self.time(stamp))
    }

    pub(super) fn of(engine: &impl ReadEngine) -> LeaseTotals {
        let decode = |row: &[u8]| (decode_pair(row), decode_pair(&row[16..]));
        let row = engine.peek(Space::Meta, &TOTALS_KEY, decode);
        let ((count, last_id), (skipped, expired)) = row.unwrap_or_default();
        LeaseTotals { count, last_id, skipped, expired }
    }

    pub(super) fn encode(self) -> Bytes {
        [self.count, self.last_id, self.skipped, self.expired].map(u64::to_be_bytes).concat().into()
    }

    /// Converts replicated time to lease time.
    pub(super) fn time(self, time: ClusterTime) -> u64 {
        time.0.saturating_sub(self.skipped)
    }
}

/// Returns whether a lease row is well formed, or `None` if `key` does not belong to a lease row.
pub(super) fn has_layout(key: &[u8], value: &[u8]) -> Option<bool> {
    // The lengths follow from the table in the module comment. A lease ID takes 8 bytes.
    match key.first() {
        Some(&DUE) => Some(key.len() == 17 && value.is_empty()),
        Some(&LEASE) => Some(key.len() == 9 && value.len() == 16),
        Some(&ATTACHED) => Some(key.len() > 9 && value.is_empty()),
        Some(&HOLDER) => Some(key.len() == 9 && holders::has_layout(value)),
        Some(&NOTE) => Some(key.len() == 9),
        _ => (*key == TOTALS_KEY).then_some(value.len() == 32),
    }
}

#[inline]
fn row_key(kind: u8, id: LeaseId, rest: &[u8]) -> Bytes {
    [&[kind][..], &id.0.to_be_bytes(), rest].concat().into()
}

#[inline]
fn due_key(due: u64, id: LeaseId) -> Bytes {
    [&[DUE][..], &due.to_be_bytes(), &id.0.to_be_bytes()].concat().into()
}

#[inline]
fn decode_due(key: &[u8]) -> Option<(u64, LeaseId)> {
    let (due, id) = decode_pair(key.strip_prefix(&[DUE])?);
    Some((due, LeaseId(id.cast_signed())))
}

/// Returns the lease time at which the next lease expires.
pub(super) fn next_due(engine: &impl ReadEngine) -> Option<u64> {
    engine.peek_first(Space::Meta, decode_due).flatten().map(|(due, _)| due)
}

/// Returns a lease's TTL in seconds, and the lease time at which it expires.
pub(super) fn lease(engine: &impl ReadEngine, id: LeaseId) -> Option<(u64, u64)> {
    engine.peek(Space::Meta, &row_key(LEASE, id, &[]), decode_pair)
}

/// Returns a lease's information, without its keys and holder.
pub(super) fn info(engine: &impl ReadEngine, id: LeaseId, now: ClusterTime) -> Option<LeaseInfo> {
    let (seconds, due) = lease(engine, id)?;
    let remaining_seconds = due.saturating_sub(LeaseTotals::of(engine).time(now)) / SECOND;
    Some(LeaseInfo { remaining_seconds, ..LeaseInfo::fresh(id, seconds) })
}

/// Returns the keys in `Space::Meta` that start with `prefix`, with the prefix removed.
fn under(engine: &impl ReadEngine, prefix: Bytes) -> impl Iterator<Item = Bytes> {
    // A range iterator borrows its start key, so it cannot be returned from this function. The keys
    // are collected one page at a time instead.
    const PAGE_ROWS: usize = 256;
    let start = prefix.clone();
    let length = prefix.len();
    let page = move |from: Bound<&[u8]>| -> Vec<Bytes> {
        let keys = engine.range(Space::Meta, from).map(|(key, _)| key);
        keys.take_while(|key| key.starts_with(&prefix)).take(PAGE_ROWS).collect()
    };
    let first = page(Bound::Included(&start));
    let pages = std::iter::successors(Some(first), move |last| {
        last.get(PAGE_ROWS - 1).map(|key| page(Bound::Excluded(key)))
    });
    pages.flatten().map(move |key| key.slice(length..))
}

/// Returns the IDs of all leases.
pub(super) fn all(engine: &impl ReadEngine) -> impl Iterator<Item = LeaseId> {
    let ids = under(engine, Bytes::from_static(&[LEASE]));
    ids.map(|id| LeaseId(super::rows::decode_number(&id).cast_signed()))
}

/// Returns the approximate memory of all lease rows. Calls `continues` with the length of each
/// scanned row's key, and stops early if it returns false.
pub(super) fn memory(engine: &impl ReadEngine, continues: impl Fn(usize) -> bool) -> u64 {
    let mut bytes = LeaseTotals::of(engine).count * BASE_MEMORY;
    engine.scan(Space::Meta, Bound::Included(&[ATTACHED][..]), |key, row| {
        let [ATTACHED | HOLDER | NOTE, rest @ ..] = key else { return false };
        bytes += row_memory(rest.len().saturating_sub(size_of::<LeaseId>()) + row.len());
        continues(key.len())
    });
    bytes
}

/// Returns the most common TTL among the leases that have no keys. Only a sample is examined: the
/// leases with the lowest IDs.
pub(super) fn common_empty_ttl(engine: &impl ReadEngine) -> Option<u64> {
    // Keep the sample small, because this function runs for each rejected write, to build the error
    // message.
    const SAMPLE_SIZE: usize = 64;
    let mut counts = BTreeMap::<u64, usize>::new();
    let mut left = SAMPLE_SIZE;
    each_after(engine, None, |id, seconds| {
        if key_count(engine, id) == 0 {
            *counts.entry(seconds).or_default() += 1;
        }
        left -= 1;
        left > 0
    });
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(seconds, _)| seconds)
}

/// Calls `visit` with the ID and TTL of each lease that follows `after`, until it returns false.
fn each_after(
    engine: &impl ReadEngine,
    after: Option<LeaseId>,
    mut visit: impl FnMut(LeaseId, u64) -> bool,
) {
    let start = after.map_or(Bytes::from_static(&[LEASE]), |id| row_key(LEASE, id, &[]));
    engine.scan(Space::Meta, Bound::Excluded(&start), |key, row| {
        let id = key.strip_prefix(&[LEASE]).map(super::rows::decode_number);
        id.is_some_and(|id| visit(LeaseId(id.cast_signed()), decode_pair(row).0))
    });
}

/// Returns the keys attached to a lease, in order.
pub(super) fn keys(engine: &impl ReadEngine, id: LeaseId) -> impl Iterator<Item = Bytes> {
    under(engine, row_key(ATTACHED, id, &[]))
}

/// Returns the number of keys attached to a lease.
pub(super) fn key_count(engine: &impl ReadEngine, id: LeaseId) -> u64 {
    let start = row_key(ATTACHED, id, &[]);
    let end = KeyRange::Prefix(&start).end().expect("the prefix does not start with 0xff");
    engine.count_between(Space::Meta, &start, Some(&end))
}

/// Returns the number of keys that are attached to any lease.
pub(super) fn attached_count(engine: &impl ReadEngine) -> u64 {
    engine.count_between(Space::Meta, &[ATTACHED], Some(&[ATTACHED + 1]))
}

/// Calls `visit` for each key that is attached to a lease, until it returns false.
pub(super) fn each_attached(engine: &impl ReadEngine, mut visit: impl FnMut(&[u8]) -> bool) {
    engine.scan(Space::Meta, Bound::Included(&[ATTACHED][..]), |row_key, _| {
        let [ATTACHED, id_and_key @ ..] = row_key else { return false };
        visit(&id_and_key[size_of::<LeaseId>()..])
    });
}

/// Returns the lease that `key` is attached to.
pub(super) fn of_key(engine: &impl ReadEngine, key: &[u8]) -> Option<LeaseId> {
    engine.peek(Space::Keys, key, |row| split_key_value(row).0.lease).flatten()
}

/// Returns whether `key` is the only key of a lease that a put with a TTL created. Such a lease is
/// removed when the key is detached from it.
pub(super) fn ends_with_key(engine: &impl ReadEngine, key: &[u8]) -> bool {
    of_key(engine, key)
        .is_some_and(|id| holders::ends_when_empty(engine, id) && key_count(engine, id) == 1)
}

/// Returns the work needed to expire all leases that are due at lease time `now`: one unit per
/// lease and one per attached key. Counting stops once the total exceeds [`LARGE_WORK`].
pub(super) fn work_due(engine: &impl ReadEngine, now: u64) -> u64 {
    let mut work = 0;
    engine.scan(Space::Meta, Bound::Unbounded, |key, _| {
        let Some((_, id)) = decode_due(key).filter(|(due, _)| *due <= now) else { return false };
        work += 1 + key_count(engine, id);
        work <= LARGE_WORK
    });
    work
}

impl<E: Engine> Writer<'_, E> {
    /// Advances replicated time to `stamp`.
    pub(super) fn advance_time(&mut self, stamp: ClusterTime) {
        let gap = stamp.0.saturating_sub(self.meta.time.0);
        if self.leases.count > 0 && !planted!(OutageUsesLeases) {
            self.leases.skipped += gap.saturating_sub(GAP_MAX);
        }
        self.meta.time = self.meta.time.max(stamp);
    }

    fn lease_time(&self) -> u64 {
        self.leases.time(self.meta.time)
    }

    #[inline]
    fn lease(&self, id: LeaseId) -> Option<(u64, u64)> {
        self.peek(Space::Meta, &row_key(LEASE, id, &[]), decode_pair)
    }

    /// Expires overdue leases, up to the limit per slot. All keys of one lease are deleted in the
    /// same slot, even if that exceeds the limit.
    pub(super) fn expire_leases(&mut self) {
        let now = self.lease_time();
        if self.leases.count == 0 || next_due(self).is_none_or(|due| due > now) {
            return;
        }
        let keys = self.keys(Space::Meta, Bound::Unbounded);
        let due = keys.map_while(|key| decode_due(&key).filter(|(due, _)| *due <= now));
        for (_, id) in due.take(EXPIRED_ROWS_MAX).collect::<Vec<_>>() {
            if self.changed_rows() >= EXPIRED_ROWS_MAX || planted!(LeasesNeverEnd) {
                return;
            }
            self.exists_after_expiry(id);
        }
    }

    /// Returns whether the lease exists. If the lease is overdue, this first removes it and deletes
    /// its keys. A lease is therefore never reported as gone while its keys are still readable.
    #[inline]
    pub(super) fn exists_after_expiry(&mut self, id: LeaseId) -> bool {
        let Some((_, due)) = self.lease(id) else { return false };
        if due > self.lease_time() {
            return true;
        }
        self.remove_lease(id, due);
        self.leases.expired += 1;
        self.end_expiry_revision();
        false
    }

    /// Removes a lease, and deletes all of its keys in one revision.
    fn remove_lease(&mut self, id: LeaseId, due: u64) {
        let prefix = row_key(ATTACHED, id, &[]);
        let revision = self.meta.revision + 1;
        self.drain(Space::Meta, &KeyRange::Prefix(prefix.clone()), |writer, row, _| {
            let key = &row[prefix.len()..];
            writer.meta.revision = revision;
            writer.delete(Space::Meta, row);
            if writer.peek(Space::Keys, key, |_| ()).is_some() {
                writer.meta.keys -= 1;
                writer.delete(Space::Keys, key);
            }
        });

        let holder_key = row_key(HOLDER, id, &[]);
        let note = holders::note(self, id);
        let charge = |row: &[u8]| holders::charge(row, note.as_deref().unwrap_or_default());
        if let Some(charge) = self.peek(Space::Meta, &holder_key, charge).flatten() {
            self.lease_shares.remove(charge);
            self.delete(Space::Meta, &holder_key);
            if note.is_some() {
                self.delete(Space::Meta, &row_key(NOTE, id, &[]));
            }
        }

        self.delete(Space::Meta, &row_key(LEASE, id, &[]));
        self.delete(Space::Meta, &due_key(due, id));
        self.leases.count = self.leases.count.saturating_sub(1);
    }

    fn start_lease(&mut self, id: LeaseId, seconds: u64) {
        let early = u64::from(planted!(LeaseEndsEarly));
        let due = self.lease_time().saturating_add((seconds - early).saturating_mul(SECOND));
        self.put(Space::Meta, &row_key(LEASE, id, &[]), &pair(seconds, due));
        self.put(Space::Meta, &due_key(due, id), &[]);
    }

    /// Creates a lease with the given ID, or allocates an ID if `id` is `None`.
    pub(super) fn grant(&mut self, id: Option<LeaseId>, seconds: u64) -> Result<LeaseId, Refusal> {
        let id = match id {
            Some(id) if self.exists_after_expiry(id) => return Err(Refusal::LeaseExists),
            Some(id) => id,
            None => {
                let key = |id: u64| row_key(LEASE, LeaseId(id.cast_signed()), &[]);
                let taken = |first, ids| {
                    self.count_between(Space::Meta, &key(first), Some(&key(first + ids)))
                };
                self.leases.last_id = ids::first_free(self.leases.last_id + 1, taken);
                LeaseId(self.leases.last_id.cast_signed())
            }
        };
        self.start_lease(id, seconds.max(TTL_SECONDS_MIN));
        self.leases.count += 1;
        Ok(id)
    }

    /// Records the command's client as the holder of a new lease, at cluster version 5 and later.
    pub(super) fn record_holder(&mut self, id: LeaseId, note: &str) {
        self.write_holder(id, self.meta.time, note.as_bytes(), false);
    }

    /// Records the holder of lease `id`, which was created implicitly by putting `key` with a TTL.
    ///
    /// `previous` is the key's previous lease. If the key represents a lock that this client holds,
    /// the new lease inherits the previous lease's grant time and holder description.
    pub(super) fn record_holder_of_key(
        &mut self,
        id: LeaseId,
        key: &[u8],
        previous: Option<LeaseId>,
    ) {
        let lock_lease =
            previous.filter(|lease| lock_of(key).is_some_and(|(_, in_name)| in_name == *lease));
        let inherited = lock_lease.and_then(|lease| {
            let granted = holders::granted_to(self, lease, &self.requester().user)?;
            Some((granted, holders::note(self, lease)))
        });
        let (granted, note) = inherited.unwrap_or((self.meta.time, None));
        self.write_holder(id, granted, &note.unwrap_or_default(), true);
    }

    /// Writes the holder's rows. `for_key` is set if a put with a TTL created the lease.
    fn write_holder(&mut self, id: LeaseId, granted: ClusterTime, note: &[u8], for_key: bool) {
        // Holders are recorded only from the version that added lease permissions.
        if self.meta.cluster_version < BUDGET_VERSION {
            return;
        }
        let holder = self.requester();
        let login =
            if self.meta.cluster_version >= TENANTS_VERSION { holder.tenant().user } else { None };
        let row = holders::encode(&holder, login.as_ref(), granted, for_key);
        self.put(Space::Meta, &row_key(HOLDER, id, &[]), &row);
        if let Some(charge) = holders::charge(&row, note) {
            self.lease_shares.add(charge);
        }
        if !note.is_empty() {
            self.put(Space::Meta, &row_key(NOTE, id, &[]), note);
        }
    }

    /// Removes each lease that was created implicitly by a put with a TTL, once no key is attached
    /// to it. Runs after each command.
    pub(super) fn remove_emptied_leases(&mut self) {
        while let Some(id) = self.detached_leases.pop_first() {
            if holders::ends_when_empty(self, id)
                && key_count(self, id) == 0
                && let Some((_, due)) = self.lease(id)
            {
                self.remove_lease(id, due);
            }
        }
    }

    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<u64, Refusal> {
        if !self.exists_after_expiry(id) {
            return Err(Refusal::NoLease);
        }
        let (_, due) = self.lease(id).ok_or(Refusal::NoLease)?;
        self.remove_lease(id, due);
        Ok(self.meta.revision)
    }

    /// Resets each lease to its full TTL, unless it has already expired.
    pub(super) fn renew(&mut self, leases: &[LeaseId]) {
        for id in leases {
            if self.exists_after_expiry(*id) && !planted!(RenewalIgnored) {
                self.restart_lease(*id);
            }
        }
    }

    fn restart_lease(&mut self, id: LeaseId) {
        if let Some((seconds, due)) = self.lease(id) {
            self.delete(Space::Meta, &due_key(due, id));
            self.start_lease(id, seconds.max(TTL_SECONDS_MIN));
        }
    }

    /// Adjusts the leases after a restore or a recovery, which may have lost recent writes. Every
    /// lease is reset to its full TTL, in case its last renewal was lost. The ID counter skips
    /// ahead, so that the ID of a lost lease is not assigned again.
    pub(super) fn restart_leases(&mut self) {
        self.leases.last_id = self.leases.last_id.max(self.meta.revision);
        for id in all(self).collect::<Vec<_>>() {
            self.restart_lease(id);
        }
    }

    /// Detaches `key` from lease `from`, and attaches it to lease `to`.
    #[inline]
    pub(super) fn attach(&mut self, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if !planted!(KeyStaysAttached)
            && let Some(id) = from
        {
            self.delete(Space::Meta, &row_key(ATTACHED, id, key));
            // Let `remove_emptied_leases` check the lease. It needs the holder's row, which earlier
            // versions do not write.
            if self.meta.cluster_version >= BUDGET_VERSION {
                self.detached_leases.insert(id);
            }
        }
        if let Some(id) = to {
            self.put(Space::Meta, &row_key(ATTACHED, id, key), &[]);
        }
    }
}
