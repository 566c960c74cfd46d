//! The result of listing keys.

use super::range::{Item, KeyValue};
use bytes::Bytes;

/// A key with its value and metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// The value, or `None` if only keys were requested.
    pub value: Option<Bytes>,
    /// The revision of the key's last change, which `--if-revision` compares against.
    pub revision: u64,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The number of writes to the key since it was created, starting at 1.
    pub version: u64,
}

impl Record {
    pub(crate) fn of(item: Item, has_value: bool) -> Record {
        let Item { key, value, revision, create_revision, version, .. } = item;
        Record { key, value: has_value.then_some(value), revision, create_revision, version }
    }

    /// Creates a record from a key and its stored value.
    pub fn new(key: Bytes, stored: KeyValue) -> Record {
        Record {
            key,
            value: Some(stored.value),
            revision: stored.mod_revision,
            create_revision: stored.create_revision,
            version: stored.version,
        }
    }
}

impl From<Record> for KeyValue {
    fn from(Record { value, revision, create_revision, version, .. }: Record) -> KeyValue {
        KeyValue {
            value: value.unwrap_or_default(),
            create_revision,
            mod_revision: revision,
            version,
        }
    }
}

/// A page of keys, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The revision at which the keys were read.
    pub revision: u64,
    /// The keys.
    pub items: Vec<Record>,
    /// Whether a limit truncated the list. To continue, list the keys after the last item.
    pub more: bool,
}
