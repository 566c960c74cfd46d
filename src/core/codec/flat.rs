//! A fast MessagePack codec that bypasses serde. It is used for the messages that every request
//! involves. Serde needs about four times as many CPU instructions for these messages.
//!
//! The derived `Serialize` and `Deserialize` implementations remain the definition of each format.
//! This module writes exactly the same bytes as serde, and [`decode`] falls back to serde for any
//! input that this module does not recognise. The *marker* bytes, which give the type of each
//! value, come from the
//! [specification](https://github.com/msgpack/msgpack/blob/master/spec.md#formats).

use super::DecodeError;
use serde::Deserialize;
use std::borrow::Cow;

const FIXARRAY: u8 = 0x90;
const FIXSTR: u8 = 0xa0;
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const BIN8: u8 = 0xc4;
const BIN16: u8 = 0xc5;
const UINT8: u8 = 0xcc;
const UINT16: u8 = 0xcd;
const UINT32: u8 = 0xce;
const UINT64: u8 = 0xcf;

/// The maximum number of list items to preallocate, so that a forged length cannot waste memory.
const RESERVED_ITEMS_MAX: usize = 64;

const IN_MEMORY: &str = "writing to memory cannot fail";

/// A value that can be encoded and decoded without serde.
pub trait Flat<'a>: Sized {
    fn pack(&self, out: &mut Vec<u8>);

    /// Decodes a value from the front of `input`, and advances `input` past it. Returns `None` if
    /// the input does not have the expected encoding.
    fn unpack(input: &mut &'a [u8]) -> Option<Self>;
}

/// Like [`super::encode`], but without serde.
#[inline]
pub fn encode<'a>(version: u8, kind: u8, fields: &impl Flat<'a>, out: &mut Vec<u8>) {
    out.push(version);
    out.push(kind);
    fields.pack(out);
}

/// Like [`super::decode`], but tries the fast path first.
#[inline]
pub fn decode<'a, T>(what: &'static str, input: &'a [u8]) -> Result<T, DecodeError>
where
    T: Flat<'a> + Deserialize<'a>,
{
    let mut rest = input;
    match T::unpack(&mut rest) {
        Some(fields) if rest.is_empty() => Ok(fields),
        _ => super::decode(what, input),
    }
}

/// Implements [`Flat`] for a tuple struct, given the indices of its fields.
#[macro_export]
macro_rules! flat_struct {
    ($name:ty: $($field:tt)+) => {
        impl<'a> $crate::codec::flat::Flat<'a> for $name {
            #[inline]
            fn pack(&self, out: &mut Vec<u8>) {
                out.push(const { $crate::codec::flat::short_array([$($field),+].len()) });
                $($crate::codec::flat::Flat::pack(&self.$field, out);)+
            }

            #[inline]
            fn unpack(input: &mut &'a [u8]) -> Option<Self> {
                let marker = const { $crate::codec::flat::short_array([$($field),+].len()) };
                $crate::codec::flat::skip(marker, input)?;
                Some(Self { $($field: $crate::codec::flat::Flat::unpack(input)?),+ })
            }
        }
    };
}
pub use flat_struct;

/// Returns the marker byte of an array with `items` elements.
pub const fn short_array(items: usize) -> u8 {
    assert!(items < 16);
    FIXARRAY + items as u8
}

/// Consumes `marker` if it is the next byte of `input`, and otherwise returns `None`.
#[inline]
pub fn skip(marker: u8, input: &mut &[u8]) -> Option<()> {
    *input = input.split_first().filter(|(first, _)| **first == marker)?.1;
    Some(())
}

#[inline]
fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*first)
}

#[inline]
fn take_slice<'a>(length: usize, input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (first, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(first)
}

fn length_of<T>(items: &[T]) -> u32 {
    u32::try_from(items.len()).expect("a frame is far shorter than 4 GiB")
}

impl Flat<'_> for u64 {
    #[inline]
    fn pack(&self, out: &mut Vec<u8>) {
        let [a, b, c, d, e, f, g, h] = self.to_be_bytes();
        match self {
            0..0x80 => out.push(h),
            0x80..0x100 => out.extend_from_slice(&[UINT8, h]),
            0x100..0x1_0000 => out.extend_from_slice(&[UINT16, g, h]),
            0x1_0000..0x1_0000_0000 => out.extend_from_slice(&[UINT32, e, f, g, h]),
            _ => out.extend_from_slice(&[UINT64, a, b, c, d, e, f, g, h]),
        }
    }

    #[inline]
    fn unpack(input: &mut &[u8]) -> Option<u64> {
        Some(match take(input)? {
            [small @ 0..0x80] => small.into(),
            [UINT8] => u8::from_be_bytes(take(input)?).into(),
            [UINT16] => u16::from_be_bytes(take(input)?).into(),
            [UINT32] => u32::from_be_bytes(take(input)?).into(),
            [UINT64] => u64::from_be_bytes(take(input)?),
            _ => return None,
        })
    }
}

macro_rules! narrow_numbers {
    ($($number:ty),+) => {$(
        impl Flat<'_> for $number {
            #[inline]
            fn pack(&self, out: &mut Vec<u8>) {
                u64::from(*self).pack(out);
            }

            #[inline]
            fn unpack(input: &mut &[u8]) -> Option<$number> {
                u64::unpack(input)?.try_into().ok()
            }
        }
    )+};
}
narrow_numbers!(u8, u32);

impl Flat<'_> for i64 {
    fn pack(&self, out: &mut Vec<u8>) {
        rmp::encode::write_sint(out, *self).expect(IN_MEMORY);
    }

    fn unpack(input: &mut &[u8]) -> Option<i64> {
        rmp::decode::read_int(input).ok()
    }
}

