//! Evaluates all comparisons of a transaction, including nested ones, in one scan of the keys.
//!
//! A comparison checks a field of every key in a range against a *target* value. For example, in
//! `revision < 7`, the target is 7. A transaction may have tens of thousands of comparisons with
//! overlapping ranges, so checking each comparison against each key would be too slow.
//!
//! Instead, the scan tracks the *open* comparisons: those that cover the current key and have not
//! failed yet. They are sorted by target, so a few lookups per key find any that fail, regardless
//! of the number of comparisons. For example, a key that satisfies `revision < 7` also satisfies
//! `revision < 9`, so only the lowest target needs checking.

use super::{Compare, Op, Relation, Target, Txn};
use crate::store::cost::{Meter, work_of_row};
use crate::store::range::KeyRange;
use crate::store::rows::split_key_value;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// The state of the keys against which comparisons are evaluated.
pub(in crate::store) trait Keys {
    /// Calls `read` with the row of `key`, and returns the result.
    fn row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T>;

    /// Calls `visit` with each key and its row (the stored value and metadata), in order from
    /// `start`, until `visit` returns false. The implementation may also pass keys that do not
    /// exist in this state, such as keys that were created later. The row is `None` for those keys.
    fn rows_from(&self, start: &[u8], visit: impl FnMut(&[u8], Option<&[u8]>) -> bool);
}

/// The branches selected in a transaction and in its nested transactions.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::store) struct Path {
    pub(in crate::store) succeeded: bool,
    /// The path of each nested transaction in the selected branch.
    pub(in crate::store) nested: Vec<Path>,
}

impl Txn {
    /// Returns the transaction's own comparisons, followed by those nested in `then` and in
    /// `otherwise`.
    pub(in crate::store) fn all_compares(&self) -> Vec<&Compare> {
        fn collect<'a>(txn: &'a Txn, all: &mut Vec<&'a Compare>) {
            all.extend(&txn.compares);
            nested(&txn.then).chain(nested(&txn.otherwise)).for_each(|txn| collect(txn, all));
        }
        let mut all = Vec::new();
        collect(self, &mut all);
        all
    }

    pub(in crate::store) fn evaluate(&self, keys: &impl Keys, meter: &Meter<'_>) -> Path {
        self.path(&mut results(&self.all_compares(), keys, meter).into_iter())
    }

    /// Selects the branches. `results` has one element per comparison, in the order of
    /// `all_compares`. The results of both branches are consumed, so that later ones stay aligned.
    fn path(&self, results: &mut impl Iterator<Item = bool>) -> Path {
        let own = results.take(self.compares.len()).skip(planted!(FirstCompareIgnored).into());
        // `all` would stop at the first failure, and leave results unconsumed.
        let succeeded = own.filter(|holds| !holds).count() == 0;
        let [then, otherwise] = [&self.then, &self.otherwise]
            .map(|branch| nested(branch).map(|txn| txn.path(results)).collect());
        Path { succeeded, nested: if succeeded { then } else { otherwise } }
    }
}

fn nested(branch: &[Op]) -> impl Iterator<Item = &Txn> {
    branch
        .iter()
        .filter_map(|operation| if let Op::Txn(txn) = operation { Some(txn) } else { None })
}

/// An operand of a comparison: the target value, or the corresponding field of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operand<'a> {
    Number(i128),
    Bytes(&'a [u8]),
}

impl Target {
    fn operand(&self) -> Operand<'_> {
        match self {
            Target::Revision(number) | Target::CreateRevision(number) | Target::Version(number) => {
                Operand::Number((*number).into())
            }
            Target::Lease(id) => Operand::Number(id.0.into()),
            Target::Value(value) => Operand::Bytes(value),
        }
    }

    /// Returns the field of `row` that this target is compared with.
    fn field_of<'r>(&self, row: &'r [u8]) -> Operand<'r> {
        let (numbers, value) = split_key_value(row);
        Operand::Number(match self {
            Target::Revision(_) => numbers.mod_revision.into(),
            Target::CreateRevision(_) => numbers.create_revision.into(),
            Target::Version(_) => numbers.version.into(),
            Target::Lease(_) => numbers.lease.map_or(0, |id| id.0).into(),
            Target::Value(_) => return Operand::Bytes(value),
        })
    }
}

impl Compare {
    fn holds_of(&self, field: Operand<'_>) -> bool {
        let order = field.cmp(&self.target.operand());
        match self.relation {
            Relation::Equal => order == Ordering::Equal,
            Relation::NotEqual => order != Ordering::Equal,
            Relation::Less => order == Ordering::Less,
            Relation::Greater => order == Ordering::Greater,
        }
    }

