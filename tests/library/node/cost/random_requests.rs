//! Runs very large and unusual, but valid, random requests against random stores. The node's work
//! and memory must stay bounded, and another user must still be able to renew a lease.
//!
//! Set `COST_SEEDS=200` for more cases.

use super::{Node, admin, compare_and_put, nested_txn, rewrite, user};
use bytes::Bytes;
use paxos_ssh_core::store::cost::{COMPARED_ROWS_MAX, KEPT_BYTES_MAX};
use paxos_ssh_core::store::range::{Detail, KeyRange, RangeRead, SortBy};
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::txn::{Attach, Compare, Op, Relation, Target};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

/// The memory limit of the store.
const LIMIT: u64 = 32 << 20;

/// The most work allowed in one event loop iteration. It exceeds `TURN_WORK_MAX`, because the last
/// slot may overshoot that limit and reads have a separate budget.
const TURN_WORK_BOUND: u64 = 4 * paxos_ssh_server::node::state::backlog::TURN_WORK_MAX;

/// The least memory that one row of the store takes.
const ROW_OVERHEAD: u64 = 136;

/// The most keys in one group.
const GROUP_KEYS_MAX: usize = 6_000;

/// Keys under one prefix.
struct KeyGroup {
    prefix: String,
    count: usize,
    lease: Attach,
}

/// Generates a store's contents, and requests that refer to them.
struct Generator {
    random: StdRng,
    groups: Vec<KeyGroup>,
}

impl Generator {
    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())]
    }

    /// Adds many small keys, a few large values, or long keys. They have no lease, a shared lease,
    /// or one lease each.
    fn add_group(&mut self, node: &mut Node) {
        let (count, name_bytes, value_bytes) =
            self.one_of(&[(GROUP_KEYS_MAX, 0, 1), (4, 0, 1_400_000), (300, 3_000, 0), (50, 0, 9)]);
        let lease = Attach::Lease(node.grant_lease(&admin(), self.one_of(&[20, 600])));
        let lease = self.one_of(&[Attach::None, lease, Attach::Ttl(20)]);
        let prefix = format!("app/{}{}/", self.groups.len(), "x".repeat(name_bytes));
        node.put_many(&prefix, count, &vec![1; value_bytes], lease);
        self.groups.push(KeyGroup { prefix, count, lease });
    }

    fn group(&mut self) -> &KeyGroup {
        let index = self.random.random_range(0..self.groups.len());
        &self.groups[index]
    }

    fn key(&mut self) -> String {
        let index = self.random.random_range(0..GROUP_KEYS_MAX);
        let group = self.group();
        format!("{}{:06}", group.prefix, index % group.count)
    }

    fn range(&mut self) -> KeyRange {
        let truncate = |key: String| Bytes::from(key[..key.len().min(12)].to_owned());
        match self.random.random_range(0..4) {
            0 => KeyRange::prefix("app/"),
            1 => KeyRange::Prefix(truncate(self.group().prefix.clone())),
            2 => KeyRange::Between(truncate(self.key()), truncate(self.key())),
            _ => KeyRange::Key(truncate(self.key())),
        }
    }

    fn compare(&mut self) -> Compare {
        let relation = self.one_of(&[Relation::NotEqual, Relation::Greater, Relation::Less]);
        let target = match self.random.random_range(0..3) {
            0 => Target::Version(self.one_of(&[0, 99])),
            1 => Target::Revision(self.random.random()),
            _ => Target::Value(vec![1; self.one_of(&[0, 10])].into()),
        };
        Compare { keys: self.range(), relation, target }
    }

    /// Returns a range read, either of the current data or of the revision before `newest`.
    fn read(&mut self, newest: u64) -> Op {
        let mut read = RangeRead::new(self.range());
        read.sort_by = self.one_of(&[SortBy::Key, SortBy::Value, SortBy::Revision]);
        read.detail = self.one_of(&[Detail::Values, Detail::Keys, Detail::Count]);
        read.limit = self.one_of(&[None, Some(1)]);
        read.revision = self.one_of(&[None, Some(newest.saturating_sub(1))]);
        Op::Get(read)
    }

    fn request(&mut self, newest: u64) -> Request {
        let operations = self.one_of(&[1, 100, 5_000]);
        match self.random.random_range(0..7) {
            0 | 1 => compare_and_put(
                &(0..operations).map(|_| self.compare()).collect::<Vec<_>>(),
                "app/done",
            ),
            2 => Request::txn(nested_txn(
                (0..operations.min(5)).map(|_| self.read(newest)).collect(),
            )),
            3 | 4 => {
                let KeyGroup { prefix, count, .. } = self.group();
                Request::txn(nested_txn(
                    (0..*count).map(|index| rewrite(format!("{prefix}{index:06}"))).collect(),
                ))
            }
            5 => {
                let delete = |_| Op::Delete { keys: self.range(), previous: true };
                Request::txn(nested_txn((0..operations).map(delete).collect()))
            }
            _ => match self.group().lease {
                Attach::Lease(id) => Request::RevokeLease(id),
                _ => Request::ListLeases,
            },
        }
    }
}

#[test]
fn work_and_memory_stay_bounded_and_a_holder_keeps_its_lease() {
    let seeds = std::env::var("COST_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut generator = Generator { random: StdRng::seed_from_u64(seed), groups: Vec::new() };
        let (mut node, app, holder) = (Node::start(), user("app"), user("db"));
        node.set_store_limit(LIMIT);
        (0..3).for_each(|_| generator.add_group(&mut node));
        let lease = node.grant_lease(&holder, 5);
        for _ in 0..4 {
            let (rows, work) = (node.store().memory() / ROW_OVERHEAD, node.store().work());
            let requests: Vec<Request> =
                (0..4).map(|_| generator.request(node.store().revision())).collect();
            let pending: Vec<_> =
                requests.into_iter().map(|request| node.begin(&app, request)).collect();
            assert!(node.request(&holder, Request::RenewLease(lease)).is_ok(), "seed {seed}");
            node.wait_for_all(&pending);
            // Each of the four requests may scan or change the whole store a few times, but not
            // once per operation.
            let bound = 4 * (2 * GROUP_KEYS_MAX as u64 + 4 * rows + (node.peak_memory >> 10));
            let work = node.store().work() - work;
            assert!(work <= bound.min(4 * COMPARED_ROWS_MAX), "seed {seed}: {work} of {bound}");
            node.advance(Duration::from_secs(3));
        }
        assert!(node.peak_work <= TURN_WORK_BOUND, "seed {seed}: {}", node.peak_work);
        assert!(
            node.peak_memory <= 2 * LIMIT + KEPT_BYTES_MAX / 4,
            "seed {seed}: {}",
            node.peak_memory
        );
    }
}
