//! What `history` asks for and gets: past changes with their users and ages, page by page.

use crate::paxos::ballot::ClusterTime;
use crate::store::range::{Item, KeyRange, Position};
use bytes::Bytes;
use std::sync::Arc;

/// Asks for one page of past changes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lookback {
    /// Whose changes.
    pub keys: KeyRange,
    /// Where to begin; none for the oldest change that is kept.
    pub from: Option<Position>,
    /// The last revision; none for the newest, with all that was acknowledged before.
    pub last: Option<u64>,
    /// No changes that are older.
    pub since_millis: Option<u64>,
    /// Only the changes of this user.
    pub user: Option<String>,
    /// With the values that were written.
    pub values: bool,
    /// With the values that were replaced.
    pub previous_values: bool,
}

impl Lookback {
    /// All changes of these keys that are kept, without values.
    pub fn new(keys: KeyRange) -> Lookback {
        let (from, last, since_millis, user) = (None, None, None, None);
        Lookback { keys, from, last, since_millis, user, values: false, previous_values: false }
    }

    /// Asks for the page after this one; none after the last.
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
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The revision of the change. The changes of one transaction share it.
    pub revision: u64,
    /// How long ago it was at least: the cluster does not count the time of outages.
    pub age_millis: u64,
    /// The client that made it; empty where a lease ran out, and for imported keys.
    pub user: Arc<str>,
    /// The login name that a program on a node's host has claimed. Nothing has verified it.
    pub login: Option<String>,
    /// What the key held afterwards; none if it was deleted. Its value is empty unless asked for.
    pub item: Option<Item>,
    /// The same for what it held before.
    pub previous: Option<Item>,
}

impl Change {
    pub(crate) fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 128;
        let items = self.item.iter().chain(&self.previous).map(Item::bytes).sum::<usize>();
        self.key.len() + self.user.len() + items + NUMBERS_BYTES
    }
}

/// The answer to a [`Lookback`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// In order. There may be none, and more on the next page.
    pub changes: Vec<Change>,
    /// Where the next page begins; none after the last.
    pub next: Option<Position>,
    /// The last revision of all pages.
    pub last: u64,
    /// The first revision whose changes are kept, of any key.
    pub first: u64,
    /// The age of the oldest change that is kept.
    pub first_age_millis: u64,
    /// The memory that further changes may take before the beginning of this page is compacted.
    pub room: u64,
    /// The same for further changes and further data together, for data comes first.
    pub store_room: u64,
}

/// What the node that answers knows beside its store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Present {
    /// Replicated time, run on by the node's clock.
    pub(crate) time: ClusterTime,
    /// The memory that the history may take.
    pub(crate) bytes_max: u64,
    /// The memory that the data leaves.
    pub(crate) free_bytes: u64,
    /// The memory that its engine adds to each row.
    pub(crate) row_overhead: u64,
}
