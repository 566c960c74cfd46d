//! The JSON encoding used by etcd's gRPC gateway, and the `messages!` macro, which defines messages
//! with both a protobuf and a JSON encoding.
//!
//! Bytes are encoded as base64 and 64-bit integers as strings. Fields with default values are
//! omitted. The decoder also accepts unquoted integers and camelCase field names, and ignores
//! unknown fields. It follows the parsers of etcd's official builds, which are `jsonpb` in 3.5 and
//! `protojson` in 3.6.

use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, NO_PAD, STANDARD};
use base64::{Engine, alphabet};
use bytes::Bytes;
use serde_json::Value;

/// The names of a protobuf enum's variants: element `n` is the name of the variant with number `n`.
/// Empty for types that are not enums.
pub(crate) type Names = &'static [&'static str];

/// A message or field type that has a JSON encoding.
pub trait Json: Default + PartialEq {
    /// Decodes a JSON value. The error describes the expected input.
    fn read(value: &Value, names: Names) -> Result<Self, String>;

    fn write(&self, names: Names, out: &mut Vec<u8>);
}

/// Decodes `value`. Null yields the default value.
pub(crate) fn read_nullable<T: Json>(value: &Value, names: Names) -> Result<T, String> {
    if value.is_null() { Ok(T::default()) } else { T::read(value, names) }
}

/// Decodes a field of `object`. A missing or null field yields the default value.
pub(crate) fn read_field<T: Json>(object: &Value, name: &str, names: Names) -> Result<T, String> {
    let object = object.as_object().ok_or("expected an object")?;
    let in_camel_case = || {
        let mut words = name.split('_');
        let first = words.next().unwrap_or_default().to_owned();
        words.fold(first, |all, word| all + &word[..1].to_ascii_uppercase() + &word[1..])
    };
    match object.get(name).or_else(|| object.get(&in_camel_case())) {
        None | Some(Value::Null) => Ok(T::default()),
        Some(value) => T::read(value, names).map_err(|why| format!("{name}: {why}")),
    }
}

/// Appends a field to the unfinished JSON object in `out`, unless the field has its default value.
pub(crate) fn write_field<T: Json>(value: &T, name: &str, names: Names, out: &mut Vec<u8>) {
    if *value != T::default() {
        out.extend_from_slice(if out.ends_with(b"{") { b"\"" } else { b",\"" });
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"\":");
        value.write(names, out);
    }
}

/// An `f64` represents every integer up to this value exactly.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// Parses an integer from a JSON number or string. Forms such as `30.0` and `3e1` are also
/// accepted.
fn number<T: std::str::FromStr>(value: &Value) -> Result<T, String> {
    let whole = |text: &str| {
        let is_whole = |number: &f64| number.fract() == 0.0 && number.abs() < EXACT_MAX;
        let of_float = || (text.parse().ok().filter(is_whole)? as i64).to_string().parse().ok();
        text.parse().ok().or_else(of_float)
    };
    let parsed = match value {
        Value::String(text) => whole(text.trim_matches(' ')),
        Value::Number(number) => whole(&number.to_string()),
        _ => None,
    };
    parsed.ok_or_else(|| "expected a whole number".to_owned())
}

macro_rules! numbers {
    ($($number:ty => $format:literal),*) => {$(
        impl Json for $number {
            fn read(value: &Value, _: Names) -> Result<$number, String> {
                number(value)
            }

            fn write(&self, _: Names, out: &mut Vec<u8>) {
                out.extend_from_slice(format!($format, self).as_bytes());
            }
        }
    )*};
}

numbers!(i64 => "\"{}\"", u64 => "\"{}\"", u32 => "{}");

/// In these messages, `i32` is used only for protobuf enums.
impl Json for i32 {
    fn read(value: &Value, names: Names) -> Result<i32, String> {
        let named = (0..).zip(names).find(|(_, name)| value.as_str() == Some(name));
        let found = named.map(|(number, _)| number).or_else(|| number(value).ok());
        found.ok_or_else(|| format!("expected one of {}", names.join(", ")))
    }

    fn write(&self, names: Names, out: &mut Vec<u8>) {
        let name = usize::try_from(*self).ok().and_then(|at| names.get(at));
        let text = name.map_or_else(|| self.to_string(), |name| format!("\"{name}\""));
        out.extend_from_slice(text.as_bytes());
    }
}

impl Json for bool {
    fn read(value: &Value, _: Names) -> Result<bool, String> {
        value.as_bool().ok_or_else(|| "expected true or false".to_owned())
    }

