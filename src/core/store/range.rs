//! Key ranges, the options for reading them, and the results of reads.

use bytes::Bytes;
use std::fmt;

/// The ID of a lease. IDs that the cluster assigns are positive. A client may instead choose the ID
/// itself, and can then use any value except 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// Formats the ID as sixteen hexadecimal digits, as etcd's tools do.
impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A range of keys. Keys are ordered bytewise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyRange<B = Bytes> {
    /// A single key.
    Key(B),
    /// All keys with this prefix. An empty prefix matches every key.
    Prefix(B),
    /// The keys from the first (inclusive) to the second (exclusive).
    Between(B, B),
    /// This key and all keys after it.
    From(B),
}

impl KeyRange {
    /// Returns the range that contains only `key`.
    pub fn key(key: impl AsRef<[u8]>) -> KeyRange {
        KeyRange::Key(Bytes::copy_from_slice(key.as_ref()))
    }

    /// Returns the range of all keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        KeyRange::Prefix(Bytes::copy_from_slice(prefix.as_ref()))
    }

    pub fn borrowed(&self) -> KeyRange<&[u8]> {
        match self {
            KeyRange::Key(key) => KeyRange::Key(key),
            KeyRange::Prefix(prefix) => KeyRange::Prefix(prefix),
            KeyRange::Between(start, end) => KeyRange::Between(start, end),
            KeyRange::From(start) => KeyRange::From(start),
        }
    }
}

impl<B: AsRef<[u8]>> KeyRange<B> {
    /// Returns the inclusive lower bound.
    pub fn start(&self) -> &B {
        match self {
            KeyRange::Key(start)
            | KeyRange::Prefix(start)
            | KeyRange::Between(start, _)
            | KeyRange::From(start) => start,
        }
    }

    /// Returns the exclusive upper bound, or `None` if the range is unbounded.
    pub fn end(&self) -> Option<Vec<u8>> {
        match self {
            KeyRange::Key(key) => Some([key.as_ref(), &[0]].concat()),
            KeyRange::Prefix(prefix) => {
                // Increment the last byte that is below 0xff, and drop the bytes after it.
                let last = prefix.as_ref().iter().rposition(|byte| *byte < u8::MAX)?;
                let mut end = prefix.as_ref()[..=last].to_vec();
                end[last] += 1;
                Some(end)
            }
            KeyRange::Between(_, end) => Some(end.as_ref().to_vec()),
            KeyRange::From(_) => None,
        }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::Key(only) => key == only.as_ref(),
            KeyRange::Prefix(prefix) => key.starts_with(prefix.as_ref()),
            KeyRange::Between(start, end) => start.as_ref() <= key && key < end.as_ref(),
            KeyRange::From(start) => start.as_ref() <= key,
        }
    }

    /// Returns a prefix that all keys in the range share.
    pub fn common_prefix(&self) -> &[u8] {
        let start = self.start().as_ref();
        if matches!(self, KeyRange::Key(_) | KeyRange::Prefix(_)) {
            return start;
        }
        // Find the longest prefix of `start` whose own range extends at least to `end`.
        let end = self.end();
        let is_within = |length: &usize| match (KeyRange::Prefix(&start[..*length]).end(), &end) {
            (None, _) => true,
            (Some(outer), end) => end.as_ref().is_some_and(|end| *end <= outer),
        };
        let lengths: Vec<usize> = (1..=start.len()).collect();
        &start[..lengths.partition_point(is_within)]
    }
}

/// Returns whether `key` is below the upper bound `end`. `None` means unbounded.
pub(super) fn is_before(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

/// A key's value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The value.
    pub value: Bytes,
    /// The revision at which the key was created. Deleting and recreating the key resets it.
    pub create_revision: u64,
    /// The revision at which the key was last written.
    pub mod_revision: u64,
    /// The number of writes to the key since it was created, starting at 1.
    pub version: u64,
}

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The value. Empty if only keys were requested.
    pub value: Bytes,
    /// The revision at which the key was last written.
    pub revision: u64,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The number of writes to the key since it was created, starting at 1.
    pub version: u64,
    /// The lease to which the key is attached.
    pub lease: Option<LeaseId>,
}

