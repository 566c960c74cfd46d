//! Leases: keys that end together, unless a client keeps renewing them.
//!
//! Leases run on *lease time*: replicated time, in which a gap between two stamps counts as
//! [`GAP_MAX`] at most. So a lease never ends early, an election does not reset it, and an outage
//! takes little from it.
//!
//! Their rows lie in the meta space, and sort before its others:
//!
//! ```text
//! 1 | due u64 | id      nothing             in the order in which leases end
//! 2 | id                seconds u64 | due u64
//! 3 | id | key          nothing             the keys of each lease
//! 4 | id                see `holders`       from cluster version 5 on
//! 5 | id                the holder's note, if it has one
//! "leases"              count | next id | skipped time | how many ran out
//! ```

pub(crate) mod filter;
pub(crate) mod holders;
mod ids;
pub(crate) mod scope;
pub(crate) mod tenants;

use super::cost::LARGE_WORK;
use super::engine::{Engine, ReadEngine, Space};
use super::locks::lock_of;
use super::outcome::Refusal;
use super::range::{KeyRange, LeaseId};
use super::rows::{decode_pair, pair};
use super::writer::Writer;
use crate::paxos::ballot::ClusterTime;
use crate::store::versions::{BUDGET_VERSION, TENANTS_VERSION};
use bytes::Bytes;
use holders::LeaseHolder;
use std::collections::BTreeMap;
use std::ops::Bound;

const SECOND: u64 = 1_000_000_000;

/// The most that one gap between two stamps takes from a lease, in nanoseconds.
pub(crate) const GAP_MAX: u64 = 2 * SECOND;

/// A shorter lease gets so many seconds: one outage could take all of them.
pub(crate) const TTL_SECONDS_MIN: u64 = 2;

/// The longest lease, as in etcd: its nanoseconds fit into 63 bits.
pub(crate) const TTL_SECONDS_MAX: u64 = 9_000_000_000;

/// One slot ends no more leases once it has changed so many rows: about two milliseconds of work.
const ROWS_ENDED_MAX: usize = 2048;

const DUE: u8 = 1;
const LEASE: u8 = 2;
const ATTACHED: u8 = 3;
const HOLDER: u8 = 4;
const NOTE: u8 = 5;

pub(super) const TOTALS_KEY: Bytes = Bytes::from_static(b"leases");

/// Memory that the rows of a lease take, and that of an attached key beside the key's own bytes.
pub(crate) const LEASE_MEMORY: u64 = 320;
pub(crate) const ATTACHED_MEMORY: u64 = 150;

/// What is known of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// Its id.
    pub id: LeaseId,
    /// What a renewal gives it.
    pub ttl_seconds: u64,
    /// What it has left, rounded down.
    pub remaining_seconds: u64,
    /// Its keys, if they were asked for.
    pub keys: Vec<Bytes>,
    /// Whether it has more keys than fit into an answer.
    pub more_keys: bool,
    /// Who was granted it; none if that was before cluster version 5.
    pub holder: Option<LeaseHolder>,
}

impl LeaseInfo {
    /// Just granted or renewed.
    pub(crate) fn fresh(id: LeaseId, ttl_seconds: u64) -> LeaseInfo {
        let ttl_seconds = ttl_seconds.max(TTL_SECONDS_MIN);
        let (remaining_seconds, keys) = (ttl_seconds, Vec::new());
        LeaseInfo { id, ttl_seconds, remaining_seconds, keys, more_keys: false, holder: None }
    }
}

/// Leases that one node renews in one slot. It has no session and no outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Renewal {
    /// The node's incarnation, and its number for this batch.
    pub(crate) batch: (u64, u64),
    pub(crate) leases: Vec<LeaseId>,
}

/// The sums over all leases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LeaseTotals {
    pub(crate) count: u64,
    /// The last id that the cluster picked.
    last_id: u64,
    /// Replicated time that did not count for leases.
    skipped: u64,
    /// Leases that ran out.
    pub(crate) expired: u64,
}

impl LeaseTotals {
    pub(super) fn of(engine: &impl ReadEngine) -> LeaseTotals {
        let decode = |row: &[u8]| (decode_pair(row), decode_pair(&row[16..]));
        let row = engine.peek(Space::Meta, &TOTALS_KEY, decode);
        let ((count, last_id), (skipped, expired)) = row.unwrap_or_default();
        LeaseTotals { count, last_id, skipped, expired }
    }

    pub(super) fn encode(self) -> Bytes {
        [self.count, self.last_id, self.skipped, self.expired].map(u64::to_be_bytes).concat().into()
    }

    /// Lease time at this replicated time.
    pub(super) fn time(self, time: ClusterTime) -> u64 {
        time.0.saturating_sub(self.skipped)
    }
}