    fn write(&self, _: Names, out: &mut Vec<u8>) {
        out.extend_from_slice(if *self { b"true" } else { b"false" });
    }
}

impl Json for String {
    fn read(value: &Value, _: Names) -> Result<String, String> {
        value.as_str().map(str::to_owned).ok_or_else(|| "expected a string".to_owned())
    }

    fn write(&self, _: Names, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("writing to a Vec cannot fail");
    }
}

/// Decodes base64 in either alphabet, with or without padding. Like Go's decoder, it skips line
/// breaks, and ignores the unused bits of the last character.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const CONFIG: GeneralPurposeConfig = NO_PAD.with_decode_allow_trailing_bits(true);
    static ENGINES: [GeneralPurpose; 2] = [
        GeneralPurpose::new(&alphabet::STANDARD, CONFIG),
        GeneralPurpose::new(&alphabet::URL_SAFE, CONFIG),
    ];
    let decode = |text: &str| {
        let text = text.trim_end_matches('=');
        ENGINES.iter().find_map(|engine| engine.decode(text).ok())
    };
    decode(text).or_else(|| decode(&text.replace(['\r', '\n'], "")))
}

impl Json for Bytes {
    fn read(value: &Value, _: Names) -> Result<Bytes, String> {
        let bytes = match value {
            Value::String(text) => decode_base64(text),
            // etcd 3.5 also accepts a list of numbers.
            Value::Array(numbers) => {
                numbers.iter().map(|it| u8::try_from(it.as_u64()?).ok()).collect()
            }
            _ => None,
        };
        bytes.map(Bytes::from).ok_or_else(|| "expected base64".to_owned())
    }

    fn write(&self, _: Names, out: &mut Vec<u8>) {
        out.push(b'"');
        out.extend_from_slice(STANDARD.encode(self).as_bytes());
        out.push(b'"');
    }
}

impl<T: Json> Json for Vec<T> {
    fn read(value: &Value, names: Names) -> Result<Vec<T>, String> {
        let values = value.as_array().ok_or("expected a list")?;
        values.iter().map(|value| read_nullable(value, names)).collect()
    }

    fn write(&self, names: Names, out: &mut Vec<u8>) {
        out.push(b'[');
        for (at, value) in self.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            value.write(names, out);
        }
        out.push(b']');
    }
}

impl<T: Json> Json for Option<T> {
    fn read(value: &Value, names: Names) -> Result<Option<T>, String> {
        T::read(value, names).map(Some)
    }

    fn write(&self, names: Names, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write(names, out),
            None => out.extend_from_slice(b"null"),
        }
    }
}

impl<T: Json> Json for Box<T> {
    fn read(value: &Value, names: Names) -> Result<Box<T>, String> {
        T::read(value, names).map(Box::new)
    }

    fn write(&self, names: Names, out: &mut Vec<u8>) {
        T::write(self, names, out);
    }
}

