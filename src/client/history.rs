//! Client methods for transactions, prefix operations, export and import, and reading history. They
//! all require cluster version 4 or later.

use super::error::Error;
use super::kv::{Client, Entry, copy, mismatch};
use paxos_ssh_interface::command::words::recipe::HistoryPlan;
use paxos_ssh_interface::recipes::history::Listing;
use paxos_ssh_interface::recipes::transfer::{EXPORT_BEGIN, EXPORT_END, Import, export_lines};
use paxos_ssh_interface::recipes::watch::Pages;
use paxos_ssh_interface::wire::client_request::{
    At, Attach, Change, Condition, Consistency, Detail, KeyRange, Lookback, Position, Request,
    Response, Scan, Txn, TxnResult,
};
use paxos_ssh_interface::wire::error::Failure;
use std::time::Duration;

/// Selects the changes that [`Client::history`] returns.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct HistoryOptions {
    /// Return only changes that are at most this old.
    pub since: Option<Duration>,
    /// The revision to start from, or `None` for the oldest revision still kept.
    pub from_revision: Option<u64>,
    /// Return only changes made by this user.
    pub user: Option<String>,
    /// Whether to include the new and previous value of each change.
    pub values: bool,
    /// The maximum number of changes. If there are more, the oldest ones are returned.
    pub limit: Option<u64>,
}

/// A list of past changes, and the range of revisions that it covers.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct History {
    /// The changes, oldest first.
    pub changes: Vec<Change>,
    /// The oldest revision for which the cluster has history.
    pub first_revision: u64,
    /// The last revision that was read.
    pub revision: u64,
    /// Whether the list was truncated by the limit.
    pub more: bool,
}

impl Client {
    /// Returns the past changes of `keys`, including who made each change and when.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `from_revision` has been compacted.
    pub async fn history(&self, keys: KeyRange, options: HistoryOptions) -> Result<History, Error> {
        let HistoryOptions { since, from_revision, user, values, limit } = options;
        let mut lookback = Lookback::new(keys);
        lookback.from = from_revision.map(Position::at);
        lookback.since_millis = since.map(|since| since.as_millis().try_into().unwrap_or(u64::MAX));
        lookback.user = user;
        lookback.values = values;
        lookback.previous_values = values;
        let mut listing = Listing::new(&HistoryPlan { query: lookback, limit });
        let mut changes = Vec::new();
        loop {
            let (page, is_last) = listing.next(self).await?;
            changes.extend(page.changes);
            if is_last {
                let first_revision = page.first;
                let revision = page.last;
                let more = listing.more;
                return Ok(History { changes, first_revision, revision, more });
            }
        }
    }

    /// Runs a transaction, which is applied at most once. A failed comparison is not an error: see
    /// [`TxnResult::succeeded`].
    ///
    /// ```no_run
    /// # use paxos_ssh_client::{Client, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// use paxos_ssh_client::{Compare, Op, Txn};
    ///
    /// let then = vec![Op::put("owner", "me"), Op::delete("queue/me")];
    /// let txn = Txn { compares: vec![Compare::absent("owner")], then, otherwise: vec![] };
    /// println!("{}", client.txn(txn).await?.succeeded);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] if the transaction exceeds a limit, or a branch could change a key twice.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResult, Error> {
        match self.call(Request::txn(txn)).await? {
            Response::Txn(result) => Ok(result),
            _ => Err(mismatch()),
        }
    }

    /// Writes a key and attaches it to a lease, so that the key is deleted when the lease expires.
    /// Returns the key's new revision.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the lease has expired or was revoked.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: Attach,
    ) -> Result<u64, Error> {
        let key = copy(key);
        let value = copy(value);
        self.write(Request::Put { key, value, condition: Condition::Always, lease }).await
    }

    /// Reads a key as it was at a revision.
    ///
    /// # Errors
    /// [`Error::Compacted`] if that revision has been compacted.
    pub async fn get_at(&self, key: impl AsRef<[u8]>, revision: u64) -> Result<Entry, Error> {
        self.read_key(copy(key), At::Revision(revision)).await
    }

    /// Counts the keys that start with `prefix`.
    ///
    /// # Errors
    /// [`Error::Denied`] without permission to read the whole prefix.
    pub async fn count(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let scan = Scan {
            prefix: copy(prefix),
            detail: Detail::Count,
            consistency: Consistency::Linearizable,
            ..Scan::default()
        };
        match self.call(Request::List(scan)).await? {
            Response::Counted { count, .. } => Ok(count),
            _ => Err(mismatch()),
        }
    }

    /// Atomically deletes all keys that start with `prefix`. Returns the revision of the deletion.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `prefix` is empty. To delete every key, use a transaction.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        if prefix.as_ref().is_empty() {
            let hint = "to delete every key, use a transaction";
            return Err(Failure::usage("an empty prefix means every key", hint).into());
        }
        match self.call(Request::DeleteRange(KeyRange::prefix(prefix))).await? {
            Response::Deleted { revision, .. } => Ok(revision),
            _ => Err(mismatch()),
        }
    }

    /// Discards the history before `revision`. Nodes also discard history automatically once it is
    /// older than the `history_keep` setting.
    ///
    /// # Errors
    /// [`Error::Compacted`] if that history has already been discarded.
    pub async fn compact(&self, revision: u64) -> Result<(), Error> {
        self.write(Request::Compact(revision)).await.map(drop)
    }

    /// Returns all keys that start with `prefix`, read at a single revision, in the format of
    /// `paxos export`.
    ///
    /// # Errors
    /// [`Error::Denied`] without permission to read the whole prefix.
    pub async fn export(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<u8>, Error> {
        let mut pages = Pages::new(KeyRange::prefix(prefix), None);
        let mut lines = EXPORT_BEGIN.to_vec();
        while let Some(items) = pages.next(self).await? {
            lines.extend(export_lines(&items));
        }
        lines.extend_from_slice(EXPORT_END);
        Ok(lines)
    }

    /// Writes the keys from an export, and returns the number of keys written. Keys that were
    /// attached to a lease at the time of the export are skipped. If the cluster rate-limits this
    /// client, the import slows down and may take longer than the client's timeout.
    ///
    /// # Errors
    /// After [`Error::Other`], some keys may have been written, and it is safe to repeat the
    /// import. After any other error, nothing was written.
    pub async fn import(&self, lines: &[u8]) -> Result<u64, Error> {
        let import = Import::parse(lines, false)?;
        import.write(self).await?;
        Ok(import.count())
    }
}