    /// Returns the comparison's result if the key is missing, or if the range has no keys.
    fn holds_of_no_key(&self) -> bool {
        !matches!(self.target, Target::Value(_)) && self.holds_of(Operand::Number(0))
    }

    /// Returns the comparison's group. Comparisons in a group have the same field and relation.
    fn group(&self) -> (u8, u8) {
        let field = match self.target {
            Target::Revision(_) => 0,
            Target::CreateRevision(_) => 1,
            Target::Version(_) => 2,
            Target::Lease(_) => 3,
            Target::Value(_) => 4,
        };
        (field, self.relation as u8)
    }
}

/// Returns the result of each comparison.
fn results(compares: &[&Compare], keys: &impl Keys, meter: &Meter<'_>) -> Vec<bool> {
    let mut pass = RangeScan {
        compares,
        results: compares.iter().map(|compare| compare.holds_of_no_key()).collect(),
        ahead: Vec::new(),
        open: BTreeMap::new(),
        ends: BinaryHeap::new(),
        value_bytes: 0,
    };
    if !meter.allows(compares.len() as u64) {
        return pass.results;
    }

    // Look up single keys directly, and leave only the ranges for the scan.
    for (at, compare) in compares.iter().enumerate() {
        let KeyRange::Key(key) = &compare.keys else {
            pass.ahead.push(at);
            continue;
        };
        if let Some(holds) = keys.row(key, |row| compare.holds_of(compare.target.field_of(row))) {
            pass.results[at] = holds;
        }
    }

    pass.ahead.sort_by_key(|at| Reverse(compares[*at].keys.start()));
    while let Some(first) = pass.ahead.last().map(|at| compares[*at].keys.start()) {
        // Stays true if the keys run out or `meter` cancels. False means that the scan stopped only
        // in order to skip ahead to the next range.
        let mut is_at_end = true;
        keys.rows_from(first, |key, row| {
            let compared = row.map_or(0, <[u8]>::len).min(pass.value_bytes);
            is_at_end = !meter.allows(work_of_row(key.len() + compared));
            let proceed = !is_at_end && pass.visit(key, row);
            is_at_end |= proceed;
            proceed
        });
        if is_at_end {
            break;
        }
    }
    pass.results
}

/// The state of the scan that evaluates range compares. Each `usize` is an index into `compares`.
struct RangeScan<'a> {
    compares: &'a [&'a Compare],
    results: Vec<bool>,
    /// The comparisons that the scan has not reached yet, in descending order of their start keys.
    ahead: Vec<usize>,
    /// The comparisons that cover the current key and have not failed. There is one set for each
    /// `Compare::group`, sorted by target. Empty sets are removed.
    open: BTreeMap<(u8, u8), BTreeSet<(Operand<'a>, usize)>>,
    /// The end keys of the comparisons that the scan has reached, smallest first.
    ends: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
    /// The length of the longest target value seen so far.
    value_bytes: usize,
}

