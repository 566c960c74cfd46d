//! Locks, semaphores and elections, built from keys and transactions with the same layout as in
//! etcd.
//!
//! Each client that wants a lock (a *contender*) creates the key `NAME/<lease in hex>`, attached to
//! its lease. Contenders are served in the order in which their keys were created, and a key's
//! create revision is the fencing token. A contender holds the lock only after a read has shown
//! that its own key is at the front of this queue. Other keys under `NAME/` are ignored; see
//! [`is_candidate`].

use super::parts::{Part, put_parts};
use super::range::{Item, Items, KeyRange, LeaseId, RangeRead, SortBy};
use super::txn::{Attach, Compare, Op, OpResult, TXN_OPERATIONS_MAX, Target, Txn, TxnResult};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// The IDs that clients choose from for their leases: 16 hexadecimal digits, the first from 4 to 7.
/// They are far above the IDs that the cluster assigns, which are derived from revisions.
pub const RANDOM_LEASE_IDS: RangeInclusive<i64> = 1 << 62..=i64::MAX;

/// The maximum number of holders of a semaphore. It is limited because a contender reads up to this
/// many other keys each time it checks its position in the queue.
pub const HOLDERS_MAX: u64 = 1024;

/// Returns how many milliseconds a holder may treat its lease as valid. The holder measures this on
/// its own clock, starting when it *sent* the last successful request to grant or renew the lease.
/// The result is 1% less than the TTL, to allow for clock drift.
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
    /// How many contenders may hold the lock at once. It is above 1 only for a semaphore.
    holders: u64,
    /// The create revision of the contender's key, once it is known.
    token: Option<u64>,
    /// The nearest keys that were ahead of this contender when it last read the queue, each with
    /// the revision of its last change.
    ahead: Vec<(Bytes, u64)>,
}

/// A contender's status in the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// The contender holds the lock, with this fencing token.
    Holds(u64),
    /// The contender must wait for a change to these keys or to its own key.
    Waits(KeyRange),
    /// The result was inconclusive, for example because other keys hid the queue from the read.
    Unknown,
    /// The contender's key has been deleted, or is not attached to the contender's lease.
    Gone,
}

/// Returns the prefix of all keys of the lock `name`.
pub fn lock_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Parses a contender's key into the lock name and the lease ID.
pub fn lock_of(key: &[u8]) -> Option<(&[u8], LeaseId)> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let lease = i64::from_str_radix(std::str::from_utf8(&key[slash + 1..]).ok()?, 16).ok()?;
    Some((&key[..slash], LeaseId(lease)))
}

/// Returns the name of the lock in whose queue `key` is, if that key has the lease `lease`.
///
/// The key's last part must be the ID of that lease, or one of [`RANDOM_LEASE_IDS`]. The second
/// form is needed because `paxos lock --at-least` moves a key to a new lease. Any other number,
/// such as a date, was not written by a contender.
pub fn queue_of(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    let (name, id) = lock_of(key)?;
    (id == lease || RANDOM_LEASE_IDS.contains(&id.0)).then_some(name)
}

/// Returns whether a key belongs to the queue of the lock `name`; see [`queue_of`].
pub fn is_candidate(name: &[u8], item: &Item) -> bool {
    item.lease.and_then(|lease| queue_of(&item.key, lease)) == Some(name)
}

/// Returns the value by which a queue is sorted. Keys that one transaction created have the same
/// create revision.
pub fn queue_position(item: &Item) -> (u64, &[u8]) {
    (item.create_revision, &item.key)
}

/// Returns how many contenders at the front of the queue hold the lock. `values` are the values of
/// the contenders' keys, in creation order. A contender for a semaphore stores the maximum number
/// of holders as its value.
pub fn holder_count<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> usize {
    let mut values = values.into_iter();
    let Some(first) = values.next() else { return 0 };
    let capacity = std::str::from_utf8(first).ok().and_then(|text| text.parse().ok());
    let capacity = capacity.filter(|capacity| (2..=HOLDERS_MAX).contains(capacity)).unwrap_or(1);
    1 + values.take(capacity as usize - 1).take_while(|value| *value == first).count()
}

