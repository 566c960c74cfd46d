//! Builds JSON objects whose fields keep their insertion order. Strings are held as `Bytes`, so
//! keys and values from the store are not copied.

use super::coordination::{item_fields, lease_fields};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use paxos_ssh_core::store::leases::LeaseInfo;
use paxos_ssh_core::store::range::Item;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

/// The fields of a JSON object, in order.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Fields(Vec<(&'static str, Field)>);

/// The value of a field.
#[derive(Debug, Clone, PartialEq)]
pub enum Field {
    /// A string. If it is not UTF-8, it is written as base64, and `_base64` is appended to the
    /// field's name.
    Bytes(Bytes),
    Number(u64),
    Flag(bool),
    Object(Fields),
    List(Vec<Fields>),
    /// Keys, and whether to show their values. They are converted one at a time while they are
    /// written, because a long `List` would need several times their memory.
    Items(Vec<Item>, bool),
    /// Leases. Like `Items`, they are converted one at a time to save memory.
    Leases(Vec<LeaseInfo>),
}

macro_rules! field_from {
    ($($from:ty => $variant:ident),*) => {$(
        impl From<$from> for Field {
            fn from(value: $from) -> Field {
                Field::$variant(value.into())
            }
        }
    )*};
}

field_from!(
    Bytes => Bytes, String => Bytes, &'static str => Bytes, u64 => Number, bool => Flag,
    Fields => Object, Vec<Fields> => List
);

impl Fields {
    pub fn with(self, name: &'static str, value: impl Into<Field>) -> Fields {
        self.with_some(name, Some(value))
    }

    /// Adds the field only if `value` is `Some`.
    #[inline]
    pub fn with_some(mut self, name: &'static str, value: Option<impl Into<Field>>) -> Fields {
        self.0.extend(value.map(|value| (name, value.into())));
        self
    }

    pub(crate) fn and(mut self, more: Fields) -> Fields {
        self.0.extend(more.0);
        self
    }

    pub(super) fn write<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        self.0.iter().try_for_each(|(name, value)| match value {
            Field::Bytes(bytes) => write_bytes(name, bytes, map),
            Field::Number(number) => map.serialize_entry(name, number),
            Field::Flag(flag) => map.serialize_entry(name, flag),
            Field::Object(object) => map.serialize_entry(name, object),
            Field::List(objects) => map.serialize_entry(name, objects),
            Field::Items(items, has_values) => {
                let objects = items.iter().map(|item| item_fields(item, *has_values));
                map.serialize_entry(name, &Sequence(objects))
            }
            Field::Leases(leases) => {
                map.serialize_entry(name, &Sequence(leases.iter().map(lease_fields)))
            }
        })
    }

    /// Appends the object and a newline.
    pub(crate) fn write_line(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("serialising to memory cannot fail");
        out.push(b'\n');
    }
}

/// Serializes the objects of an iterator as a list.
struct Sequence<I>(I);

impl<I: Iterator<Item = Fields> + Clone> Serialize for Sequence<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        self.write(&mut map)?;
        map.end()
    }
}

/// Writes `bytes` as a JSON string field. Valid UTF-8 is written to the field `name`. Anything else
/// is base64-encoded and written to the field `{name}_base64`.
pub(super) fn write_bytes<M: SerializeMap>(
    name: &str,
    bytes: &[u8],
    map: &mut M,
) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(name, text),
        Err(_) => map.serialize_entry(&format!("{name}_base64"), &BASE64_STANDARD.encode(bytes)),
    }
}
