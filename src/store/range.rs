//! Ranges of keys, how they are read, and what a read returns.

use bytes::Bytes;
use std::fmt;

/// Names a lease. The cluster picks positive numbers, and a client may choose any but 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

/// Sixteen hexadecimal digits, as etcd's tools write it.
impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Some keys, compared byte by byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyRange<B = Bytes> {
    /// This key alone.
    Key(B),
    /// All keys that start like this; all keys if it is empty.
    Prefix(B),
    /// From the first key up to the second, without it.
    Between(B, B),
    /// This key and all after it.
    From(B),
}

impl KeyRange {
    /// This key alone.
    pub fn key(key: impl AsRef<[u8]>) -> KeyRange {
        KeyRange::Key(Bytes::copy_from_slice(key.as_ref()))
    }

    /// All keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        KeyRange::Prefix(Bytes::copy_from_slice(prefix.as_ref()))
    }

    pub(crate) fn borrowed(&self) -> KeyRange<&[u8]> {
        match self {
            KeyRange::Key(key) => KeyRange::Key(key),
            KeyRange::Prefix(prefix) => KeyRange::Prefix(prefix),
            KeyRange::Between(start, end) => KeyRange::Between(start, end),
            KeyRange::From(start) => KeyRange::From(start),
        }
    }
}

impl<B: AsRef<[u8]>> KeyRange<B> {
    /// No key of the range comes before this one.
    pub(crate) fn start(&self) -> &B {
        match self {
            KeyRange::Key(start)
            | KeyRange::Prefix(start)
            | KeyRange::Between(start, _)
            | KeyRange::From(start) => start,
        }
    }

    /// The first key after the range; none if it has no end.
    pub(crate) fn end(&self) -> Option<Vec<u8>> {
        match self {
            KeyRange::Key(key) => Some([key.as_ref(), &[0]].concat()),
            KeyRange::Prefix(prefix) => {
                let last = prefix.as_ref().iter().rposition(|byte| *byte < u8::MAX)?;
                let mut end = prefix.as_ref()[..=last].to_vec();
                end[last] += 1;
                Some(end)
            }
            KeyRange::Between(_, end) => Some(end.as_ref().to_vec()),
            KeyRange::From(_) => None,
        }
    }

    /// Whether the key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::Key(only) => key == only.as_ref(),
            KeyRange::Prefix(prefix) => key.starts_with(prefix.as_ref()),
            KeyRange::Between(start, end) => start.as_ref() <= key && key < end.as_ref(),
            KeyRange::From(start) => start.as_ref() <= key,
        }
    }

    /// A prefix that all keys of the range have.
    pub(crate) fn common_prefix(&self) -> &[u8] {
        let start = self.start().as_ref();
        if matches!(self, KeyRange::Key(_) | KeyRange::Prefix(_)) {
            return start;
        }
        let end = self.end();
        let is_within = |length: &usize| match (KeyRange::Prefix(&start[..*length]).end(), &end) {
            (None, _) => true,
            (Some(outer), end) => end.as_ref().is_some_and(|end| *end <= outer),
        };
        let lengths: Vec<usize> = (1..=start.len()).collect();
        &start[..lengths.partition_point(is_within)]
    }
}

/// Whether the key comes before the end of a range. None stands for no end.
pub(super) fn is_before(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

/// What a key holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The bytes that were put.
    pub value: Bytes,
    /// The revision at which the key came to be; a key that was deleted starts again.
    pub create_revision: u64,
    /// The revision at which it was last put.
    pub mod_revision: u64,
    /// How often it was put since it came to be, from 1.
    pub version: u64,
}

/// A key with all that is stored about it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// Its value; empty where only keys were asked for.
    pub value: Bytes,
    /// The revision of its last change.
    pub revision: u64,
    /// The revision at which it was created.
    pub create_revision: u64,
    /// How often it was put since then, from 1.
    pub version: u64,
    /// The lease that it ends with.
    pub lease: Option<LeaseId>,
}

impl Item {
    /// About the bytes that it takes in an answer.
    pub(crate) fn bytes(&self) -> usize {
        const NUMBERS_BYTES: usize = 48;
        self.key.len() + self.value.len() + NUMBERS_BYTES
    }
}

/// How much a read tells of each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Detail {
    /// Everything.
    #[default]
    Values,
    /// All but the value.
    Keys,
    /// Nothing: keys are only counted.
    Count,
}

impl Detail {
    pub(crate) fn of(keys_only: bool) -> Detail {
        if keys_only { Detail::Keys } else { Detail::Values }
    }
}

/// What a read sorts by. Ties are in the order of their keys.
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

/// A read of some keys: they are filtered, then sorted, then limited.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangeRead {
    /// Which.
    pub keys: KeyRange,
    /// Only those after this one.
    pub after: Option<Bytes>,
    /// As they were at this revision; none for the newest.
    pub revision: Option<u64>,
    /// At most so many.
    pub limit: Option<u64>,
    /// How much of each.
    pub detail: Detail,
    /// In which order.
    pub sort_by: SortBy,
    /// The highest first.
    pub descending: bool,
    /// Only keys that were created at these revisions, both included.
    pub created: (u64, u64),
    /// Only keys that were last changed at these revisions, both included.
    pub changed: (u64, u64),
}

/// A filter that lets every revision pass.
pub(crate) const ANY_REVISION: (u64, u64) = (0, u64::MAX);

impl RangeRead {
    /// All of these keys as they are now, in order, with their values.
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

/// What a [`RangeRead`] found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Items {
    /// The keys.
    pub items: Vec<Item>,
    /// How many keys the range has, whatever the filters and the limit.
    pub count: u64,
    /// Whether the limit, or that of an answer's size, left some out.
    pub more: bool,
}

/// At which revision keys are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum At {
    /// The newest that the node has.
    #[default]
    Newest,
    /// The same, after the node has caught up if it is below this one.
    AtLeast(u64),
    /// This one.
    Revision(u64),
}

/// A place in the history. It means the same on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The first revision that is not wholly behind it.
    pub revision: u64,
    /// How many changes of that revision are; 0 unless a large one was cut.
    pub offset: u64,
}

impl Position {
    /// Before all changes of this revision.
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
