//! Runs very large and unusual, but valid, requests against randomly generated stores.
//!
//! Set `COST_SEEDS=200` for more cases.

use super::*;
use paxos_ssh::store::cost::{COMPARED_ROWS_MAX, KEPT_BYTES_MAX};
use paxos_ssh::store::range::{Detail, RangeRead, SortBy};
use rand::{RngExt, SeedableRng, rngs::StdRng};

const LIMIT: u64 = 32 << 20;

/// The most work allowed in one event loop iteration. It exceeds `TURN_WORK_MAX`, because the last
/// slot may overshoot that limit and reads have a separate budget.
const TURN_WORK_BOUND: u64 = 4 * paxos_ssh::node::state::backlog::TURN_WORK_MAX;

/// Keys under one prefix.
struct Part {
    prefix: String,
    count: usize,
    lease: Attach,
}

struct Draw {
    random: StdRng,
    parts: Vec<Part>,
}

impl Draw {
    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.random_range(0..all.len())]
    }

    /// Adds many small keys, a few large values, or long keys. They have no lease, a shared lease,
    /// or one lease each.
    fn add_part(&mut self, node: &mut Node) {
        let (count, name, value) =
            self.one_of(&[(6_000, 0, 1), (4, 0, 1_400_000), (300, 3_000, 0), (50, 0, 9)]);
        let lease = Attach::Lease(node.grant(&admin(), self.one_of(&[20, 600])));
        let lease = self.one_of(&[Attach::None, lease, Attach::Ttl(20)]);
        let prefix = format!("app/{}{}/", self.parts.len(), "x".repeat(name));
        node.fill(&prefix, count, &vec![1; value], lease);
        self.parts.push(Part { prefix, count, lease });
    }

    fn part(&mut self) -> &Part {
        let at = self.random.random_range(0..self.parts.len());
        &self.parts[at]
    }

    fn key(&mut self) -> String {
        let at = self.random.random_range(0..6_000);
        let part = self.part();
        format!("{}{:06}", part.prefix, at % part.count)
    }

    fn range(&mut self) -> KeyRange {
        let short = |key: String| Bytes::from(key[..key.len().min(12)].to_owned());
        match self.random.random_range(0..4) {
            0 => KeyRange::prefix("app/"),
            1 => KeyRange::Prefix(short(self.part().prefix.clone())),
            2 => KeyRange::Between(short(self.key()), short(self.key())),
            _ => KeyRange::Key(short(self.key())),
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

    fn read(&mut self, newest: u64) -> Op {
        let mut read = RangeRead::new(self.range());
        read.sort_by = self.one_of(&[SortBy::Key, SortBy::Value, SortBy::Revision]);
        read.detail = self.one_of(&[Detail::Values, Detail::Keys, Detail::Count]);
        read.limit = self.one_of(&[None, Some(1)]);
        read.revision = self.one_of(&[None, Some(newest.saturating_sub(1))]);
        Op::Get(read)
    }

    fn request(&mut self, newest: u64) -> Request {
        let many = self.one_of(&[1, 100, 5_000]);
        match self.random.random_range(0..7) {
            0 | 1 => comparing(&(0..many).map(|_| self.compare()).collect::<Vec<_>>(), "app/done"),
            2 => Request::txn(nested((0..many.min(5)).map(|_| self.read(newest)).collect())),
            3 | 4 => {
                let Part { prefix, count, .. } = self.part();
                Request::txn(nested(
                    (0..*count).map(|at| keep(format!("{prefix}{at:06}"))).collect(),
                ))
            }
            5 => {
                let delete = |_| Op::Delete { keys: self.range(), previous: true };
                Request::txn(nested((0..many).map(delete).collect()))
            }
            _ => match self.part().lease {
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
        let mut draw = Draw { random: StdRng::seed_from_u64(seed), parts: Vec::new() };
        let (mut node, app, holder) =
            (Node::at(4 + u16::from(seed % 4 > 0)), user("app"), user("db"));
        node.limit(LIMIT);
        (0..3).for_each(|_| draw.add_part(&mut node));
        let lease = node.grant(&holder, 5);
        for _ in 0..4 {
            let (rows, work) = (node.store().memory() / 136, node.store().work());
            let requests: Vec<Request> =
                (0..4).map(|_| draw.request(node.store().revision())).collect();
            let all: Vec<Pending> = requests.into_iter().map(|it| node.begin(&app, it)).collect();
            assert!(node.ask(&holder, Request::RenewLease(lease)).is_ok(), "seed {seed}");
            node.pass_until(|_| all.iter().all(Pending::is_answered));
            // A request may scan or change the whole store a few times, but not once per operation.
            let linear = 4 * (2 * 6_000 + 4 * rows + (node.memory_max >> 10));
            let work = node.store().work() - work;
            assert!(work <= linear.min(4 * COMPARED_ROWS_MAX), "seed {seed}: {work} of {linear}");
            node.pass(Duration::from_secs(3));
        }
        assert!(node.turn_work_max <= TURN_WORK_BOUND, "seed {seed}: {}", node.turn_work_max);
        assert!(
            node.memory_max <= 2 * LIMIT + KEPT_BYTES_MAX / 4,
            "seed {seed}: {}",
            node.memory_max
        );
    }
}