impl Flat<'_> for bool {
    #[inline]
    fn pack(&self, out: &mut Vec<u8>) {
        out.push(if *self { TRUE } else { FALSE });
    }

    #[inline]
    fn unpack(input: &mut &[u8]) -> Option<bool> {
        let [marker @ (TRUE | FALSE)] = take(input)? else { return None };
        Some(marker == TRUE)
    }
}

impl<'a> Flat<'a> for &'a [u8] {
    #[inline]
    fn pack(&self, out: &mut Vec<u8>) {
        match u16::try_from(self.len()).map(u16::to_be_bytes) {
            Ok([0, low]) => out.extend_from_slice(&[BIN8, low]),
            Ok([high, low]) => out.extend_from_slice(&[BIN16, high, low]),
            Err(_) => _ = rmp::encode::write_bin_len(out, length_of(self)).expect(IN_MEMORY),
        }
        out.extend_from_slice(self);
    }

    #[inline]
    fn unpack(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = if skip(BIN8, input).is_some() {
            u8::from_be_bytes(take(input)?).into()
        } else if skip(BIN16, input).is_some() {
            u16::from_be_bytes(take(input)?).into()
        } else {
            rmp::decode::read_bin_len(input).ok()? as usize
        };
        take_slice(length, input)
    }
}

impl<'a> Flat<'a> for Cow<'a, [u8]> {
    #[inline]
    fn pack(&self, out: &mut Vec<u8>) {
        <&[u8]>::pack(&&**self, out);
    }

    #[inline]
    fn unpack(input: &mut &'a [u8]) -> Option<Self> {
        <&[u8]>::unpack(input).map(Cow::Borrowed)
    }
}

impl<'a> Flat<'a> for &'a str {
    #[inline]
    fn pack(&self, out: &mut Vec<u8>) {
        // The markers from `FIXSTR` up to `NIL` stand for the string lengths 0 to 31.
        if self.len() < usize::from(NIL - FIXSTR) {
            out.push(FIXSTR + self.len() as u8);
        } else {
            rmp::encode::write_str_len(out, length_of(self.as_bytes())).expect(IN_MEMORY);
        }
        out.extend_from_slice(self.as_bytes());
    }

    #[inline]
    fn unpack(input: &mut &'a [u8]) -> Option<&'a str> {
        let length = match *input.first()? {
            FIXSTR..NIL => usize::from(u8::from_be_bytes(take(input)?) - FIXSTR),
            _ => rmp::decode::read_str_len(input).ok()? as usize,
        };
        std::str::from_utf8(take_slice(length, input)?).ok()
    }
}

impl<'a, T: Flat<'a>> Flat<'a> for Option<T> {
    #[inline]
    fn pack(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.pack(out),
            None => out.push(NIL),
        }
    }

    #[inline]
    fn unpack(input: &mut &'a [u8]) -> Option<Option<T>> {
        match skip(NIL, input) {
            Some(()) => Some(None),
            None => T::unpack(input).map(Some),
        }
    }
}

impl<'a, T: Flat<'a>> Flat<'a> for Vec<T> {
    fn pack(&self, out: &mut Vec<u8>) {
        rmp::encode::write_array_len(out, length_of(self)).expect(IN_MEMORY);
        for item in self {
            item.pack(out);
        }
    }

    fn unpack(input: &mut &'a [u8]) -> Option<Vec<T>> {
        let length = rmp::decode::read_array_len(input).ok()? as usize;
        let mut items = Vec::with_capacity(length.min(input.len()).min(RESERVED_ITEMS_MAX));
        for _ in 0..length {
            items.push(T::unpack(input)?);
        }
        Some(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Inner<'a>(u8, #[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>, Option<i64>);
    flat_struct!(Inner<'a>: 0 1 2);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Outer<'a>(u64, u32, bool, Option<&'a str>, #[serde(borrow)] Vec<Inner<'a>>);
    flat_struct!(Outer<'a>: 0 1 2 3 4);

    fn check(value: &Outer<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        value.pack(&mut bytes);
        assert_eq!(bytes, rmp_serde::to_vec(value).unwrap());
        assert_eq!(Outer::unpack(&mut &bytes[..]).as_ref(), Some(value));
        bytes
    }

    #[test]
    fn numbers_of_each_width_are_written_as_serde_writes_them() {
        for number in (0..64).flat_map(|bits| [1 << bits, u64::MAX >> bits, u64::MAX << bits]) {
            let inner = Inner(number as u8, Cow::default(), Some(number.cast_signed()));
            check(&Outer(number, number as u32, number % 2 == 0, None, vec![inner]));
        }
    }

    #[test]
    fn lengths_of_each_width_are_written_as_serde_writes_them() {
        for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
            let text = "x".repeat(length);
            check(&Outer(0, 0, true, Some(&text), vec![Inner(0, text.as_bytes().into(), None)]));
            let items = (0..length).map(|_| Inner(0, Cow::default(), None));
            check(&Outer(0, 0, true, None, items.collect()));
        }
    }

    #[test]
    fn changed_and_cut_input_gets_the_verdict_of_serde() {
        let items = vec![Inner(200, b"value".into(), Some(-300)), Inner(1, b"".into(), None)];
        let valid = check(&Outer(1 << 40, 300, false, Some("é"), items));
        let changed = (0..valid.len() * 256).map(|nth| {
            let mut bytes = valid.clone();
            bytes[nth / 256] = nth as u8;
            bytes
        });
        for bytes in changed.chain((0..valid.len()).map(|end| valid[..end].to_vec())) {
            assert_eq!(decode::<Outer<'_>>("test", &bytes), crate::codec::decode("test", &bytes));
        }
    }
}