impl Item {
    /// Creates an item from its fields.
    #[doc(hidden)]
    pub fn new(
        key: Bytes,
        value: Bytes,
        revision: u64,
        create_revision: u64,
        version: u64,
        lease: Option<LeaseId>,
    ) -> Item {
        Item { key, value, revision, create_revision, version, lease }
    }

    /// Returns the item's approximate size in a response.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 48;
        self.key.len() + self.value.len() + NUMBERS_BYTES
    }
}

/// How much data a read returns for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Detail {
    /// The key, its metadata and its value.
    #[default]
    Values,
    /// The key and its metadata, without the value.
    Keys,
    /// Only the number of keys.
    Count,
}

impl Detail {
    #[doc(hidden)]
    pub fn of(keys_only: bool) -> Detail {
        if keys_only { Detail::Keys } else { Detail::Values }
    }
}

/// The field by which a read sorts its results. Ties are ordered by key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SortBy {
    /// The key.
    #[default]
    Key,
    /// [`Item::version`].
    Version,
    /// [`Item::create_revision`].
    CreateRevision,
    /// [`Item::revision`].
    Revision,
    /// The value.
    Value,
}

/// A read of a key range. The keys are filtered, then sorted, and then cut off at the limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeRead {
    /// The range to read.
    pub keys: KeyRange,
    /// If set, only keys after this key are read.
    pub after: Option<Bytes>,
    /// The revision to read at, or `None` for the newest.
    pub revision: Option<u64>,
    /// The maximum number of keys to return.
    pub limit: Option<u64>,
    /// How much data to return for each key.
    pub detail: Detail,
    /// The field to sort by.
    pub sort_by: SortBy,
    /// Whether to sort in descending order.
    pub descending: bool,
    /// Selects only keys that were created within this inclusive range of revisions.
    pub created: (u64, u64),
    /// Selects only keys that were last changed within this inclusive range of revisions.
    pub changed: (u64, u64),
}

/// A filter that matches every revision.
pub(crate) const ANY_REVISION: (u64, u64) = (0, u64::MAX);

impl RangeRead {
    /// Sets how much data the read returns for each key.
    #[doc(hidden)]
    pub fn with_detail(self, detail: Detail) -> RangeRead {
        RangeRead { detail, ..self }
    }

    /// Creates a read of the current keys and values in the range, in key order.
    pub fn new(keys: KeyRange) -> RangeRead {
        RangeRead {
            keys,
            after: None,
            revision: None,
            limit: None,
            detail: Detail::Values,
            sort_by: SortBy::Key,
            descending: false,
            created: ANY_REVISION,
            changed: ANY_REVISION,
        }
    }
}

/// The result of a [`RangeRead`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Items {
    /// The keys.
    pub items: Vec<Item>,
    /// The number of keys in the range, ignoring the filters and the limit.
    pub count: u64,
    /// Whether keys were omitted because of the read's limit or the maximum response size.
    pub more: bool,
}

/// The revision at which to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum At {
    /// The node's newest revision.
    #[default]
    Newest,
    /// The node's newest revision, after waiting for the node to reach at least this revision.
    AtLeast(u64),
    /// Exactly this revision.
    Revision(u64),
}

/// A position in the store's history of changes. A position obtained from one node refers to the
/// same change on every other node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The first revision that has not been read completely.
    pub revision: u64,
    /// How many changes of `revision` have already been read. This is 0 unless the revision had too
    /// many changes to fit into one response.
    pub offset: u64,
}

impl Position {
    /// Returns the position just before the first change of `revision`.
    pub fn at(revision: u64) -> Position {
        Position { revision, offset: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_prefix_is_the_longest_that_covers_the_range() {
        let between = |start: &'static str, end: &'static str| KeyRange::Between(start, end);
        assert_eq!(between("/app/", "/app0").common_prefix(), b"/app/");
        assert_eq!(between("/app/a", "/app/m").common_prefix(), b"/app/");
        assert_eq!(between("/app/", "/app1").common_prefix(), b"/app");
        assert_eq!(between("a", "c").common_prefix(), b"");
        assert_eq!(KeyRange::From("a").common_prefix(), b"");
        assert_eq!(KeyRange::From(b"\xff\xffa").common_prefix(), b"\xff\xff");
        assert_eq!(KeyRange::Prefix(b"a\xff").end().unwrap(), b"b");
    }
}
