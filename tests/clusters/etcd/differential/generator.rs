//! Generates seeded random requests. They use few keys and leases, so that they often conflict.
//!
//! The generator avoids only the etcd quirks that `docs/reference/etcd-differences.md` lists.

use crate::etcd::ZERO;
use bytes::Bytes;
use paxos_ssh_server::etcd::messages::{
    Compare, DeleteRequest, GrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreate,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// etcd's sort is stable only for short lists. These keys, plus the key that the test writes at the
/// end of each round, stay within that length.
const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a/", b"a/1", b"a/2", b"a0", b"b", b"b\0", b"c", b"\xff"];

const VALUES: [&[u8]; 4] = [b"", b"one", b"two", b"\0\xfe"];

/// The lease IDs, which include negative and extreme values.
pub const LEASES: [i64; 5] = [1 << 40, (1 << 40) + 1, -7, i64::MAX, i64::MIN];

/// A reproducible source of requests for etcd's API.
pub struct Generator {
    random: StdRng,
    /// The newest revision.
    pub revision: i64,
    /// Whether the current transaction already has an operation that the store may reject.
    has_fault: bool,
    /// Whether requests are sent by authenticated users. If so, empty ranges are avoided, because
    /// etcd checks their permissions by their endpoints. Watches from a negative revision are
    /// avoided too, because the request could then have two errors.
    has_users: bool,
}

impl Generator {
    pub fn new(seed: u64, has_users: bool) -> Generator {
        Generator { random: StdRng::seed_from_u64(seed), revision: 1, has_fault: false, has_users }
    }

    /// Returns a random number in `0..end`.
    pub fn below(&mut self, end: i64) -> i64 {
        self.random.random_range(0..end)
    }

    /// Returns true with the probability `1 / count`.
    pub fn one_in(&mut self, count: i64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())]
    }

    /// Calls `make` with the probability `1 / one_in`, and otherwise returns the default value.
    fn sometimes<T: Default>(&mut self, one_in: i64, make: impl FnOnce(&mut Self) -> T) -> T {
        if self.one_in(one_in) { make(self) } else { T::default() }
    }

    /// Picks a key. Rarely it is the empty key, which is invalid.
    fn key(&mut self) -> Bytes {
        if self.one_in(200) { Bytes::new() } else { self.pick(&KEYS).into() }
    }

    /// Picks `key` and `range_end`. With the probability `1 / ranges_one_in` they are a range, and
    /// otherwise a single key.
    fn key_range(&mut self, ranges_one_in: i64) -> (Bytes, Bytes) {
        let key = self.key();
        let end =
            self.sometimes(ranges_one_in, |this| if this.one_in(4) { ZERO } else { this.key() });
        let is_empty = end != ZERO && end <= key;
        (key, if is_empty && self.has_users { Bytes::new() } else { end })
    }

    pub fn lease(&mut self) -> i64 {
        self.pick(&LEASES)
    }

    /// Picks a revision that is usually recent, but sometimes compacted or in the future.
    pub fn recent_revision(&mut self) -> i64 {
        let age = if self.one_in(4) { self.below(300) } else { self.below(12) };
        (self.revision + 2 - age).max(1)
    }

    /// Decides whether to add an error to the request. A request gets at most one, because etcd and
    /// the sidecar may report different errors when there are several.
    fn decide_to_add_fault(&mut self, one_in: i64) -> bool {
        let adds = !self.has_fault && self.one_in(one_in);
        self.has_fault |= adds;
        adds
    }

    /// Must be called before each request is generated.
    pub fn begin_request(&mut self) -> &mut Generator {
        self.has_fault = false;
        self
    }

    pub fn range(&mut self) -> RangeRequest {
        let (sort_order, limit) =
            (self.below(3) as i32, self.sometimes(2, |this| this.below(6) - 1));
        // With a limit but no sort order, etcd applies the limit before it sorts. In that case,
        // sort by key (target 0), which gives the same result either way.
        let sort_target = if sort_order == 0 && limit > 0 { 0 } else { self.below(5) as i32 };
        let mut bound =
            || self.sometimes(8, |this| if this.one_in(9) { -1 } else { this.recent_revision() });
        let bounds = [(); 4].map(|()| bound());
        let (key, range_end) = self.key_range(2);
        RangeRequest {
            key,
            range_end,
            limit,
            revision: if self.decide_to_add_fault(4) { self.recent_revision() } else { 0 },
            sort_order,
            sort_target,
            serializable: self.one_in(4),
            keys_only: self.one_in(5),
            count_only: self.one_in(8),
            min_mod_revision: bounds[0],
            max_mod_revision: bounds[1],
            min_create_revision: bounds[2],
            max_create_revision: bounds[3],
        }
    }

    pub fn put(&mut self) -> PutRequest {
        let (key, value, prev_kv) = (self.key(), self.pick(&VALUES).into(), self.one_in(3));
        let plain = PutRequest { key, value, prev_kv, ..Default::default() };
        // The first two variants are invalid. The others fail if the key or the lease is missing.
        match self.decide_to_add_fault(2).then(|| self.below(40)) {
            None => plain,
            Some(0) => PutRequest { ignore_value: true, ..plain },
            Some(1) => PutRequest { ignore_lease: true, lease: self.lease(), ..plain },
            Some(2..8) => PutRequest { ignore_value: true, value: Bytes::new(), ..plain },
            Some(8..14) => PutRequest { ignore_lease: true, ..plain },
            Some(_) => PutRequest { lease: self.lease(), ..plain },
        }
    }

    pub fn delete(&mut self) -> DeleteRequest {
        let (key, range_end) = self.key_range(6);
        DeleteRequest { key, range_end, prev_kv: self.one_in(2) }
    }

    fn compare(&mut self) -> Compare {
        let (result, target) = (self.below(4) as i32, self.below(5) as i32);
        let (key, range_end) = self.key_range(4);
        let base = Compare { result, target, key, range_end, ..Default::default() };
        let revision = if self.one_in(3) { self.below(2) - 1 } else { self.recent_revision() };
        // The targets 0 to 4 are the fields below. Rarely, the operand does not match the target.
        match if self.one_in(20) { self.below(5) as i32 } else { target } {
            0 => Compare { version: self.below(5) - 1, ..base },
            1 => Compare { create_revision: revision, ..base },
            2 => Compare { mod_revision: revision, ..base },
            3 => Compare { value: self.pick(&VALUES).into(), ..base },
            _ => Compare { lease: self.sometimes(2, Generator::lease), ..base },
        }
    }

    /// Generates one operation of a transaction, avoiding the quirks of etcd's duplicate key check.
    /// That check misses open-ended deletes and deletes in a second nested transaction, and it
    /// treats an empty range as covering the keys between its endpoints.
    fn operation(&mut self, depth: u32, may_nest: &mut bool) -> RequestOp {
        let empty = RequestOp::default();
        match self.below(300) {
            0 => empty,
            1..100 => RequestOp { request_range: Some(self.range().into()), ..empty },
            100..150 => {
                let mut delete = self.delete();
                if delete.range_end <= delete.key {
                    delete.range_end.clear();
                }
                RequestOp { request_delete_range: Some(delete.into()), ..empty }
            }
            150..190 if depth > 0 && std::mem::take(may_nest) => {
                RequestOp { request_txn: Some(self.txn(depth - 1).into()), ..empty }
            }
            _ => RequestOp { request_put: Some(self.put().into()), ..empty },
        }
    }

    /// Generates a transaction with at most `depth` levels of nested transactions.
    pub fn txn(&mut self, depth: u32) -> TxnRequest {
        // Rarely, the number of comparisons is around etcd's limit of 128.
        let compares = if self.one_in(100) { 124 + self.below(7) } else { self.below(3) };
        let compare = match compares {
            0..3 => (0..compares).map(|_| self.compare()).collect(),
            _ => vec![self.compare(); compares as usize],
        };
        let [success, failure] = [(); 2].map(|()| {
            let mut may_nest = true;
            (0..self.below(4)).map(|_| self.operation(depth, &mut may_nest)).collect()
        });
        TxnRequest { compare, success, failure }
    }

    /// Generates a lease grant whose TTL is too long to expire during the test. The last two TTLs
    /// are at and above etcd's maximum.
    pub fn grant(&mut self) -> GrantRequest {
        let ttl = self.pick(&[100_000, 200_000, 9_000_000_000, 9_000_000_001]);
        GrantRequest { ttl, id: self.lease() }
    }

    /// Generates a watch that starts between `oldest` and two revisions after the newest.
    pub fn watch(&mut self, oldest: i64) -> WatchCreate {
        let (key, range_end) = self.key_range(2);
        WatchCreate {
            key,
            // For an open-ended watch, etcd checks only the permission for the first key.
            range_end: if self.has_users && range_end == ZERO { Bytes::new() } else { range_end },
            start_revision: match self.below(30) {
                0 if !self.has_users => -1,
                1..15 => self.recent_revision().max(oldest),
                _ => 0,
            },
            filters: self.sometimes(4, |this| vec![this.below(2) as i32]),
            prev_kv: self.one_in(2),
            watch_id: self.sometimes(3, |this| this.below(6)),
            fragment: self.one_in(4),
            progress_notify: false,
        }
    }
}