/// Defines protobuf messages with the syntax `Name { NUMBER field: kind, … }`, where `NUMBER` is
/// the protobuf field number. Use `field as "Name"` to give a field a different name in JSON.
///
/// A `kind` is a scalar type, a message name, or `[kind]` for a repeated field. `one of NAMES` is
/// an enum, `some of NAMES` is a repeated enum, and `boxed Name` is a message in a `Box`. The macro
/// has no syntax for a protobuf `oneof`. Declare each alternative as an ordinary field, which has
/// the same wire encoding.
///
/// The internal rules process one field at a time. `@fields` reads the field's number and name,
/// `@kind` maps its kind to a Rust type and prost attributes, and `@add` appends the result to the
/// list of finished fields. When no field is left, the first `@fields` rule emits the struct. In
/// the `@kind` rules, `$n` is the message's name, `$d` the finished fields, `$f` the current field,
/// and `$r` the remaining input.
macro_rules! messages {
    ($($name:ident { $($fields:tt)* })*) => { $(messages!(@fields $name [] $($fields)*);)* };
    (@fields $name:ident [$(($field:ident $json:expr; $type:ty; $names:expr; $($prost:tt)*))*]) => {
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name { $(#[prost($($prost)*)] pub $field: $type,)* }

        impl Json for $name {
            fn read(value: &Value, _: Names) -> Result<$name, String> {
                value.as_object().ok_or("expected an object")?;
                Ok($name { $($field: read_field(value, $json, $names)?,)* })
            }

            fn write(&self, _: Names, out: &mut Vec<u8>) {
                out.push(b'{');
                $(write_field(&self.$field, $json, $names, out);)*
                out.push(b'}');
            }
        }
    };
    (@fields $name:ident $done:tt $tag:tt $field:ident: $($rest:tt)*) => {
        messages!(@kind $name $done ($tag $field stringify!($field)) $($rest)*);
    };
    (@fields $name:ident $done:tt $tag:tt $field:ident as $json:literal: $($rest:tt)*) => {
        messages!(@kind $name $done ($tag $field $json) $($rest)*);
    };
    (@add $name:ident [$($done:tt)*] ($tag:tt $field:ident $json:expr)
        ($type:ty; $names:expr; $($prost:tt)*) $($rest:tt)*) => {
        messages!(@fields $name [$($done)* ($field $json; $type; $names; $($prost)*, tag = $tag)]
            $($rest)*);
    };
    (@kind $n:ident $d:tt $f:tt bytes, $($r:tt)*) => {
        messages!(@add $n $d $f (Bytes; &[]; bytes = "bytes") $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt [bytes], $($r:tt)*) => {
        messages!(@add $n $d $f (Vec<Bytes>; &[]; bytes = "bytes", repeated) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt string, $($r:tt)*) => {
        messages!(@add $n $d $f (String; &[]; string) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt [string], $($r:tt)*) => {
        messages!(@add $n $d $f (Vec<String>; &[]; string, repeated) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt bool, $($r:tt)*) => {
        messages!(@add $n $d $f (bool; &[]; bool) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt i64, $($r:tt)*) => {
        messages!(@add $n $d $f (i64; &[]; int64) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt u64, $($r:tt)*) => {
        messages!(@add $n $d $f (u64; &[]; uint64) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt u32, $($r:tt)*) => {
        messages!(@add $n $d $f (u32; &[]; uint32) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt one of $names:ident, $($r:tt)*) => {
        messages!(@add $n $d $f (i32; $names; int32) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt some of $names:ident, $($r:tt)*) => {
        messages!(@add $n $d $f (Vec<i32>; $names; int32, repeated) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt boxed $type:ident, $($r:tt)*) => {
        messages!(@add $n $d $f (Option<Box<$type>>; &[]; message, optional, boxed) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt [$type:ident], $($r:tt)*) => {
        messages!(@add $n $d $f (Vec<$type>; &[]; message, repeated) $($r)*);
    };
    (@kind $n:ident $d:tt $f:tt $type:ident, $($r:tt)*) => {
        messages!(@add $n $d $f (Option<$type>; &[]; message, optional) $($r)*);
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn bytes_of(value: &Value) -> Option<Bytes> {
        Bytes::read(value, &[]).ok()
    }

    #[test]
    fn base64_may_have_a_line_break_anywhere() {
        for length in 0..8 {
            let bytes: Bytes = (0..length).map(|number| 0xff - number).collect();
            let padded = STANDARD.encode(&bytes);
            let for_urls = padded.replace('+', "-").replace('/', "_");
            for text in [&padded[..], padded.trim_end_matches('='), &for_urls[..]] {
                for (at, line_break) in (0..=text.len()).flat_map(|at| [(at, "\n"), (at, "\r\n")]) {
                    let broken = [&text[..at], line_break, &text[at..], line_break].concat();
                    assert_eq!(bytes_of(&json!(broken)), Some(bytes.clone()), "{broken:?}");
                }
            }
        }
    }

    #[test]
    fn the_other_forms_of_the_official_parser_are_accepted() {
        assert_eq!(bytes_of(&json!("YR==")), Some("a".into()), "unused bits are set");
        assert_eq!(bytes_of(&json!([97, 0, 98])), Some("a\0b".into()));
        assert_eq!(i64::read(&json!(" 7 "), &[]), Ok(7));
        assert_eq!(Vec::<i32>::read(&json!([null, "B"]), &["A", "B"]), Ok(vec![0, 1]));
    }

    #[test]
    fn what_no_etcd_accepts_as_bytes_is_rejected() {
        let texts = ["Y", "YQ ==", "YQ\t==", "YQ==YQ==", "YQ==\nYQ==", "+-+-", "é"];
        let others = [json!(5), json!([256]), json!([-1]), json!([1.5]), json!(["a"]), json!({})];
        for value in texts.map(Value::from).into_iter().chain(others) {
            assert_eq!(bytes_of(&value), None, "{value}");
        }
    }
}