impl RangeScan<'_> {
    /// Evaluates the open comparisons for the next key. Returns false if the scan can skip ahead,
    /// because all remaining comparisons start after this key.
    fn visit(&mut self, key: &[u8], row: Option<&[u8]>) -> bool {
        // Close the comparisons whose ranges end at or before this key.
        while let Some(Reverse((_, at))) = self.ends.peek().filter(|it| *it.0.0 <= *key) {
            self.close(*at);
            self.ends.pop();
        }

        let compares = self.compares;
        let has_begun = |at: &usize| **compares[*at].keys.start() <= *key;
        let Some(row) = row else {
            // The key does not exist in this state. Only drop the ranges that end before it.
            while self
                .ahead
                .pop_if(|at| has_begun(at) && !compares[*at].keys.contains(key))
                .is_some()
            {}
            return !self.open.is_empty() || self.ahead.last().is_some_and(has_begun);
        };
        while let Some(at) = self.ahead.pop_if(|at| has_begun(at)) {
            if compares[at].keys.contains(key) {
                self.begin(at);
            }
        }

        while let Some(at) = self.open.values().find_map(|group| self.failing(group, row)) {
            self.results[at] = false;
            self.close(at);
        }
        !self.open.is_empty()
    }

    fn begin(&mut self, at: usize) {
        let compare = self.compares[at];
        if let Target::Value(value) = &compare.target {
            self.value_bytes = self.value_bytes.max(value.len());
        }
        self.results[at] = true;
        self.open.entry(compare.group()).or_default().insert((compare.target.operand(), at));
        self.ends.extend(compare.keys.end().map(|end| Reverse((end, at))));
    }

    fn close(&mut self, at: usize) {
        let compare = self.compares[at];
        let Some(group) = self.open.get_mut(&compare.group()) else { return };
        group.remove(&(compare.target.operand(), at));
        if group.is_empty() {
            self.open.remove(&compare.group());
        }
    }

    /// Returns a comparison in `group` that fails for `row`, if there is one. Only those that would
    /// fail first are checked: the lowest target for `<`, the highest target for `>`, both of these
    /// for `=`, and a target equal to the row's field for `!=`.
    fn failing(&self, group: &BTreeSet<(Operand<'_>, usize)>, row: &[u8]) -> Option<usize> {
        let representative = self.compares[group.first()?.1];
        let field = representative.target.field_of(row);
        let suspects = match representative.relation {
            Relation::NotEqual => [group.range((field, 0)..).next(), None],
            Relation::Equal => [group.first(), group.last()],
            Relation::Less => [group.first(), None],
            Relation::Greater => [group.last(), None],
        };
        let mut suspects = suspects.into_iter().flatten().map(|(_, at)| *at);
        suspects.find(|at| !self.compares[*at].holds_of(field))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::range::LeaseId;
    use crate::store::rows::{Revisions, encode_key_value};
    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use std::sync::Arc;

    /// A set of keys for tests. A `None` row simulates reading at a past revision, when the key did
    /// not exist yet.
    struct Model(BTreeMap<Vec<u8>, Option<Arc<[u8]>>>);

    impl Keys for Model {
        fn row<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
            self.0.get(key)?.as_deref().map(read)
        }

        fn rows_from(&self, start: &[u8], mut visit: impl FnMut(&[u8], Option<&[u8]>) -> bool) {
            self.0.range(start.to_vec()..).all(|(key, row)| visit(key, row.as_deref()));
        }
    }

    fn word(random: &mut StdRng) -> Vec<u8> {
        (0..random.random_range(0..4)).map(|_| [0, 1, 255][random.random_range(0..3)]).collect()
    }

    fn row(number: u64, value: &[u8]) -> Arc<[u8]> {
        let lease = (number != 1).then_some(LeaseId(number.cast_signed() - 1));
        let numbers = Revisions { create_revision: 1, mod_revision: number, version: 2, lease };
        encode_key_value(numbers, value)
    }

    fn any_compare(random: &mut StdRng) -> Compare {
        let [start, end, value] = [(); 3].map(|()| bytes::Bytes::from(word(random)));
        let keys = match random.random_range(0..4) {
            0 => KeyRange::Key(start),
            1 => KeyRange::Prefix(start),
            2 => KeyRange::From(start),
            _ => KeyRange::Between(start, end),
        };
        let number = random.random_range(0..4);
        let target = match random.random_range(0..5) {
            0 => Target::Revision(number),
            1 => Target::CreateRevision(number),
            2 => Target::Version(number),
            3 => Target::Lease(LeaseId(number.cast_signed() - 2)),
            _ => Target::Value(value),
        };
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        Compare { keys, relation: relations[random.random_range(0..4)], target }
    }

    #[test]
    fn one_scan_matches_evaluating_each_compare_alone() {
        for seed in 0..2_000 {
            let random = &mut StdRng::seed_from_u64(seed);
            let rows = (0..random.random_range(0..20)).map(|_| {
                let row = row(random.random_range(0..3), &word(random));
                (word(random), random.random_bool(0.7).then_some(row))
            });
            let model = Model(rows.collect());
            let all: Vec<Compare> =
                (0..random.random_range(1..30)).map(|_| any_compare(random)).collect();
            let alone = |compare: &Compare| {
                let rows = model.0.iter().filter(|(key, _)| compare.keys.contains(key));
                let rows = rows.filter_map(|(_, row)| row.as_deref());
                let each = rows.map(|row| compare.holds_of(compare.target.field_of(row)));
                each.reduce(|all, next| all && next).unwrap_or(compare.holds_of_no_key())
            };
            let together = results(&all.iter().collect::<Vec<_>>(), &model, &Meter::unlimited());
            assert_eq!(together, all.iter().map(alone).collect::<Vec<_>>(), "seed {seed}");
        }
    }

    #[test]
    fn work_is_keys_plus_compares_and_not_their_product() {
        let model = Model(
            (0..3_000_u32).map(|at| (at.to_be_bytes().to_vec(), Some(row(2, b"v")))).collect(),
        );
        let differs = |number| Compare {
            keys: KeyRange::prefix(""),
            relation: Relation::NotEqual,
            target: Target::Revision(number),
        };
        let all: Vec<_> = (0..5_000).map(differs).collect();
        let meter = Meter::unlimited();
        let found = results(&all.iter().collect::<Vec<_>>(), &model, &meter);
        assert_eq!(found.iter().position(|holds| !holds), Some(2));
        assert_eq!((found.iter().filter(|holds| **holds).count(), meter.work()), (4_999, 8_000));
    }
}