/// Whether a row of the meta space can be read; none if it is no row of leases.
pub(super) fn has_layout(key: &[u8], value: &[u8]) -> Option<bool> {
    match key.first() {
        Some(&DUE) => Some(key.len() == 17 && value.is_empty()),
        Some(&LEASE) => Some(key.len() == 9 && value.len() == 16),
        Some(&ATTACHED) => Some(key.len() > 9 && value.is_empty()),
        Some(&HOLDER) => Some(key.len() == 9 && holders::has_layout(value)),
        Some(&NOTE) => Some(key.len() == 9),
        _ => (*key == TOTALS_KEY).then_some(value.len() == 32),
    }
}

fn row_key(kind: u8, id: LeaseId, rest: &[u8]) -> Bytes {
    [&[kind][..], &id.0.to_be_bytes(), rest].concat().into()
}

fn due_key(due: u64, id: LeaseId) -> Bytes {
    [&[DUE][..], &due.to_be_bytes(), &id.0.to_be_bytes()].concat().into()
}

fn decode_due(key: &[u8]) -> Option<(u64, LeaseId)> {
    let (due, id) = decode_pair(key.strip_prefix(&[DUE])?);
    Some((due, LeaseId(id.cast_signed())))
}

/// The lease time at which the next lease ends.
pub(super) fn next_due(engine: &impl ReadEngine) -> Option<u64> {
    engine.peek_first(Space::Meta, decode_due).flatten().map(|(due, _)| due)
}

/// The lease's seconds, and the lease time at which it ends.
pub(super) fn lease(engine: &impl ReadEngine, id: LeaseId) -> Option<(u64, u64)> {
    engine.peek(Space::Meta, &row_key(LEASE, id, &[]), decode_pair)
}

/// What is known of a lease, but for its keys.
pub(super) fn info(engine: &impl ReadEngine, id: LeaseId, now: ClusterTime) -> Option<LeaseInfo> {
    let (seconds, due) = lease(engine, id)?;
    let remaining_seconds = due.saturating_sub(LeaseTotals::of(engine).time(now)) / SECOND;
    Some(LeaseInfo { remaining_seconds, ..LeaseInfo::fresh(id, seconds) })
}

/// What follows `prefix` in the keys of the meta space that have it.
fn under(engine: &impl ReadEngine, prefix: Bytes) -> impl Iterator<Item = Bytes> {
    // In pages, because a range borrows the key at which it begins.
    const PAGE_ROWS: usize = 256;
    let (start, length) = (prefix.clone(), prefix.len());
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

/// All leases.
pub(super) fn all(engine: &impl ReadEngine) -> impl Iterator<Item = LeaseId> {
    let ids = under(engine, Bytes::from_static(&[LEASE]));
    ids.map(|id| LeaseId(super::rows::decode_number(&id).cast_signed()))
}

/// The seconds that most of the first leases without keys have.
pub(super) fn common_empty_ttl(engine: &impl ReadEngine) -> Option<u64> {
    // Each refused write looks at them.
    const LOOKED_AT_MAX: usize = 64;
    let (mut counts, mut left) = (BTreeMap::<u64, usize>::new(), LOOKED_AT_MAX);
    each_after(engine, None, |id, seconds| {
        if key_count(engine, id) == 0 {
            *counts.entry(seconds).or_default() += 1;
        }
        left -= 1;
        left > 0
    });
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(seconds, _)| seconds)
}

/// Shows `visit` the leases after this one with their seconds, until it answers false.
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

/// The keys of a lease, in order.
pub(super) fn keys(engine: &impl ReadEngine, id: LeaseId) -> impl Iterator<Item = Bytes> {
    under(engine, row_key(ATTACHED, id, &[]))
}

/// How many keys a lease has.
pub(super) fn key_count(engine: &impl ReadEngine, id: LeaseId) -> u64 {
    let start = row_key(ATTACHED, id, &[]);
    let end = KeyRange::Prefix(&start).end().expect("its first byte can be raised");
    engine.count_between(Space::Meta, &start, Some(&end))
}

