//! Locks, semaphores and elections, as keys and transactions. The layout is etcd's.
//!
//! Each contender puts the key `NAME/<lease in hex>` under its lease, and they are served in the
//! order in which their keys were created. The key's create revision is the fencing token. A
//! contender holds the lock only once a read has shown its own key among the first.

use super::parts::{Part, put_parts};
use super::range::{Item, Items, KeyRange, LeaseId, RangeRead, SortBy};
use super::txn::{Attach, Compare, Op, OpResult, TXN_OPERATIONS_MAX, Txn, TxnResult};
use bytes::Bytes;

/// The most holders of a semaphore: each contender reads as many keys.
pub(crate) const HOLDERS_MAX: u64 = 1024;

/// Milliseconds for which a holder may treat its lease as valid, counted on its own clock from when
/// it *sent* the grant or its last successful renewal. One percent allows for unequal clock rates.
pub fn trusted_millis(ttl_seconds: u64) -> u64 {
    ttl_seconds.saturating_mul(if planted!(HolderTrustsTooLong) { 1_900 } else { 990 })
}

/// One contender for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contender {
    prefix: Bytes,
    key: Bytes,
    value: Bytes,
    lease: LeaseId,
    holders: u64,
    /// The create revision of its key, once that is known.
    token: Option<u64>,
    /// Hold while the keys that it last waited for are there.
    still_waits: Vec<Compare>,
}

/// Where a contender stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It holds the lock, under this token.
    Holds(u64),
    /// It waits for a change of these keys, or of its own.
    Waits(KeyRange),
    /// It has to look again.
    Unknown,
    /// Its key is gone.
    Gone,
}

/// What all keys of this lock start with.
pub(crate) fn lock_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The lock and the lease that a key names, if it has the form of a contender's key.
pub(crate) fn lock_of(key: &[u8]) -> Option<(&[u8], LeaseId)> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let lease = i64::from_str_radix(std::str::from_utf8(&key[slash + 1..]).ok()?, 16).ok()?;
    Some((&key[..slash], LeaseId(lease)))
}

/// How many of the first contenders hold a lock, by their values in the order of their creation.
pub(crate) fn holder_count<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> usize {
    let mut values = values.into_iter();
    let Some(first) = values.next() else { return 0 };
    let room = std::str::from_utf8(first).ok().and_then(|text| text.parse().ok());
    let room = room.filter(|room| (2..=HOLDERS_MAX).contains(room)).unwrap_or(1);
    1 + values.take(room as usize - 1).take_while(|value| *value == first).count()
}

/// Reads the key of the holder or leader.
pub(crate) fn first_of(name: &[u8]) -> RangeRead {
    let all = RangeRead::new(KeyRange::Prefix(lock_prefix(name)));
    RangeRead { sort_by: SortBy::CreateRevision, limit: Some(1), ..all }
}

impl Contender {
    /// For a lock or an election. Its key holds `value`.
    pub fn new(name: &[u8], lease: LeaseId, value: Bytes) -> Contender {
        let (prefix, sign) = (lock_prefix(name), if lease.0 < 0 { "-" } else { "" });
        let key = [&prefix, format!("{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat();
        Contender {
            prefix,
            key: key.into(),
            value,
            lease,
            holders: 1,
            token: None,
            still_waits: Vec::new(),
        }
    }

    /// For a semaphore with so many holders. Its key holds that number.
    pub fn among(name: &[u8], lease: LeaseId, holders: u64) -> Contender {
        let value = if holders > 1 { holders.to_string().into() } else { Bytes::new() };
        Contender { holders, ..Contender::new(name, lease, value) }
    }

    /// Its key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    pub(crate) fn lease(&self) -> LeaseId {
        self.lease
    }

    /// The lock's name, the lease, the value and the number of holders.
    pub(crate) fn fields(&self) -> (Bytes, LeaseId, Bytes, u64) {
        (self.prefix.slice(..self.prefix.len() - 1), self.lease, self.value.clone(), self.holders)
    }

    /// The reverse. None if no lock has so many holders.
    pub(crate) fn from_fields(
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
        holders: u64,
    ) -> Option<Contender> {
        (1..=HOLDERS_MAX)
            .contains(&holders)
            .then(|| Contender { holders, ..Contender::new(name, lease, value) })
    }

    /// All that it touches when it joins under a new lease of so many seconds.
    pub(super) fn parts<'a>(&'a self, seconds: u64, visit: &mut impl FnMut(Part<'a>)) {
        put_parts(&self.key, &self.value, Attach::Ttl(seconds), visit);
        visit(Part::Writes(KeyRange::Key(&self.key)));
        visit(Part::Reads(KeyRange::Prefix(&self.prefix)));
    }

    fn reads(&self) -> Vec<Op> {
        let before = RangeRead {
            sort_by: SortBy::CreateRevision,
            descending: true,
            created: (0, self.token.unwrap_or(u64::MAX)),
            limit: Some(self.holders + 1),
            ..RangeRead::new(KeyRange::Prefix(self.prefix.clone()))
        };
        vec![Op::get(&self.key), Op::Get(before)]
    }

    /// Joins the queue, unless it has before, and looks at it.
    pub fn join(&self) -> Txn {
        let put = Op::put_with(&self.key, &self.value, Attach::Lease(self.lease));
        let then = [vec![put], self.reads()].concat();
        Txn { compares: vec![Compare::absent(&self.key)], then, otherwise: self.reads() }
    }

    /// Looks at the queue.
    pub fn look(&self) -> Txn {
        Txn::of(self.reads())
    }

    /// Gives its key another lease, so that it keeps its place for so many seconds without the
    /// contender.
    pub(crate) fn stay(&self, seconds: u64) -> Txn {
        let put = Op::put_with(&self.key, &self.value, Attach::Ttl(seconds));
        let is_own = Compare::create_revision(&self.key, self.token.unwrap_or(u64::MAX));
        Txn { compares: vec![is_own], ..Txn::of(vec![put]) }
    }

    /// Leaves the queue, if it still waits. Another request under the same lease may have been told
    /// meanwhile that it holds the lock.
    pub(crate) fn leave(&self) -> Txn {
        Txn { compares: self.still_waits.clone(), ..Txn::of(vec![Op::delete(&self.key)]) }
    }

    /// Takes in the result of [`Contender::join`] or [`Contender::look`].
    pub fn judge(&mut self, result: &TxnResult) -> Standing {
        let Some([.., OpResult::Get(own), OpResult::Get(Items { items, .. })]) =
            result.results.as_deref()
        else {
            return Standing::Unknown;
        };
        let own = own.items.first().map(|own| own.create_revision);
        let Some(token) = own.filter(|own| *own == *self.token.get_or_insert(*own)) else {
            let is_first = items.is_empty() && planted!(LockWithoutOwnKey);
            return self.token.filter(|_| is_first).map_or(Standing::Gone, Standing::Holds);
        };
        let Some((_, before)) = items.split_first().filter(|(first, _)| first.key == self.key)
        else {
            return Standing::Unknown;
        };
        let is_there = |item: &Item| Compare::create_revision(&item.key, item.create_revision);
        self.still_waits = before.iter().take(TXN_OPERATIONS_MAX).map(is_there).collect();
        let room = self.holders + u64::from(planted!(OneHolderTooMany));
        match before {
            _ if (before.len() as u64) < room && before.iter().all(|b| b.value == self.value) => {
                Standing::Holds(token)
            }
            [last] if self.holders == 1 => Standing::Waits(KeyRange::Key(last.key.clone())),
            _ => Standing::Waits(KeyRange::Prefix(self.prefix.clone())),
        }
    }
}
