//! Checks that transactions are strictly serialisable, and that each is applied only once.
//!
//! The revision in a response gives the transaction's position in the serial order, so no search is
//! needed. A reference model runs the transaction at that position, and must produce the same
//! results and changes.
//!
//! Source: Papadimitriou, "The Serializability of Concurrent Database Updates" (1979).

use super::ChangeLog;
use super::model::{Execution, ModelResult, Row};
use crate::checks::violated;
use bytes::Bytes;
use paxos_ssh_client::{Txn, TxnResult};
use std::collections::BTreeSet;

/// The prefix of the keys that transactions share. Every value written to them is unique, unless an
/// `undo` restores an old value.
pub const SHARED: &str = "x/t/";

/// The values and revisions that transactions have produced.
#[derive(Default)]
pub struct Transactions {
    /// Every value written to a shared key. A repeated value reveals a second execution.
    values: BTreeSet<Bytes>,
    pub has_undo_clients: bool,
    /// The revisions created by transactions whose responses have been checked.
    claimed_revisions: BTreeSet<u64>,
}

impl Transactions {
    pub(super) fn check_value_is_unique(&mut self, key: &[u8], row: Option<&Row>) {
        let value = row.filter(|_| key.starts_with(SHARED.as_bytes())).map(|row| &row.value);
        if !self.has_undo_clients && value.is_some_and(|value| !self.values.insert(value.clone())) {
            violated("transactions", &format!("{value:?} was written twice"));
        }
    }

    /// Checks a transaction's response. `min_revision` is the newest revision that any client knew
    /// when the transaction was first sent.
    pub fn check_response(
        &mut self,
        log: &ChangeLog,
        txn: &Txn,
        min_revision: u64,
        result: &TxnResult,
    ) {
        let revision = result.revision;
        if revision < min_revision {
            let message =
                format!("a transaction at revision {revision} began after {min_revision}");
            violated("transactions", &message);
        }
        // A response may lack its results only if some of the history can have been compacted.
        let Some(results) = &result.results else {
            if log.compacted == 0 && !log.may_exceed_limit(0) {
                violated("transactions", "results are omitted, but nothing was compacted");
            }
            return;
        };
        let actual = (result.succeeded, results.iter().map(ModelResult::of).collect::<Vec<_>>());
        // Runs the model on the keys as of revision `last`. Returns its results, whether it wrote
        // anything, and the keys afterwards.
        let execute_after = |last: u64| {
            let (before, keys_at) = (log.keys_at(last), |revision| log.keys_at(revision));
            let mut execution = Execution {
                before: &before,
                current: before.clone(),
                revision: last + 1,
                keys_at: &keys_at,
            };
            (execution.txn(txn), execution.current != before, execution.current)
        };
        // A transaction without writes reports the revision that it read.
        let (as_read, has_written, _) = execute_after(revision);
        if !has_written && as_read == actual {
            return;
        }
        // Otherwise it must be the only transaction that created `revision`.
        let (as_write, has_written, after) = execute_after(revision.saturating_sub(1));
        let created_revision =
            has_written && revision > min_revision && self.claimed_revisions.insert(revision);
        if !created_revision || as_write != actual || after != log.keys_at(revision) {
            let message = format!(
                "{txn:?} at {revision} returned {actual:?}, but the model returned {as_write:?}"
            );
            violated("transactions", &message);
        }
    }
}
