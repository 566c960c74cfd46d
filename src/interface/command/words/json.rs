//! A strict parser for JSON objects that users write. The caller removes each field that it knows,
//! and `Object::end` rejects any remaining field. Duplicate fields are also rejected.

use super::txn::TXN_TEXT_BYTES_MAX;
use crate::command::show::escape::printable;
use crate::wire::error::{Code, Failure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::cell::Cell;
use std::fmt;

const HINT: &str = "docs/use/coordination.md lists the fields";

/// The maximum number of JSON values in one document, including nested values.
///
/// The limit never rejects a valid document. Even a transaction, the largest kind of document, has
/// at most `TXN_TEXT_BYTES_MAX` bytes of text, and its JSON values take more than six bytes each on
/// average.
const VALUES_MAX: usize = TXN_TEXT_BYTES_MAX / 6;

/// The maximum number of fields in an object, which keeps the linear search for a field cheap. The
/// largest valid object has about a dozen.
const FIELDS_MAX: usize = 64;

enum Value {
    Flag(bool),
    Number(u64),
    Text(String),
    List(Vec<Value>),
    Object(Object),
    /// Null, or a number that is negative or has a fraction.
    Other,
}

/// The fields of a JSON object that the caller has not yet consumed.
pub(crate) struct Object(Vec<(String, Value)>);

/// A serde visitor that builds a `Value`, and counts all nested values to enforce `VALUES_MAX`.
#[derive(Clone, Copy)]
struct AnyValue<'a>(&'a Cell<usize>);

impl<'de> Visitor<'de> for AnyValue<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(Value::Flag(flag))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let values = std::iter::from_fn(|| list.next_element_seed(self).transpose());
        let mut values: Vec<Value> = values.collect::<Result<_, _>>()?;
        values.shrink_to_fit();
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut fields: Vec<(String, Value)> = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let value = map.next_value_seed(self)?;
            if fields.len() == FIELDS_MAX {
                return Err(A::Error::custom(format!("an object has over {FIELDS_MAX} fields")));
            }
            if fields.iter().any(|(known, _)| *known == name) {
                let name = printable(name.as_bytes());
                return Err(A::Error::custom(format!("\"{name}\" is given twice")));
            }
            fields.push((name, value));
        }
        fields.shrink_to_fit();
        Ok(Value::Object(Object(fields)))
    }
}

impl<'de> DeserializeSeed<'de> for AnyValue<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.0.update(|values| values + 1);
        if self.0.get() > VALUES_MAX {
            return Err(D::Error::custom("too many values"));
        }
        deserializer.deserialize_any(self)
    }
}

pub(crate) fn usage_error(message: impl Into<String>) -> Failure {
    Failure::usage(message, HINT)
}

/// Returns the value of a required field, or an error if it is missing.
pub(crate) fn required<T>(name: &str, value: Option<T>) -> Result<T, Failure> {
    value.ok_or_else(|| usage_error(format!("\"{name}\" is missing")))
}

impl Object {
    pub(crate) fn parse(text: &[u8]) -> Result<Object, Failure> {
        let values = Cell::new(0);
        let mut reader = serde_json::Deserializer::from_slice(text);
        let read = AnyValue(&values).deserialize(&mut reader);
        match read.and_then(|value| reader.end().map(|()| value)) {
            Ok(Value::Object(object)) => Ok(object),
            Ok(_) => Err(usage_error("expected a JSON object")),
            Err(_) if values.get() > VALUES_MAX => {
                let message = format!("this JSON has more than {VALUES_MAX} values");
                Err(Failure::new(Code::TooLarge, message, "split it into several requests"))
            }
            Err(error) => {
                let hint = "write JSON in UTF-8, with plain double quotes";
                Err(Failure::usage(format!("invalid JSON: {error}"), hint))
            }
        }
    }

    /// Removes the field `name`, if it exists, and converts it with `read`. `kind` describes the
    /// expected type in the error message.
    fn take<T>(
        &mut self,
        name: &str,
        kind: &str,
        read: impl FnOnce(Value) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let wrong = || usage_error(format!("\"{name}\" must be {kind}"));
        let at = self.0.iter().position(|(known, _)| known == name);
        at.map(|at| read(self.0.swap_remove(at).1).ok_or_else(wrong)).transpose()
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<Option<bool>, Failure> {
        let read = |value| if let Value::Flag(flag) = value { Some(flag) } else { None };
        self.take(name, "true or false", read)
    }

    pub(crate) fn is_on(&mut self, name: &str) -> Result<bool, Failure> {
        Ok(self.flag(name)? == Some(true))
    }

    pub(crate) fn number(&mut self, name: &str) -> Result<Option<u64>, Failure> {
        let read = |value| if let Value::Number(number) = value { Some(number) } else { None };
        self.take(name, "a non-negative integer", read)
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Failure> {
        let read = |value| if let Value::Text(text) = value { Some(text) } else { None };
        self.take(name, "a string", read)
    }

    /// Removes the string field `name` and returns its bytes. If that field is absent, removes and
    /// decodes the field `{name}_base64` instead.
    pub(crate) fn bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        if let Some(text) = self.text(name)? {
            return Ok(Some(text.into_bytes()));
        }
        let decode = |value| match value {
            Value::Text(text) => BASE64_STANDARD.decode(text).ok(),
            _ => None,
        };
        self.take(&format!("{name}_base64"), "a base64 string", decode)
    }

    /// Takes an array of objects. A missing field yields an empty list.
    pub(crate) fn objects(&mut self, name: &str) -> Result<Vec<Object>, Failure> {
        let object = |value| if let Value::Object(object) = value { Some(object) } else { None };
        let read = |value| match value {
            Value::List(values) => values.into_iter().map(object).collect(),
            _ => None,
        };
        Ok(self.take(name, "a list of objects", read)?.unwrap_or_default())
    }

    /// Fails if any field has not been consumed.
    pub(crate) fn end(self) -> Result<(), Failure> {
        self.0.iter().map(|(name, _)| name).min().map_or(Ok(()), |name| {
            Err(usage_error(format!("unexpected field \"{}\"", printable(name.as_bytes()))))
        })
    }
}