/// The work of ending all leases that are due at this lease time, counted up to [`LARGE_WORK`].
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
    /// Replicated time goes on to this stamp.
    pub(super) fn pass_time(&mut self, stamp: ClusterTime) {
        let gap = stamp.0.saturating_sub(self.meta.time.0);
        if self.leases.count > 0 && !planted!(OutageUsesLeases) {
            self.leases.skipped += gap.saturating_sub(GAP_MAX);
        }
        self.meta.time = self.meta.time.max(stamp);
    }

    fn lease_time(&self) -> u64 {
        self.leases.time(self.meta.time)
    }

    fn lease(&self, id: LeaseId) -> Option<(u64, u64)> {
        self.peek(Space::Meta, &row_key(LEASE, id, &[]), decode_pair)
    }

    /// Ends some of the leases whose time has come, each of them whole.
    pub(super) fn expire_leases(&mut self) {
        let now = self.lease_time();
        if self.leases.count == 0 || next_due(self).is_none_or(|due| due > now) {
            return;
        }
        let keys = self.keys(Space::Meta, Bound::Unbounded);
        let due = keys.map_while(|key| decode_due(&key).filter(|(due, _)| *due <= now));
        for (_, id) in due.take(ROWS_ENDED_MAX).collect::<Vec<_>>() {
            if self.changed_rows() >= ROWS_ENDED_MAX || planted!(LeasesNeverEnd) {
                return;
            }
            self.lives(id);
        }
    }

    /// Whether the lease exists. One that is due ends first: it is never said to be gone while its
    /// keys can be read.
    pub(super) fn lives(&mut self, id: LeaseId) -> bool {
        let Some((_, due)) = self.lease(id) else { return false };
        if due > self.lease_time() {
            return true;
        }
        self.end_lease(id, due);
        self.leases.expired += 1;
        self.end_own_revision();
        false
    }

    /// Its keys go in one revision.
    fn end_lease(&mut self, id: LeaseId, due: u64) {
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
        if holders::is_recorded(self, id) {
            self.delete(Space::Meta, &row_key(HOLDER, id, &[]));
            if holders::note(self, id).is_some() {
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

    /// A new lease, under this id or one that the cluster picks.
    pub(super) fn grant(&mut self, id: Option<LeaseId>, seconds: u64) -> Result<LeaseId, Refusal> {
        let id = match id {
            Some(id) if self.lives(id) => return Err(Refusal::LeaseExists),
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

    /// Records the command's client as the holder of a new lease, from cluster version 5 on.
    pub(super) fn record_holder(&mut self, id: LeaseId, note: &str) {
        self.write_holder(id, self.meta.time, note.as_bytes(), false);
    }

    /// The same for the lease that a put makes for its key. The key of a lock that its holder moves
    /// from the lease that it `had` keeps that lease's time and note.
    pub(super) fn record_holder_of_key(&mut self, id: LeaseId, key: &[u8], had: Option<LeaseId>) {
        let of_lock = had.filter(|had| lock_of(key).is_some_and(|(_, named)| named == *had));
        let kept = of_lock.and_then(|had| {
            Some((
                holders::granted_to(self, had, &self.requester().user)?,
                holders::note(self, had),
            ))
        });
        let (granted, note) = kept.unwrap_or((self.meta.time, None));
        self.write_holder(id, granted, &note.unwrap_or_default(), true);
    }

    fn write_holder(&mut self, id: LeaseId, granted: ClusterTime, note: &[u8], for_key: bool) {
        if self.meta.cluster_version < BUDGET_VERSION {
            return;
        }
        let holder = self.requester();
        let login = holder.tenant().user.filter(|_| self.meta.cluster_version >= TENANTS_VERSION);
        let row = holders::encode(&holder, login.as_ref(), granted, for_key);
        self.put(Space::Meta, &row_key(HOLDER, id, &[]), &row);
        if !note.is_empty() {
            self.put(Space::Meta, &row_key(NOTE, id, &[]), note);
        }
    }

    /// After a command: ends the leases that a put made for its key, and that have no key left.
    pub(super) fn end_emptied_leases(&mut self) {
        while let Some(id) = self.left_leases.pop_first() {
            if holders::ends_when_empty(self, id)
                && key_count(self, id) == 0
                && let Some((_, due)) = self.lease(id)
            {
                self.end_lease(id, due);
            }
        }
    }

    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<u64, Refusal> {
        let (_, due) = self.lives(id).then(|| self.lease(id)).flatten().ok_or(Refusal::NoLease)?;
        self.end_lease(id, due);
        Ok(self.meta.revision)
    }

    /// Gives each of these leases its whole time again, unless it has ended.
    pub(super) fn renew(&mut self, leases: &[LeaseId]) {
        for id in leases {
            if self.lives(*id) && !planted!(RenewalIgnored) {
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

    /// After a restore or a recovery: holders may have renewed in writes that are lost, and ids may
    /// have been given out there.
    pub(super) fn restart_leases(&mut self) {
        self.leases.last_id = self.leases.last_id.max(self.meta.revision);
        for id in all(self).collect::<Vec<_>>() {
            self.restart_lease(id);
        }
    }

    /// The key moves from one lease to another.
    pub(super) fn attach(&mut self, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(id) = from.filter(|_| !planted!(KeyStaysAttached)) {
            self.delete(Space::Meta, &row_key(ATTACHED, id, key));
            if self.meta.cluster_version >= BUDGET_VERSION {
                self.left_leases.insert(id);
            }
        }
        if let Some(id) = to {
            self.put(Space::Meta, &row_key(ATTACHED, id, key), &[]);
        }
    }
}
