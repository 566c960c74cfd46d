//! Estimates and limits the cost of requests. Costs are measured in rows and bytes, never in time,
//! because all nodes must compute the same result.
//!
//! One unit of *work* is one row visited or changed, or [`BYTES_PER_UNIT`] bytes copied or
//! compared. The storage engine can count the rows in a range without reading them, so the cost of
//! a transaction is known in advance.
//!
//! A put may omit the value, for example to change only the key's lease. The store then copies the
//! key's existing value, which is called a *kept value*.

use super::engine::{ReadEngine, Space};
use super::import::ImportStep;
use super::leases;
use super::outcome::{Budget, Refusal};
use super::range::KeyRange;
use super::request::Request;
use super::txn::{Op, Target, Txn};
use std::cell::Cell;

/// The maximum total number of keys in the ranges of a transaction's comparisons. A key that is in
/// two ranges counts twice. The limit allows one comparison over a million keys, which takes a
/// tenth of a second.
pub const COMPARED_ROWS_MAX: u64 = 1 << 20;

/// The maximum number of bytes that a transaction may compare. A comparison of values costs the
/// length of the given value times the number of keys in its range. Comparing this many bytes takes
/// about as long as comparing `COMPARED_ROWS_MAX` keys.
pub const COMPARED_BYTES_MAX: u64 = 256 << 20;

/// The maximum total size of a transaction's kept values. Each kept value is copied, while the
/// history retains the original. Without this limit, a small request could therefore allocate a
/// large amount of memory.
pub const KEPT_BYTES_MAX: u64 = 64 << 20;

/// Copying this many bytes takes about as long as changing one row.
pub const BYTES_PER_UNIT: u64 = 1024;

/// A log entry or a write that needs more work than this is *large*: applying it takes several
/// milliseconds. Estimates above this value may be inexact, because counting may stop once the
/// value is exceeded.
pub const LARGE_WORK: u64 = 4096;

/// A [`Meter`] checks for cancellation after this many units of work: a few times per millisecond.
const WORK_BETWEEN_CHECKS: u64 = 1024;

/// Returns the work for one row of the given size.
pub(super) fn work_of_row(bytes: usize) -> u64 {
    1 + bytes as u64 / BYTES_PER_UNIT
}

/// Returns the number of keys in a range, without reading them.
pub(super) fn count_keys(rows: &impl ReadEngine, keys: &KeyRange) -> u64 {
    rows.count_between(Space::Keys, keys.start(), keys.end().as_deref())
}

/// An upper bound on a transaction's cost in the store's current state, covering all branches.
#[derive(Debug, Default)]
struct TxnCost {
    compared_rows: u64,
    compared_bytes: u64,
    kept_bytes: u64,
}

impl TxnCost {
    fn add(&mut self, txn: &Txn, rows: &impl ReadEngine) {
        for compare in &txn.compares {
            if self.compared_rows > COMPARED_ROWS_MAX {
                return;
            }
            let is_single_key = matches!(compare.keys, KeyRange::Key(_));
            let keys = if is_single_key { 1 } else { count_keys(rows, &compare.keys) };
            self.compared_rows += keys;
            if let Target::Value(value) = &compare.target {
                self.compared_bytes += keys * value.len() as u64;
            }
        }
        for operation in txn.then.iter().chain(&txn.otherwise) {
            match operation {
                Op::Put { key, value: None, .. } => self.kept_bytes += kept_bytes(rows, key),
                Op::Txn(nested) => self.add(nested, rows),
                Op::Put { .. } | Op::Delete { .. } | Op::Get(_) => {}
            }
        }
    }
}

fn kept_bytes(rows: &impl ReadEngine, key: &[u8]) -> u64 {
    let value_bytes = |row: &[u8]| super::rows::split_key_value(row).1.len() as u64;
    rows.peek(Space::Keys, key, value_bytes).unwrap_or(0)
}

/// Rejects a transaction that could exceed one of the cost limits.
pub(super) fn check_budgets(txn: &Txn, rows: &impl ReadEngine) -> Result<(), Refusal> {
    let mut cost = TxnCost::default();
    cost.add(txn, rows);
    let exceeded = match cost {
        _ if planted!(BudgetIgnored) => return Ok(()),
        _ if cost.compared_rows > COMPARED_ROWS_MAX => Budget::ComparedRows,
        _ if cost.compared_bytes > COMPARED_BYTES_MAX => Budget::ComparedBytes,
        _ if cost.kept_bytes > KEPT_BYTES_MAX => Budget::KeptBytes,
        _ => return Ok(()),
    };
    Err(Refusal::OverBudget(exceeded))
}