/// Builds a read for the oldest key under `NAME/`. If that key is a candidate, it belongs to the
/// holder of the lock, or to the leader of the election.
pub fn first_of(name: &[u8]) -> RangeRead {
    let all = RangeRead::new(KeyRange::Prefix(lock_prefix(name)));
    RangeRead { sort_by: SortBy::CreateRevision, limit: Some(1), ..all }
}

impl Contender {
    /// Creates a contender for a lock or an election. `value` is stored in its key.
    pub fn new(name: &[u8], lease: LeaseId, value: Bytes) -> Contender {
        let prefix = lock_prefix(name);
        let sign = if lease.0 < 0 { "-" } else { "" };
        let key = [&prefix, format!("{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat();
        Contender {
            prefix,
            key: key.into(),
            value,
            lease,
            holders: 1,
            token: None,
            ahead: Vec::new(),
        }
    }

    /// Creates a contender for a semaphore that admits `holders` holders. That number is stored in
    /// its key.
    pub fn among(name: &[u8], lease: LeaseId, holders: u64) -> Contender {
        let value = if holders > 1 { holders.to_string().into() } else { Bytes::new() };
        Contender { holders, ..Contender::new(name, lease, value) }
    }

    /// Returns the contender's key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    pub fn name(&self) -> &[u8] {
        &self.prefix[..self.prefix.len() - 1]
    }

    /// Returns the contender's [`queue_position`]. It is the back of the queue until the contender
    /// has seen its key.
    pub fn position(&self) -> (u64, &[u8]) {
        (self.token.unwrap_or(u64::MAX), &self.key)
    }

    /// Returns how many keys of the queue are needed to determine the contender's status: its own
    /// key, and `holders` keys ahead of it.
    pub fn candidates_needed(&self) -> usize {
        self.holders as usize + 1
    }

    /// Returns the keys whose change may give the lock to this waiting contender.
    pub fn keys_ahead(&self) -> impl Iterator<Item = &Bytes> {
        self.ahead.iter().map(|(key, _)| key)
    }

    /// Returns whether `item` is the key with which this contender joined the queue, and still has
    /// its lease. A key that was deleted and created again has lost its position.
    pub fn owns(&self, item: &Item) -> bool {
        queue_position(item) == self.position() && item.lease == Some(self.lease)
    }

    /// Returns the lock name, the lease, the value and the maximum number of holders.
    pub fn fields(&self) -> (Bytes, LeaseId, Bytes, u64) {
        (self.prefix.slice(..self.prefix.len() - 1), self.lease, self.value.clone(), self.holders)
    }

    /// Rebuilds a contender from the result of `fields`. Returns `None` if `holders` is out of
    /// range.
    pub fn from_fields(
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
        holders: u64,
    ) -> Option<Contender> {
        (1..=HOLDERS_MAX)
            .contains(&holders)
            .then(|| Contender { holders, ..Contender::new(name, lease, value) })
    }

    /// Calls `visit` for each access to the store, such as a read or write of keys, that the
    /// contender makes when it joins the queue with a new lease. `seconds` is the TTL of that
    /// lease.
    pub(super) fn parts<'a>(&'a self, seconds: u64, visit: &mut impl FnMut(Part<'a>)) {
        put_parts(&self.key, &self.value, Attach::Ttl(seconds), visit);
        visit(Part::Writes(KeyRange::Key(&self.key)));
        visit(Part::Reads(KeyRange::Prefix(&self.prefix)));
    }

    /// Builds two reads: the contender's own key, and the queue backwards from that key, which
    /// returns the key itself followed by up to `holders` keys ahead of it.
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

    /// Builds a transaction that joins the queue, if the contender is not in it yet, and reads the
    /// queue.
    pub fn join(&self) -> Txn {
        let put = Op::put_with(&self.key, &self.value, Attach::Lease(self.lease));
        let then = [vec![put], self.reads()].concat();
        Txn { compares: vec![Compare::absent(&self.key)], then, otherwise: self.reads() }
    }

    /// Builds a transaction that reads the queue.
    pub fn look(&self) -> Txn {
        Txn::of(self.reads())
    }

    /// Builds a transaction that attaches the contender's key to a new lease with a TTL of
    /// `seconds`. The key keeps its position in the queue until that lease expires, even if the
    /// client exits.
    pub fn hold_for(&self, seconds: u64) -> Txn {
        let put = Op::put_with(&self.key, &self.value, Attach::Ttl(seconds));
        let is_own = Compare::create_revision(&self.key, self.token.unwrap_or(u64::MAX));
        // A key that has lost its lease must not return to the front of the queue.
        let has_lease = Compare { target: Target::Lease(self.lease), ..is_own.clone() };
        Txn { compares: vec![is_own, has_lease], ..Txn::of(vec![put]) }
    }

    /// Builds a transaction that deletes the contender's key, but only if the contender is still
    /// waiting.
    ///
    /// The condition matters if a client sends two lock requests with the same lease, because they
    /// share one key. Suppose that one request acquires the lock just as the other gives up.
    /// Deleting the key would then release a lock that the client believes it holds.
    pub fn leave(&self) -> Txn {
        // It is not enough that the keys ahead still exist. They must be unchanged, because a key
        // also leaves the queue if it is overwritten without a lease.
        let is_unchanged = |(key, revision): &(Bytes, u64)| Compare::revision(key, *revision);
        let compares = self.ahead.iter().take(TXN_OPERATIONS_MAX).map(is_unchanged).collect();
        Txn { compares, ..Txn::of(vec![Op::delete(&self.key)]) }
    }

    /// Determines the contender's status from the result of [`Contender::join`] or
    /// [`Contender::look`].
    pub fn judge(&mut self, result: &TxnResult) -> Standing {
        let Some([.., OpResult::Get(own), OpResult::Get(Items { items, more, .. })]) =
            result.results.as_deref()
        else {
            return Standing::Unknown;
        };
        self.judge_keys(own.items.first(), items.iter(), *more)
    }

    /// Determines the contender's status from the last [`Contender::candidates_needed`] candidates
    /// up to its position, in the order of the queue.
    pub fn judge_candidates(&mut self, candidates: &[Item]) -> Standing {
        self.judge_keys(candidates.last(), candidates.iter().rev(), false)
    }

    /// Determines the contender's status. `own` is its own key, and `keys` are keys under `NAME/`,
    /// newest first. `has_more` means that there are older keys than those.
    fn judge_keys<'a>(
        &mut self,
        own: Option<&Item>,
        keys: impl ExactSizeIterator<Item = &'a Item>,
        has_more: bool,
    ) -> Standing {
        // The first create revision seen becomes the token.
        self.token = self.token.or(own.map(|own| own.create_revision));
        let Some(own) = own.filter(|own| self.owns(own)) else {
            if planted!(LockWithoutOwnKey)
                && keys.len() == 0
                && let Some(token) = self.token
            {
                return Standing::Holds(token);
            }
            return Standing::Gone;
        };

        let is_ahead = |item: &&Item| {
            is_candidate(self.name(), item) && queue_position(item) < queue_position(own)
        };
        let ahead: Vec<&Item> = keys.filter(is_ahead).collect();
        self.ahead = ahead.iter().map(|item| (item.key.clone(), item.revision)).collect();

        let capacity = self.holders + u64::from(planted!(OneHolderTooMany));
        // A semaphore is shared only with contenders that have the same value, which is the number
        // of holders.
        let is_free =
            (ahead.len() as u64) < capacity && ahead.iter().all(|item| item.value == self.value);
        match ahead[..] {
            _ if is_free && has_more => Standing::Unknown,
            _ if is_free => Standing::Holds(own.create_revision),
            [nearest] if self.holders == 1 => Standing::Waits(KeyRange::Key(nearest.key.clone())),
            _ => Standing::Waits(KeyRange::Prefix(self.prefix.clone())),
        }
    }
}
