//! Checks that transactions are strictly serialisable, and that each is applied only once.
//!
//! The revision in a response gives the transaction's position in the serial order, so no search is
//! needed. A reference model runs the transaction at that position, and must produce the same
//! results and changes.
//!
//! Source: Papadimitriou, "The Serializability of Concurrent Database Updates" (1979).

use super::Truth;
use super::model::{Row, Run, Told};
use crate::checks::violated;
use bytes::Bytes;
use paxos_ssh::client::{Txn, TxnResult};
use std::collections::BTreeSet;

/// The prefix of the keys that transactions share. Every value written to them is unique, unless an
/// `undo` restores an old value.
pub const SHARED: &str = "x/t/";

/// The values and revisions that transactions have produced.
#[derive(Default)]
pub struct Transactions {
    values: BTreeSet<Bytes>,
    pub has_undoers: bool,
    /// The revisions created by transactions whose responses have been checked.
    made: BTreeSet<u64>,
}

impl Transactions {
    pub(super) fn changed(&mut self, key: &[u8], row: Option<&Row>) {
        let value = row.filter(|_| key.starts_with(SHARED.as_bytes())).map(|row| &row.value);
        if !self.has_undoers && value.is_some_and(|value| !self.values.insert(value.clone())) {
            violated("transactions", &format!("{value:?} was written twice"));
        }
    }

    /// Checks a transaction's response. `floor` is the newest revision that any client knew when
    /// the transaction was first sent.
    pub fn answered(&mut self, truth: &Truth, txn: &Txn, floor: u64, result: &TxnResult) {
        let revision = result.revision;
        if revision < floor {
            violated("transactions", &format!("one stands at {revision}, and began after {floor}"));
        }
        let Some(results) = &result.results else {
            if truth.compacted == 0 && !truth.may_exceed_limit(0) {
                violated("transactions", "results are left out, and nothing was compacted");
            }
            return;
        };
        let told = (result.succeeded, results.iter().map(Told::of).collect::<Vec<_>>());
        let run_after = |last: u64| {
            let (before, past) = (truth.keys_at(last), |revision| truth.keys_at(revision));
            let mut run =
                Run { before: &before, now: before.clone(), revision: last + 1, past: &past };
            (run.txn(txn), run.now != before, run.now)
        };
        let (as_read, has_written, _) = run_after(revision);
        if !has_written && as_read == told {
            return;
        }
        let (as_write, has_written, after) = run_after(revision.saturating_sub(1));
        let is_its_own = has_written && revision > floor && self.made.insert(revision);
        if !is_its_own || as_write != told || after != truth.keys_at(revision) {
            let what = format!("{txn:?} at {revision} gave {told:?}, and the model {as_write:?}");
            violated("transactions", &what);
        }
    }
}
