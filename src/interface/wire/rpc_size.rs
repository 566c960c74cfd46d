//! Checks the number of *parts* in an RPC request before the request is decoded, and rejects it if
//! there are too many. A part is an element such as one operation of a transaction.
//!
//! The frame size limit alone is not enough. One frame can hold millions of tiny parts, whose
//! decoded form would need thirty times as much memory as the frame.

use super::error::{Code, Failure};
use super::rpc;
use super::rpc::{ANY_REQUEST, DATED_REQUEST};
use paxos_ssh_core::codec::NESTING_MAX;
use paxos_ssh_core::store::request::TXN_BYTES_MAX;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// The maximum number of parts in a valid request. It follows from the size limit `TXN_BYTES_MAX`,
/// which counts at least 16 bytes for each part.
const PARTS_MAX: usize = TXN_BYTES_MAX / 16;

/// The maximum number of MessagePack arrays and maps in a valid request. Even the most complex
/// part, a read in a transaction, is encoded with no more than six of them.
const CONTAINERS_MAX: usize = 6 * PARTS_MAX;

/// A serde visitor that counts the arrays and maps in its input, without building any values.
#[derive(Default)]
struct Counter {
    containers: usize,
    /// The first integer in the input, which is the id that the response must echo.
    id: Option<u64>,
}

impl Counter {
    fn add<E: Error>(&mut self, containers: usize) -> Result<(), E> {
        self.containers += containers;
        if self.containers > CONTAINERS_MAX { Err(E::custom("too many parts")) } else { Ok(()) }
    }
}

impl<'de> DeserializeSeed<'de> for &mut Counter {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

macro_rules! ignore {
    ($($visit:ident($($kind:ty)?)),*) => {$(
        fn $visit<E>(self $(, _: $kind)?) -> Result<(), E> {
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for &mut Counter {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a part of a request")
    }

    ignore!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_str(&str), visit_bytes(&[u8]));

    fn visit_u64<E>(self, number: u64) -> Result<(), E> {
        self.id.get_or_insert(number);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let before = self.containers;
        let length = list.size_hint().unwrap_or(0);
        self.add(1)?;
        while list.next_element_seed(&mut *self)?.is_some() {}
        // Reject a list of more than `PARTS_MAX` parts, by pushing the count over its limit. An
        // array is taken for a list of parts if it contains arrays or maps. An array of plain
        // integers encodes a byte string, and may be longer.
        let is_too_long = length > PARTS_MAX && self.containers > before + 1;
        self.add(if is_too_long { CONTAINERS_MAX } else { 0 })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        self.add(1)?;
        while map.next_key_seed(&mut *self)?.is_some() {
            map.next_value_seed(&mut *self)?;
        }
        Ok(())
    }
}

/// Returns whether the request has one of the two general formats, which can hold many parts.
/// The other formats are decoded without copying, and need no check.
pub fn may_have_parts(body: &[u8]) -> bool {
    matches!(body.get(1), Some(&(ANY_REQUEST | DATED_REQUEST)))
}

/// Returns the request's id and an error response if it has too many parts, and otherwise `None`.
///
/// # Errors
/// Fails if the body is not valid MessagePack, or contains a type that no request uses.
pub fn refusal(body: &[u8]) -> Result<Option<(u64, Failure)>, paxos_ssh_core::codec::DecodeError> {
    // Skip the version and kind bytes.
    let mut reader = rmp_serde::Deserializer::from_read_ref(body.get(2..).unwrap_or_default());
    reader.set_max_depth(NESTING_MAX);
    let mut counter = Counter::default();
    match ((&mut counter).deserialize(&mut reader), counter.id) {
        (Ok(()), _) => Ok(None),
        (Err(_), Some(id)) if counter.containers > CONTAINERS_MAX => {
            let message = format!("the request has more than {PARTS_MAX} parts");
            Ok(Some((id, Failure::new(Code::TooLarge, message, "split it into several requests"))))
        }
        (Err(error), _) => Err(paxos_ssh_core::codec::DecodeError::Malformed {
            what: rpc::REQUEST,
            why: error.to_string(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::client_request::ClientRequest;
    use paxos_ssh_core::store::range::{KeyRange, RangeRead};
    use paxos_ssh_core::store::request::Request;
    use paxos_ssh_core::store::txn::{Op, Txn};
    use std::time::Duration;

    fn body(request: &ClientRequest) -> Vec<u8> {
        let mut out = Vec::new();
        rpc::encode_framed(7, Duration::ZERO, request, &mut out);
        out
    }

    fn nested(count: usize, inner: &[Op]) -> Vec<Op> {
        vec![Op::Txn(Txn::of(inner.to_vec())); count]
    }

    #[test]
    fn the_largest_legal_transaction_passes_and_one_with_far_more_parts_does_not() {
        let none = KeyRange::Between("".into(), "".into());
        let reads = nested(49, &nested(40, &vec![Op::Get(RangeRead::new(none)); 39]));
        let otherwise = reads[..14].to_vec();
        let legal: ClientRequest = Request::txn(Txn { otherwise, ..Txn::of(reads) }).into();
        assert!(legal.check().is_ok() && legal.request.bytes() > TXN_BYTES_MAX - 50_000);
        assert_eq!(refusal(&body(&legal)), Ok(None));
        for operations in [nested(400, &nested(400, &[])), vec![Op::delete("k"); PARTS_MAX + 1]] {
            let refused = refusal(&body(&Request::txn(Txn::of(operations)).into()));
            let (id, failure) = refused.unwrap().unwrap();
            assert_eq!((id, failure.code), (7, Code::TooLarge));
        }
    }
}
