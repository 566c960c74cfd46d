//! The request and response types of the `history` command, which pages through past changes.

use crate::paxos::ballot::ClusterTime;
use crate::store::range::{Item, KeyRange, Position};
use bytes::Bytes;
use std::sync::Arc;

/// A request for one page of past changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lookback {
    /// The keys whose changes to return.
    pub keys: KeyRange,
    /// The position to start at, or `None` for the oldest retained change.
    pub from: Option<Position>,
    /// The last revision to include. `None` means the newest revision, which includes every write
    /// acknowledged before the request.
    pub last: Option<u64>,
    /// Excludes changes that are older than this many milliseconds.
    pub since_millis: Option<u64>,
    /// Includes only the changes made by this user.
    pub user: Option<String>,
    /// Whether to include the values that were written.
    pub values: bool,
    /// Whether to include the values that were replaced.
    pub previous_values: bool,
}

impl Lookback {
    /// Creates a request for all retained changes to `keys`, without values.
    pub fn new(keys: KeyRange) -> Lookback {
        Lookback {
            keys,
            from: None,
            last: None,
            since_millis: None,
            user: None,
            values: false,
            previous_values: false,
        }
    }

    /// Returns the request for the page after `page`, or `None` if that was the last page.
    ///
    /// `since_millis` is cleared, because the first page has already skipped the older changes.
    /// Applying it again would also skip changes that have become too old in the meantime.
    pub fn after(&self, page: &Changes) -> Option<Lookback> {
        Some(Lookback {
            from: Some(page.next?),
            last: Some(page.last),
            since_millis: None,
            ..self.clone()
        })
    }
}

/// One past change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The revision of the change. The changes of one transaction share it.
    pub revision: u64,
    /// The age of the change. This is a lower bound, because the cluster's clock stops during
    /// outages.
    pub age_millis: u64,
    /// The user who made the change. Empty for a lease expiry and for imported keys.
    pub user: Arc<str>,
    /// The Unix login name that the client reported. It is not verified.
    pub login: Option<String>,
    /// The key's state after the change, or `None` if it was deleted. The value is empty unless
    /// requested.
    pub item: Option<Item>,
    /// The key's state before the change, or `None` if it did not exist. The value is empty unless
    /// requested.
    pub previous: Option<Item>,
}

impl Change {
    pub(crate) fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 128;
        let items = self.item.iter().chain(&self.previous).map(Item::bytes).sum::<usize>();
        self.key.len() + self.user.len() + items + NUMBERS_BYTES
    }
}

/// The response to a [`Lookback`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// The changes, oldest first. A page may be empty even if later pages have changes.
    pub changes: Vec<Change>,
    /// The start of the next page, or `None` if this is the last page.
    pub next: Option<Position>,
    /// The last revision that the whole query covers.
    pub last: u64,
    /// The first revision whose changes the store retains, across all keys.
    pub first: u64,
    /// The age of the oldest retained change.
    pub first_age_millis: u64,
    /// By how many bytes the history can grow before the first change of this page is compacted,
    /// given the history's memory limit.
    pub room: u64,
    /// Like `room`, but given the memory limit of the whole store. That limit applies to the
    /// history and the current data together, so the growth of either can force a compaction.
    pub store_room: u64,
}

/// The inputs to a history query that are not part of the replicated store. The node that serves
/// the query supplies them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeContext {
    /// The current cluster time: the latest timestamp in the log, plus the time that has passed
    /// since then on this node's clock.
    pub time: ClusterTime,
    /// The memory limit of the history.
    pub bytes_max: u64,
    /// The store's memory limit, minus the memory that the current data uses.
    pub free_bytes: u64,
    /// The storage engine's memory overhead per row.
    pub row_overhead: u64,
}
