//! The rules of every binary format, and the encoding of the commands in the log.
//!
//! [`command`] and [`marks`] encode the value of a log slot, and [`value`] lets the consensus
//! protocol inspect it. Several formats share the other modules: [`condition`] encodes the
//! condition of a write, [`mirrors`] encodes any request or response, and [`flat`] is a faster
//! codec for the most frequent messages.
//!
//! A binary message begins with a version byte and a *kind* byte, which identifies the message's
//! type. Both are below 128, so each is also a valid MessagePack integer. A MessagePack array
//! follows, with the fields in a fixed order. The in-memory types are not serialised directly. They
//! are converted to private types that derive Serde's traits, so changing an in-memory type does
//! not change any format.
//!
//! Within a format version, fields are never added, removed or reordered. A changed format gets a
//! new version. Nodes write the new version only after an operator has raised the *cluster
//! version*, a number in the replicated log. Old formats stay readable. Golden tests check every
//! format byte by byte.
//!
//! Decoders assume hostile input. They return a [`DecodeError`] and never panic. They allocate at
//! most about twenty times the size of the input; the worst case is a long list of no-op entries.
//!
//! Decoded values are slices that keep the whole input buffer alive, so copy a small value before
//! keeping it for a long time.

pub mod command;
pub mod condition;
pub mod flat;
pub mod marks;
pub mod mirrors;
pub mod value;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;

/// The largest integer that MessagePack encodes as one byte. Versions and kinds must not exceed it.
const FIXINT_MAX: u8 = 0x7f;

/// The maximum nesting depth of the input. The decoder is recursive, so unlimited nesting could
/// overflow the stack. Each level of a nested transaction adds three levels of MessagePack nesting.
pub const NESTING_MAX: usize = 16 + 3 * crate::store::txn::TXN_DEPTH_MAX;

/// An error in decoding a message or a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is too short to hold the version and kind bytes.
    #[error("reading a {what} failed: the input ends before its version and kind")]
    Short {
        /// The type of message or record that was being decoded.
        what: &'static str,
    },
    /// The format version is not supported.
    #[error(
        "reading a {what} failed: its format has version {found}, but this binary supports \
         {known}; upgrade this node"
    )]
    Version {
        /// The type of message or record that was being decoded.
        what: &'static str,
        /// The version in the input.
        found: u8,
        /// The supported version.
        known: u8,
    },
    /// The kind byte is unknown.
    #[error("reading a {what} failed: there is no kind {found}; upgrade this node")]
    Kind {
        /// The type of message or record that was being decoded.
        what: &'static str,
        /// The kind byte in the input.
        found: u8,
    },
    /// The fields do not match the format that the kind byte selects.
    #[error("reading a {what} failed: {why}; the sender or the disk is faulty")]
    Malformed {
        /// The type of message or record that was being decoded.
        what: &'static str,
        /// The error message of the MessagePack decoder.
        why: String,
    },
    /// Extra bytes follow the last field.
    #[error("reading a {what} failed: it has trailing bytes; the sender or the disk is faulty")]
    Trailing {
        /// The type of message or record that was being decoded.
        what: &'static str,
    },
    /// The input is well-formed, but fails validation.
    #[error("reading a {what} failed: {why}; the sender is faulty")]
    Invalid {
        /// The type of message or record that was being decoded.
        what: &'static str,
        /// The reason why validation failed.
        why: String,
    },
}

impl DecodeError {
    pub fn invalid(what: &'static str, why: impl ToString) -> DecodeError {
        DecodeError::Invalid { what, why: why.to_string() }
    }
}

/// Appends version, kind and fields.
pub fn encode(version: u8, kind: u8, fields: &impl Serialize, out: &mut Vec<u8>) {
    assert!(version <= FIXINT_MAX && kind <= FIXINT_MAX);
    out.push(version);
    out.push(kind);
    rmp_serde::encode::write(out, fields).expect("serialising a mirror type to memory cannot fail");
}

/// Returns the kind byte and the encoded fields of a message. Fails if its version is not `known`.
pub fn split<'a>(
    what: &'static str,
    known: u8,
    input: &'a [u8],
) -> Result<(u8, &'a [u8]), DecodeError> {
    let [version, kind, fields @ ..] = input else {
        return Err(DecodeError::Short { what });
    };
    if *version != known {
        return Err(DecodeError::Version { what, found: *version, known });
    }
    Ok((*kind, fields))
}

/// Reads one MessagePack value that must span all of `input`.
pub fn decode<'a, T: Deserialize<'a>>(
    what: &'static str,
    input: &'a [u8],
) -> Result<T, DecodeError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(input);
    deserializer.set_max_depth(NESTING_MAX);
    let fields = T::deserialize(&mut deserializer)
        .map_err(|error| DecodeError::Malformed { what, why: error.to_string() })?;
    // The deserialiser does not expose its position, so detect trailing bytes by reading one more
    // value and expecting EOF. The type `()` makes this cheap: only a single byte is read.
    match <()>::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(error))
            if error.kind() == io::ErrorKind::UnexpectedEof =>
        {
            Ok(fields)
        }
        _ => Err(DecodeError::Trailing { what }),
    }
}

/// Converts `part`, a subslice of `input`, to `Bytes` without copying. A non-empty result keeps the
/// whole buffer of `input` alive.
#[inline]
pub fn share(input: &Bytes, part: &[u8]) -> Bytes {
    input.slice_ref(part)
}