impl Txn {
    /// Returns the number of comparisons and operations, including those of nested transactions.
    pub(crate) fn part_count(&self) -> u64 {
        let operations = self.then.iter().chain(&self.otherwise);
        let count =
            |operation: &Op| if let Op::Txn(it) = operation { 1 + it.part_count() } else { 1 };
        self.compares.len() as u64 + operations.map(count).sum::<u64>()
    }

    /// Returns the part of the transaction's work that depends on the stored data. On a node that
    /// stores no data, `rows` is `None` and the result is a guess, as in [`Request::work`].
    fn work_in<R: ReadEngine>(&self, rows: Option<&R>) -> u64 {
        let compared = self.compares.iter().map(|compare| {
            let bytes = if let Target::Value(value) = &compare.target { value.len() } else { 0 };
            range_work(rows, &compare.keys) * work_of_row(bytes)
        });
        let changed = self.then.iter().chain(&self.otherwise).map(|operation| match operation {
            Op::Put { key, value: None, .. } => {
                rows.map_or(UNKNOWN_WORK, |rows| kept_bytes(rows, key) / BYTES_PER_UNIT)
            }
            Op::Delete { keys, .. } => range_work(rows, keys),
            Op::Txn(nested) => nested.work_in(rows),
            Op::Put { .. } | Op::Get(_) => 0,
        });
        compared.chain(changed).sum()
    }
}

/// The work that is assumed for a range, a kept value or a lease revocation if this node stores no
/// data, and so cannot count the actual work.
const UNKNOWN_WORK: u64 = LARGE_WORK / 4;

/// The work that is assumed for a transaction whose actual work would take too long to count. Such
/// a transaction has more than `LARGE_WORK` comparisons and operations, and at least one of them
/// has a range or a kept value.
const UNCOUNTED_WORK: u64 = COMPARED_ROWS_MAX;

fn range_work<R: ReadEngine>(rows: Option<&R>, keys: &KeyRange) -> u64 {
    match keys {
        KeyRange::Key(_) => 0,
        _ => rows.map_or(UNKNOWN_WORK, |rows| count_keys(rows, keys)),
    }
}

impl Request {
    /// Returns the number of comparisons, operations, keys or leases in a compound request, or 0
    /// for a simple request.
    #[inline]
    pub fn part_count(&self) -> u64 {
        match self {
            Request::Txn { txn, .. } => txn.part_count(),
            Request::Import(part) => (part.items.len() + part.leases.len()) as u64,
            Request::ImportStep(ImportStep::Adopt { leases, .. }) => leases.len() as u64,
            _ => 0,
        }
    }

    /// Estimates how much more work this write needs than a plain put. Computing the estimate is
    /// cheap: it takes fewer than [`LARGE_WORK`] steps. On a node that stores no data, `rows` is
    /// `None` and the result is a guess.
    #[inline]
    pub fn work<R: ReadEngine>(&self, rows: Option<&R>) -> u64 {
        let parts = self.part_count();
        parts
            + match self {
                Request::Txn { txn, .. } if parts > LARGE_WORK => {
                    let depends_on_data = txn.work_in(None::<&R>) > 0;
                    if depends_on_data { UNCOUNTED_WORK } else { 0 }
                }
                Request::Txn { txn, .. } => txn.work_in(rows),
                Request::DeleteRange(keys) => range_work(rows, keys),
                Request::RevokeLease(id) => {
                    rows.map_or(UNKNOWN_WORK, |rows| leases::key_count(rows, *id))
                }
                _ => 0,
            }
    }
}

/// Counts the work of a computation, and lets the caller cancel it. The result of a cancelled
/// computation is invalid.
pub struct Meter<'a> {
    work: Cell<u64>,
    /// The value of `work` at which `must_stop` is called next.
    next_check: Cell<u64>,
    has_stopped: Cell<bool>,
    /// Receives the total work so far, and returns whether to cancel.
    must_stop: &'a dyn Fn(u64) -> bool,
}

impl<'a> Meter<'a> {
    pub fn new(must_stop: &'a dyn Fn(u64) -> bool) -> Meter<'a> {
        let next_check = Cell::new(WORK_BETWEEN_CHECKS);
        Meter { work: Cell::new(0), next_check, has_stopped: Cell::new(false), must_stop }
    }

    /// Returns a meter that counts work but never cancels.
    pub(crate) fn unlimited() -> Meter<'static> {
        Meter::new(&|_| false)
    }

    /// Counts work that is about to be done. Returns false if the computation must stop.
    pub(crate) fn allows(&self, work: u64) -> bool {
        if self.has_stopped.get() {
            return false;
        }
        let next = self.work.get() + work;
        if next >= self.next_check.get() {
            self.next_check.set(next + WORK_BETWEEN_CHECKS);
            if (self.must_stop)(next) {
                self.has_stopped.set(true);
                return false;
            }
        }
        self.work.set(next);
        true
    }

    pub fn work(&self) -> u64 {
        self.work.get()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }
}
